"""A restart without `resume` says how the machine returns to Slurm."""

import shlex
import ssl
import time

import httpx
import pytest

from firmware.fleet.slurm.rollouts import lose_slurmd_at_boot, roll
from lab.cluster import PASSWORD, PATIENCE
from lab.fleet import names_in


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
def test_a_plain_reboot_prints_no_command_that_lifts_a_persons_drain(cluster, compute):
    slurm, known, healthy = compute(2)
    slurm.drain(known.name, "bad DIMM")
    alone = str(cluster.exec("device_reboot", devices=known.name).check().warnings)
    assert "bad DIMM" in alone and "scontrol" not in alone, alone
    both = f"{healthy.name},group:sinfo"
    warnings = cluster.exec("device_reboot", devices=both).check().warnings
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
