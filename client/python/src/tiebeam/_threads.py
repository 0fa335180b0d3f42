"""Runs a blocking request beside its caller, who can then leave it."""

from __future__ import annotations

import contextvars
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

T = TypeVar("T")


def in_background(work: Callable[[], T]) -> Future[T]:
    """Starts a thread that does not hold up the end of the program."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except BaseException as error:
            future.set_exception(error)

    context = contextvars.copy_context()
    try:
        threading.Thread(target=context.run, args=(run,), name="tiebeam-call", daemon=True).start()
    except RuntimeError:
        # A function of `atexit` cannot start a thread, and neither can a process at its limit.
        run()
    return future
