"""An update declines the machines that Slurm's power saving may switch off."""

import pytest

from firmware.fleet.slurm.rollouts import rewritten, update
from lab.fleet import counts, unfolded

POWER_SAVING = "SuspendProgram=/bin/true\nResumeProgram=/bin/true\nSuspendTimeout=1\n"


@pytest.mark.long
def test_an_update_warns_if_power_saving_hides_a_missing_slurmd(fleet, cluster, compute):
    slurm, hidden, awake = compute(2, POWER_SAVING + "SuspendTime=3600\nSuspendExcNodes={n}[1-2]")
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


def declined_for_power_saving(fleet):
    """The numbers of the machines that a plan declines. All others must be ready."""
    plan, numbers = fleet.cluster.exec("firmware_update", fleet.selection()).output, []
    results, reasons = unfolded(plan), unfolded(plan, "why")
    for number, bmc in enumerate(fleet.bmcs, 1):
        result, why = results[bmc.name, "BIOS"], reasons[bmc.name, "BIOS"]
        if result != "ready":
            assert result == "declined", plan
            assert "SuspendExcStates=DRAIN" in why and "SuspendExcNodes" in why, why
            numbers.append(number)
    return numbers


def test_a_machine_that_slurm_may_switch_off_gets_no_image(fleet, compute):
    _, exempt, exposed = compute(2, POWER_SAVING + "SuspendTime=3600\nSuspendExcNodes={n}1")
    assert declined_for_power_saving(fleet) == [2]
    assert counts(fleet.update().output) == {"updated": 1, "declined": 1}
    assert exempt.versions == {"BIOS": "2.0"} and not exposed.posts


@pytest.mark.long
@pytest.mark.parametrize(
    ("settings", "declined"),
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
def test_a_plan_follows_slurms_settings_for_power_saving(fleet, compute, settings, declined):
    compute(2, POWER_SAVING + settings)
    assert declined_for_power_saving(fleet) == declined


@pytest.mark.long
@pytest.mark.parametrize(("states", "declined"), [("DOWN", [1]), ("down,drain", [])])
def test_a_plan_knows_the_exempt_states(fleet, compute, shared, states, declined):
    compute(1, POWER_SAVING + "SuspendTime=3600")
    line = f"SuspendExcStates        = {states}"
    with rewritten(shared, "scontrol", f"/^SuspendExcStates/d; /^SuspendExcParts/a {line}"):
        assert declined_for_power_saving(fleet) == declined


@pytest.mark.long
def test_a_plan_needs_no_controller(fleet, compute):
    slurm, _ = compute(1)
    slurm.kill("slurmctld")
    assert fleet.plan()["plan"]
