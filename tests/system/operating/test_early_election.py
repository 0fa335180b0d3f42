"""Followers elect at once if the master's port refuses, and only then."""

import pytest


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
