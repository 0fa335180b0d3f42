"""From the request until the version: which words of a BMC are believed."""

import pytest
from bmc_simulator.tree import UPDATES

from lab.cluster import wait_for
from lab.flash import Flash
from lab.time_limits import time_limit


@pytest.mark.parametrize("task", ["location", "body", "nowhere", "none"])
def test_an_image_is_written_once_wherever_the_bmc_names_its_task(site, task):
    flash = Flash(site, task=task)
    output = flash.start().ends("updated", writes=1)
    assert (output["from"], output["to"]) == ("1.0", "2.0")
    assert flash.bmc.versions == {"PSU": "2.0", "Fan": "1.0"}
    assert (flash.host.resets, flash.bmc.count["bmc_resets"]) == ([], 0)


@pytest.mark.long
@pytest.mark.parametrize("status", [302, 400, 403, 404, 500])
def test_every_status_but_2xx_is_a_no(site, status):
    flash = Flash(site)
    flash.bmc.refusals = [status]
    flash.start().ends("failed", writes=0, saying="No licence")
    assert len(flash.bmc.posts) == 1


def test_a_400_is_a_no_also_after_the_whole_file_was_fetched(site):
    flash = Flash(site, "BIOS", task="none", rejects="The signature is wrong.")
    flash.start().ends("failed", writes=0, saying="The signature is wrong")
    assert (flash.bmc.fetches, flash.host.resets) == ([200], [])


@pytest.mark.parametrize(("when", "word"), [("restart", "OnReset"), ("now", "Immediate")])
def test_a_bmc_that_offers_apply_times_is_told_when(site, when, word):
    flash = Flash(site)
    action = flash.bmc.tree[UPDATES]["Actions"]["#UpdateService.SimpleUpdate"]
    action["@Redfish.OperationApplyTimeSupport"] = {"SupportedValues": ["Immediate", "OnReset"]}
    flash.start(when=when).ends("updated", writes=1)
    assert flash.bmc.posts[0]["@Redfish.OperationApplyTime"] == word


@pytest.mark.long
def test_a_busy_bmc_is_asked_three_times_at_most(site):
    flash = Flash(site)
    flash.bmc.refusals = [409, 429, 409, 409]
    flash.start().ends("failed", writes=0, saying="Another update")
    assert len(flash.bmc.posts) == 3
    flash.start().ends("updated", writes=1)


@pytest.mark.long
@pytest.mark.parametrize("state", ["New", "Starting", "Pending"])
def test_a_task_that_has_not_begun_is_waited_for(site, state):
    flash = Flash(site, "BMC", state=state)
    write = flash.start_until("write")
    flash.goes_on(looks=12)
    assert flash.bmc.count["bmc_resets"] == 0
    write.open()
    flash.ends("updated", writes=1)


@pytest.mark.parametrize("state", ["Completed", "Exception", "Killed"])
def test_a_task_that_ends_critical_has_failed_and_nothing_restarts(site, state):
    flash = Flash(site, "BIOS", fails="The signature is wrong.", failed_state=state)
    flash.start().ends("failed", writes=1, saying="The signature is wrong")
    assert flash.host.resets == []


@pytest.mark.long
def test_100_percent_is_not_the_end(site):
    flash = Flash(site, "BIOS", percent=100)
    write = flash.start_until("write")
    flash.goes_on(looks=12)
    assert flash.host.resets == []
    write.open()
    flash.ends("updated", writes=1)


@pytest.mark.long
def test_the_version_decides_when_the_task_is_forgotten(site):
    flash = Flash(site, "BMC", device={"look_s": 0.4}, forgets=True, restarts_itself=True)
    write = flash.start_until("write")
    flash.goes_on(looks=12)
    write.open()
    flash.ends("updated", writes=1)
    assert flash.bmc.count["bmc_resets"] == 0


@pytest.mark.long
@pytest.mark.parametrize("is_staged", [False, True])
def test_a_task_that_vanishes_is_named_if_the_old_version_stays(site, is_staged):
    # The job restarts the machine after 60 polls without a task, and the write must end before.
    flash = Flash(site, "BIOS", device={"look_s": 0.5}, version=None if is_staged else "1.0")
    write = flash.start_until("write")
    flash.goes_on(looks=3)
    flash.bmc.forget_task(flash.bmc.updates[0].task["@odata.id"])
    # A poll that has begun must not see the task's end.
    flash.goes_on(looks=2)
    write.open()
    if is_staged:
        assert "vanished" not in str(flash.ends("updated", writes=1))
    else:
        flash.ends("failed", writes=1, saying="task vanished at 40 %")
        assert "The image is being written" in flash.cluster.result(flash.job).description


def test_an_unchanged_version_is_a_failure_whatever_the_task_says(site):
    flash = Flash(site, version="1.0")
    flash.start().ends("failed", writes=1, saying="1.0")
    assert flash.bmc.updates[0].task["TaskState"] == "Completed"


def test_a_third_version_is_indeterminate(site):
    Flash(site, version="1.7").start().ends("unknown", writes=1, saying="1.7")


@pytest.mark.long
def test_a_failed_task_that_leaves_a_third_version_restarts_nothing(site):
    flash = Flash(site, "BIOS", fails="The flash does not verify.")
    write = flash.start_until("write")
    flash.bmc.items["BIOS"]["Version"] = "1.7"
    # No look may join the old version with the failed task.
    flash.goes_on(looks=2)
    write.open()
    flash.ends("unknown", writes=1, saying="does not verify")
    assert flash.host.resets == []


@pytest.mark.long
def test_a_bmc_that_writes_another_target_ends_it_indeterminate(site):
    flash = Flash(site)
    flash.bmc.script.target = "Fan"
    flash.start().ends("unknown", writes=1, saying="Fan")


def test_a_star_ends_a_version(site):
    flash = Flash(site, image={"version": "2.0*"}, version="2.0 May 11 2026")
    flash.start().ends("updated", writes=1)


def test_a_failed_bios_ends_the_machine(site):
    targets = {"BIOS": "1.0", "PSU": "1.0"}
    flash = Flash(site, "BIOS", machine={"targets": targets}, fails="The signature is wrong.")
    site.image("PSU", "2.0", model=flash.host.resource["Model"])
    done = site.cluster.exec("firmware_update", devices=flash.device, unseen=True, no_way_back=True)
    results = {row["target"]: row["result"] for row in done.output["rows"]}
    assert results == {"BIOS": "failed", "PSU": "not_run"}
    assert flash.bmc.writes == [("BIOS", "2.0")]


@pytest.mark.timed
def test_a_bmc_that_takes_only_sessions_is_left_with_none(site):
    flash = Flash(site, "BIOS")
    flash.bmc.sessions_only = True
    flash.bmc.refusals = [400]
    flash.start().ends("failed", writes=0)
    flash.start().ends("updated", writes=1)
    assert flash.bmc.count["sessions"] > 0
    wait_for("no session", lambda: not flash.bmc.sessions, time_limit(20))
