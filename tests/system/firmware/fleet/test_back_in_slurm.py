"""With `resume`, ok means that a real Slurm has the machine in service."""

import contextlib
import functools
import os
import re
import shlex
import ssl
import time
from pathlib import Path

import httpx
import pytest
import tiebeam

from lab.cluster import PASSWORD, PATIENCE, need, wait_for
from lab.fleet import assert_declined, assert_stopped_at, names_in
from lab.slurm import open_slurm
from lab.sshd import write_script

ROLLING = {"drain": True, "resume": True, "batch": 1, "stop_after_failures": 1}
POWER_SAVING = "SuspendProgram=/bin/true\nResumeProgram=/bin/true\nSuspendTimeout=1\n"
MANUAL = Path(__file__).parents[4] / "daemon/docs/acts.md"
NHC_REASON = "NHC: no InfiniBand"
LEAK = "leak, do not power on"
# The reason with which Slurm sets a machine down after `SlurmdTimeout`.
SILENT = "Not responding"


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    """The daemon finds the current test's slurm.conf here, and looks here first for programs."""
    return tmp_path_factory.mktemp("shared")


@pytest.fixture(scope="module")
def site_options(shared):
    path = f"{shared}:{os.environ['PATH']}"
    return {"environment": {"SLURM_CONF": shared / "slurm.conf", "PATH": path}}


@pytest.fixture
def compute(fleet, shared, tmp_path_factory):
    """`compute(count)` returns a new Slurm and its machines. `{n}1` in settings is the first."""
    with contextlib.ExitStack() as stack:

        def make(count, settings="", **fields):
            device = {"scheduler": "slurm", "per_day": 8} | fields
            bmcs = fleet.machines(count, ["BIOS"], ssh=True, device=device)
            folder, names = tmp_path_factory.mktemp("slurm"), [bmc.name for bmc in bmcs]
            settings = settings.format(n=f"{fleet.model}-")
            slurm = stack.enter_context(open_slurm(folder, names, settings))
            (shared / "slurm.conf").symlink_to(folder / "slurm.conf")
            stack.callback((shared / "slurm.conf").unlink)
            # This replaces the last response of the previous Slurm, which jobs would share.
            fleet.client.exec("device_reboot", {"devices": names[0]}, dry_run=True)
            return slurm, *bmcs

        yield make


@pytest.fixture
def scratch(tmp_path):
    """Stands for a file system, which is missing at first."""
    return tmp_path / "scratch"


def roll(fleet, **more):
    return fleet.cluster.start("device_reboot", ROLLING | more, devices=fleet.devices)


def update(fleet):
    return fleet.begin(batch=1, stop_after_failures=1)


both_rollouts = pytest.mark.parametrize("rollout", [roll, update])


def lose_slurmd_at_boot(slurm, bmc):
    bmc.host.at_boot = [functools.partial(slurm.kill, bmc.name)]


def wait_for_resume(slurm, bmc):
    wait_for("the resume", lambda: slurm.word(bmc.name) == "idle*", pause=0.3)


def assert_stopped(fleet, job, *words):
    """Asserts that a reboot of two machines has failed at the first."""
    result, (bad, following) = fleet.cluster.result(job), fleet.bmcs
    assert (result.name, bad.host.resets, following.host.resets) == ("FAILED", ["ssh"], []), result
    assert all(word in result.output[bad.name]["error"] for word in words), result.output


def test_a_rollout_stops_at_a_machine_whose_slurmd_does_not_start(fleet, compute):
    slurm, bad, following = compute(2, up_s=2)
    lose_slurmd_at_boot(slurm, bad)
    assert_stopped(fleet, roll(fleet), "idle*")
    assert slurm.word(following.name) == "idle"


@pytest.mark.long
@pytest.mark.parametrize("drain", [True, False])
def test_no_try_is_ok_without_slurmd(fleet, cluster, compute, drain):
    slurm, bad = compute(1, up_s=2)
    lose_slurmd_at_boot(slurm, bad)
    for _ in range(2):
        result = cluster.result(roll(fleet, drain=drain))
        assert result.name == "FAILED" and "Slurm" in result.description, result


@pytest.mark.long
def test_an_update_stops_at_a_machine_whose_slurmd_does_not_start(fleet, cluster, compute):
    slurm, bad, following = compute(2, up_s=3)
    lose_slurmd_at_boot(slurm, bad)
    assert "idle*" in assert_stopped_at(fleet, fleet.begin(), bad, following)["held"][bad.name]
    assert not cluster.exec("device_return", device=bad.name).ok
    slurm.start_slurmd(bad.name)
    cluster.output("device_set", devices=bad.name, up_s=60)
    cluster.output("device_return", device=bad.name)
    assert slurm.word(bad.name) == "idle" and not fleet.site.held(bad.name)


@pytest.mark.long
def test_the_next_machine_waits_for_a_late_slurmd_over_the_masters_death(fleet, cluster, compute):
    slurm, late, following = compute(2)
    lose_slurmd_at_boot(slurm, late)
    job, master = roll(fleet), cluster.master()
    wait_for_resume(slurm, late)
    master.kill9()
    master.start()
    assert not fleet.client.wait(job, 3) and not following.host.resets
    slurm.start_slurmd(late.name)
    assert not cluster.result(job).check().warnings
    assert [(slurm.word(bmc.name), bmc.host.boots) for bmc in fleet.bmcs] == [("idle", 1)] * 2


@pytest.mark.long
@pytest.mark.parametrize("registers", ["before the resume", "after it"])
def test_a_machine_with_too_little_memory_stops_a_rollout(fleet, compute, registers):
    slurm, bad, _ = compute(2, up_s=45)
    # With `config_overrides`, no node ever becomes `inval`.
    slurm.reconfigure("SlurmdParameters=config_overrides", "")
    booting, job = bad.gate("post"), roll(fleet)
    booting.wait()
    slurm.kill(bad.name)
    slurm.reconfigure(f"NodeName={bad.name} ", f"NodeName={bad.name} RealMemory=900000000 ")
    if registers == "after it":
        booting.open()
        wait_for_resume(slurm, bad)
    slurm.start_slurmd(bad.name)
    slurm.wait_for(bad.name, "inval")
    booting.open()
    assert_stopped(fleet, job, "inval", *["Low RealMemory"] * (registers == "after it"))


@pytest.mark.long
def test_a_machine_in_a_maintenance_reservation_has_returned(fleet, cluster, compute):
    slurm, bmc = compute(1)
    reservation = ["starttime=now", "duration=60", "user=root", "flags=maint", "nodes=ALL"]
    slurm.run("scontrol", "create", "reservation", *reservation)
    slurm.wait_for(bmc.name, "maint")
    assert not cluster.result(roll(fleet)).check().warnings
    assert slurm.word(bmc.name) == "maint"


@contextlib.contextmanager
def rewritten(shared, program, expression):
    """Passes a program's output through sed, to get the words of a later release of Slurm."""
    write_script(shared / program, f"{need(program)} \"$@\" | sed '{expression}'")
    try:
        yield
    finally:
        (shared / program).unlink()


@pytest.mark.long
def test_a_blocked_machine_has_returned(fleet, cluster, compute, shared):
    compute(1)
    with rewritten(shared, "sinfo", "s/|idle|/|blocked|/"):
        assert not cluster.result(roll(fleet)).check().warnings


@pytest.mark.long
def test_a_machine_that_is_off_before_and_after_its_update_has_returned(fleet, compute):
    slurm, bmc = compute(1)
    bmc.host.lose_power()
    slurm.kill(bmc.name)
    assert not fleet.update().check().output.get("held")
    assert (bmc.versions, bmc.host.power) == ({"BIOS": "2.0"}, "Off")
    assert slurm.word(bmc.name) == "idle*"


@pytest.mark.long
@pytest.mark.parametrize("drain", [True, False])
def test_a_health_check_that_drains_at_the_boot_stops_a_rollout(fleet, compute, drain):
    slurm, bad, _ = compute(2, up_s=3)
    bad.host.at_boot = [lambda: slurm.drain(bad.name, NHC_REASON)]
    assert_stopped(fleet, roll(fleet, drain=drain), NHC_REASON)
    assert slurm.reason(bad.name) == NHC_REASON


def fail_health_check(slurm, bmc):
    """Like NHC, this never replaces a reason."""
    if slurm.reason(bmc.name) == "none":
        slurm.drain(bmc.name, NHC_REASON)


def failures(result):
    """The reasons of a failed reboot or update, by machine."""
    assert result.name == "FAILED", result
    if "held" in result.output:
        return result.output["held"]
    return {name: row["error"] for name, row in result.output.items() if row["result"] == "failed"}


@pytest.mark.parametrize("rollout", [roll, pytest.param(update, marks=pytest.mark.long)])
def test_a_health_check_that_keeps_reasons_stops_a_rollout(fleet, cluster, compute, rollout):
    slurm, bad, good, following = compute(3)
    bad.host.at_boot = [lambda: fail_health_check(slurm, bad)]
    booting, job = good.gate("post"), rollout(fleet)
    booting.wait()
    assert slurm.state(bad.name) == "idle"
    fail_health_check(slurm, bad)
    booting.open()
    failed = failures(cluster.result(job))
    assert list(failed) == [bad.name] and NHC_REASON in failed[bad.name], failed
    assert [slurm.state(bmc.name) for bmc in fleet.bmcs] == ["drained", "idle", "idle"]
    assert not following.host.resets and not following.posts


@pytest.mark.long
@both_rollouts
def test_a_persons_drain_fails_a_machine_only_after_its_resume(fleet, cluster, compute, rollout):
    slurm, resumed, known = compute(2)
    slurm.drain(known.name, "bad DIMM")
    booting, job = known.gate("post"), rollout(fleet)
    booting.wait()
    slurm.drain(resumed.name, "loud fan")
    booting.open()
    failed = failures(cluster.result(job))
    assert list(failed) == [resumed.name] and "loud fan" in failed[resumed.name], failed
    assert [slurm.reason(bmc.name) for bmc in fleet.bmcs] == ["loud fan", "bad DIMM"]


@pytest.mark.long
@both_rollouts
def test_a_machine_that_dies_after_its_resume_fails_a_rollout(fleet, cluster, compute, rollout):
    slurm, dead, good = compute(2)
    booting, job = good.gate("post"), rollout(fleet)
    booting.wait()
    slurm.kill(dead.name)
    slurm.down(dead.name, SILENT)
    booting.open()
    failed = failures(cluster.result(job))
    assert list(failed) == [dead.name] and SILENT in failed[dead.name], failed


@pytest.mark.long
def test_a_machine_that_stays_off_need_not_respond_after_its_update(fleet, cluster, compute):
    slurm, off, good = compute(2)
    off.host.lose_power()
    slurm.kill(off.name)
    booting, job = good.gate("post"), update(fleet)
    booting.wait()
    assert (off.versions, off.host.power) == ({"BIOS": "2.0"}, "Off")
    slurm.down(off.name, SILENT)
    booting.open()
    assert not cluster.result(job).check().output.get("held")


@pytest.mark.long
@pytest.mark.parametrize(
    ("rollout", "waiter"), [(roll, "device_reboot"), (update, "device_return")]
)
def test_a_drain_at_the_boot_has_up_s_to_go_away(fleet, cluster, compute, rollout, waiter):
    slurm, bmc = compute(1)
    bmc.host.at_boot = [lambda: slurm.drain(bmc.name, NHC_REASON)]
    job = rollout(fleet)

    def is_awaited():
        assert not fleet.client.finished(job), cluster.result(job)
        live = [record["job"] for record in fleet.history(name=waiter) if not record.get("outcome")]
        return any(f"as drained ({NHC_REASON})" in str(fleet.client.info(each)) for each in live)

    wait_for("the wait for the health check", is_awaited, pause=0.3)
    slurm.run("scontrol", "update", f"nodename={bmc.name}", "state=resume")
    assert not cluster.result(job).check().warnings


@pytest.mark.long
def test_the_manuals_recipe_for_nhc_stops_at_the_first_bad_machine(fleet, compute, tmp_path):
    slurm, good, bad, following = compute(3, groups=["compute"])
    fleet.cluster.output("device_set", devices=bad.name, up_s=3)
    nhc, broken = tmp_path / "nhc", tmp_path / "broken"
    # The port of the login tells the machines apart.
    is_broken = f'[ -e {broken} ] && [ "${{SSH_CONNECTION##* }}" = {bad.host.ssh["port"]} ]'
    complaint = "echo 'ERROR:  nhc:  Health check failed:  no InfiniBand'; exit 1"
    write_script(nhc, f'[ "$1" = MARK_OFFLINE=0 ] || exit 3\nif {is_broken}; then {complaint}; fi')
    recipe = re.findall(r"^tiebeam (.*\bnhc\b.*)", MANUAL.read_text(), re.MULTILINE)
    assert len(recipe) == 2, recipe
    for line in recipe:
        fleet.cluster.cli(*shlex.split(line.replace("/usr/sbin/nhc", str(nhc))))
    bad.host.at_boot = [broken.touch]
    failed = failures(fleet.cluster.result(roll(fleet)))
    assert list(failed) == [bad.name] and "no InfiniBand" in failed[bad.name], failed
    assert [slurm.state(bmc.name) for bmc in fleet.bmcs] == ["idle", "drained", "idle"]
    assert (good.host.boots, following.host.resets) == (1, [])


@both_rollouts
def test_a_rollout_warns_if_slurm_does_not_answer(fleet, compute, shared, tmp_path, rollout):
    _, bmc = compute(1)
    booting, job, seen = bmc.gate("post"), rollout(fleet), tmp_path / "seen"
    booting.wait()
    # The last answer is the one that confirms the resume.
    script = f'[ -e {seen} ] && exit 1\nout=$({need("sinfo")} "$@")\necho "$out"\n'
    write_script(shared / "sinfo", script + f'case $out in *"|idle|"*) touch {seen};; esac')
    try:
        booting.open()
        warnings = fleet.cluster.result(job).check().warnings
    finally:
        (shared / "sinfo").unlink()
    assert any(it.startswith(f"{bmc.name}: Slurm did not answer") for it in warnings), warnings


@pytest.mark.long
def test_a_reason_from_before_only_warns(fleet, cluster, compute):
    slurm, known, following = compute(2)
    slurm.drain(known.name, "bad DIMM")
    assert "bad DIMM" in str(cluster.result(roll(fleet)).check().warnings)
    assert (slurm.reason(known.name), following.host.boots) == ("bad DIMM", 1)


@pytest.mark.long
def test_every_try_keeps_the_drain_until_the_check_passes(fleet, cluster, compute, scratch):
    slurm, bmc = compute(1, checks=[f"df:{scratch}"], up_s=2)
    scratch.mkdir()
    bmc.host.at_boot = [scratch.rmdir]
    for drain in (True, True, False):
        result = cluster.result(roll(fleet, drain=drain))
        assert (result.name, slurm.state(bmc.name)) == ("FAILED", "drained"), result
        assert f"df:{scratch}" in result.description
    cluster.output("device_set", devices=bmc.name, up_s=60)
    bmc.host.at_boot = [scratch.mkdir]
    cluster.result(roll(fleet)).check()
    assert (slurm.word(bmc.name), bmc.host.boots) == ("idle", 4)


@pytest.mark.long
def test_an_update_keeps_the_drain_of_a_failed_reboot(fleet, cluster, compute, scratch):
    slurm, bmc = compute(1, checks=[f"df:{scratch}"], up_s=2)
    scratch.mkdir()
    bmc.host.at_boot = [scratch.rmdir]
    assert not cluster.result(roll(fleet)).ok
    fleet.update()
    assert (bmc.versions, slurm.state(bmc.name)) == ({"BIOS": "2.0"}, "drained")


@pytest.mark.long
def test_a_hung_machine_is_resumed_after_its_late_service(fleet, cluster, compute, scratch):
    slurm, bmc = compute(1, checks=[f"df:{scratch}"])
    bmc.host.up = False
    logins, job = bmc.host.connections, roll(fleet)
    wait_for("checks", lambda: bmc.host.connections > logins + 5 or fleet.client.finished(job))
    assert slurm.state(bmc.name) == "drained"
    scratch.mkdir()
    cluster.result(job).check()
    assert slurm.word(bmc.name) == "idle"


@pytest.mark.long
def test_a_machine_that_served_with_a_failing_check_only_warns(fleet, cluster, compute, scratch):
    slurm, bmc = compute(1, checks=[f"df:{scratch}"])
    assert f"df:{scratch}" in str(cluster.result(roll(fleet)).check().warnings)
    assert slurm.word(bmc.name) == "idle"


@pytest.mark.long
def test_idle_machines_go_first_and_a_new_master_keeps_that_order(fleet, cluster, compute):
    slurm, busy, second, third = compute(3)
    booting, master = [bmc.gate("post") for bmc in (second, third)], cluster.master()
    with slurm.occupied(busy.name):
        job = roll(fleet)
        booting[0].wait()
        assert [slurm.state(bmc.name) for bmc in fleet.bmcs] == ["allocated", "drained", "idle"]
    master.kill9()
    master.start()
    booting[0].open()
    booting[1].wait()
    assert (slurm.state(busy.name), busy.host.resets) == ("idle", [])
    booting[1].open()
    cluster.result(job).check()
    assert [bmc.host.boots for bmc in fleet.bmcs] == [1, 1, 1]


@pytest.mark.long
@both_rollouts
def test_an_earlier_jobs_drain_goes_first_and_a_dead_machine_last(fleet, cluster, compute, rollout):
    slurm, dead, busy, idle, earlier = compute(4)
    slurm.kill(dead.name)
    slurm.down(dead.name, "waits for a part")
    slurm.drain(earlier.name, "tiebeam job 1.5")
    order = []
    for bmc in fleet.bmcs:
        bmc.host.at_boot = [functools.partial(order.append, bmc.name)]
    with slurm.occupied(busy.name):
        job = rollout(fleet)
        slurm.wait_for(busy.name, "draining")
    cluster.result(job).check()
    assert order == [earlier.name, idle.name, busy.name, dead.name]


@pytest.mark.long
def test_a_dead_machine_stays_last_in_the_next_rollout(fleet, cluster, compute):
    slurm, dead, healthy = compute(2)
    cluster.output("device_set", devices=dead.name, up_s=2)
    slurm.kill(dead.name)
    slurm.down(dead.name, SILENT)
    slurm.run("scontrol", "update", f"nodename={dead.name}", "state=noresp")
    for boots in (1, 2):
        dead.host.denies_login = False
        dead.host.at_boot = [lambda: setattr(dead.host, "denies_login", True)]
        assert list(failures(cluster.result(roll(fleet)))) == [dead.name]
        assert healthy.host.boots == boots and "tiebeam job" in slurm.reason(dead.name)
    others = f"{fleet.devices},!group:sinfo"
    assert list(preview(fleet.client, others)) == [healthy.name]

    # After its repair, only the job's drain keeps it out, and a rollout returns it.
    dead.host.denies_login = False
    cluster.output("device_set", devices=dead.name, up_s=60)
    slurm.start_slurmd(dead.name)
    wait_for("its answer", lambda: "*" not in slurm.word(dead.name), pause=0.3)
    cluster.output("device_reboot", ROLLING, devices=others)
    assert slurm.word(dead.name) == "idle"


def preview(client, devices):
    return client.exec("device_reboot", {"devices": devices}, dry_run=True).output


@pytest.mark.long
def test_a_dry_run_and_a_plan_show_slurms_reason(fleet, cluster, compute):
    slurm, wet, healthy = compute(2)
    slurm.down(wet.name, LEAK)
    lines = preview(fleet.client, fleet.devices)
    assert LEAK in lines[wet.name] and "Slurm" not in lines[healthy.name], lines
    (warning,) = cluster.exec("firmware_update", fleet.selection()).check().warnings
    assert warning.startswith(f"{wet.name}: ") and LEAK in warning


def test_group_sinfo_selects_or_spares_the_machines_with_a_reason(fleet, cluster, compute):
    slurm, wet, healthy = compute(2)
    wet.host.lose_power()
    slurm.down(wet.name, LEAK)
    assert list(preview(fleet.client, "group:sinfo")) == [wet.name]
    assert [row["devices"] for row in fleet.plan(devices="group:sinfo")["rows"]] == [wet.name]
    others = f"{fleet.devices},!group:sinfo"
    assert list(cluster.output("device_reboot", ROLLING, devices=others)) == [healthy.name]
    fleet.update(devices=others).check()
    assert (healthy.host.boots, healthy.versions) == (2, {"BIOS": "2.0"})
    assert (wet.host.resets, wet.posts) == ([], [])


@pytest.mark.long
def test_group_sinfo_names_what_it_spares_and_keeps_an_earlier_jobs_drain(fleet, cluster, compute):
    slurm, wet, earlier = compute(2)
    slurm.down(wet.name, LEAK)
    slurm.drain(earlier.name, "tiebeam job 1.5")
    result = cluster.exec("device_reboot", ROLLING, devices=f"{fleet.devices},!group:sinfo").check()
    assert list(result.warnings) == [f"{wet.name}: left out by `!group:sinfo`"]
    assert (wet.host.resets, earlier.host.boots, slurm.word(earlier.name)) == ([], 1, "idle")


@pytest.mark.long
def test_only_group_sinfo_needs_an_answer_from_slurm(fleet, cluster, compute):
    slurm, bmc = compute(1)
    slurm.kill("slurmctld")
    others = f"{fleet.devices},!group:sinfo"
    for job in [cluster.start("device_reboot", devices=others), fleet.begin(devices=others)]:
        assert_declined(cluster.result(job), "needs an answer from Slurm")
    assert (bmc.host.resets, bmc.posts) == ([], [])
    cluster.output("device_reboot", devices=fleet.devices)


def test_group_sinfo_takes_no_permit_to_a_foreign_device(fleet, cluster, compute):
    slurm, own, foreign = compute(2)
    holder = cluster.user(fleet.model, "monitor")
    permit = {"to": fleet.model, "may": ["device_reboot", "firmware_update"]}
    for devices in ("group:sinfo", f"{fleet.devices},!group:sinfo"):
        with pytest.raises(tiebeam.InvalidParameter, match="group:sinfo"):
            cluster.output("permit_issue", permit, devices=devices)
    cluster.output("permit_issue", permit, devices=own.name)
    slurm.drain(foreign.name, "bad DIMM")
    for devices in ("group:sinfo", f"{own.name},group:sinfo", f"{fleet.devices},!group:sinfo"):
        with pytest.raises(tiebeam.Forbidden):
            holder.exec("device_reboot", {"devices": devices})
    call = fleet.selection(devices="group:sinfo", unseen=True)
    with contextlib.suppress(tiebeam.Forbidden):
        assert not holder.exec("firmware_update", call, check=False, timeout=PATIENCE).ok
    holder.exec("device_reboot", {"devices": f"{own.name},!group:sinfo"}, timeout=PATIENCE)
    assert (own.host.boots, foreign.host.resets, foreign.posts) == (1, [], [])


def return_as_told(slurm, result, *bmcs):
    """Runs the command in the result's only warning, which must name just these machines."""
    (warning,) = result.warnings
    command = shlex.split(warning.partition("run: ")[2])
    assert command[0] == "scontrol", warning
    assert names_in(warning.split()[0]) == [bmc.name for bmc in bmcs]
    assert all(slurm.state(bmc.name) in ("down", "drained") for bmc in bmcs)
    slurm.run(*command)
    for bmc in bmcs:
        slurm.wait_for(bmc.name, "idle")


@pytest.mark.long
def test_a_plain_reboot_says_how_the_machine_returns(fleet, cluster, compute):
    slurm, bmc = compute(1)
    lose_slurmd_at_boot(slurm, bmc)
    result = cluster.exec("device_reboot", devices=bmc.name).check()
    # `-b` reports a boot, which Slurm notices only in a later second than the last response.
    time.sleep(2)
    slurm.start_slurmd(bmc.name, "-b")
    slurm.wait_for(bmc.name, "down")
    assert "unexpectedly rebooted" in slurm.reason(bmc.name)
    return_as_told(slurm, result, bmc)
    unscheduled = fleet.machine(["BIOS"], ssh=True)
    assert not cluster.exec("device_reboot", devices=unscheduled.name).check().warnings


@pytest.mark.long
def test_a_plain_reboot_prints_no_command_that_lifts_a_persons_drain(fleet, cluster, compute):
    slurm, known, healthy = compute(2)
    slurm.drain(known.name, "bad DIMM")
    alone = str(cluster.exec("device_reboot", devices=known.name).check().warnings)
    assert "bad DIMM" in alone and "scontrol" not in alone, alone
    warnings = cluster.exec("device_reboot", devices=fleet.devices).check().warnings
    (command,) = [line for line in warnings if "scontrol" in line]
    assert f"nodename='{healthy.name}' " in command and "bad DIMM" in str(warnings), warnings


@pytest.mark.parametrize("flags", [[], pytest.param(["--resume"], marks=pytest.mark.long)])
def test_a_reboots_released_columns_keep_their_places(cluster, compute, flags):
    _, bmc = compute(1)
    printed = cluster.cli("device", "reboot", bmc.name, *flags, "-o", "csv").stdout
    released = ["name", "result", "by", "down_after_s", "up_after_s"]
    assert printed.splitlines()[0].split(",")[:-1] == released, printed


@pytest.mark.long
def test_a_rollout_without_resume_warns_once(fleet, cluster, compute):
    slurm, *drained = compute(2)
    return_as_told(slurm, cluster.result(roll(fleet, resume=False, batch=2)).check(), *drained)


@pytest.mark.long
def test_a_cancelled_rollout_names_only_the_machine_that_stays_drained(fleet, cluster, compute):
    slurm, _, caught, _ = compute(3)
    booting, job = caught.gate("post"), roll(fleet)
    booting.wait()
    fleet.client.cancel(job)
    result = cluster.result(job)
    # A cancelled job cannot ask Slurm whether somebody has drained the machine meanwhile.
    assert result.name == "CANCELLED" and "`sinfo -R`" in str(result.warnings), result
    booting.open()
    return_as_told(slurm, result, caught)


@pytest.mark.long
def test_the_reboot_route_drains_and_resumes_without_a_warning(cluster, compute):
    slurm, bmc = compute(1)
    tls = ssl.create_default_context(cafile=cluster.ca_file)
    options = {"verify": tls, "auth": ("admin", PASSWORD), "timeout": PATIENCE, "trust_env": False}
    url, booting = f"{cluster.nodes[0].url}/api/v2/reboot?h={bmc.name}", bmc.gate("post")
    assert httpx.post(f"{url}&resume=perhaps", **options).status_code == 400
    started = httpx.post(f"{url}&drain=true&resume=true", **options).raise_for_status().json()
    booting.wait()
    assert slurm.state(bmc.name) == "drained"
    booting.open()
    assert not cluster.result(started["task_id"]).check().warnings
    assert (slurm.word(bmc.name), bmc.host.boots) == ("idle", 1)


@pytest.mark.long
def test_an_update_warns_if_power_saving_hides_a_missing_slurmd(fleet, cluster, compute):
    slurm, hidden, awake = compute(2, POWER_SAVING + "SuspendTime=3600")
    booting, job = hidden.gate("post"), update(fleet)
    booting.wait()
    slurm.kill(hidden.name)
    # Unlike the end of `SuspendTime`, this command lifts the drain.
    mark = slurm.reason(hidden.name)
    slurm.run("scontrol", "update", f"nodename={hidden.name}", "state=power_down")
    slurm.wait_for(hidden.name, "idle~")
    slurm.drain(hidden.name, mark)
    slurm.wait_for(hidden.name, "drained~")
    booting.open()
    (warning,) = [line for line in cluster.result(job).check().warnings if "not seen" in line]
    assert hidden.name in warning and "idle~" in warning
    assert not fleet.site.held(hidden.name) and slurm.word(awake.name) == "idle"


def warned_of_power_saving(fleet):
    """The numbers of the machines that a plan's warning names."""
    warnings = fleet.cluster.exec("firmware_update", fleet.selection()).check().warnings
    text = " ".join(warning for warning in warnings if "SuspendExcNodes" in warning)
    assert not text or "SuspendExcStates=DRAIN" in text
    lists = [word.strip(".,:;") for word in text.split() if word.startswith(f"{fleet.model}-")]
    return [int(name[-1]) for hosts in lists for name in names_in(hosts)]


def test_a_plan_names_the_machines_that_slurm_may_switch_off(fleet, compute):
    compute(2, POWER_SAVING + "SuspendTime=3600\nSuspendExcNodes={n}1")
    assert warned_of_power_saving(fleet) == [2]


@pytest.mark.long
@pytest.mark.parametrize(
    ("settings", "warned"),
    [
        ("", []),
        ("PartitionName=eco Nodes={n}2 Hidden=YES SuspendTime=3600", [2]),
        ("SuspendTime=3600\nSuspendExcNodes={n}[1-2]", []),
        ("SuspendTime=3600\nSuspendExcNodes={n}[1-2]:1", [1, 2]),
        ("SuspendTime=3600\nSuspendExcParts=awake\nPartitionName=awake Nodes={n}1", [2]),
        ("SuspendTime=3600\nPartitionName=awake Nodes={n}1 SuspendTime=INFINITE", [2]),
    ],
    ids=["no-time", "partition", "range", "count", "exempt-partition", "infinite"],
)
def test_a_plan_follows_slurms_settings_for_power_saving(fleet, compute, settings, warned):
    compute(2, POWER_SAVING + settings)
    assert warned_of_power_saving(fleet) == warned


@pytest.mark.long
@pytest.mark.parametrize(("states", "warned"), [("DOWN", [1]), ("down,drain", [])])
def test_a_plan_knows_the_exempt_states(fleet, compute, shared, states, warned):
    compute(1, POWER_SAVING + "SuspendTime=3600")
    line = f"SuspendExcStates        = {states}"
    with rewritten(shared, "scontrol", f"/^SuspendExcStates/d; /^SuspendExcParts/a {line}"):
        assert warned_of_power_saving(fleet) == warned


@pytest.mark.long
def test_a_plan_needs_no_controller(fleet, compute):
    slurm, _ = compute(1)
    slurm.kill("slurmctld")
    assert fleet.plan()["plan"]
