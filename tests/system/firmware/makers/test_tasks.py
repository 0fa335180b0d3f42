"""Where the makers' BMCs report the end of a write, and when the host may restart."""

import pytest
from bmc_simulator.tree import ROOT, collection, link

from lab.bmcs import Ami, Idrac, Ilo, OpenBmc, Script, Xcc, dell, hpe, openbmc
from lab.cluster import wait_for
from lab.rack import column

SIGNATURE = dell.MESSAGES["RED007"]
RESTART = ["GracefulShutdown", "On"]


def test_a_task_that_hands_over_is_followed_into_its_job(rack):
    flash = rack.flash(rack.machine(Xcc, fetches=False, hands_over=True), "UEFI")
    writing = flash.start_until("write")
    flash.spares_the_host(10)
    writing.open()
    flash.ends("updated", writes=1)
    assert flash.host.resets == RESTART and not flash.bmc.count["torn"]


def add_job(bmc, name, state):
    """Adds an entry of the job service that has no task."""
    service = f"{ROOT}/JobService"
    jobs, path = f"{service}/Jobs", f"{service}/Jobs/{name}"
    bmc.tree[ROOT]["JobService"] = link(service)
    bmc.tree |= {service: {"Jobs": link(jobs)}, jobs: collection([path])}
    bmc.tree[path] = link(path) | {"Id": name, "Name": name, "JobState": state}


@pytest.mark.parametrize("kind", [Xcc, None], ids=["lenovo", "any"])
def test_an_update_job_without_a_task_keeps_the_power_on(rack, kind):
    bmc = rack.machine(kind)
    add_job(bmc, "JobR000007-Update", "Running")
    job = rack.cluster.start("device_power", devices=bmc.name, to="cycle")
    wait_for("the wait", lambda: bmc.host.resets or "JobR000007" in str(rack.client.info(job)))
    rack.client.cancel(job)
    assert (rack.cluster.result(job).name, bmc.host.resets) == ("CANCELLED", [])
    rack.flash(bmc, "UEFI" if kind else "BIOS").start().ends("declined", writes=0)


@pytest.mark.parametrize(
    ("name", "state"), [("JobR000007-Update", "Completed"), ("PowerOff", "Suspended")]
)
def test_an_ended_or_unrelated_job_declines_nothing(rack, name, state):
    bmc = rack.machine(Xcc)
    add_job(bmc, name, state)
    rack.cluster.output("device_power", devices=bmc.name, to="off")


@pytest.mark.long
def test_a_job_that_fails_after_the_hand_over_gets_no_restart(rack):
    bmc = rack.machine(
        Xcc, fetches=False, hands_over=True, script=Script(fails="The flash is locked.")
    )
    rack.flash(bmc, "UEFI").start().ends("failed", writes=1, saying="The flash is locked.")
    assert not bmc.host.resets


@pytest.mark.long
@pytest.mark.parametrize("place", [dell.JOBS, dell.OEM_JOBS, dell.OLD_JOBS])
def test_a_dell_task_that_is_gone_is_read_as_its_job(rack, place):
    bmc = rack.machine(Idrac, early=place == dell.OLD_JOBS, script=Script(fails=SIGNATURE))
    bmc.keeps_ended_tasks, bmc.job_lists = False, [place]
    image = rack.image(dell.BIOS, "9.0", "host", component="bios", fits={"ids": ["159"]})
    flash = rack.flash(bmc, "BIOS" if bmc.is_old else dell.BIOS, image=image)
    flash.start().ends("failed", writes=0, saying=SIGNATURE)
    assert not bmc.host.resets


@pytest.mark.long
def test_a_dell_job_that_fails_during_the_restart_keeps_its_words(rack):
    bmc = rack.machine(Idrac, script=Script(fails="Job failed."))
    bmc.keeps_ended_tasks, bmc.fails_in_restart = False, True
    rack.flash(bmc, dell.BIOS).start().ends("failed", writes=0, saying="Job failed.")
    assert bmc.host.resets == RESTART


@pytest.mark.long
def test_dells_job_state_wins_over_a_task_that_says_completed(rack):
    bmc = rack.machine(Idrac, script=Script(fails=SIGNATURE))
    bmc.task_overrides = {"TaskState": "Completed", "TaskStatus": "OK"}
    flash = rack.flash(bmc, dell.BIOS)
    verifying = flash.start_until("verify")
    flash.spares_the_host(10)
    verifying.open()
    flash.ends("failed", writes=0, saying=SIGNATURE)
    assert not bmc.host.resets


@pytest.mark.parametrize("generation", [9, 10])
def test_a_scheduled_dell_job_gets_one_restart(rack, generation):
    flash = rack.flash(rack.machine(Idrac, generation=generation), dell.BIOS)
    flash.start().ends("updated", writes=1)
    assert flash.host.resets == RESTART
    assert flash.bmc.posts[0]["@Redfish.OperationApplyTime"] == "OnReset"


@pytest.mark.long
def test_with_when_now_only_the_idrac_restarts_the_host(rack):
    flash = rack.flash(rack.machine(Idrac), dell.BIOS)
    restarting = flash.start_until("own restart", when="now")
    flash.spares_the_host(10)
    restarting.open()
    flash.ends("updated", writes=1)
    assert (flash.host.resets, flash.host.boots) == ([], 1)


def test_a_dell_job_that_needs_a_virtual_ac_cycle_says_so(rack):
    bmc = rack.machine(Idrac, parts=[dell.CPLD])
    image = rack.image(dell.CPLD, "1.1.1", "outlet", component="cpld")
    flash = rack.flash(bmc, dell.CPLD, image=image)
    flash.start().ends_by_itself("unknown", writes=1, saying="virtual AC cycle")
    assert not bmc.host.resets


@pytest.mark.long
@pytest.mark.parametrize("shows_progress", [True, False])
def test_an_ilo_that_says_complete_is_not_waited_for(rack, shows_progress):
    bmc = rack.machine(Ilo, device={"look_s": 0.2})
    bmc.shows_progress = shows_progress
    flash, restarting = rack.flash(bmc, hpe.ROM), bmc.gate("restart")
    writing = flash.start_until("write")
    flash.spares_the_host(3)
    looks = bmc.count["polls"]
    writing.open()
    flash.wait_at(restarting)
    assert bmc.count["polls"] - looks < 20, "a BMC that says nothing gets 60 looks"
    restarting.open()
    flash.ends("updated", writes=1)


def test_an_ilo_that_says_error_gets_no_restart(rack):
    bmc = rack.machine(Ilo, script=Script(fails="-"))
    rack.flash(bmc, hpe.ROM).start().ends("failed", writes=1, saying="iLO.2.14.UpdateFailed")
    assert not bmc.host.resets


@pytest.mark.long
def test_the_same_error_of_an_ilo_as_before_gets_no_restart(rack):
    bmc = rack.machine(Ilo, script=Script(fails="-"), device={"look_s": 0.05})
    bmc.show("Error", Result=hpe.FAILURE)
    bmc.shows_progress = False
    result = rack.cluster.result(rack.flash(bmc, hpe.ROM).start().job)
    assert result.output["result"] in ("failed", "unknown"), result
    assert (bmc.host.resets, len(bmc.writes)) == ([], 1)


@pytest.mark.long
def test_an_old_error_of_an_ilo_does_not_fail_the_next_update(rack):
    bmc = rack.machine(Ilo)
    bmc.show("Error", Result=hpe.FAILURE)
    bmc.shows_progress = False
    flash = rack.flash(bmc, hpe.ROM)
    writing = flash.start_until("write")
    flash.spares_the_host(3)
    writing.open()
    flash.ends("updated", writes=1)


def test_amis_update_service_holds_the_restart_back_while_it_flashes(rack):
    flash = rack.flash(rack.machine(Ami, device={"look_s": 0.05}), "BIOS")
    writing = flash.start_until("write")
    flash.spares_the_host(10)
    writing.open()
    flash.ends("updated", writes=1)


def test_a_failure_of_ami_that_mentions_flashing_is_no_running_write(rack):
    status = "Failed when Flashing Image."
    bmc = rack.machine(Ami, script=Script(fails=status))
    flash = rack.flash(bmc, "BIOS")
    flash.start().ends_by_itself("failed", writes=1, saying=status)
    assert not bmc.host.resets
    assert column(rack.plan(no_way_back=True, older=True), bmc) == {"BIOS": "ready"}
    rack.cluster.output("device_power", devices=bmc.name, to="off")
    assert bmc.host.resets


def test_only_amis_known_running_states_decline_a_plan(rack):
    bmc = rack.machine(Ami)
    rack.image("BMC", "13.0")
    running = ["Preparing", "Downloading", "VerifyingFirmware", "Flashing"]
    for status in [*running, "Completed", "Flashing failed", "Nothing to do"]:
        bmc.show("BIOS", status)
        wanted = "declined" if status in running else "ready"
        assert column(rack.plan(no_way_back=True), bmc) == {"BMC": wanted}, status


@pytest.mark.long
@pytest.mark.parametrize(("target", "restart"), [(openbmc.HOST, "host"), (openbmc.BMC, "bmc")])
def test_a_paused_task_of_bmcweb_waits_for_the_restart(rack, target, restart):
    bmc = rack.machine(OpenBmc, stages=True)
    rack.flash(bmc, target, restart=restart).start().ends("updated", writes=1)
    assert bmc.host.boots + bmc.count["bmc_resets"] == 1


def stuck_at(rack, state, status, words, **params):
    """An update whose task stays as given, and whose version never runs."""
    flash = rack.flash(rack.machine(targets={"BIOS": "1.0"}), "BIOS")
    flash.start_until("write", **params)
    message = {"MessageId": "Acme.1.0.Notice", "Message": words, "Severity": status}
    task = flash.bmc.updates[0].task
    task.update(TaskState=state, TaskStatus=status, Messages=[message], PercentComplete=100)
    return flash


@pytest.mark.long
@pytest.mark.parametrize(
    ("state", "status", "words"),
    [
        ("Completed", "Warning", "One of two banks was written."),
        ("UserIntervention", "OK", "Press the button on the board."),
    ],
)
def test_an_end_that_is_neither_good_nor_bad_is_unknown(rack, state, status, words):
    flash = stuck_at(rack, state, status, words)
    flash.ends_by_itself("unknown", writes=1, saying=words)
    assert not flash.host.resets


@pytest.mark.long
def test_a_warning_that_asks_for_a_restart_gets_it(rack):
    bmc = rack.machine(targets={"BIOS": "1.0"})
    flash = rack.flash(bmc, "BIOS")
    answering = flash.start_until("answer")
    [update] = bmc.updates
    wait_for("the write", lambda: update.stage == "staged")
    message = {"MessageId": "Acme.1.0.Notice", "Message": "A restart is required."}
    update.task.update(TaskStatus="Warning", Messages=[message])
    answering.open()
    flash.ends("updated", writes=1)


@pytest.mark.long
def test_an_unknown_state_is_waited_for_until_the_limit(rack):
    flash = stuck_at(rack, "Pondering", "OK", "Step 3 of 4.", limit_s=15)
    flash.ends("unknown", writes=1, saying="limit_s")
    assert not flash.host.resets


@pytest.mark.long
def test_a_job_that_fails_while_the_restart_waits_gets_no_restart(rack):
    bmc = rack.machine(Idrac)
    image = rack.image(dell.BIOS, "9.0", "host", component="bios", wait_s=15)
    flash = rack.flash(bmc, dell.BIOS, image=image).start()

    def waits():
        return "wait_s" in str(rack.cluster.client.call("job_info", [flash.job]).get("progress"))

    wait_for("the wait before the restart", waits)
    bmc.updates[0].job.set_state("Failed", "RED007")
    flash.ends("failed", writes=0, saying=SIGNATURE)
    assert not bmc.host.resets
