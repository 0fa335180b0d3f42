"""A simulated machine with a real sshd while it runs."""

import asyncio
import getpass
import os
import socket
import subprocess
import uuid

from bmc_simulator.host import Host

from lab.cluster import need


class SshHost(Host):
    def __init__(self, bmc, path):
        super().__init__(bmc, path)
        # The device's field `ssh`, if the machine has a login.
        self.ssh = None
        self.boot_file = bmc.farm.folder / f"{bmc.name}-{self.id}.boot"
        # The next boot calls these functions, before it takes logins.
        self.at_boot = []
        # Counts those that have reached sshd.
        self.connections = 0
        self.denies_login = False
        # A login then runs no command, as with a home directory that does not respond.
        self.stalls_login = False
        self._sshd_options = ["-h", bmc.farm.folder / "host-key"]

    def install(self, accepts_login=True):
        """Replaces the system by one with a new host key."""
        key = self.bmc.farm.folder / f"{uuid.uuid4()}.key"
        subprocess.run([need("ssh-keygen"), "-qted25519", "-N", "", "-f", key], check=True)
        self._sshd_options = ["-h", key, *([] if accepts_login else ["-oDenyUsers *"])]

    async def on_up(self):
        while self.at_boot:
            self.at_boot.pop(0)()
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
                        self.connections += 1
                        argv = [*sshd, *self._sshd_options]
                        if self.denies_login:
                            argv.append("-oDenyUsers *")
                        if self.stalls_login:
                            argv.append("-oForceCommand while echo >&2; do sleep 1; done")
                        logins.append(subprocess.Popen(argv, stdin=line, stdout=line))
        finally:
            for login in logins:
                login.kill()
                login.wait()
