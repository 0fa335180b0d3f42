"""Hosts of a vCenter: which device each is, and their maintenance mode."""

import uuid

import pytest
import tiebeam

from lab.cluster import wait_for
from lab.fleet import ENDS, counts, end_update, names_in
from lab.vcenter import open_vcenter


@pytest.fixture(scope="module")
def vcenter(tmp_path_factory, cluster):
    with open_vcenter(tmp_path_factory.mktemp("vc")) as vcenter:
        vcenter.register(cluster)
        yield vcenter


@pytest.fixture
def esx(fleet, vcenter):
    """A machine that is a host of the same name."""
    bmc = fleet.machine(["BIOS"])
    vcenter.host(bmc.name, uuid=bmc.host.resource["UUID"])
    assert fleet.cluster.output("vcenter_sync", vcenter="vc1")["linked"] == bmc.name
    return bmc


def test_a_host_is_linked_where_its_uuid_or_its_serial_fits_one_device(fleet, cluster, vcenter):
    first, second = fleet.machines(2)
    blades = fleet.machine(systems=["Node0", "Node1"])
    vcenter.host("by-uuid", uuid=first.host.resource["UUID"].upper(), serial=f"SN-{second.name}")
    for name, serial in [("by-serial", second.name), ("twins", blades.name), ("stranger", "0")]:
        vcenter.host(name, uuid=str(uuid.uuid4()), serial=f"SN-{serial}")
    synced = cluster.output("vcenter_sync", vcenter="vc1")
    assert names_in(synced["linked"]) == [first.name, second.name]
    assert (synced["ambiguous"], synced["unknown"]) == ("twins", "stranger")
    hosts = [fleet.client.config_get(f"devices/{bmc.name}/host") for bmc in (first, second)]
    assert hosts == ["vc1/by-uuid", "vc1/by-serial"]
    assert first.name in names_in(cluster.output("vcenter_sync", vcenter="vc1")["kept"])
    assert fleet.client.config_get("vcenters/vc1/pin").startswith("sha256:")
    with pytest.raises(tiebeam.TiebeamError, match=fleet.model):
        cluster.output("vcenter_remove", name="vc1")


@pytest.mark.parametrize(
    ("wrong", "words"), [({"password": "wrong"}, "Login"), ({"pin": f"sha256:{0:064}"}, "pinned")]
)
def test_a_wrong_password_or_another_key_is_told(cluster, vcenter, wrong, words):
    vcenter.register(cluster, "vc2", **wrong)
    result = cluster.exec("vcenter_sync", vcenter="vc2")
    cluster.output("vcenter_remove", name="vc2")
    assert result.name == "FAILED" and words in result.description


@pytest.mark.parametrize(
    "end",
    [pytest.param(end, marks=[] if end in ("ok", "kill -9") else pytest.mark.long) for end in ENDS],
)
def test_a_host_leaves_maintenance_after_every_end(fleet, vcenter, esx, end):
    def is_out():
        assert vcenter.state(esx.name) == "maintenance"
        assert fleet.site.held(esx.name)["undo"] == ["vcenter"]

    end_update(fleet, esx, end, is_out)
    assert vcenter.state(esx.name) == "in service"


@pytest.mark.long
def test_a_host_that_was_in_maintenance_stays_there(fleet, vcenter, esx):
    vcenter.host(esx.name, maintenance=True)
    assert counts(fleet.update().check().output) == {"updated": 1}
    assert vcenter.host(esx.name) == {"state": "maintenance", "calls": []}


@pytest.mark.long
def test_a_held_machine_cannot_become_another_host(fleet, cluster, esx):
    def is_refused():
        with pytest.raises(tiebeam.InvalidParameter, match="a job holds"):
            cluster.exec("device_set", devices=esx.name, host="vc1/another")

    end_update(fleet, esx, "ok", is_refused)


@pytest.mark.long
def test_a_machine_keeps_its_host_until_it_has_left_maintenance(fleet, cluster, vcenter, esx):
    def is_refused():
        with pytest.raises(tiebeam.InvalidParameter, match="a job holds"):
            cluster.exec("device_set", devices=esx.name, unset=["host"])

    end_update(fleet, esx, "ok", is_refused)
    assert vcenter.state(esx.name) == "in service"
    cluster.output("device_set", devices=esx.name, unset=["host"])
    assert cluster.output("vcenter_sync", vcenter="vc1")["linked"] == esx.name


def evacuating(fleet, vcenter, esx):
    # The job gives up after 30 looks, which must outlast the test's next step.
    fleet.cluster.output("device_set", devices=esx.name, look_s=1)
    vcenter.host(esx.name, vms=3)
    job = fleet.begin()
    vcenter.wait_for(esx.name, "entering")
    return job


@pytest.mark.long
def test_the_image_waits_for_the_last_vm_also_over_a_crash(fleet, cluster, vcenter, esx):
    job = evacuating(fleet, vcenter, esx)
    cluster.nodes[0].kill9()
    cluster.nodes[0].start()
    vcenter.host(esx.name, vms=1)
    wait_for("the progress", lambda: "to move: 1" in str(fleet.client.info(job)), pause=0.3)
    assert not esx.posts
    vcenter.host(esx.name, vms=0)
    cluster.result(job).check()
    assert vcenter.host(esx.name) == {"state": "in service", "calls": ["enter", "exit"]}


def test_a_cancel_while_vms_move_cancels_vcenters_task(fleet, vcenter, esx):
    fleet.client.cancel(evacuating(fleet, vcenter, esx))
    fleet.wait_returned()
    assert vcenter.host(esx.name, vms=0)["state"] == "in service" and not esx.posts


@pytest.mark.long
@pytest.mark.parametrize(
    ("obstacle", "words"), [({"vms": 1}, "vm-"), ({"fails": "A CD is mounted."}, "CD is mounted")]
)
def test_a_vm_that_does_not_move_declines_the_machine(fleet, vcenter, esx, obstacle, words):
    vcenter.host(esx.name, **obstacle)
    [row] = fleet.update().output["rows"]
    assert row["result"] == "declined" and words in row["why"]
    assert vcenter.host(esx.name, vms=0, fails="")["state"] == "in service" and not esx.posts
    assert counts(fleet.update().check().output) == {"updated": 1}


@pytest.fixture
def stuck(fleet, vcenter, esx):
    """An updated host that vCenter does not let out of maintenance."""
    writing, job = esx.gate("write"), fleet.begin()
    writing.wait()
    vcenter.host(esx.name, fails="The host has no licence.")
    writing.open()
    result = fleet.cluster.result(job)
    assert result.name != "OK" and esx.name in str(result.output["held"])
    return esx.name


@pytest.mark.long
def test_a_return_that_fails_is_a_problem_until_it_works(fleet, cluster, vcenter, stuck):
    wait_for("the problem", lambda: stuck in fleet.problems(), pause=0.5)
    assert "no licence" in fleet.problems()
    assert "device_return" in cluster.exec("device_release", devices=stuck).description
    vcenter.host(stuck, fails="")
    assert cluster.output("device_return", device=stuck)["undone"] == ["vcenter"]
    assert vcenter.state(stuck) == "in service"
    wait_for("no problem", lambda: stuck not in fleet.problems(), pause=0.5)


@pytest.mark.long
def test_the_master_tries_a_return_again(fleet, vcenter, stuck):
    vcenter.host(stuck, fails="")
    fleet.wait_returned()
    assert vcenter.state(stuck) == "in service"


@pytest.mark.long
def test_force_turns_what_cannot_be_undone_into_a_warning(fleet, stuck):
    params = {"device": stuck, "force": True}
    with pytest.raises(tiebeam.TiebeamError, match="reason"):
        fleet.client.exec("device_return", params)
    assert fleet.client.exec("device_return", params, reason="scrapped").warnings
    assert not fleet.site.held(stuck)


@pytest.mark.long
def test_the_next_update_takes_a_hold_over_with_its_undo(fleet, vcenter, stuck):
    vcenter.host(stuck, fails="")
    fleet.image("BIOS", "3.0")
    assert counts(fleet.update().check().output) == {"updated": 1}
    assert vcenter.state(stuck) == "in service" and not fleet.site.held(stuck)
