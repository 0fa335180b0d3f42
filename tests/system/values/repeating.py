"""Clients that work beside a test."""

import contextlib
import threading

from lab.cluster import PATIENCE
from network.clients import beside


@contextlib.contextmanager
def repeating(steps, pause=0):
    """Repeats each step in a thread of its own. The block's end raises the error of any step."""
    done = threading.Event()

    def repeat(step):
        while not done.wait(pause):
            step()

    threads = [beside(repeat, step) for step in steps]
    try:
        yield
    finally:
        done.set()
        for thread in threads:
            thread.result(2 * PATIENCE)
