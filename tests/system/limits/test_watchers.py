"""As many watchers as a node takes, and a watcher that sleeps through more events than it keeps.

tests/system/run limits/test_watchers.py -m long -n 0 -s
"""

import time

import pytest
import tiebeam

from lab.cluster import wait_for
from lab.watchers import Service, wait_asleep
from limits.load import BATCH, make_changes, reset_peak

pytestmark = pytest.mark.long
WATCHERS_MAX = 5000


def test_5000_watchers_have_the_last_value_after_the_masters_death(make_cluster):
    cluster = make_cluster(3)
    master = cluster.master()
    with Service(cluster) as service:
        service.set(1)
        position = service.position("known")
        idle_mb = reset_peak(master)

        def wait_and_print_memory(when):
            wait_asleep(cluster, WATCHERS_MAX)
            print(f"{when}: {(reset_peak(master) - idle_mb) * 1000 / WATCHERS_MAX:.1f} KB each")

        watchers = service.watch_many(WATCHERS_MAX, **position)
        wait_and_print_memory(f"{WATCHERS_MAX} watchers wait")

        service.set(2)
        entries = [watcher.entry() for watcher in watchers]
        assert [entry["value"] for entry in entries] == [2] * WATCHERS_MAX
        position = {"known": entries[0]["digest"]}
        for watcher in watchers:
            watcher.watch(**position)
        wait_and_print_memory("served and waiting again")

        killed = time.monotonic()
        master.kill9()
        service.hang_up()
        # One half is back before the last change, and the other half after it.
        watchers = service.watch_many(WATCHERS_MAX // 2, **position)
        service.set(3)
        watchers += service.watch_many(WATCHERS_MAX // 2, **position)
        assert [watcher.entry()["value"] for watcher in watchers] == [3] * WATCHERS_MAX
        print(f"all have the last value {time.monotonic() - killed:.1f} s after the kill")


def test_at_the_limit_only_calls_that_would_wait_are_refused(make_cluster):
    cluster = make_cluster()
    with Service(cluster) as service:
        service.set(1)
        position = service.position("known")
        for _ in range(WATCHERS_MAX // BATCH):
            service.connect().watch_in_batch(BATCH, **position)
        wait_asleep(cluster, WATCHERS_MAX)
        extra = service.connect()
        assert extra.watch(**position).reply()["error"]["code"] == tiebeam.TooBusy.code
        read = {"params": {"path": service.path}}
        assert extra.send("job_exec", "config_get", read).result()["result_output"] == 1
        assert extra.watch(0, known="").entry()["value"] == 1
        with Service(cluster) as other:
            other.set(1)
            neighbour = other.connect().watch(**other.position("known"))
            wait_asleep(cluster, WATCHERS_MAX + 1)
            other.set(2)
            assert neighbour.entry()["value"] == 2


def test_unrelated_events_give_a_sleeper_no_gap(make_cluster):
    cluster = make_cluster()
    with Service(cluster) as service:
        service.set(1)
        start = service.position("since")
        by_cursor = service.connect().watch(**start)
        by_digest = service.connect().watch(**service.position("known"))
        wait_asleep(cluster, 2)
        rounds = (range(at, at + 4000) for at in range(0, 1_000_000, 4000))

        def start_is_dropped():
            make_changes(cluster, next(rounds))
            # For a client that was not waiting, the gap is real.
            return "gap" in service.connect().watch(0, **start).result()[0]

        wait_for("the oldest events are dropped", start_is_dropped, limit=270)
        revision = service.set(2).revision
        assert [event.get("revision") for event in by_cursor.result()[:-1]] == [revision]
        assert by_digest.entry()["value"] == 2
