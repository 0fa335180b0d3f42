"""Synchronisation between the caller's thread and the event loop of the BMCs."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Coroutine
from typing import Any, TypeVar

# This timeout is far above what a busy machine needs.
TIMEOUT_S = 90

T = TypeVar("T")


def run_in(loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T]) -> T:
    """Runs the coroutine in the loop's thread, and waits for its result."""
    return asyncio.run_coroutine_threadsafe(work, loop).result(TIMEOUT_S)


class Gate:
    """A point at which a BMC waits until the caller opens the gate."""

    def __init__(self, loop: asyncio.AbstractEventLoop, name: str) -> None:
        self.loop = loop
        self.name = name
        self.reached = threading.Event()
        self._opened = asyncio.Event()

    def wait(self) -> None:
        assert self.reached.wait(TIMEOUT_S), f"{self.name} is not reached"

    def open(self) -> None:
        self.loop.call_soon_threadsafe(self._opened.set)

    async def arrive(self) -> None:
        self.reached.set()
        await self._opened.wait()
