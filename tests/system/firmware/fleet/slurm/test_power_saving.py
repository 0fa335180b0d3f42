"""An update warns of the machines that Slurm's power saving may switch off."""

import pytest

from firmware.fleet.slurm.rollouts import rewritten, update
from lab.fleet import names_in

POWER_SAVING = "SuspendProgram=/bin/true\nResumeProgram=/bin/true\nSuspendTimeout=1\n"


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
