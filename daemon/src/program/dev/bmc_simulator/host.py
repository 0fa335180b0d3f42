"""The machine behind a BMC: its power and its boots."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from .thread import run_in
from .tree import NO_OVERRIDE

if TYPE_CHECKING:
    from .bmc import Bmc


class Host:
    """A subclass adds the operating system, in `on_up` and `on_down`."""

    def __init__(self, bmc: Bmc, path: str) -> None:
        self.bmc = bmc
        self.loop = bmc.loop
        self.id = path.rpartition("/")[2]
        self.resource = bmc.tree[path]
        self.up = self.power == "On"
        self.boots = 0
        # The source that each boot chose in its self-test, such as "Hdd" or "Pxe".
        self.boot_sources: list[str] = []
        # Each reset type that was requested, and "ssh" for each reboot by a login.
        self.resets: list[str] = []
        # These reset types are accepted and have no effect.
        self.ignores: set[str] = set()
        # Each of these resets is accepted and has no effect, once.
        self.loses: list[str] = []
        self._booting: asyncio.Task[None] | None = None

    @property
    def power(self) -> str:
        return str(self.resource["PowerState"])

    def lose_power(self) -> None:
        async def power_off() -> None:
            self._go_down("Off")

        run_in(self.loop, power_off())

    def reboot(self) -> None:
        """Restarts as if somebody else had asked."""

        async def restart() -> None:
            self.start()

        run_in(self.loop, restart())

    async def reset(self, kind: str) -> None:
        self.resets.append(kind)
        await self.bmc.passes("restart")
        if kind in self.loses:
            self.loses.remove(kind)
            return
        if kind in self.ignores or (kind in ("On", "ForceOn") and self.power == "On"):
            return
        if kind in ("ForceOff", "Off", "GracefulShutdown"):
            self._go_down("Off")
        else:
            self.start()

    def start(self) -> None:
        was_off = self.power == "Off"
        self._go_down("On")
        self._booting = self.bmc.farm.spawn(self._boot(was_off))

    async def on_up(self) -> None:
        """Runs at the end of each boot."""

    def on_down(self) -> None:
        """Runs when the machine is switched off or reset."""

    def _go_down(self, power: str) -> None:
        if self._booting:
            self._booting.cancel()
        self.bmc.interrupt(self)
        self.up = False
        self.on_down()
        self.resource["PowerState"] = power
        self._set_boot_progress("None" if power == "Off" else "MemoryInitializationStarted")

    def _set_boot_progress(self, step: str) -> None:
        if "BootProgress" in self.resource:
            self.resource["BootProgress"] = {"LastState": step}

    def _take_boot_source(self) -> str:
        boot = self.resource.get("Boot", {})
        enabled = boot.get("BootSourceOverrideEnabled")
        source = str(boot.get("BootSourceOverrideTarget"))
        if enabled == "Once":
            boot.update(NO_OVERRIDE)
        return source if enabled in ("Once", "Continuous") and source != "None" else "Hdd"

    async def _boot(self, was_off: bool) -> None:
        await self.bmc.passes("boot")
        for update in self.bmc.updates:
            if update.concerns(self):
                update.restarted(("host", "cold") if was_off else ("host",))
        self.boot_sources.append(self._take_boot_source())
        await self.bmc.passes("post")
        await self.on_up()
        self.boots += 1
        self.up = True
        self._set_boot_progress("OSRunning")
