"""`tiebeamd dev --demo` as a reader of the manual has it."""

import contextlib
import os
import re
import signal
import subprocess

from .cluster import PATIENCE, PORT, need, own_address, program, wait_for
from .databases import shared_folder
from .neighbour import serving
from .pages import Terminal

# A busy machine must not cause an election.
SETTINGS = {"TIEBEAMD_RAFT_ELECTION_TICKS": "60", "TIEBEAM_SMALL_SEGMENTS": "1"}
ETCD_VALUES = {"port": "8080", "db/host": "db1", "db/password": "correct-horse-battery"}


class Demo(Terminal):
    """A running demo. `environment` has what its `export` lines set."""

    def __init__(self, folder, process, banner):
        self.process = process
        self.banner = banner
        exports = "\n".join(re.findall(r"^ *export .*", banner, flags=re.M))
        start = {"PATH": "/usr/bin:/bin", "HOME": str(folder), "TERM": "dumb", "TZ": "UTC"}
        printed = subprocess.check_output(["sh", "-c", f"{exports}\nenv"], env=start, text=True)
        super().__init__(folder, dict(line.split("=", 1) for line in printed.splitlines()))

    def name_first_node(self):
        """Sets `PID`, as the tutorial asks its reader to."""
        self.environment["PID"] = re.search(r"node 11: .*pid (\d+)", self.banner)[1]

    @contextlib.contextmanager
    def beside_etcd(self):
        """Debian's etcd, with the values that the page "Move a service here" exports."""
        host = own_address()
        url = f"http://{host}:2379"
        argv = [need("etcd"), "--data-dir=etcd", f"--listen-peer-urls=http://{host}:2380"]
        argv += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        with serving(argv, self.folder / "etcd.log", (host, 2379)):
            self.environment["ETCDCTL_ENDPOINTS"] = url
            wait_for("etcd leads", lambda: self.run("etcdctl endpoint health")[0] == 0)
            for key, value in ETCD_VALUES.items():
                assert self.run(f"etcdctl put /shop/{key} {value}")[0] == 0
            yield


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
