"""Many clients change one path."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from lab.cluster import PATIENCE, QUICK_ELECTIONS, wait_for
from lab.watchers import metrics

CLIENTS = 16


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(3, settings=QUICK_ELECTIONS)


def test_a_change_takes_one_entry(make_cluster):
    cluster, each = make_cluster(), 15

    def write(number, client):
        return [client.config_set("app/shared", [number, step]).revision for step in range(each)]

    def entries():
        return metrics(cluster, cluster.nodes[0])["applied_index"]

    clients, before = [cluster.connect() for _ in range(CLIENTS)], entries()
    with ThreadPoolExecutor(CLIENTS) as pool:
        revisions = set().union(*pool.map(write, range(CLIENTS), clients))
    used = entries() - before
    print(f"{len(revisions)} changes took {used:.0f} entries")
    assert len(revisions) == CLIENTS * each
    # On a slow machine, each change is archived by an entry of its own. A queued job takes four.
    assert used <= 2.1 * len(revisions)


@pytest.mark.parametrize("kills", [1, pytest.param(20, marks=pytest.mark.long)])
def test_a_counter_loses_no_step_when_masters_die(cluster, kills):
    path, steps, conflicts, stop = f"app/counter{kills}", [], [], threading.Event()
    cluster.client.config_set(path, 0)

    def count(client):
        while not stop.is_set():
            [last] = client.exec("config_log", {"path": path, "limit": 1}, volatile=True).output
            value = client.config_get(path, volatile=True) + 1
            result = client.config_set(
                path, value, expect_revision=last["revision"], check=False, timeout=PATIENCE
            )
            assert result.name in ("OK", "CONFLICT"), result
            (steps if result.ok else conflicts).append((result.revision, value))

    def wait_for_steps():
        goal = len(steps) + 10
        wait_for("more steps", lambda: len(steps) >= goal or any(one.done() for one in counters))

    with ThreadPoolExecutor(CLIENTS) as pool:
        counters = [pool.submit(count, cluster.connect()) for _ in range(CLIENTS)]
        try:
            wait_for_steps()
            for _ in range(kills):
                master = cluster.master()
                master.kill9()
                wait_for_steps()
                master.start()
        finally:
            stop.set()
        for counter in counters:
            counter.result(PATIENCE)
    total = cluster.client.config_get(path)
    print(f"{kills} kills, {len(steps)} steps, {len(conflicts)} conflicts, counter at {total}")
    assert [value for _, value in sorted(steps)] == list(range(1, total + 1))
