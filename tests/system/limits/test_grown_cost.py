"""What a change and a start cost in the grown cluster, beside an empty one."""

import time
from statistics import median

import pytest

from limits.grown import SETTINGS, add_services, assert_running, grow, start_jobs, take_snapshot
from limits.load import peak_mb, wait_idle
from waiting.test_speed import cpu_ms

pytestmark = [pytest.mark.bench, pytest.mark.timeout(1800)]
CHANGES = 400


def test_a_change(make_cluster):
    empty, grown = make_cluster(settings=SETTINGS), make_cluster(settings=SETTINGS)
    add_services(empty, 1)
    grow(grown)
    costs = {empty: [], grown: []}
    for turn in range(9):
        for cluster, turns in costs.items():
            before = cpu_ms(cluster.nodes[0])
            for number in range(CHANGES):
                cluster.client.config_set("app/s0/item01", [turn, number])
            # A node archives and indexes after it has answered.
            time.sleep(0.5)
            turns.append((cpu_ms(cluster.nodes[0]) - before) / CHANGES)
    small, large = (median(turns[1:]) for turns in costs.values())
    print(f"\nCPU for a change: {large:.2f} ms grown, {small:.2f} ms empty: {large / small:.2f}")


def test_a_start(make_cluster):
    cluster = make_cluster(settings=SETTINGS)
    [node] = cluster.nodes

    def restart():
        size = take_snapshot(cluster, node).stat().st_size / 1e6
        node.kill9()
        node.start()
        wait_idle(node)
        return peak_mb(node), size

    add_services(cluster)
    without = restart()
    jobs = start_jobs(cluster)
    with_jobs = restart()
    assert_running(cluster, jobs)
    print()
    for what, old, new in zip(["a start's memory", "a snapshot"], without, with_jobs, strict=True):
        print(f"{what}: {new:.1f} MB with the jobs, {old:.1f} MB without: {new / old:.2f}")
