"""The servers of one system, and the clients that measure them."""

import contextlib
import json
import os
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from lab.cluster import need
from lab.neighbour import prepared, serving

PROGRAM = "/bin/true"
CLIENTS = 16
LOAD_S = 4
# Servers still clean up after a job has answered, and that belongs to its cost.
SETTLE_S = 1
# Salt looks its own host name up. With this, the C library asks no name server.
NO_DNS = {"RES_OPTIONS": "attempts:0"}


class Machines:
    """Each server has a namespace of processes, so its orphans are counted and end with it."""

    def __init__(self, stack, folder, size):
        self.stack, self.folder, self.pids = stack, folder, []
        self.names = [f"m{number}" for number in range(size)]
        self.launcher = [need("setpriv"), "--pdeathsig=KILL"]
        self.launcher += [need("unshare"), "--pid", "--kill-child", "--mount-proc"]
        # As process 1, a shell collects orphans while it waits.
        self.launcher += ["sh", "-c", '"$@"; exit', "sh"]

    def write(self, name, settings):
        file = self.folder / name
        file.parent.mkdir(exist_ok=True)
        file.write_text(json.dumps(settings, default=str))
        return file

    def serve(self, name, argv, place):
        """`place` is where it accepts, or where its server does. Returns its log."""
        log = self.folder / f"{name}.log"
        variables = {"PATH": os.environ["PATH"], "HOME": self.folder} | NO_DNS
        server = serving([*self.launcher, *argv], log, place, env=variables)
        self.pids.append(self.stack.enter_context(server).pid)
        return log


def use_packages_of(tool):
    sys.path[:0] = map(str, prepared(tool).glob("venv/lib/*/site-packages"))


def _cpu_s(pid):
    """Of a process and all its descendants, living or ended."""
    seconds = 0
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        seconds = sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                seconds += sum(map(_cpu_s, children.read_text().split()))
    return seconds


def _repeat(run_job):
    """The time of each job."""
    times = []
    while sum(times) < LOAD_S:
        began = time.monotonic()
        run_job()
        times.append(time.monotonic() - began)
    return times


def measure(connect, pids):
    """`connect()` returns a function that runs one job, which must succeed everywhere."""
    os.environ.update(NO_DNS)
    clients = [connect() for _ in range(CLIENTS)]
    with ThreadPoolExecutor(CLIENTS) as threads:
        # The first job opens connections and loads code.
        for first in [threads.submit(run_job) for run_job in clients]:
            first.result()
        time.sleep(SETTLE_S)
        alone_s = statistics.median(_repeat(clients[0]))
        time.sleep(SETTLE_S)
        servers_s, clients_s, began = sum(map(_cpu_s, pids)), time.process_time(), time.monotonic()
        jobs = sum(map(len, threads.map(_repeat, clients)))
        seconds, clients_s = time.monotonic() - began, time.process_time() - clients_s
    time.sleep(SETTLE_S)
    return {
        "ms for a job, 1 client": 1000 * alone_s,
        f"jobs a second, {CLIENTS} clients": jobs / seconds,
        "CPU ms for each, in the servers": 1000 * (sum(map(_cpu_s, pids)) - servers_s) / jobs,
        "CPU ms for each, in the clients": 1000 * clients_s / jobs,
    }
