"""Which machines a rollout takes, and in what order, by their state in Slurm."""

import contextlib
import functools

import pytest
import tiebeam

from firmware.fleet.slurm.rollouts import (
    LEAK,
    ROLLING,
    SILENT,
    both_rollouts,
    failures,
    roll,
)
from lab.cluster import PATIENCE, wait_for
from lab.fleet import assert_declined, unfolded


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
def test_an_earlier_jobs_drain_goes_first_and_a_persons_never(fleet, cluster, compute, rollout):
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
    assert order == [earlier.name, idle.name, busy.name] and not dead.host.resets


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
def test_a_dry_run_and_a_plan_show_slurms_reason(fleet, compute):
    slurm, wet, healthy = compute(2)
    slurm.down(wet.name, LEAK)
    lines = preview(fleet.client, fleet.devices)
    assert LEAK in lines[wet.name] and "Slurm" not in lines[healthy.name], lines
    assert "declined" in lines[wet.name], lines
    plan = fleet.plan()
    assert unfolded(plan) == {(wet.name, "BIOS"): "declined", (healthy.name, "BIOS"): "ready"}
    assert LEAK in unfolded(plan, "why")[wet.name, "BIOS"]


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
def test_leaving_out_group_sinfo_keeps_an_earlier_jobs_drain(fleet, cluster, compute):
    slurm, wet, earlier = compute(2)
    slurm.down(wet.name, LEAK)
    slurm.drain(earlier.name, "tiebeam job 1.5")
    result = cluster.exec("device_reboot", ROLLING, devices=f"{fleet.devices},!group:sinfo").check()
    assert list(result.output) == [earlier.name] and not result.warnings, result
    assert (wet.host.resets, earlier.host.boots, slurm.word(earlier.name)) == ([], 1, "idle")


@pytest.mark.long
def test_group_sinfo_needs_an_answer_from_slurm(fleet, cluster, compute):
    slurm, bmc = compute(1)
    slurm.kill("slurmctld")
    others = f"{fleet.devices},!group:sinfo"
    for job in [cluster.start("device_reboot", devices=others), fleet.begin(devices=others)]:
        assert_declined(cluster.result(job), "needs an answer from Slurm")
    assert (bmc.host.resets, bmc.posts) == ([], [])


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
