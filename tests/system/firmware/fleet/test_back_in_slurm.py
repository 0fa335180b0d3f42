"""With `resume`, ok means that a real Slurm has the machine in service."""

import contextlib
import functools
import os

import pytest

from lab.cluster import need, wait_for
from lab.fleet import assert_stopped_at, names_in
from lab.slurm import open_slurm
from lab.sshd import write_script

ROLLING = {"drain": True, "resume": True, "batch": 1, "stop_after_failures": 1}
POWER_SAVING = "SuspendProgram=/bin/true\nResumeProgram=/bin/true\nSuspendTimeout=1\n"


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
    slurm, bad, _ = compute(2)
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
    slurm, bad, _ = compute(2)
    bad.host.at_boot = [lambda: slurm.drain(bad.name, "NHC: no InfiniBand")]
    assert_stopped(fleet, roll(fleet, drain=drain), "NHC: no InfiniBand")
    assert slurm.reason(bad.name) == "NHC: no InfiniBand"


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
