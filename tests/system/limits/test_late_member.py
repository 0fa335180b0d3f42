"""A member that is online but late does not delay every change, and is named."""

import itertools
import math

import pytest

from lab.buckets import problems
from lab.cluster import wait_for
from lab.late_link import behind_relay
from lab.records import wait_for_record

# A member that gets nothing stays online for about 8 s. A call that awaits it finds it offline.
SETTINGS = {"raft.election_ticks": 600}
LONGEST_WAIT_MS = 60_000
VALUES = itertools.count()


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(settings=SETTINGS)


@pytest.fixture
def relay(cluster):
    with behind_relay(cluster, cluster.add_learner()) as relay:
        set_wait(cluster, LONGEST_WAIT_MS)
        wait_for("the learner is awaited", lambda: not change(cluster).nodes_pending)
        yield relay


def set_wait(cluster, ms):
    cluster.output("general_settings", changes={"jobs": {"commit_wait_ms": ms}})


def change(cluster):
    return cluster.client.config_set("app/value", next(VALUES))


def assert_lagging(cluster, result):
    assert result.nodes_pending == (12,)
    nodes = cluster.client.info(wait_for_record(cluster, result.job_id))["nodes"]
    assert nodes["reasons"] == {"12": "lagging"}


def test_a_late_member_is_not_awaited_until_it_is_in_time(cluster, relay):
    set_wait(cluster, 200)
    relay.delay_s = math.inf
    for _ in range(3):
        assert_lagging(cluster, change(cluster))
    set_wait(cluster, LONGEST_WAIT_MS)
    assert_lagging(cluster, change(cluster))

    # With this delay, the learner has a change at its answer only if it was awaited.
    relay.delay_s = 0.2
    wait_for("the learner is awaited", lambda: not change(cluster).nodes_pending)
    for _ in range(3):
        assert not change(cluster).nodes_pending


def test_one_miss_is_forgotten_when_the_member_has_caught_up(cluster, relay):
    set_wait(cluster, 2000)
    relay.delay_s = math.inf
    assert_lagging(cluster, change(cluster))
    relay.delay_s = 0.1

    def has_caught_up():
        nodes = cluster.client.exec("node_info", {"nid": "all"}, volatile=True).output
        return nodes["12"].get("applied_index") == nodes["11"]["applied_index"]

    wait_for("the learner has caught up", has_caught_up)
    assert not change(cluster).nodes_pending


@pytest.mark.long
def test_a_member_that_stays_late_is_a_problem(cluster, relay):
    def is_named():
        return "node 12 applies changes late" in problems(cluster, cluster.nodes[0])

    def is_named_after_a_miss():
        assert_lagging(cluster, change(cluster))
        return is_named()

    set_wait(cluster, 500)
    relay.delay_s = 2
    assert not is_named_after_a_miss()
    wait_for("the problem", is_named_after_a_miss, pause=0.5)
    cluster.output("config_wait", revision=change(cluster).revision)
    assert is_named(), "to catch up late does not end the problem"
    relay.delay_s = 0
    wait_for("the problem ends", lambda: change(cluster).ok and not is_named(), pause=0.5)
