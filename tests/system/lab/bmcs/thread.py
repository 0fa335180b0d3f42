"""Where the thread of a test meets the thread of the BMCs."""

import asyncio
import functools
import threading

from lab.cluster import PATIENCE


def from_test(method):
    """Makes a coroutine method into a call that waits. The object needs an attribute `loop`."""

    @functools.wraps(method)
    def call(self, *arguments, **keywords):
        work = method(self, *arguments, **keywords)
        return asyncio.run_coroutine_threadsafe(work, self.loop).result(PATIENCE)

    return call


class Gate:
    """A point at which a BMC waits until the test lets it go on."""

    def __init__(self, loop, name):
        self.loop = loop
        self.name = name
        self.reached = threading.Event()
        self._opened = asyncio.Event()

    def wait(self):
        assert self.reached.wait(PATIENCE), f"{self.name} is not reached"

    def open(self):
        self.loop.call_soon_threadsafe(self._opened.set)

    async def arrive(self):
        self.reached.set()
        await self._opened.wait()
