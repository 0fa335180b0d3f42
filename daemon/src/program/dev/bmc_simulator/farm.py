"""The thread, the address and the certificate that many BMCs share."""

from __future__ import annotations

import asyncio
import itertools
import ssl
import threading
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, TypeVar

from .host import Host
from .thread import run_in

if TYPE_CHECKING:
    from .bmc import Bmc

AnyFarm = TypeVar("AnyFarm", bound="Farm")


class Farm:
    """BMCs on the ports of one loopback address. They run inside a `with` block."""

    host_class = Host

    def __init__(self, host: str, tls: ssl.SSLContext) -> None:
        self.host = host
        self.tls = tls
        self.ports = itertools.count(23000)
        self.bmcs: list[Bmc] = []
        self.loop = asyncio.new_event_loop()
        # The exceptions of the BMCs' tasks, each of which is a bug in the simulator.
        self.errors: list[BaseException] = []
        self._thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self._tasks: set[asyncio.Task[None]] = set()

    def __enter__(self: AnyFarm) -> AnyFarm:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        run_in(self.loop, self._shut_down())
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join()
        self.loop.close()

    def start(self, bmc: Bmc) -> None:
        run_in(self.loop, bmc.listen())
        self.bmcs.append(bmc)

    def renew_tls(self, bmc: Bmc, new_key: bool) -> ssl.SSLContext:
        """The standard library cannot issue certificates, so only a subclass makes a new one."""
        return self.tls

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self.loop.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.remove(task)
        if not task.cancelled() and (error := task.exception()):
            self.errors.append(error)

    async def _shut_down(self) -> None:
        for bmc in self.bmcs:
            bmc.disconnect()
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)
