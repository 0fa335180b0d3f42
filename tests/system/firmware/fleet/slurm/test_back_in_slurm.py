"""With `resume`, ok means that a real Slurm has the machine in service."""

import re
import shlex
from pathlib import Path

import pytest

from firmware.fleet.slurm.rollouts import (
    SILENT,
    both_rollouts,
    failures,
    lose_slurmd_at_boot,
    rewritten,
    roll,
    update,
)
from lab.cluster import need, wait_for
from lab.fleet import assert_stopped_at
from lab.sshd import write_script

MANUAL = Path(__file__).parents[5] / "daemon/docs/acts.md"
NHC_REASON = "NHC: no InfiniBand"


@pytest.fixture
def scratch(tmp_path):
    """Stands for a file system, which is missing at first."""
    return tmp_path / "scratch"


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
    fleet.devices = f"{resumed.name},group:sinfo"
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
    fleet.devices = f"{following.name},group:sinfo"
    assert "bad DIMM" in str(cluster.result(roll(fleet)).check().warnings)
    assert (slurm.reason(known.name), known.host.boots, following.host.boots) == ("bad DIMM", 1, 1)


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
