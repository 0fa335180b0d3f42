"""Followers elect at once if the master's port refuses, and only then."""

from functools import partial

import pytest

from lab.cluster import wait_for


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    """An ordinary election begins after 50 s, when the command line has given up."""
    return make_module_cluster(3, settings={"raft.election_ticks": 1000})


def leadership(cluster):
    return cluster.master().id, cluster.output("cluster_info")["term"]


def followers(cluster):
    master = cluster.master()
    return [node for node in cluster.nodes if node is not master]


def test_a_restarting_follower_deposes_no_master(cluster):
    before = leadership(cluster)
    for node in followers(cluster):
        for end in (node.kill9, node.stop):
            end()
            # No change meanwhile: with a shorter log, it would get no vote anyway.
            node.start()
            cluster.client.config_set("app/restarted", f"{node.name} {end.__name__}")
    assert leadership(cluster) == before


@pytest.mark.long
def test_a_node_that_has_just_started_serves_the_master(make_cluster):
    """The master's request may arrive before its first heartbeat, which is rare here."""
    cluster = make_cluster(3, settings={"raft.election_ticks": 1000, "raft.heartbeat_ticks": 12})
    volume = {"name": "pg", "type": "data", "disk": "disk1", "size": "1 GiB", "redundancy": 1}

    def answer_of(node):
        why = cluster.exec("st_volume_create", volume, nodes=[node.id]).description
        return "offline" not in why and why

    for node in followers(cluster) * 12:
        node.stop()
        node.start(wait=False)
        wait_for("its port", partial(node.status, "/health/ready"), pause=0.01)
        assert "there is no disk" in wait_for("its answer", partial(answer_of, node), pause=0)
        node.wait_ready()


@pytest.mark.long
@pytest.mark.timed
def test_a_killed_master_is_replaced_before_the_timeout(cluster):
    """On busy cores the early vote may split, and only the timeout repeats it."""
    for number in range(3):
        cluster.client.config_set("app/before", number)
        dead = cluster.master()
        dead.kill9()
        cluster.cli("config", "set", "app/after", number)
        assert cluster.client.config_get("app/before") == number
        elected = leadership(cluster)
        dead.start()
        assert leadership(cluster) == elected
