"""A machine for which a real Slurm has a person's reason gets no request, unless it is meant."""

import pytest

from firmware.fleet.slurm.rollouts import LEAK, both_rollouts, roll
from lab.fleet import counts


def assert_put_aside(result, bmc):
    row = result.output[bmc.name]
    assert (row["result"], row.get("put_aside")) == ("declined", True), result.output
    assert LEAK in row["error"] and not bmc.host.resets, row


@pytest.mark.parametrize(
    ("job", "params"),
    [
        pytest.param("device_reboot", {}, id="reboot"),
        pytest.param("device_power", {"to": "on"}, id="on", marks=pytest.mark.long),
    ],
)
def test_only_a_call_that_names_it_alone_switches_it_on(fleet, cluster, compute, job, params):
    slurm, wet, healthy = compute(2)
    for bmc in fleet.bmcs:
        bmc.host.lose_power()
    slurm.down(wet.name, LEAK)
    result = cluster.exec(job, params, devices=fleet.devices).check()
    assert_put_aside(result, wet)
    assert wet.name in str(result.warnings) and healthy.host.resets == ["On"], result
    cluster.output(job, params, devices=wet.name)
    assert (wet.host.resets, slurm.reason(wet.name)) == (["On"], LEAK)


@pytest.mark.long
def test_a_reason_keeps_no_machine_on(fleet, cluster, compute):
    slurm, wet, _ = compute(2)
    slurm.drain(wet.name, LEAK)
    cluster.output("device_power", devices=fleet.devices, to="off")
    assert [bmc.host.power for bmc in fleet.bmcs] == ["Off", "Off"]


@pytest.mark.long
def test_group_sinfo_overrides_a_reason_but_no_hold(fleet, cluster, compute):
    slurm, drained, lent = compute(2)
    for bmc in fleet.bmcs:
        slurm.drain(bmc.name, "new kernel")
    cluster.output("device_hold", devices=lent.name, why="on loan")
    rows = cluster.output("device_reboot", devices="group:sinfo")
    assert rows[lent.name]["put_aside"] and "on loan" in rows[lent.name]["error"], rows
    assert (drained.host.boots, lent.host.resets) == (1, [])


@pytest.mark.long
def test_a_reason_that_resume_lifts_puts_nothing_aside(fleet, cluster, compute):
    slurm, earlier, rebooted = compute(2)
    slurm.drain(earlier.name, "tiebeam job 1.5")
    slurm.down(rebooted.name, "Node unexpectedly rebooted")
    cluster.result(roll(fleet)).check()
    assert [(bmc.host.boots, slurm.word(bmc.name)) for bmc in fleet.bmcs] == [(1, "idle")] * 2


@pytest.mark.long
@both_rollouts
def test_a_reason_that_comes_during_a_rollout_spares_its_machine(fleet, cluster, compute, rollout):
    slurm, first, wet, last = compute(3)
    booting, job = first.gate("post"), rollout(fleet)
    booting.wait()
    slurm.drain(wet.name, LEAK)
    booting.open()
    assert wet.name in str(cluster.result(job).check().warnings)
    assert (wet.host.resets, wet.posts, slurm.reason(wet.name)) == ([], [], LEAK)
    assert last.host.boots == 1


@pytest.mark.long
@both_rollouts
def test_a_reason_that_comes_during_its_drain_spares_the_machine(fleet, cluster, compute, rollout):
    slurm, healthy, wet = compute(2)
    with slurm.occupied(wet.name):
        job = rollout(fleet)
        slurm.wait_for(wet.name, "draining")
        slurm.drain(wet.name, LEAK)
    assert wet.name in str(cluster.result(job).check().warnings)
    assert (wet.host.resets, wet.posts, slurm.reason(wet.name)) == ([], [], LEAK)
    assert healthy.host.boots == 1


@pytest.mark.long
def test_an_update_takes_it_only_by_its_name(fleet, cluster, compute):
    slurm, wet, _ = compute(2)
    plan = fleet.plan()["plan"]
    slurm.drain(wet.name, LEAK)
    result = cluster.exec("firmware_update", plan=plan).check()
    assert counts(result.output) == {"updated": 1, "declined": 1}
    assert wet.name in str(result.warnings) and not wet.posts
    cluster.output("firmware_update", plan=fleet.plan(devices=wet.name)["plan"])
    assert (wet.versions, slurm.reason(wet.name)) == ({"BIOS": "2.0"}, LEAK)


@pytest.mark.long
def test_while_slurm_is_silent_a_selector_needs_busy(fleet, cluster, compute):
    slurm, bmc = compute(1)
    slurm.kill("slurmctld")
    result = cluster.exec("device_reboot", devices=fleet.devices)
    row = result.output[bmc.name]
    assert (result.name, row.get("put_aside"), bmc.host.resets) == ("DECLINED", None, []), result
    assert "Slurm" in row["error"] and "busy" in row["error"], row
    cluster.output("device_reboot", devices=fleet.devices, busy=True)
    cluster.output("device_reboot", devices=bmc.name)
    assert bmc.host.boots == 2
