"""The tests' farm, with its own address, renewable certificates and recorded trees."""

import contextlib
import datetime
import functools
import json
import os
import resource
import subprocess
from pathlib import Path

from bmc_simulator import farm, tree, wire
from bmc_simulator.bmc import Bmc
from bmc_simulator.thread import run_in
from bmc_simulator.update import Script
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from lab.cluster import need, own_address, wait_for

from .ssh_host import SshHost


def recorded_trees():
    """The names of the trees in the folder that TIEBEAM_REDFISH_TREES names, if any."""
    folder = os.environ.get("TIEBEAM_REDFISH_TREES")
    return sorted(file.stem for file in Path(folder).glob("*.json")) if folder else []


def _recorded_tree(name):
    file = Path(os.environ["TIEBEAM_REDFISH_TREES"], f"{name}.json")
    return {path.rstrip("/"): body for path, body in json.loads(file.read_text()).items()}


def wait_polls(bmc, polls):
    """Waits until the BMC was polled so many more times."""
    goal = bmc.count["polls"] + polls
    wait_for(f"{polls} polls of {bmc.name}", lambda: bmc.count["polls"] >= goal)


def _new_key():
    return ec.generate_private_key(ec.SECP256R1())


def _tls_for(key, folder):
    """A server's TLS with a new self-signed certificate for the key."""
    name = x509.Name.from_rfc4514_string("CN=bmc")
    serial = x509.random_serial_number()
    life = datetime.datetime(2020, 1, 1), datetime.datetime(2049, 1, 1)
    draft = x509.CertificateBuilder(name, name, key.public_key(), serial, *life)
    pem, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    secret = key.private_bytes(pem, form, serialization.NoEncryption())
    file = folder / f"{serial}.pem"
    file.write_bytes(draft.sign(key, hashes.SHA256()).public_bytes(pem) + secret)
    return wire.server_tls(file)


class Farm(farm.Farm):
    host_class = SshHost

    def __init__(self, folder):
        folder.mkdir(exist_ok=True)
        self.folder = folder
        self.login_key = folder / "login-key"
        self.cleanup = contextlib.ExitStack()
        self._first_key = _new_key()
        self._renewed_keys = {}
        super().__init__(own_address(), _tls_for(self._first_key, folder))

    def __enter__(self):
        _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(most, 65536), most))
        return super().__enter__()

    def __exit__(self, *_):
        super().__exit__()
        self.cleanup.close()
        if self.errors:
            raise ExceptionGroup("the simulated BMCs have failed", self.errors)

    def add(self, name, script=None, ssh=False, recorded=None, kind=None, **shape):
        """A BMC with a recorded tree, or else with the `shape` that `tree.generate` takes.

        `kind` is the class of a maker's BMC, which takes the `shape` instead.
        """
        if kind:
            bmc = kind(self, name, **shape)
        elif recorded:
            bmc = Bmc(self, name, _recorded_tree(recorded))
        else:
            bmc = Bmc(self, name, tree.generate(f"SN-{name}", **shape))
        bmc.script = script or Script()
        self.start(bmc)
        for host in bmc.hosts if ssh else []:
            run_in(self.loop, host.offer_login(self._sshd))
        return bmc

    def renew_tls(self, bmc, new_key):
        if new_key:
            self._renewed_keys[bmc] = _new_key()
        return _tls_for(self._renewed_keys.get(bmc, self._first_key), self.folder)

    @functools.cached_property
    def _sshd(self):
        """The command that serves one login on its standard input. A host adds its key."""
        sshd, host_key, stubs = need("sshd"), self.folder / "host-key", self.folder / "stubs"
        for key in (host_key, self.login_key):
            subprocess.run([need("ssh-keygen"), "-qted25519", "-N", "", "-f", key], check=True)
        if os.geteuid() == 0:
            Path("/run/sshd").mkdir(exist_ok=True)
        # Logins end up on this machine. Its users make no device busy, and nothing may reboot it.
        stubs.mkdir()
        for name in ("ps", "systemctl"):
            (stubs / name).symlink_to("/bin/true")
        # The port of the login tells the machines apart: see `SshHost.set_users`.
        (stubs / "who").write_text('#!/bin/sh\nexec cat "$HOME/${SSH_CONNECTION##* }.users"\n')
        (stubs / "who").chmod(0o755)
        options = [
            f"AuthorizedKeysFile {self.login_key}.pub",
            "AuthenticationMethods publickey",
            "StrictModes no",
            "PermitUserRC no",
            f"SetEnv HOME={self.folder} PATH={stubs}:/usr/bin:/bin",
        ]
        files = ["-f", os.devnull, "-E", self.folder / "sshd.log"]
        return [sshd, "-i", *files, *(f"-o{option}" for option in options)]
