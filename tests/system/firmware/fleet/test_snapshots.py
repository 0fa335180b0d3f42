"""Remembering versions, and going back to them."""

import pytest

from lab.bmcs import FIVE_TARGETS
from lab.cluster import wait_for
from lab.fleet import counts, unfolded


def remember(fleet, **more):
    params = {"name": fleet.model, "devices": fleet.devices} | more
    return fleet.cluster.output("firmware_snapshot_create", params)


def drift(fleet):
    for bmc in fleet.bmcs:
        for item in bmc.items.values():
            item["Version"] = "3.0"


@pytest.mark.long
def test_a_snapshot_of_machines_with_one_two_and_five_targets_goes_back_whole(fleet, cluster):
    bmcs = [fleet.machine(targets) for targets in (["PSU"], ["BIOS", "PSU"], FIVE_TARGETS)]
    bmcs[0].items["PSU"]["Version"] = "0.9"
    fleet.image("PSU", "0.9", tags=["retired"])
    for target in FIVE_TARGETS:
        fleet.image(target, "1.0")
    before = [bmc.versions for bmc in bmcs]
    assert not remember(fleet)["no_way_back"]
    assert counts(fleet.update(batch=3).check().output) == {"updated": 8}
    plan = cluster.output("firmware_update", snapshot=fleet.model)["plan"]
    assert counts(cluster.output("firmware_update", plan=plan, batch=3)) == {"updated": 8}
    assert [bmc.versions for bmc in bmcs] == before


def test_going_back_has_its_own_limit_and_its_record_names_the_snapshot(fleet, cluster):
    bmc = fleet.machine()
    fleet.image("PSU", "1.0")
    remember(fleet)
    fleet.update(limit_s=14_400).check()
    bmc.gate("write")
    plan = fleet.plan(snapshot=fleet.model)["plan"]
    result = cluster.exec("firmware_update", plan=plan, limit_s=15)
    assert result.name != "OK" and "limit_s" in result.output["rows"][0]["why"]
    assert f"snapshot: {fleet.model}" in fleet.client.file(result.job_id)


def test_what_has_no_way_back_is_named_and_gets_no_other_image(fleet):
    bmc, silent = fleet.machines(2, ["PSU", "Fan"])
    fleet.image("PSU", "1.0")
    silent.unplug()
    taken = remember(fleet)
    assert [(row["target"], row["devices"]) for row in taken["no_way_back"]] == [("Fan", bmc.name)]
    assert silent.name in str(taken["unread"])
    silent.plug()
    drift(fleet)
    plan = fleet.plan(snapshot=fleet.model)
    assert counts(plan)["ready"] == 1 and unfolded(plan)[bmc.name, "Fan"] == "no_image"
    fleet.image("Fan", "1.0")
    assert counts(fleet.plan(snapshot=fleet.model))["ready"] == 2


def test_a_snapshot_is_not_overwritten_and_outlives_a_device(fleet, cluster):
    kept, removed = fleet.machines(2)
    fleet.image("PSU", "1.0")
    remember(fleet)
    drift(fleet)
    again = cluster.exec("firmware_snapshot_create", name=fleet.model, devices=fleet.devices)
    assert again.name != "OK"
    cluster.output("device_remove", devices=removed.name)
    plan = cluster.output("firmware_update", snapshot=fleet.model)
    assert unfolded(plan, "to")[kept.name, "PSU"] == "1.0"


def test_an_image_of_a_snapshot_goes_only_by_force_or_after_the_snapshot(fleet, cluster):
    fleet.machine(["PSU", "Fan"])
    psu, fan = fleet.image("PSU", "1.0"), fleet.image("Fan", "1.0")
    remember(fleet)
    refused = cluster.exec("firmware_image_delete", image=psu)
    assert refused.name == "DECLINED" and fleet.model in refused.description
    assert cluster.exec("firmware_image_set", image=psu, fields={"version": "9"}).name == "DECLINED"
    cluster.output("firmware_image_set", image=psu, fields={"tags": ["retired"]})
    cluster.output("firmware_image_delete", image=psu, force=True)
    cluster.output("firmware_snapshot_delete", name=fleet.model)
    cluster.output("firmware_image_delete", image=fan)


def test_the_master_removes_a_snapshot_that_has_expired(fleet):
    fleet.machine()
    remember(fleet, name="lasting")
    remember(fleet, name="later", expires_in_s=3600)
    remember(fleet, name="brief", expires_in_s=1)

    def names():
        return set(fleet.client.config_get("firmware/snapshots"))

    wait_for("the snapshot goes", lambda: "brief" not in names(), pause=0.5)
    assert {"lasting", "later"} <= names()
