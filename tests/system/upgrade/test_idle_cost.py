"""The nodes' CPU time for idle watchers, beside the last release with its own clients.

TIEBEAM_WATCHERS is their number, 1,000 by default. TIEBEAM_IDLE_SECONDS is the time, by default 60
s for Rust and 75 s for Python.
"""

import contextlib
import os
import resource
import subprocess
import sys
import time

import pytest

from lab.cluster import PATIENCE, wait_for
from lab.watchers import Service, metrics
from limits.load import cpu_s
from network.calls import route_to
from upgrade.builds import old_and_new

pytestmark = pytest.mark.bench
WATCHERS = int(os.environ.get("TIEBEAM_WATCHERS", 1000))
# Whole numbers of the release's polls, so that it does not matter when the count begins.
SECONDS = {"Rust": 60, "Python": 75}
BATCH = 100
# Each watcher has a client and a connection of its own, as separate services have.
SCRIPT = """
import os, ssl, sys, threading, time, tiebeam
tls = ssl.create_default_context(cafile=os.environ["TIEBEAM_CA"])
def watch():
    try:
        tiebeam.Client(ca=tls).config_watch(sys.argv[1], 1)
    except Exception as error:
        print(repr(error), flush=True)
    os._exit(1)
for _ in range(int(sys.argv[2])):
    threading.Thread(target=watch).start()
    time.sleep(0.01)
threading.Event().wait()
"""


class Site:
    def __init__(self, stack, build, folder):
        self._stack, self._build = stack, build
        self.cluster = cluster = stack.enter_context(build.cluster(folder, 3))
        self._service = Service(cluster)
        self._service.set(1)
        token = folder / "token"
        token.touch(0o600)
        token.write_text(self._service.token)
        self._variables = route_to([node.url for node in cluster.nodes], cluster.ca_file, token)
        self._variables |= {"HOME": folder, "PYTHONPATH": build.python_path}
        self._processes = []

    def add_watchers(self, client, count):
        path = self._service.path
        commands = [[self._build.tiebeam, "config", "get", "--wait", path]] * count
        if client == "Python":
            commands = [[sys.executable, "-c", SCRIPT, path, str(count)]]
        for argv in commands:
            process = subprocess.Popen(argv, env=self._variables, stdin=subprocess.DEVNULL)
            self._stack.callback(process.wait, PATIENCE)
            self._stack.callback(process.kill)
            self._processes.append(process)
            time.sleep(0.005)

    def await_watchers(self, count):
        def nearly_all_wait():
            assert all(process.poll() is None for process in self._processes), "a watcher has ended"
            # Some are always between two polls.
            return metrics(self.cluster, self.cluster.master())["watchers"] >= 0.98 * count

        wait_for(f"{count} watchers", nearly_all_wait)


def percent_of_a_core(sites, seconds):
    def used():
        return [sum(map(cpu_s, site.cluster.nodes)) for site in sites]

    before = used()
    time.sleep(seconds)
    return [100 * (end - start) / seconds for start, end in zip(before, used(), strict=True)]


@pytest.mark.parametrize("client", SECONDS)
def test_cpu_time_of_idle_watchers(tmp_path_factory, tmp_path, client):
    seconds = int(os.environ.get("TIEBEAM_IDLE_SECONDS", SECONDS[client]))
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with contextlib.ExitStack() as stack:
        builds = old_and_new("TIEBEAM_OLDER", tmp_path).values()
        sites = [Site(stack, build, tmp_path_factory.mktemp("c")) for build in builds]
        # The nodes first write the records of the jobs so far.
        time.sleep(2)
        rows = {"no watchers": percent_of_a_core(sites, seconds / 10)}
        for started in range(0, WATCHERS, BATCH):
            count = min(BATCH, WATCHERS - started)
            for site in sites:
                site.add_watchers(client, count)
            for site in sites:
                site.await_watchers(started + count)
        time.sleep(seconds / 10)
        rows[f"{WATCHERS} {client} watchers"] = percent_of_a_core(sites, seconds)
        for site in sites:
            site.await_watchers(WATCHERS)
    print(f"\nCPU time of three nodes in % of a core, with watchers over {seconds} s:")
    for name, (old, new) in rows.items():
        ratio = f"{new / old:.2f}" if old else "unknown"
        print(f"{name:22} old {old:6.2f}   new {new:6.2f}   new/old {ratio}")
