"""What must hold before a BMC is sent anything."""

import hashlib

import pytest
from bmc_simulator.tree import TASKS, UPDATES
from tiebeam import ResultCode

from lab.flash import Flash


def test_an_image_that_runs_already_is_written_only_with_same(site):
    flash = Flash(site, image={"version": "1.0"})
    flash.start().ends("already", writes=0)
    flash.start(same=True).ends("updated", writes=1)


@pytest.mark.parametrize(
    "fields", [{"version": "0.9"}, {"order": "0.9"}, {"version": "C27"}], ids=str
)
def test_an_image_that_is_older_or_has_no_order_needs_older(site, fields):
    flash = Flash(site, image=fields)
    flash.start().ends("declined", writes=0, saying="older")
    flash.start(older=True).ends("updated", writes=1)


@pytest.mark.parametrize("key", ["makers", "models", "ids"])
def test_an_image_for_another_machine_needs_any_device(site, key):
    fits = {"targets": ["PSU"], "makers": ["acme"]} | {key: ["Other*"]}
    targets = {"PSU": {"Version": "1.0", "SoftwareId": "159"}}
    flash = Flash(site, image={"fits": fits, "tags": [key]}, machine={"targets": targets})
    flash.start().ends("declined", writes=0)
    flash.start(any_device=True).ends("updated", writes=1)


@pytest.mark.parametrize("pattern", ["FPGA0", "main logic"])
def test_an_image_given_by_name_fits_by_the_targets_id_or_name(site, pattern):
    targets = {"FPGA0": {"Version": "1.0", "Name": "Main Logic"}, "Fan": "1.0"}
    fits = {"makers": ["Acme"], "targets": [pattern]}
    flash = Flash(site, "FPGA0", image={"fits": fits}, machine={"targets": targets})
    flash.start(target="Fan").ends("declined", writes=0)
    flash.start().ends("updated", writes=1)


def test_an_image_is_not_written_over_a_version_before_its_needs_from(site):
    flash = Flash(site, image={"needs": {"from": "1.5"}})
    flash.start().ends("declined", writes=0, saying="1.5")
    flash.bmc.items["PSU"]["Version"] = "1.5"
    flash.start().ends("updated", writes=1)


def test_an_image_for_machines_that_are_off_is_written_to_one_that_is_off(site):
    flash = Flash(site, image={"needs": {"power": ["off"]}})
    flash.start().ends("declined", writes=0, saying="off")
    flash.host.lose_power()
    flash.start().ends("updated", writes=1)
    assert flash.host.resets == []


def test_another_version_than_planned_is_a_conflict(site):
    flash = Flash(site).start(**{"from": "0.9"})
    assert site.cluster.result(flash.job).code == ResultCode.CONFLICT
    assert flash.bmc.posts == []


def test_a_device_that_somebody_else_holds_or_nobody_is_declined_at_once(site):
    flash = Flash(site)
    flash.bmc.count.clear()
    site.cluster.output("device_release", devices=flash.device)
    flash.start().ends("declined", writes=0, saying="device_hold")
    site.cluster.user("alice", "exaadm").jobs.device_hold(devices=flash.device, why="on loan")
    flash.start().ends("declined", writes=0, saying="alice")
    assert flash.bmc.count["requests"] == 0


def test_a_failed_power_supply_needs_unhealthy(site):
    flash = Flash(site)
    flash.bmc.fail_power_supply()
    flash.start().ends("declined", writes=0, saying="power supply 2")
    flash.start(unhealthy=True).ends("updated", writes=1)


def test_an_open_update_task_of_somebody_else_is_named_and_left_alone(site):
    flash = Flash(site)
    flash.bmc.add_task("Pending", "Firmware Update: RAID")
    flash.start().ends("declined", writes=0, saying="Firmware Update: RAID")
    assert flash.bmc.deleted == []


def test_an_open_update_task_is_seen_in_a_long_list_that_has_the_newest_first(site):
    flash = Flash(site)
    for _ in range(20):
        flash.bmc.add_task("Completed")
    flash.bmc.add_task("Running", "Firmware Update: RAID")
    flash.bmc.tree[TASKS]["Members"].reverse()
    flash.start().ends("declined", writes=0, saying="Firmware Update: RAID")


def test_a_bmc_that_stays_silent_is_declined(site):
    flash = Flash(site)
    flash.bmc.unplug()
    flash.start().ends("declined", writes=0)


def test_another_machine_at_the_address_gets_no_image(site):
    flash = Flash(site)
    flash.host.resource["SerialNumber"] = "swapped"
    flash.start().ends("declined", writes=0, saying="device_trust")


def test_a_bmc_that_fetches_only_by_https_is_declined(site):
    flash = Flash(site)
    action = flash.bmc.tree[UPDATES]["Actions"]["#UpdateService.SimpleUpdate"]
    action["TransferProtocol@Redfish.AllowableValues"] = ["HTTPS"]
    flash.start().ends("declined", writes=0, saying="HTTP")


def test_a_device_that_forbids_the_look_is_not_called_no_image(site):
    flash = Flash(site)
    flash.bmc.refuses["inventory"] = 403
    [row] = site.cluster.exec("firmware_update", devices=flash.device).output["rows"]
    assert row["result"] == "declined"
    assert "may not read" in row["why"]


def test_a_plan_whose_file_is_gone_says_so(site):
    flash = Flash(site, image={"version": "2.7"})
    call = {"devices": flash.device, "targets": ["PSU"], "no_way_back": True}
    plan = site.cluster.output("firmware_update", call)
    assert plan["counts"] == {"ready": 1}
    digest = hashlib.sha256((site.depot / f"{flash.image}.bin").read_bytes()).hexdigest()
    (site.cluster.nodes[0].data / "images" / digest).unlink()

    [row] = site.cluster.exec("firmware_update", call).output["rows"]
    assert row["result"] == "declined"
    assert "file" in row["why"]
    done = site.cluster.exec("firmware_update", plan=plan["plan"])
    assert not done.ok
    assert "file" in f"{done.description} {done.output}"
    assert flash.bmc.posts == []


def test_a_cancel_during_the_first_look_sends_nothing(site):
    flash = Flash(site)
    look = flash.start_until("look")
    site.cluster.client.cancel(flash.job)
    look.open()
    assert site.cluster.result(flash.job).code == ResultCode.CANCELLED
    assert flash.bmc.posts == []
