"""The CPU time that `device_run` and pdsh take for each machine, without that of sshd.

tests/system/run devices/test_fanout_cost.py -m bench -n 0 -s

The machines and variables are those of test_fanout_speed.py, but none is silent. The time is that
of the whole computer, less sshd and this test, so nothing else should run on it.
"""

import os
import re
import statistics
import time

import pytest

from devices import test_fanout_speed as fanout
from lab.cluster import need

pytestmark = pytest.mark.bench
cluster, machines = fanout.cluster, fanout.machines


def cpu_seconds_of_others():
    """Leaves out this process and its ended children, which are the sshds and the tool."""
    return fanout.busy_cpu_seconds() - sum(os.times()[:4])


def cpu_ms_per_machine(tool, argv, environment, hosts):
    before = cpu_seconds_of_others()
    output, errors = fanout.run(["sh", "-c", '"$@"; times >&2', "sh", *argv], environment)
    assert fanout.answering_hosts(tool, output) == set(hosts), errors
    # The listener collects its last sshds, and the node writes its job files.
    time.sleep(1)
    user_and_system = re.findall(r"(\d+)m([\d.]+)s", errors.splitlines()[-1])
    own = sum(60 * int(minutes) + float(seconds) for minutes, seconds in user_and_system)
    return (cpu_seconds_of_others() - before + own) * 1000 / len(hosts)


def test_cpu_time_beside_pdsh(cluster, machines):
    need("pdsh")
    machines.silent = set()
    commands = {
        "tiebeam": fanout.tiebeam_command(cluster, machines),
        "pdsh": fanout.rival_commands(machines)["pdsh"],
    }
    # The sshds of `device_trust` must be collected before the first count.
    time.sleep(1)
    ratios = []
    for _ in range(fanout.ROUNDS):
        ours, pdsh = (
            cpu_ms_per_machine(tool, *commands[tool], machines.hosts) for tool in commands
        )
        ratios.append(ours / pdsh)
        print(f"CPU time per machine: device_run {ours:.1f} ms, pdsh {pdsh:.1f} ms")
    print(f"median of device_run / pdsh: {statistics.median(ratios):.2f}")
