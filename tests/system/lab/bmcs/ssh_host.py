"""A simulated machine with a real sshd while it runs."""

import asyncio
import getpass
import os
import socket
import subprocess
import uuid

from bmc_simulator.host import Host


class SshHost(Host):
    def __init__(self, bmc, path):
        super().__init__(bmc, path)
        # The device's field `ssh`, if the machine has a login.
        self.ssh = None
        self.boot_file = bmc.farm.folder / f"{bmc.name}-{self.id}.boot"

    async def on_up(self):
        if self.ssh:
            self.boot_file.write_text(str(uuid.uuid4()))

    async def offer_login(self, sshd):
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
