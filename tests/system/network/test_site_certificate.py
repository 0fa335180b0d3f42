"""Clients refuse a node that the site's certificate does not cover, so it should not lead."""

import time

import pytest

from lab.cluster import QUICK_ELECTIONS, wait_for
from network.nodes import repair


@pytest.fixture(scope="module")
def settings():
    return QUICK_ELECTIONS


@pytest.fixture
def uncovered(cluster):
    """The node with the highest affinity, while the certificate still covers all."""
    node = cluster.nodes[-1]
    cluster.install_certificate(cluster.nodes)
    cluster.output("node_modify", nid=node.id, affinity=5)
    yield node
    # A client may have no way in if the test has failed.
    if cluster.master() is not node:
        cluster.install_certificate(cluster.nodes)


def term(cluster):
    return cluster.output("cluster_info")["term"]


def check_new_clients_get_in(cluster):
    assert cluster.connect().exec("node_list").ok
    cluster.cli("node", "list")


def test_an_uncovered_voter_is_the_last_successor(cluster, uncovered):
    first, second, _ = cluster.nodes
    cluster.make_master(first)
    cluster.install_certificate([first, second])
    cluster.output("node_wait_ready", nids="all")
    assert cluster.client.exec("master_change", timeout=30).output["master"] == second.id
    before = term(cluster)
    assert second.stop() == 0
    assert cluster.master() is first
    # A detour over the uncovered voter would take a term more.
    assert term(cluster) == before + 1
    check_new_clients_get_in(cluster)


def test_an_uncovered_master_hands_over(cluster, uncovered):
    covered = cluster.nodes[:2]
    cluster.make_master(uncovered)
    cluster.install_certificate(covered)
    cluster.master_among(covered)
    check_new_clients_get_in(cluster)


@pytest.mark.long
def test_an_uncovered_voter_does_not_take_over_by_its_affinity(cluster, uncovered):
    covered = cluster.nodes[:2]
    cluster.install_certificate(covered)
    for _ in range(3):
        cluster.master_among(covered).kill9()
        cluster.master_among(covered)
        check_new_clients_get_in(cluster)
        repair(cluster)
    # A higher affinity takes over after 20 election timeouts.
    until = time.monotonic() + 30

    def has_stayed_follower():
        assert uncovered.status("/is_master") != 200
        return time.monotonic() > until

    before = term(cluster)
    wait_for("the time has passed", has_stayed_follower)
    assert term(cluster) == before
