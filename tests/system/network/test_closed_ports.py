"""A node that runs but is behind a firewall does not count, and the cluster says why."""

import pytest

from lab.cluster import wait_for


def survives(cluster):
    return cluster.output("cluster_info")["survives"]


def problems(cluster, node):
    return cluster.get(node, "/health/ready").json()["problems"]


def wait_for_problem(cluster, source, target):
    """Waits until the master says that `source` cannot reach `target`."""
    words = f"node {source.id} cannot reach node {target.id}"

    def look():
        found = cluster.output("cluster_info")["health"]["problems"]
        return next((problem for problem in found if words in problem), None)

    assert target.address in wait_for(words, look, pause=0.25)


def heal_and_check(cluster):
    cluster.network.heal()
    cluster.output("node_wait_ready", nids="all")
    for node in cluster.nodes:
        node.wait_ready()
        wait_for(f"{node.name} has no problem", lambda node=node: not problems(cluster, node))
        assert cluster.state(node) == "online"
    wait_for("the cluster survives a loss", lambda: survives(cluster) == 1)


def check_is_declined(cluster, job, healthy):
    result = cluster.exec(job, nid=healthy.id)
    assert result.name == "DECLINED", result
    assert len(cluster.voters()) == 3


def check_does_not_count(cluster, node, healthy):
    """Returns the text with which `node_wait_ready` times out."""
    wait_for(f"{node.name} is offline", lambda: cluster.state(node) == "offline")
    assert cluster.state(healthy) == "online"
    assert survives(cluster) == 0
    check_is_declined(cluster, "node_remove", healthy)
    # Whoever waits for `offline` goes on to wipe the machine, so a running node must not pass.
    assert cluster.exec("node_wait_offline", nids=node.id, timeout=1).name == "TIMEOUT"
    waited = cluster.exec("node_wait_ready", nids=node.id, timeout=1)
    assert (waited.name, waited.output["pending"]) == ("TIMEOUT", [node.id])
    return waited.description


def test_a_cluster_survives_a_loss_only_if_another_voter_may_lead(cluster):
    _, *followers = cluster.roles()
    wait_for("the cluster survives a loss", lambda: survives(cluster) == 1)
    for affinity, expected in [(0, [1, 0]), (1, [1, 1])]:
        for node, count in zip(followers, expected, strict=True):
            cluster.output("node_modify", nid=node.id, affinity=affinity)
            assert survives(cluster) == count


@pytest.mark.parametrize(
    ("verdict", "error"),
    [("reject", "refused"), pytest.param("drop", "takes too long", marks=pytest.mark.long)],
)
def test_a_voter_with_a_closed_port_does_not_count(cluster, verdict, error):
    master, closed, healthy = cluster.roles()
    cluster.network.close_port(closed, verdict)
    check_is_declined(cluster, "node_demote", healthy)
    wait_for_problem(cluster, master, closed)
    text = check_does_not_count(cluster, closed, healthy)
    assert closed.address in text and error in text
    heal_and_check(cluster)


@pytest.mark.long
@pytest.mark.parametrize("verdict", ["reject", "drop"])
def test_a_voter_that_cannot_dial_does_not_count(cluster, verdict):
    master, mute, healthy = cluster.roles()
    cluster.network.close_outgoing(mute, verdict)
    check_is_declined(cluster, "node_demote", healthy)
    check_does_not_count(cluster, mute, healthy)
    wait_for_problem(cluster, mute, master)
    heal_and_check(cluster)


@pytest.mark.long
def test_the_master_knows_of_followers_that_cannot_reach_each_other(cluster):
    _, one, other = cluster.roles()
    cluster.network.drop(one, other)
    cluster.network.drop(other, one)
    wait_for_problem(cluster, one, other)
    wait_for_problem(cluster, other, one)
    assert survives(cluster) == 0
    assert cluster.state(one) == cluster.state(other) == "online"
    heal_and_check(cluster)


@pytest.mark.long
def test_a_healthy_voter_is_not_removed_before_the_master_has_noticed_a_closed_port(cluster):
    _, closed, healthy = cluster.roles()
    cluster.network.close_port(closed, "drop")
    check_is_declined(cluster, "node_remove", healthy)
    heal_and_check(cluster)


def test_a_learner_and_a_joining_node_with_closed_ports_are_not_ready(cluster):
    master = cluster.master()
    learner = cluster.new_node()
    cluster.join(learner)
    joining = cluster.new_node()
    for node in (learner, joining):
        cluster.network.close_port(node)
    token = cluster.output("node_token")["token"]
    joining.create("join", "--master", master.address, "--token", "-", stdin=token)
    joining.start(wait=False)
    for node in (learner, joining):
        wait_for(f"{node.name} is not ready", lambda n=node: n.status("/health/ready") == 503)
        wait_for_problem(cluster, master, node)
        wait_for("its own problem", lambda n=node: "cannot reach" in str(problems(cluster, n)))
    waited = cluster.exec("node_wait_ready", nids=joining.id, timeout=1)
    assert waited.name == "TIMEOUT"
    assert joining.address in waited.description and "refused" in waited.description.lower()
    assert survives(cluster) == 1
    heal_and_check(cluster)
