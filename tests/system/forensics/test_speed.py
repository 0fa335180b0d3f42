"""Prints what searching, exporting and verifying a long history cost. Only answers are asserted.

    tests/system/run forensics/test_speed.py -m bench -n 0 -s

TIEBEAM_FORENSICS_JOBS is the number of jobs: 1000000 by default. Their bundle needs about 1.5 GB.
"""

import os
import resource
import subprocess
import time
from pathlib import Path

import pytest

from lab.cluster import Cluster, program
from lab.folders import disk_folder
from limits.load import cpu_s, make_changes, peak_mb, reset_peak, wait_idle

JOBS = int(os.environ.get("TIEBEAM_FORENSICS_JOBS", "1000000"))
COMMAND_LIMIT_S = 90 + JOBS // 1000
# The deadline leaves room for a machine that does 50 jobs a second.
pytestmark = [pytest.mark.bench, pytest.mark.timeout(900 + JOBS // 50)]


@pytest.fixture
def cluster():
    with disk_folder() as folder, Cluster(folder) as cluster:
        yield cluster


def children_cpu_s():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def run_client(cluster, arguments, output):
    """Returns the client's seconds, CPU seconds and peak memory in MB."""
    argv = [program("tiebeam"), *map(str, arguments)]
    began, cpu_before, peak_kb = time.monotonic(), children_cpu_s(), 0
    with output.open("wb") as stdout:
        streams = {"stdin": subprocess.DEVNULL, "stdout": stdout}
        process = subprocess.Popen(argv, env=cluster.cli_environment(), **streams)
    try:
        # `ru_maxrss` would include the memory that Python had before the `exec`.
        while process.poll() is None:
            status = Path(f"/proc/{process.pid}/status").read_text()
            if "VmHWM:" in status:
                peak_kb = int(status.split("VmHWM:")[1].split()[0])
            seconds = time.monotonic() - began
            assert seconds < COMMAND_LIMIT_S, f"{arguments}: not within {COMMAND_LIMIT_S} s"
            time.sleep(0.001 if seconds < 0.1 else 0.01)
    finally:
        process.kill()
    assert process.returncode == 0, arguments
    return time.monotonic() - began, children_cpu_s() - cpu_before, peak_kb * 1024 / 1e6


def test_a_long_history_is_searched_counted_exported_and_verified(cluster):
    node = cluster.nodes[0]
    cluster.client.login()
    oldest = cluster.client.config_set("app/oldest", "a needle").job_id
    make_changes(cluster, range(JOBS))
    printed, known, bundle = (cluster.folder / name for name in ("printed", "known", "bundle"))
    # The first checkpoint reads the whole history, which the bundle would otherwise pay for.
    wait_idle(node)
    run_client(cluster, ["history", "checkpoint"], known)
    *_, client_idle = run_client(cluster, ["history", "--limit", 1], printed)

    def measure(what, *arguments, output=printed):
        wait_idle(node)
        daemon_idle, cpu_before = reset_peak(node), cpu_s(node)
        seconds, client_cpu, client_peak = run_client(cluster, arguments, output)
        times = f"{seconds:.2f} s | {cpu_s(node) - cpu_before:.2f} s | {client_cpu:.2f} s"
        memory = (
            f"{peak_mb(node) - daemon_idle:.1f} MB | {max(client_peak - client_idle, 0):.1f} MB"
        )
        print(f"| {what} | {times} | {memory} |", flush=True)
        return printed.read_text()

    print(f"\nMemory is the peak above idle. An idle client has {client_idle:.1f} MB.\n")
    print(f"| at {JOBS:,} jobs | time | daemon CPU | client CPU | daemon memory | client memory |")
    print("|---|---|---|---|---|---|")
    assert measure("a text without a hit", "history", "--text", "no space") == ""
    assert measure("a path without a hit", "history", "--path", "app/web/port") == ""
    # Every record has this path's last name, in another path.
    assert measure("a path with a common name", "history", "--path", "app/web/counters") == ""
    counted = measure("a count", "history", "--count", "name,outcome")
    assert f"config_set\tok\t{JOBS + 1}" in counted.splitlines()
    measure("the export", "history", "export", output=Path(os.devnull))
    try:
        measure("the bundle", "history", "export", "--bundle", output=bundle)
        assert measure("verify of the bundle", "verify", bundle, "--known", known).endswith(
            "\nverified\n"
        )
    finally:
        bundle.unlink()
    # The oldest record lies behind all pages and sealed segments.
    run_client(cluster, ["history", "--text", "NEEDLE"], printed)
    assert [row.split("\t")[0] for row in printed.read_text().splitlines()] == [oldest]
