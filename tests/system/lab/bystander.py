"""Somebody who reads and changes the configuration meanwhile, and times each call.

It is a process of its own, because the simulated BMCs keep the test's interpreter busy.
"""

import contextlib
import json
import os
import select
import subprocess
import sys
import time

import tiebeam

from .cluster import PATIENCE


@contextlib.contextmanager
def bystander(cluster, pause_s=0.25):
    """Gives a map that has, after the `with`, a line of latencies for each kind of call."""
    environment = cluster.cli_environment() | {"PYTHONPATH": os.pathsep.join(sys.path)}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    argv, lines = [sys.executable, "-m", __name__, str(pause_s)], {}
    with subprocess.Popen(argv, env=environment, **pipes) as process:
        process.stdout.readline()
        try:
            yield lines
        finally:
            lines.update(json.loads(process.communicate(timeout=3 * PATIENCE)[0]))


def _line(times):
    times = sorted(times)
    p50, p99 = (times[len(times) * share // 100] for share in (50, 99))
    return f"{len(times)} calls, p50 {p50:.1f} ms, p99 {p99:.1f} ms, most {times[-1]:.0f} ms"


def _call_until_input_ends(client, pause_s):
    calls = {
        "config_set": lambda: client.config_set("app/bystander", str(time.time())),
        "config_get": lambda: client.config_get("app/bystander"),
    }
    times = {name: [] for name in calls}
    calls["config_set"]()
    print("logged in", flush=True)
    while True:
        for name, call in calls.items():
            began = time.monotonic()
            call()
            times[name].append(1000 * (time.monotonic() - began))
        if select.select([sys.stdin], [], [], pause_s)[0]:
            return {name: _line(each) for name, each in times.items()}


if __name__ == "__main__":
    client = tiebeam.Client.from_environment(timeout=PATIENCE)
    print(json.dumps(_call_until_input_ends(client, float(sys.argv[1]))))
