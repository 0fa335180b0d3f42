"""What a long queue costs other jobs, and what plain jobs and a sleeping plug-in cost.

TIEBEAM_QUEUE_LENGTHS lists the numbers of waiting jobs, "1000 10000" by default.
TIEBEAM_CANCEL_LENGTHS does that for the cancel of a whole queue, "500 4000" by default.
"""

import contextlib
import getpass
import json
import os
import time
from pathlib import Path
from statistics import median

import pytest

from lab.cluster import Cluster, lacking, program
from lab.shop import Gate, hold
from limits.load import BATCH, Rpc, make_changes

pytestmark = pytest.mark.bench
LENGTHS = [int(n) for n in os.environ.get("TIEBEAM_QUEUE_LENGTHS", "1000 10000").split()]
CANCEL_LENGTHS = [int(n) for n in os.environ.get("TIEBEAM_CANCEL_LENGTHS", "500 4000").split()]
COMMAND = {"argv": ["/bin/true"], "nodes": [11], "user": "nobody"}


def cpu_ms(node):
    """Reads the daemon's CPU clock, whose id is that of `clock_getcpuclockid`."""
    return 1000 * time.clock_gettime(~node.process.pid << 3 | 2)


def median_ms(call):
    def once():
        begun = time.perf_counter()
        call()
        return 1000 * (time.perf_counter() - begun)

    return median(once() for _ in range(31))


def unrelated_ms(cluster):
    change = median_ms(lambda: cluster.client.config_set("app/other", str(time.time_ns())))
    return change, median_ms(lambda: cluster.output("command_run", COMMAND))


def enqueue(cluster, length, path):
    def call(number):
        params = {"path": path.format(*divmod(number, 100)), "value": f"{length} {number}"}
        return "config_set", {"params": params, "deadline_s": 3600}

    rpc = Rpc(cluster)
    with rpc.connect() as connection:
        for at in range(0, length, BATCH):
            replies = rpc.batch("job_start", map(call, range(at, at + BATCH)), connection)
            assert [reply for reply in replies if "error" in reply] == []


@pytest.mark.parametrize(
    "path", ["app/shop/one", "app/shop/g{}/v{}"], ids=["one_path", "own_paths"]
)
def test_jobs_behind_one_lock(cluster, path):
    for length in LENGTHS:
        gate = Gate(cluster.exchange)
        cluster.client.config_set("app/shop", {})
        hold(cluster, gate, "shop_renumber")
        empty = unrelated_ms(cluster)
        enqueue(cluster, length, path)
        last = cluster.client.start("shop_renumber", gate.params)
        full = unrelated_ms(cluster)
        before = cpu_ms(cluster.nodes[0])
        gate.open()
        cluster.result(last, 800).check()
        drained = (cpu_ms(cluster.nodes[0]) - before) / length
        print(f"\n{length} jobs on {path}: {drained:.2f} ms of CPU for each drained job")
        for what, alone, beside in zip(["change", "command"], empty, full, strict=True):
            print(f"  {what}: {beside:.1f} ms, {alone:.1f} without a queue: {beside / alone:.2f}")


def test_the_cancel_of_a_whole_queue(cluster, gate):
    hold(cluster, gate, "shop_renumber")
    for length in CANCEL_LENGTHS:
        enqueue(cluster, length, "app/shop/one")
        before = cpu_ms(cluster.nodes[0])
        answers = cluster.cli("cancel", "--json", "--waiting-of", "admin", limit=800).stdout
        used = (cpu_ms(cluster.nodes[0]) - before) / length
        assert list(json.loads(answers).values()) == ["cancelled"] * length
        print(f"\n{length} waiting jobs: {used:.2f} ms of the master's CPU for each cancel")


def family_cpu_ms(node):
    """Adds the children that the daemon has waited for, which the kernel counts in ticks."""
    fields = Path(f"/proc/{node.process.pid}/stat").read_text().rpartition(")")[2].split()
    return cpu_ms(node) + 1000 * (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def single_changes(cluster, numbers):
    for number in numbers:
        assert cluster.client.config_set("app/single", number).revision


def commands(cluster, numbers):
    for _ in numbers:
        cluster.output("command_run", COMMAND, user=getpass.getuser())


def compare_with_last_release(tmp_path_factory, load, count, size=1):
    """Prints the cost of a job in two clusters of this size, which take turns at `count` jobs."""
    older = os.environ.get("TIEBEAM_OLDER") or lacking("TIEBEAM_OLDER")
    settings = {"exec.enabled": True, "exec.allow": "/bin/true", "exec.users": getpass.getuser()}
    cpu, elapsed = {}, {}

    def used_ms(cluster):
        return sum(map(family_cpu_ms, cluster.nodes))

    with contextlib.ExitStack() as stack:
        for daemon in (older, program("tiebeamd")):
            cluster = Cluster(tmp_path_factory.mktemp("c"), size, settings)
            for node in cluster.nodes:
                node.program = daemon
            stack.enter_context(cluster)
            cpu[cluster], elapsed[cluster] = [], []
        for turn in range(10):
            before = {cluster: used_ms(cluster) for cluster in cpu}
            for cluster in list(cpu)[:: 1 if turn % 2 else -1]:
                begun = time.perf_counter()
                load(cluster, range(turn * count, (turn + 1) * count))
                elapsed[cluster].append(1000 * (time.perf_counter() - begun) / count)
            # A node archives and indexes after it has answered.
            time.sleep(0.5)
            for cluster, turns in cpu.items():
                turns.append((used_ms(cluster) - before[cluster]) / count)
    print(f"\n{load.__name__}, for each job:")
    for what, costs in {"CPU": cpu, "elapsed": elapsed}.items():
        old, new = (turns[1:] for turns in costs.values())
        ratios = sorted(one / other for one, other in zip(new, old, strict=True))
        print(f"  {what}: {median(new):.3f} ms, {median(old):.3f} in the last release")
        print(f"    ratio {median(ratios):.3f}, from {ratios[0]:.2f} to {ratios[-1]:.2f}")


@pytest.mark.parametrize(
    ("load", "count"), [(make_changes, 400), (single_changes, 100), (commands, 20)]
)
def test_a_plain_job_beside_the_last_release(tmp_path_factory, load, count):
    compare_with_last_release(tmp_path_factory, load, count)


def test_a_sleeping_plugin(cluster, gate):
    hold(cluster, gate, "shop_report")
    [shim] = cluster.nodes[0].shims()

    def used_ns():
        files = Path(f"/proc/{shim}/task").glob("*/schedstat")
        return sum(int(file.read_text().split()[0]) for file in files)

    before, begun = used_ns(), time.monotonic_ns()
    time.sleep(5)
    print(f"\na sleeping run: {(used_ns() - before) / (time.monotonic_ns() - begun):.3%} of a core")
