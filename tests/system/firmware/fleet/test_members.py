"""Updating the machines on which the cluster itself runs."""

import pytest
import tiebeam

from lab.cluster import wait_for
from lab.fleet import ENDS, counts, end_update


@pytest.fixture(scope="module")
def site_options():
    return {"size": 3}


@pytest.fixture(autouse=True)
def whole_cluster(fleet, cluster):
    yield
    for node in cluster.nodes:
        if not node.running:
            node.start()
    cluster.output("device_set", devices=fleet.devices, unset=["node"])


def suspended(cluster):
    nodes = cluster.client.config_get("nodes")
    return [int(node_id) for node_id, entry in nodes.items() if entry.get("suspended")]


def followers(cluster):
    """Always the same two, because a voter counts as away for 15 minutes after a failed restart."""
    master, *others = cluster.nodes
    wait_for("the change of master", lambda: cluster.exec("master_change", nids=[master.id]).ok)
    return others


def kill(cluster, node):
    """A real boot outlasts the election timeout, for which a dead member counts as online."""
    node.kill9()
    wait_for("its silence", lambda: cluster.output("node_state")[str(node.id)] == "offline")


def test_members_go_last_and_one_by_one_and_the_master_hands_over(fleet, cluster):
    left = {node: fleet.machine(["BIOS"], device={"node": node.id}) for node in cluster.nodes}
    starts = {node: bmc.gate("boot") for node, bmc in left.items()}
    plain = fleet.machine().gate("write")
    job = fleet.begin(batch=4)
    plain.wait()
    assert suspended(cluster) == []
    plain.open()
    while left:
        [node] = wait_for("a restart", lambda: [n for n in left if starts[n].reached.is_set()])
        bmc = left.pop(node)
        assert cluster.master() is not node and suspended(cluster) == [node.id]
        assert f"//{node.host}:" not in bmc.posts[0]["ImageURI"]
        # The machine is back before its daemon is.
        kill(cluster, node)
        starts[node].open()
        assert not fleet.client.wait(job, 2) and not any(other.posts for other in left.values())
        node.start()
    assert counts(cluster.result(job).check().output) == {"updated": 4}
    assert suspended(cluster) == []


@pytest.mark.long
@pytest.mark.parametrize("end", ENDS)
def test_a_member_is_resumed_after_every_end(fleet, cluster, end):
    node = followers(cluster)[0]
    bmc = fleet.machine(device={"node": node.id})

    def is_out():
        assert suspended(cluster) == [node.id] and fleet.site.held(bmc.name)["undo"] == ["node"]
        assert "'write nodes'" not in str(cluster.output("lock_list"))

    end_update(fleet, bmc, end, is_out)
    assert suspended(cluster) == []


@pytest.mark.long
def test_a_member_that_was_suspended_stays_so(fleet, cluster):
    node = followers(cluster)[0]
    fleet.machine(device={"node": node.id})
    cluster.output("node_suspend", nid=node.id)
    fleet.update().check()
    assert suspended(cluster) == [node.id]
    cluster.output("node_resume", nid=node.id)


@pytest.mark.long
def test_a_member_whose_daemon_does_not_come_back_stays_out_and_is_named(fleet, cluster):
    node = followers(cluster)[0]
    bmc = fleet.machine(["BIOS"], device={"node": node.id, "up_s": 15})
    starting, job = bmc.gate("boot"), fleet.begin()
    starting.wait()
    kill(cluster, node)
    starting.open()
    held = str(cluster.result(job).output["held"])
    assert bmc.name in held and "its daemon does not answer" in held
    assert fleet.site.held(bmc.name) and suspended(cluster) == [node.id]
    node.start()
    cluster.output("device_return", device=bmc.name)
    assert suspended(cluster) == []


@pytest.mark.long
def test_a_held_member_cannot_become_another_node(fleet, cluster):
    node, other = followers(cluster)
    bmc = fleet.machine(device={"node": node.id})

    def is_refused():
        with pytest.raises(tiebeam.InvalidParameter, match="a job holds"):
            cluster.exec("device_set", devices=bmc.name, node=other.id)

    end_update(fleet, bmc, "ok", is_refused)
    cluster.output("device_set", devices=bmc.name, node=other.id)


@pytest.mark.long
def test_a_damaged_copy_is_replaced_before_a_bmc_gets_it(fleet, cluster):
    bmc = fleet.machine()
    digest = fleet.client.config_get(f"firmware/images/{fleet.image('PSU', '2.0')}/file/sha256")
    others = followers(cluster)
    copies = [node.data / "images" / digest for node in (cluster.master(), *others)]
    wait_for("three copies", lambda: all(copy.exists() for copy in copies))
    content = copies[0].read_bytes()
    copies[0].write_bytes(content[::-1])
    copies[1].unlink()
    fleet.update().check()
    assert bmc.fetches == [200]
    wait_for("good copies", lambda: all(c.exists() and c.read_bytes() == content for c in copies))


@pytest.mark.long
def test_a_member_is_not_restarted_once_the_others_are_no_majority(fleet, cluster):
    node, other = followers(cluster)
    bmc = fleet.machine(["BIOS"], device={"node": node.id})
    writing, job = bmc.gate("write"), fleet.begin()
    writing.wait()
    other.kill9()
    writing.open()
    assert "majority" in cluster.result(job).output["rows"][0]["why"]
    assert bmc.host.resets == []


@pytest.mark.long
def test_a_member_that_does_not_come_up_keeps_the_lock_only_for_up_s(fleet, cluster):
    node = followers(cluster)[0]
    bmc = fleet.machine(["BIOS"], ssh=True, device={"node": node.id, "up_s": 2})
    starting, job = bmc.gate("boot"), fleet.begin()
    starting.wait()
    [flash] = fleet.history(name="firmware_flash")[-1:]
    assert cluster.result(flash["job"]).name == "INDETERMINATE"
    assert "'write nodes'" not in str(cluster.output("lock_list"))
    assert bmc.host.resets == ["ssh"] and suspended(cluster) == [node.id]
    starting.open()
    assert counts(cluster.result(job).output) == {"unknown": 1}
    cluster.output("device_return", device=bmc.name)
    assert suspended(cluster) == []
