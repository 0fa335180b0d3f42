"""The machine behind a BMC: its power, its starts, and a real sshd while it runs."""

import asyncio
import getpass
import os
import socket
import subprocess
import uuid

from .thread import from_test


class Host:
    def __init__(self, bmc, path):
        self.bmc = bmc
        self.loop = bmc.loop
        self.id = path.rpartition("/")[2]
        self.resource = bmc.tree[path]
        self.up = self.power == "On"
        self.boots = 0
        # Each reset type that was asked for, and "ssh" for each reboot by a login.
        self.resets = []
        # The kinds of reset that are accepted and have no effect.
        self.ignores = set()
        # The next resets that are accepted and have no effect, each once.
        self.loses = []
        # The device's field `ssh`, if the machine has a login.
        self.ssh = None
        self.boot_file = bmc.farm.folder / f"{bmc.name}-{self.id}.boot"
        self._starting = None

    @property
    def power(self):
        return self.resource["PowerState"]

    @from_test
    async def lose_power(self):
        self._down("Off")

    @from_test
    async def reboot(self):
        """Restarts as if somebody else had asked."""
        self.start()

    async def reset(self, kind):
        self.resets.append(kind)
        await self.bmc.passes("restart")
        if kind in self.loses:
            self.loses.remove(kind)
            return
        if kind in self.ignores or (kind in ("On", "ForceOn") and self.power == "On"):
            return
        if kind in ("ForceOff", "Off", "GracefulShutdown"):
            self._down("Off")
        else:
            self.start()

    def start(self):
        was_off = self.power == "Off"
        self._down("On")
        self._starting = self.bmc.farm.spawn(self._boot(was_off))

    def _down(self, power):
        if self._starting:
            self._starting.cancel()
        self.bmc.interrupt(self)
        self.up = False
        self.resource["PowerState"] = power
        self._progress("None" if power == "Off" else "MemoryInitializationStarted")

    def _progress(self, step):
        if "BootProgress" in self.resource:
            self.resource["BootProgress"] = {"LastState": step}

    async def _boot(self, was_off):
        await self.bmc.passes("boot")
        for update in self.bmc.updates:
            if update.concerns(self):
                update.restarted(("host", "cold") if was_off else ("host",))
        await self.bmc.passes("post")
        if self.ssh:
            self.boot_file.write_text(str(uuid.uuid4()))
        self.boots += 1
        self.up = True
        self._progress("OSRunning")

    def offer_login(self, sshd):
        farm = self.bmc.farm
        self.boot_file.write_text(str(uuid.uuid4()))
        button = self.boot_file.with_suffix(".reboot")
        os.mkfifo(button)
        presses = farm.cleanup.enter_context(button.open("r+b", buffering=0))
        self.loop.add_reader(presses, lambda: presses.read(1) and farm.spawn(self.reset("ssh")))
        listener = farm.cleanup.enter_context(socket.create_server((farm.host, next(farm.ports))))
        listener.setblocking(False)
        farm.spawn(self._accept(listener, sshd))
        self.ssh = {
            "user": getpass.getuser(),
            "port": listener.getsockname()[1],
            "boot_id": ["cat", str(self.boot_file)],
            "reboot": ["sh", "-c", 'echo > "$0"', str(button)],
        }
        self.set_users()

    def set_users(self, *names):
        """Says who is logged in from now on. The machine must have a login."""
        file = self.bmc.farm.folder / f"{self.ssh['port']}.users"
        file.write_text("".join(f"{name} pts/{at}\n" for at, name in enumerate(names)))

    async def _accept(self, listener, sshd):
        logins = []
        try:
            while True:
                line, _ = await asyncio.get_running_loop().sock_accept(listener)
                logins = [login for login in logins if login.poll() is None]
                with line:
                    if self.up:
                        line.setblocking(True)
                        logins.append(subprocess.Popen(sshd, stdin=line, stdout=line))
        finally:
            for login in logins:
                login.kill()
                login.wait()
