"""A machine's systemd-journald, in namespaces that hide this machine's journal from it."""

import contextlib
import os
import shlex
import socket
import uuid
from pathlib import Path

from .cluster import lacking, need, wait_for
from .neighbour import serving

JOURNALD = Path("/lib/systemd/systemd-journald")
# The kernel's messages and its audit have no namespace. An empty `Audit` leaves that as it is.
SETTINGS = """[Journal]
Storage=volatile
RuntimeMaxUse=8M
ReadKMsg=no
Audit=
ForwardToSyslog=no
ForwardToWall=no
"""
START = """hostname "$1"
mount --bind run /run
mount --bind machine-id /etc/machine-id
mount -t tmpfs none /var/log
exec "$2"
"""


class Journald:
    def __init__(self, sockets, pid):
        self._socket = str(sockets / "socket")
        # A shell's words for the real `journalctl` on that machine.
        inside = [need("nsenter"), "--target", str(pid), "--mount", "--net", "--uts"]
        self.journalctl = shlex.join([*inside, need("journalctl")])

    def log(self, unit, message):
        """No systemd runs the unit. `journalctl -u` also finds what root says about it."""
        fields = {"MESSAGE": message, "SYSLOG_IDENTIFIER": unit}
        fields["OBJECT_SYSTEMD_UNIT"] = f"{unit}.service"
        entry = "".join(f"{key}={value}\n" for key, value in fields.items())
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as line:
            line.sendto(entry.encode(), self._socket)


@contextlib.contextmanager
def open_journald(folder, hostname):
    if os.geteuid():
        lacking("root, who may create namespaces")
    if not JOURNALD.exists():
        lacking(JOURNALD.name)
    settings, sockets = folder / "run/systemd/journald.conf.d", folder / "run/systemd/journal"
    settings.mkdir(parents=True)
    (settings / "test.conf").write_text(SETTINGS)
    (folder / "machine-id").write_text(f"{uuid.uuid4().hex}\n")
    argv = [need("unshare"), "--mount", "--net", "--uts", "sh", "-ec", START, "sh"]
    argv += [hostname, JOURNALD]
    environment = {"PATH": os.environ["PATH"], "SYSTEMD_LOG_TARGET": "console"}
    log = folder / "journald.log"
    with serving(argv, log, str(sockets / "stdout"), env=environment) as process:
        journald = Journald(sockets, process.pid)
        wait_for("the socket for entries", (sockets / "socket").exists)
        yield journald
