"""Rotations of the CA while nodes die, are away, or change their roles."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
import tiebeam

from lab.cluster import PASSWORD, PATIENCE, Cluster, wait_for
from lab.network import private_network
from lab.watchers import metrics
from rotation.authorities import (
    FORWARD,
    Rotation,
    accept_client_certificates,
    ca_files,
    logs_in,
    new_node,
    served_issuer,
    wrong_clock,
)

pytestmark = pytest.mark.long

# Each step has the crash point at which a node dies in it. Together they are all its writes.
AFTER_FILES = [
    "prepare:steps switch:steps finish:steps",
    "prepare:key.stored switch:renewed finish:key.renamed",
    "prepare:bundle switch: finish:bundle",
    "prepare:next switch: finish:next",
    "prepare:steps switch: back:steps switch: back:renewed back:steps",
    "prepare: back:bundle prepare: back:next prepare: back:key.deleted",
]
AFTER_ENTRIES = [
    "prepare:proposed switch:proposed finish:proposed",
    "prepare:proposed@2 switch: back:proposed back:proposed",
]
DEATHS = {
    (1, "master"): AFTER_FILES + AFTER_ENTRIES,
    (3, "master"): [AFTER_FILES[1], *AFTER_ENTRIES],
    (3, "follower"): AFTER_FILES,
}


def make_master(cluster, node):
    cluster.output("node_wait_ready", nids=[node.id])
    cluster.output("master_change", nids=[node.id])


def wait_offline(cluster, *nodes):
    for node in nodes:
        wait_for(
            "it is offline", lambda n=node: cluster.output("node_state")[str(n.id)] == "offline"
        )


@pytest.mark.parametrize(("size", "role"), DEATHS)
def test_a_node_dies_after_each_entry_and_each_file(make_cluster, size, role):
    cluster = make_cluster(size)
    rotation, victim = Rotation(cluster), cluster.nodes[-1]
    for word in " ".join(DEATHS[size, role]).split():
        print(word)
        step, point = word.split(":")
        if not point:
            rotation.take(step)
            continue
        victim.environment["TIEBEAM_CRASH_AT"] = f"ca.{point}"
        victim.restart()
        del victim.environment["TIEBEAM_CRASH_AT"]
        cluster.output("node_wait_ready", nids="all")
        make_master(cluster, victim if role == "master" else cluster.nodes[0])
        with ThreadPoolExecutor(1) as pool:
            ended = pool.submit(cluster.exec, "cert_rotate", step=step)
            assert victim.process.wait(PATIENCE) == -signal.SIGKILL
            # The others must get by without whatever only the dead node has.
            if size > 1:
                ended.result().check()
            victim.start()
            rotation.note(step, ended.result())
        rotation.wait_until_followed()
        rotation.check_info()


@pytest.mark.parametrize("by_snapshot", [False, True])
def test_a_voter_misses_two_rotations_and_then_admits_a_node(make_cluster, tmp_path, by_snapshot):
    cluster = make_cluster(3)
    accept_client_certificates(cluster)
    rotation, absent = Rotation(cluster), cluster.nodes[-1]
    rotation.take("prepare")
    absent.kill9()
    rotation.take("switch", "finish", *FORWARD, *FORWARD, "prepare", "switch", off=[absent])
    cluster.output("cluster_key_rotate")
    # A master keeps 16 MiB of entries for members that are behind.
    for _ in range(300 * by_snapshot):
        cluster.client.config_set("app/filler", os.urandom(30_000).hex())
    earlier = len(absent.log())
    absent.start()
    rotation.wait_until_followed(absent)
    assert ("it gets a snapshot" in absent.log()[earlier:]) == by_snapshot
    for each in rotation.seen:
        assert logs_in(absent, each.issue(tmp_path)) == (each in rotation.trusted)
    make_master(cluster, absent)
    cluster.join(new_node(cluster), role="learner")
    rotation.take("back", "switch", "finish")


def test_clients_skip_a_node_that_has_not_caught_up(tmp_path):
    with private_network() as network:
        cluster = Cluster(tmp_path, 3)
        for node in cluster.nodes:
            network.attach(node)
        with cluster:
            rotation, behind = Rotation(cluster), cluster.nodes[-1]
            network.isolate(behind)
            rotation.take(*FORWARD, off=[behind])
            assert served_issuer(behind) == rotation.seen[0].certificate.subject
            urls = [node.url for node in reversed(cluster.nodes)]
            cluster.cli("config", "set", "app/a", 1, *(f"--url={url}" for url in urls))
            login = {"user": "admin", "password": PASSWORD, "timeout": PATIENCE}
            with tiebeam.Client(urls, ca=cluster.ca_file, **login) as client:
                assert client.config_get("app/a") == 1
            network.heal()
            rotation.wait_until_followed()


def test_frozen_learners_do_not_hold_up_a_rotation(make_cluster):
    cluster = make_cluster(2)
    frozen = [cluster.add_learner() for _ in range(7)]
    rotation = Rotation(cluster)
    for node in frozen:
        node.pause()
    wait_offline(cluster, *frozen)
    rotation.take(*FORWARD, off=frozen)
    for node in frozen:
        node.resume()
    rotation.wait_until_followed()


def test_a_start_deletes_a_half_written_key(make_cluster):
    [node] = make_cluster().nodes
    before = ca_files(node)
    node.kill9()
    (node.data / "keys/.ca.key.next.4711.new").write_text(before["ca.key"])
    node.start()
    assert ca_files(node) == before


def test_the_keys_follow_the_role(make_cluster):
    cluster = make_cluster(3)
    rotation, node = Rotation(cluster), cluster.nodes[-1]
    for step in FORWARD:
        rotation.take(step)
        cluster.output("node_demote", nid=node.id)
        rotation.wait_until_followed(node)
        assert "ca.key" not in ca_files(node)
        cluster.output("node_promote", nid=node.id)
        rotation.wait_until_followed(node)
        # Its log says for a while that it is a learner.
        node.kill9()
        earlier = len(node.log())
        assert "a CA key is deleted" in node.log()
        node.start()
        cluster.output("node_wait_ready", nids="all")
        assert "a CA key is deleted" not in node.log()[earlier:]


def test_a_step_that_a_node_cannot_follow_says_whether_it_was_taken(make_cluster):
    cluster = make_cluster(3)
    rotation, (master, _, stuck) = Rotation(cluster), cluster.nodes
    rotation.wait_until_followed()
    key = stuck.data / "keys/ca.key"

    def warnings(step):
        # A node does not use keys that others can read.
        key.chmod(0o644)
        job = cluster.start("cert_rotate", step=step)
        result = cluster.result(job, 2 * PATIENCE)
        assert result.name == "TIMEOUT" and stuck.name in result.description
        assert "chmod 600" in stuck.log()
        key.chmod(0o600)
        return str(result.warnings)

    assert "was not taken" in warnings("prepare")
    rotation.check_info()
    assert ca_files(master)["ca.crt"] == rotation.pem
    rotation.take("prepare", "switch")
    assert "do not repeat" in warnings("back")
    rotation.state = "prepared"
    rotation.wait_until_followed()
    rotation.take("switch", "finish")


def test_a_rotation_replaces_a_lost_key(make_cluster):
    cluster = make_cluster()
    [node], rotation = cluster.nodes, Rotation(cluster)
    (node.data / "keys/ca.key").unlink()
    node.restart()
    for step in ("prepare", "switch"):
        rotation.note(step, cluster.exec("cert_rotate", step=step))
    assert "lacks the key" in rotation.refusal("back")
    rotation.take("finish")


def test_a_follower_with_a_wrong_clock_gets_its_new_certificate(make_cluster):
    cluster = make_cluster(3)
    rotation, node = Rotation(cluster), cluster.nodes[-1]
    node.environment |= wrong_clock(FAKETIME="+10m")
    node.restart()
    wait_for("a suspect clock", lambda: metrics(cluster, node)["clock_suspect"])
    rotation.take(*FORWARD)
