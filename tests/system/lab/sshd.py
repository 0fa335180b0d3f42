"""OpenSSH's daemon, with the settings and programs that a test gives it."""

import contextlib
import getpass
import os
import tempfile
from pathlib import Path

from .cluster import need, own_address
from .neighbour import printed_by, serving

PORT = 20022


def write_script(file, text):
    file.write_text(f"#!/bin/sh\n{text}\n")
    file.chmod(0o755)


class Sshd:
    field = "ssh"
    access = {"port": PORT}

    def __init__(self, folder):
        self.host = own_address()
        self.credential = {"user": getpass.getuser(), "secret": (folder / "login").read_text()}
        # The first folder in the PATH of a login.
        self.programs = folder / "bin"
        self.programs.mkdir()


@contextlib.contextmanager
def open_sshd(parent, *settings, system_programs=True):
    """Without `system_programs`, a login finds only what the test puts into `programs`."""
    folder = Path(tempfile.mkdtemp(prefix="sshd", dir=parent))
    for key in ("host", "login"):
        printed_by(need("ssh-keygen"), "-q", "-t", "ed25519", "-N", "", "-f", folder / key)
    if os.geteuid() == 0:
        Path("/run/sshd").mkdir(exist_ok=True)
    sshd = Sshd(folder)
    path = f"{sshd.programs}:/usr/bin:/bin" if system_programs else sshd.programs
    lines = [
        *settings,
        f"ListenAddress {sshd.host}:{PORT}",
        f"HostKey {folder}/host",
        f"AuthorizedKeysFile {folder}/login.pub",
        "AuthenticationMethods publickey",
        "PermitUserRC no",
        "PidFile none",
        "StrictModes no",
        f"SetEnv HOME={folder} PATH={path}",
    ]
    (folder / "settings").write_text("\n".join(lines) + "\n")
    argv = [need("sshd"), "-D", "-e", "-f", folder / "settings"]
    with serving(argv, folder / "sshd.log", (sshd.host, PORT)):
        yield sshd
