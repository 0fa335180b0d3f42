"""`tiebeamd dev --demo` as a reader of the manual has it, and the commands that a page runs on it.

A page marks a `console` block with `<!-- demo -->`, or with `<!-- demo: status 1 -->` if its
commands must fail.
"""

import contextlib
import fcntl
import os
import pty
import re
import signal
import struct
import subprocess
import termios
from dataclasses import dataclass

from .cluster import PATIENCE, PORT, own_address, program, wait_for
from .databases import shared_folder

COLUMNS = 132
BLOCK = re.compile(r"<!-- demo(?:: status (\d+))? -->\n```console\n(.*?)```", re.S)
# The nodes of the demo have the ids 11 to 13. Versions such as 1.15.2 have more parts, and
# durations have a unit.
JOB_ID = re.compile(r"(?<![\d.])1[1-3]\.\d+(?!\d|\.\d| s\b)")
# A busy machine must not cause an election, and a full disk must not make the nodes refuse jobs.
SETTINGS = {
    "TIEBEAMD_RAFT_ELECTION_TICKS": "60",
    "TIEBEAMD_DISK_FREE_PERCENT_MIN": "0",
    "TIEBEAMD_DISK_FREE_BYTES_MIN": "16MiB",
}


@dataclass
class Step:
    command: str
    output: str
    status: int


def steps(page):
    found = []
    for status, block in BLOCK.findall(page):
        for piece in re.split(r"^\$ ", block, flags=re.M)[1:]:
            command, _, output = piece.partition("\n")
            found.append(Step(command, output, int(status or 0)))
    return found


class Demo:
    """A running demo. `environment` has what its `export` lines set."""

    def __init__(self, folder, process, banner):
        self.folder = folder
        self.process = process
        self.banner = banner
        exports = "\n".join(re.findall(r"^ *export .*", banner, flags=re.M))
        start = {"PATH": "/usr/bin:/bin", "HOME": str(folder), "TERM": "dumb", "TZ": "UTC"}
        printed = subprocess.check_output(["sh", "-c", f"{exports}\nenv"], env=start, text=True)
        self.environment = dict(line.split("=", 1) for line in printed.splitlines())

    def run(self, command):
        """Runs a command on a terminal. Returns its status and the text that stays there."""
        reader, terminal = pty.openpty()
        fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("HHHH", 50, COLUMNS, 0, 0))
        streams = dict.fromkeys(["stdin", "stdout", "stderr"], terminal)
        argv = ["timeout", "--foreground", str(PATIENCE), "sh", "-c", command]
        shell = subprocess.Popen(argv, env=self.environment, cwd=self.folder, **streams)
        os.close(terminal)
        printed = b""
        # Linux reports the end of a terminal as an error.
        with contextlib.suppress(OSError):
            while piece := os.read(reader, 65536):
                printed += piece
        os.close(reader)
        return shell.wait(), printed.decode().replace("\r\n", "\n")


@contextlib.contextmanager
def open_demo(folder, *arguments, executable=None, listen=None, variables=None):
    """Keeps the demo's data in memory, because a full disk would be a problem of its database."""
    with shared_folder(in_memory=True) as temporary:
        environment = os.environ | SETTINGS | {"TMPDIR": str(temporary)} | (variables or {})
        yield from _run_demo(folder, arguments, executable, listen, environment)


def _run_demo(folder, arguments, executable, listen, environment):
    argv = [executable or program("tiebeamd"), "dev", "--demo", *arguments]
    argv += ["--listen", listen or f"{own_address().rpartition('.')[0]}.{_last_number()}:{PORT}"]
    log = folder / "dev.log"
    with log.open("w") as file:
        streams = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file}
        process = subprocess.Popen(argv, cwd=folder, env=environment, **streams)
    try:

        def banner():
            assert process.poll() is None, log.read_text()
            return "Ctrl-C stops it" in log.read_text() and log.read_text()

        yield Demo(folder, process, wait_for("the demo is up", banner, 2 * PATIENCE))
    finally:
        process.send_signal(signal.SIGINT)
        process.wait(PATIENCE)


def _last_number():
    """Leaves room for the addresses of the other nodes."""
    return 1 + os.getpid() % 240
