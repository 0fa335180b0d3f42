"""The thread, the address and the keys that many BMCs share."""

import asyncio
import contextlib
import functools
import itertools
import os
import resource
import subprocess
import threading
from pathlib import Path

from lab.cluster import need, own_address

from . import tree, wire
from .bmc import Bmc
from .thread import from_test
from .update import Script


class Farm:
    """BMCs on the ports of one loopback address. They run inside a `with`."""

    def __init__(self, folder):
        folder.mkdir(exist_ok=True)
        self.folder = folder
        self.host = own_address()
        self.ports = itertools.count(23000)
        self.key = wire.new_key()
        self.tls = wire.tls_for(self.key, folder)
        self.login_key = folder / "login-key"
        self.bmcs = []
        self.cleanup = contextlib.ExitStack()
        self.loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self._work = set()
        self._errors = []

    def __enter__(self):
        _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(most, 65536), most))
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._end()
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join()
        self.loop.close()
        self.cleanup.close()
        if self._errors:
            raise ExceptionGroup("the simulated BMCs have failed", self._errors)

    def add(self, name, script=None, ssh=False, recorded=None, kind=None, **shape):
        """A BMC with a recorded tree, or else with the `shape` that `tree.made_up` takes.

        `kind` is the class of a maker's BMC, which takes the `shape` instead.
        """
        if kind:
            bmc = kind(self, name, **shape)
        elif recorded:
            bmc = Bmc(self, name, tree.recorded(recorded))
        else:
            bmc = Bmc(self, name, tree.made_up(f"SN-{name}", **shape))
        bmc.script = script or Script()
        self._start(bmc, ssh and self._sshd)
        self.bmcs.append(bmc)
        return bmc

    def spawn(self, coroutine):
        work = self.loop.create_task(coroutine)
        self._work.add(work)
        work.add_done_callback(self._ended)
        return work

    def _ended(self, work):
        self._work.remove(work)
        if not work.cancelled() and work.exception():
            self._errors.append(work.exception())

    @from_test
    async def _start(self, bmc, sshd):
        await bmc.listen()
        for host in bmc.hosts if sshd else []:
            host.offer_login(sshd)

    @from_test
    async def _end(self):
        for bmc in self.bmcs:
            bmc.hang_up()
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for work in others:
            work.cancel()
        await asyncio.gather(*others, return_exceptions=True)

    @functools.cached_property
    def _sshd(self):
        """The command that serves one login on its standard input."""
        sshd, host_key, stubs = need("sshd"), self.folder / "host-key", self.folder / "stubs"
        for key in (host_key, self.login_key):
            subprocess.run([need("ssh-keygen"), "-qted25519", "-N", "", "-f", key], check=True)
        if os.geteuid() == 0:
            Path("/run/sshd").mkdir(exist_ok=True)
        # Logins end up on this machine. Its users make no device busy, and nothing may reboot it.
        stubs.mkdir()
        for name in ("ps", "systemctl"):
            (stubs / name).symlink_to("/bin/true")
        # The port of the login tells the machines apart: see `Host.set_users`.
        (stubs / "who").write_text('#!/bin/sh\nexec cat "$HOME/${SSH_CONNECTION##* }.users"\n')
        (stubs / "who").chmod(0o755)
        options = [
            f"AuthorizedKeysFile {self.login_key}.pub",
            "AuthenticationMethods publickey",
            "StrictModes no",
            "PermitUserRC no",
            f"SetEnv HOME={self.folder} PATH={stubs}:/usr/bin:/bin",
        ]
        files = ["-f", os.devnull, "-h", host_key, "-E", self.folder / "sshd.log"]
        return [sshd, "-i", *files, *(f"-o{option}" for option in options)]
