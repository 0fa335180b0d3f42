"""A machine is back when its own checks pass again. The logins and Slurm are real."""

import socket

import pytest
import tiebeam

from lab.cluster import wait_for
from lab.devices import status
from lab.slurm import open_slurm

ROLLING = {"batch": 1, "stop_after_failures": 1}
ROLLOUTS = {
    "reboot": ("device_reboot", {"drain": True, "resume": True}),
    "reinstall": ("device_reboot", {"drain": True, "resume": True, "boot": "network"}),
    # An update drains and resumes without being asked.
    "bios": ("firmware_update", {"unseen": True, "no_way_back": True}),
}


@pytest.fixture(scope="module")
def slurm(tmp_path_factory):
    names = [f"{rollout}{number}" for rollout in ROLLOUTS for number in range(3)]
    with open_slurm(tmp_path_factory.mktemp("slurm"), names) as slurm:
        yield slurm


@pytest.fixture(scope="module")
def site_options(slurm):
    return {"environment": slurm.environment}


@pytest.fixture
def scratch(tmp_path):
    """A folder that stands for a file system."""
    folder = tmp_path / "scratch"
    folder.mkdir()
    return folder


@pytest.fixture
def check(scratch):
    return f"df:{scratch}"


def machine(fleet, name=None, **fields):
    return fleet.machine(["BIOS"], name, ssh=True, device={"ladder": ["reset"]} | fields)


def reboot(fleet, **more):
    return fleet.cluster.exec("device_reboot", devices=fleet.devices, **more)


def assert_failed_by(result, check):
    assert result.name == "FAILED" and check in f"{result.description} {result.output}", result


def waits(fleet, job, host):
    """Asserts that the job connects to the running machine several times without an end."""
    goal = host.connections + 5

    def has_connected():
        assert not fleet.client.finished(job), fleet.cluster.result(job)
        return host.connections >= goal

    wait_for("further logins", has_connected)


@pytest.mark.parametrize(
    "rollout",
    [
        "reboot",
        pytest.param("reinstall", marks=pytest.mark.long),
        pytest.param("bios", marks=pytest.mark.long),
    ],
)
def test_a_broken_check_stops_at_the_first_machine(fleet, cluster, slurm, tmp_path, rollout):
    names = [f"{rollout}{number}" for number in range(3)]
    for name in names:
        folder = tmp_path / name
        folder.mkdir()
        host = machine(fleet, name, scheduler="slurm", checks=[f"df:{folder}"], up_s=2).host
        host.at_boot = [folder.rmdir, host.install] if rollout == "reinstall" else [folder.rmdir]
    job, params = ROLLOUTS[rollout]
    result = cluster.exec(job, params | ROLLING, devices=names)
    boots = [bmc.host.boots for bmc in fleet.bmcs]
    states = [slurm.state(name) for name in names]
    print(f"\n{rollout}: {result.name}, boots {boots}, Slurm {states}: {result.description}")
    assert (boots, states) == ([1, 0, 0], ["drained", "idle", "idle"])
    assert_failed_by(result, f"df:{tmp_path / names[0]}")
    assert status(cluster, names[0], "ssh")["ssh"] == "ok"


@pytest.mark.long
@pytest.mark.parametrize(
    ("job", "params"),
    [("device_reboot", {"ladder": ["reset", "cycle"]}), ("device_power", {"to": "reset"})],
    ids=["reboot", "reset"],
)
def test_a_closed_port_fails_the_machine_without_a_harder_step(fleet, cluster, job, params):
    with socket.create_server((fleet.site.farm.host, 0)) as service:
        check = f"port:{service.getsockname()[1]}"
        bmc = machine(fleet, checks=[check], up_s=1)
        bmc.host.at_boot = [service.close]
        assert_failed_by(cluster.exec(job, params, devices=bmc.name), check)
    assert bmc.host.resets == ["ForceRestart"]


@pytest.mark.long
def test_a_check_that_only_want_names_must_pass_again(fleet, scratch, check):
    machine(fleet, want={check: ">0"}, up_s=1).host.at_boot = [scratch.rmdir]
    assert_failed_by(reboot(fleet), check)


@pytest.mark.long
def test_a_value_must_return_to_what_is_wanted(fleet, scratch, check):
    host = machine(fleet, checks=[check], want={check: ">0"}, up_s=1).host
    # This file system has no free space.
    host.at_boot = [scratch.rmdir, lambda: scratch.symlink_to("/proc")]
    assert_failed_by(reboot(fleet), check)


@pytest.mark.long
def test_a_late_check_is_awaited(fleet, cluster, scratch, check):
    bmc = machine(fleet, checks=[check])
    bmc.host.at_boot = [scratch.rmdir]
    job = cluster.start("device_reboot", devices=bmc.name)
    wait_for("the boot", lambda: bmc.host.boots)
    waits(fleet, job, bmc.host)
    scratch.mkdir()
    assert not cluster.result(job).check().warnings


def test_neither_an_earlier_failure_nor_a_new_user_stops_a_reboot(fleet, scratch, check):
    scratch.rmdir()
    host = machine(fleet, checks=[check, "users"], want={"users": "<1"}).host
    host.at_boot = [lambda: host.set_users("alice")]
    assert check in " ".join(reboot(fleet).check().warnings)


@pytest.mark.long
def test_an_earlier_failure_stops_no_update(fleet, scratch, check):
    scratch.rmdir()
    machine(fleet, checks=[check])
    assert not fleet.update().check().output.get("held")


@pytest.mark.long
def test_a_required_check_must_pass_only_afterwards(fleet, cluster, scratch, check):
    scratch.rmdir()
    bmc = machine(fleet, up_s=1)
    assert_failed_by(reboot(fleet, require=[check]), check)
    cluster.output("device_set", devices=bmc.name, up_s=60)
    bmc.host.at_boot = [scratch.mkdir]
    reboot(fleet, require=[check]).check()
    assert bmc.host.boots == 2


def test_an_unknown_required_check_restarts_nothing(fleet):
    host = machine(fleet, up_s=1).host
    with pytest.raises(tiebeam.InvalidParameter, match="helth"):
        reboot(fleet, require=["helth"])
    assert not host.resets


def test_a_required_check_that_cannot_run_does_not_pass_in_silence(fleet):
    fleet.machine(ssh=True)
    with pytest.raises(tiebeam.InvalidParameter, match="has no `scheduler`"):
        reboot(fleet, require=["slurm"])
    assert "cannot run" in str(fleet.update(require=["slurm"]).check().warnings)


def test_a_fresh_system_without_its_services_is_a_warning(fleet, scratch, check):
    host = machine(fleet, checks=[check]).host
    host.at_boot = [host.install, scratch.rmdir]
    assert check in " ".join(reboot(fleet, boot="network").check().warnings)


@pytest.mark.long
def test_a_fresh_system_must_pass_a_required_check(fleet, cluster, scratch, check):
    bmc = machine(fleet, checks=[check], up_s=2)
    bmc.host.at_boot = [bmc.host.install, scratch.rmdir]
    assert_failed_by(reboot(fleet, boot="network", require=[check]), check)
    assert status(cluster, bmc.name, "ssh")["ssh"] == "ok"


def pins(cluster, bmc):
    return cluster.client.config_get(f"devices/{bmc.name}/pins")


@pytest.mark.long
def test_a_system_without_a_login_stops_the_reinstallation(fleet, cluster):
    first, *others = (machine(fleet, up_s=1) for _ in range(3))
    before = pins(cluster, first)
    first.host.at_boot = [lambda: first.host.install(accepts_login=False)]
    assert reboot(fleet, boot="network", **ROLLING).name == "FAILED"
    assert first.host.boot_sources == ["Pxe"] and pins(cluster, first) == before
    assert not any(bmc.patches or bmc.host.resets for bmc in others)


def test_an_installers_sshd_is_not_the_new_system(fleet, cluster):
    bmc = machine(fleet)
    before = pins(cluster, bmc)
    bmc.host.at_boot = [lambda: bmc.host.install(accepts_login=False)]
    job = cluster.start("device_reboot", devices=bmc.name, boot="network")
    wait_for("the installer", lambda: bmc.host.boots)
    waits(fleet, job, bmc.host)
    assert pins(cluster, bmc) == before
    bmc.host.at_boot = [bmc.host.install]
    bmc.host.reboot()
    cluster.result(job).check()
    assert status(cluster, bmc.name, "ssh")["ssh"] == "ok"
    assert (bmc.host.resets, bmc.host.boot_sources) == (["ForceRestart"], ["Pxe", "Hdd"])


def test_the_first_installation_pins_the_first_key(site, cluster):
    bmc = site.farm.add("unboxed", ssh=True)
    bmc.host.lose_power()
    fields = {"bmc": {"address": bmc.address}, "up_s": 20} | site.login(bmc.host)
    cluster.output("device_set", fields, devices=bmc.name)
    cluster.exec("device_trust", devices=bmc.name)
    before = pins(cluster, bmc)
    cluster.output("device_reboot", devices=bmc.name, boot="network")
    assert bmc.host.boot_sources == ["Pxe"] and pins(cluster, bmc) != before
    assert status(cluster, bmc.name, "state")["state"] == "up"


@pytest.mark.long
def test_an_ordinary_reboot_pins_no_key(fleet, cluster):
    bmc = machine(fleet, up_s=1)
    before = pins(cluster, bmc)
    bmc.host.at_boot = [bmc.host.install]
    assert reboot(fleet).name == "FAILED" and pins(cluster, bmc) == before
