"""The time that `true` takes on many machines with `device_run`, pdsh and clush.

tests/system/run devices/test_fanout_speed.py -m bench -n 0 -s

TIEBEAM_FANOUT_MACHINES (200) and TIEBEAM_FANOUT_ROUNDS (3) set the size. The CPU seconds are those
of the whole computer, sshd included, so nothing else should run on it.
"""

import contextlib
import json
import os
import selectors
import shutil
import signal
import socket
import statistics
import subprocess
import threading
import time
from pathlib import Path

import pytest

from lab.cluster import PATIENCE, need, program
from lab.sshd import open_sshd

MACHINES = int(os.environ.get("TIEBEAM_FANOUT_MACHINES", "200"))
ROUNDS = int(os.environ.get("TIEBEAM_FANOUT_ROUNDS", "3"))
SILENT = 5
BATCH = 50
# Tiebeam's own choices, which the other tools get as options.
CONNECT_TIMEOUT_S = 6
KEY_EXCHANGE = "curve25519-sha256"

RIVALS = ("pdsh", "clush")
TOOLS = ("tiebeam", *RIVALS)
MISSING = [name for name in RIVALS if not shutil.which(name)]

pytestmark = [
    pytest.mark.bench,
    pytest.mark.skipif(bool(MISSING), reason=f"the comparison needs {' and '.join(MISSING)}"),
    # The usual limit would cut off a measurement with many rounds.
    pytest.mark.timeout(PATIENCE * (3 + ROUNDS * len(TOOLS))),
]


class Machines:
    """Consecutive loopback addresses with the keys and settings of one `Sshd`.

    One sshd listens on at most 16 addresses, and a wildcard would open it to the network. So this
    class listens, and hands each connection to `sshd -i`.
    """

    def __init__(self, sshd):
        self.folder = sshd.programs.parent
        network = sshd.host.rpartition(".")[0]
        self.hosts = [f"{network}.{number}" for number in range(1, MACHINES + 1)]
        self.host_range = f"{network}.[1-{MACHINES}]"
        self.port = 0
        self.silent = set()
        self.connections = 0
        self.last_silent_call = 0.0

    @contextlib.contextmanager
    def listening(self):
        with contextlib.ExitStack() as stack:
            selector = stack.enter_context(selectors.DefaultSelector())
            for host in self.hosts:
                listener = stack.enter_context(socket.create_server((host, self.port)))
                listener.setblocking(False)
                self.port = listener.getsockname()[1]
                selector.register(listener, selectors.EVENT_READ, host)
            stop = threading.Event()
            thread = threading.Thread(target=self._serve, args=(selector, stop), daemon=True)
            thread.start()
            try:
                yield self
            finally:
                stop.set()
                thread.join(PATIENCE)
                assert not thread.is_alive(), "the listener has not stopped"

    def _serve(self, selector, stop):
        argv = [need("sshd"), "-i", "-f", self.folder / "settings", "-E", self.folder / "sshd.log"]
        logins, unanswered = [], []
        try:
            while not stop.is_set():
                for ready, _ in selector.select(timeout=0.2):
                    line, _ = ready.fileobj.accept()
                    self.connections += 1
                    if ready.data in self.silent:
                        # Closing it would spare the client the wait for its timeout.
                        unanswered.append(line)
                        self.last_silent_call = time.monotonic()
                        continue
                    with line:
                        logins.append(subprocess.Popen(argv, stdin=line, stdout=line))
                logins = [login for login in logins if login.poll() is None]
        finally:
            for line in unanswered:
                line.close()
            for login in logins:
                login.kill()
                login.wait(PATIENCE)


@pytest.fixture
def cluster(make_cluster):
    """A node refuses `device_run` unless it may run commands."""
    return make_cluster(settings={"exec.enabled": True})


@pytest.fixture
def machines(cluster, tmp_path):
    """Devices whose host keys Tiebeam trusts, and of which some have since fallen silent."""
    assert SILENT < MACHINES <= 254, f"TIEBEAM_FANOUT_MACHINES must be from {SILENT + 1} to 254"
    assert ROUNDS >= 1, "TIEBEAM_FANOUT_ROUNDS must be at least 1"
    with open_sshd(tmp_path, "LogLevel ERROR") as sshd, Machines(sshd).listening() as machines:
        access = {"port": machines.port, "credential": "fanout"}
        cluster.output("credential_set", sshd.credential, name="fanout")
        cluster.output("device_set", devices=machines.host_range, ssh=access)
        # All machines still answer here, so every tool knows every host key.
        cluster.output("device_trust", devices=machines.host_range)
        machines.silent = {machines.hosts[at * MACHINES // SILENT] for at in range(SILENT)}
        yield machines


def tiebeam_command(cluster, machines):
    """Goes through the command line, so that Tiebeam too pays for starting a client."""
    definition = {"argv": ["true"], "on": "device", "acts": True}
    cluster.output("device_define", {"what": "program", "name": "noop", "as": definition})
    argv = [program("tiebeam"), "exec", "device_run", "devices:", machines.host_range]
    argv += ["program:", "noop", "batch:", str(BATCH), "stop_after_failures:", str(MACHINES), "-j"]
    return argv, cluster.cli_environment()


def rival_commands(machines):
    host_key = (machines.folder / "host.pub").read_text()
    known_hosts = machines.folder / "known_hosts"
    known_hosts.write_text(
        "".join(f"[{host}]:{machines.port} {host_key}" for host in machines.hosts)
    )
    settings = {
        "Port": machines.port,
        "IdentityFile": machines.folder / "login",
        "IdentitiesOnly": "yes",
        "UserKnownHostsFile": known_hosts,
        "StrictHostKeyChecking": "yes",
        "UpdateHostKeys": "no",
        "KexAlgorithms": KEY_EXCHANGE,
        "ConnectTimeout": CONNECT_TIMEOUT_S,
        "ControlPath": "none",
        "BatchMode": "yes",
    }
    options = " ".join(f"-o{name}={value}" for name, value in settings.items())
    shared = ["-w", machines.host_range, "-f", str(BATCH), "-t", str(CONNECT_TIMEOUT_S)]
    # Neither tool names a machine that succeeds without output.
    shared.append("true && echo answered")
    return {
        "pdsh": (["pdsh", "-R", "ssh", *shared], {"PDSH_SSH_ARGS": f"{options} %h"}),
        "clush": (["clush", "--nostdin", "-o", options, *shared], {}),
    }


def answering_hosts(tool, output):
    if tool == "tiebeam":
        rows = json.loads(output or "{}").items()
        return {host for host, row in rows if isinstance(row, dict) and row.get("result") == "ok"}
    return {line.partition(":")[0] for line in output.splitlines() if line.endswith(": answered")}


def busy_cpu_seconds():
    """Counts all processes, because Tiebeam's ssh clients are children of its daemon."""
    ticks = Path("/proc/stat").read_text().split()[1:8]
    user, nice, system, _idle, _iowait, irq, softirq = map(int, ticks)
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def run(argv, environment):
    """Returns stdout and stderr. The silent machines make the exit status useless."""
    inherited = {key: value for key, value in os.environ.items() if not key.startswith("TIEBEAM")}
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    options = {"env": inherited | environment, "text": True, "process_group": 0}
    with subprocess.Popen(argv, **streams, **options) as process:
        try:
            return process.communicate(timeout=PATIENCE)
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)


def test_true_on_many_machines_beside_pdsh_and_clush(cluster, machines):
    commands = {"tiebeam": tiebeam_command(cluster, machines)} | rival_commands(machines)
    expected = set(machines.hosts) - machines.silent
    times = {tool: [] for tool in TOOLS}
    cpu_times = {tool: [] for tool in TOOLS}
    print(f"\n{MACHINES} machines, {SILENT} of them silent, {BATCH} at once")
    for number in range(ROUNDS):
        # The order rotates, so that no tool always meets cold caches.
        first = number % len(TOOLS)
        for tool in TOOLS[first:] + TOOLS[:first]:
            connections_before = machines.connections
            cpu_before = busy_cpu_seconds()
            began = time.monotonic()
            output, errors = run(*commands[tool])
            times[tool].append(time.monotonic() - began)
            cpu_times[tool].append(busy_cpu_seconds() - cpu_before)
            answered = answering_hosts(tool, output)
            print(
                f"round {number + 1}: {tool:7} {times[tool][-1]:6.2f} s,"
                f" {cpu_times[tool][-1]:6.2f} CPU s, {len(answered)} answered,"
                f" {machines.connections - connections_before} connections,"
                f" last silent machine called after {machines.last_silent_call - began:.2f} s"
            )
            assert answered == expected, f"{tool}:\n{output[-2000:]}\n{errors[-2000:]}"
    medians = {tool: statistics.median(times[tool]) for tool in TOOLS}
    for tool in TOOLS:
        cpu = statistics.median(cpu_times[tool])
        print(f"median:  {tool:7} {medians[tool]:6.2f} s, {cpu:6.2f} CPU s")
    for rival in RIVALS:
        print(f"time of tiebeam / {rival}: {medians['tiebeam'] / medians[rival]:.2f}")
