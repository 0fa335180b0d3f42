"""What a plan says, and who may carry it out."""

import json

import pytest
import tiebeam

from lab.bmcs import FIVE_TARGETS
from lab.fleet import counts, unfolded


def test_two_plans_of_one_fleet_are_equal_order_included(fleet):
    bmcs = fleet.machines(5, FIVE_TARGETS)
    bmcs[1].items["NIC"]["Version"] = "2.0"
    bmcs[3].fail_power_supply()
    first = fleet.plan()
    for bmc in bmcs:
        bmc.tree["/redfish/v1/UpdateService/FirmwareInventory"]["Members"].reverse()
    second = fleet.plan(devices=[bmc.name for bmc in reversed(bmcs)])
    assert first["rows"] == second["rows"] and len(first["rows"]) == 11
    assert counts(first) == {"ready": 19, "already": 1, "declined": 5}
    assert not any(bmc.posts or fleet.site.held(bmc.name) for bmc in bmcs)


def test_to_and_tag_choose_the_image(fleet):
    fleet.machine()
    fleet.image("PSU", "1.1")
    fleet.image("PSU", "1.10")
    trial = fleet.image("PSU", "3.0", tags=["trial"])
    fleet.image("PSU", "4.0", needs={"from": "2.0"})
    selections = [{}, {"to": "oldest"}, {"to": "1.10"}, {"tag": "trial"}, {"to": trial}]
    rows = [fleet.plan(**selection)["rows"][0] for selection in selections]
    assert [row["to"] for row in rows] == ["2.0", "1.1", "1.10", "3.0", "3.0"]
    assert "plan again" in rows[0]["why"]
    call = ["exec", "firmware_update", "devices:", fleet.devices, "to:", "1.10", "-j"]
    assert json.loads(fleet.cluster.cli(*call).stdout)["rows"][0]["to"] == "1.10"


def test_to_chooses_by_its_number_only_if_it_is_nothing_but_a_number(fleet):
    fleet.machine()
    fleet.image("PSU", "9.1.0 Build 27")
    wanted = {
        "9.1.0 Build 27": ("ready", "9.1.0 Build 27"),
        "9.1.0 Build 36": ("no_image", None),
        "r750-bois-2.0": ("no_image", None),
        "2.0.0": ("ready", "2.0"),
    }
    rows = {to: fleet.plan(to=to)["rows"][0] for to in wanted}
    assert {to: (row["result"], row.get("to")) for to, row in rows.items()} == wanted


def test_a_target_without_a_way_back_is_declined(fleet):
    fleet.machine()
    [row] = fleet.plan(no_way_back=False)["rows"]
    assert row["result"] == "declined" and "no_way_back" in row["why"]
    fleet.image("PSU", "1.0")
    assert counts(fleet.plan(no_way_back=False)) == {"ready": 1}


def test_a_plan_names_a_hold_an_open_task_and_a_wrong_clock(fleet, cluster):
    held, busy, late = fleet.machines(3)
    cluster.user("alice", "exaadm").exec("device_hold", {"devices": held.name, "why": "on loan"})
    task = busy.add_task()
    late.clock_off_s = -900
    result = cluster.exec("firmware_update", fleet.selection()).check()
    assert counts(result.output) == {"declined": 2, "ready": 1}
    why = unfolded(result.output, "why")
    assert "on loan" in why[held.name, "PSU"] and task["Id"] in why[busy.name, "PSU"]
    assert any(late.name in line and "clock" in line for line in result.warnings)


@pytest.mark.long
def test_a_plan_warns_of_users_on_a_machine_that_it_would_restart(fleet, cluster):
    used, idle = fleet.machines(2, ["BIOS"], ssh=True)
    not_restarted = fleet.machine(ssh=True)
    for bmc in (used, not_restarted):
        bmc.host.set_users("alice")
    result = cluster.exec("firmware_update", fleet.selection()).check()
    assert counts(result.output) == {"ready": 3}
    [line] = [line for line in result.warnings if "`busy`" in line]
    assert used.name in line and idle.name not in line and not_restarted.name not in line


def test_a_plan_is_done_as_it_was_shown(fleet, cluster):
    planned, changed = fleet.machines(2)
    plan = fleet.plan()["plan"]
    fleet.image("PSU", "3.0")
    newcomer = fleet.machine()
    changed.items["PSU"]["Version"] = "1.5"
    result = cluster.exec("firmware_update", plan=plan)
    assert result.name != "OK" and counts(result.output) == {"updated": 1, "declined": 1}
    assert (planned.writes, changed.posts, newcomer.posts) == ([("PSU", "2.0")], [], [])


def test_a_plan_whose_image_has_changed_is_a_conflict(fleet, cluster):
    bmc = fleet.machine()
    plan = fleet.plan()["plan"]
    image = fleet.image("PSU", "2.0")
    cluster.output("firmware_image_set", image=image, fields={"restart": "cold"})
    assert cluster.exec("firmware_update", plan=plan).name == "CONFLICT"
    assert not bmc.posts


def test_a_plan_cannot_be_narrowed_unnoticed_and_a_dry_run_does_nothing(fleet, cluster):
    first, second = fleet.machines(2)
    plan = fleet.plan()["plan"]
    for more in ({"devices": first.name}, {"targets": ["BIOS"]}, {"to": "1.5"}):
        with pytest.raises(tiebeam.InvalidParameter):
            cluster.exec("firmware_update", more, plan=plan)
    fleet.client.exec("firmware_update", {"plan": plan}, dry_run=True)
    fleet.client.exec("firmware_update", fleet.selection(unseen=True), dry_run=True)
    assert first.posts == second.posts == []


def permitted(fleet, devices, **limits):
    holder = fleet.cluster.user(fleet.model, "exausers")
    permit = {"to": fleet.model, "may": ["firmware_update"], "devices": devices}
    return holder, fleet.cluster.output("permit_issue", permit | limits)["permit"]


def test_a_permit_loses_one_use_for_each_device_whatever_its_targets(fleet):
    bmcs = fleet.machines(3, ["BIOS", "PSU"])
    holder, _ = permitted(fleet, fleet.devices, uses=3)
    plan = holder.exec("firmware_update", fleet.selection(devices=[bmc.name for bmc in bmcs[:2]]))
    holder.exec("firmware_update", {"plan": plan.job_id})
    assert [permit["uses"] for permit in holder.exec("permit_list").output] == [1]
    last = holder.exec("firmware_update", fleet.selection(devices=bmcs[2].name, unseen=True))
    assert counts(last.output) == {"updated": 2}
    fleet.wait_returned()
    with pytest.raises(tiebeam.Forbidden):
        holder.exec("firmware_update", fleet.selection())


def test_a_permit_covers_neither_other_devices_nor_overrides_nor_parts(fleet):
    own, other = fleet.machines(2)
    holder, _ = permitted(fleet, own.name)
    image = fleet.image("PSU", "2.0")
    beyond = [{"devices": other.name}, {"any_device": True, "to": image}, {"unhealthy": True}]
    for more in [*beyond, {"beside": True}, {"tell": "mail"}]:
        with pytest.raises(tiebeam.Forbidden):
            holder.exec("firmware_update", fleet.selection(devices=own.name, unseen=True) | more)
    with pytest.raises(tiebeam.Forbidden):
        holder.exec("firmware_flash", {"device": own.name, "target": "PSU", "image": image})
    for plan in (fleet.plan(), fleet.plan(devices=own.name, unhealthy=True)):
        with pytest.raises(tiebeam.TiebeamError):
            holder.exec("firmware_update", {"plan": plan["plan"]})
    assert own.posts == other.posts == []


def test_a_revoked_permit_lets_the_machine_finish_and_no_other_begin(fleet, cluster):
    first, second = fleet.machines(2, ["BIOS", "PSU"])
    holder, permit = permitted(fleet, fleet.devices)
    writing = first.gate("write")
    job = holder.start("firmware_update", fleet.selection(unseen=True))
    writing.wait()
    cluster.output("permit_revoke", permit=permit)
    writing.open()
    assert cluster.result(job).name != "OK"
    fleet.wait_returned()
    assert (first.versions, second.posts) == ({"BIOS": "2.0", "PSU": "2.0"}, [])
