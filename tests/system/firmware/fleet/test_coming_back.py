"""When a machine counts as back, after an update and after a reboot."""

import contextlib
import shutil
import socket
import subprocess

import pytest

from lab.cluster import PATIENCE, own_address, program, wait_for
from lab.fleet import Fleet, assert_stopped_at, counts, unfolded
from lab.network import drop_pings, private_network
from lab.site import open_site

IMPATIENT = {"up_s": 1}


@contextlib.contextmanager
def in_self_test(fleet, bmc, **params):
    """Starts an update. The block runs while the machine boots with its new BIOS."""
    booting, job = bmc.gate("post"), fleet.begin(**params)
    booting.wait()
    yield job
    booting.open()


def set_health(bmc, health):
    bmc.host.resource["Status"]["Health"] = health


def find_no_boot_disk(bmc):
    bmc.host.resource["BootProgress"] = {"LastState": "SystemHardwareInitializationComplete"}


@pytest.mark.parametrize(
    "params",
    [
        {},
        pytest.param({"require": ["health"]}, marks=pytest.mark.long),
        pytest.param({"unhealthy": True}, marks=pytest.mark.long),
    ],
    ids=str,
)
def test_an_image_that_ruins_the_health_stops_at_the_first_machine(fleet, cluster, params):
    bad, following = fleet.machines(2, ["BIOS"], device=IMPATIENT)
    with in_self_test(fleet, bad, **params) as job:
        set_health(bad, "Critical")
    assert "health" in assert_stopped_at(fleet, job, bad, following)["held"][bad.name]
    set_health(bad, "OK")
    cluster.output("device_return", device=bad.name)
    assert not fleet.site.held(bad.name)


def test_health_that_was_bad_before_holds_no_machine(fleet):
    set_health(fleet.machine(["BIOS"]), "Critical")
    output = fleet.update(unhealthy=True).check().output
    assert counts(output) == {"updated": 1} and not output.get("held")


@pytest.mark.long
def test_a_machine_that_no_longer_boots_gets_no_more_images_and_is_a_problem(fleet, cluster):
    bad, following = fleet.machines(2, ["BIOS", "PSU"], device=IMPATIENT)
    booting, job = bad.gate("post"), fleet.begin()
    booting.wait()
    find_no_boot_disk(bad)
    assert unfolded(assert_stopped_at(fleet, job, bad, following))[bad.name, "PSU"] == "not_run"
    assert bad.writes == [("BIOS", "2.0")]
    fleet.wait_for_problem(bad.name)
    assert cluster.exec("device_return", device=bad.name).name == "FAILED"
    fleet.client.exec("device_return", {"device": bad.name, "force": True}, reason="scrapped")
    assert not fleet.site.held(bad.name)


@pytest.mark.long
def test_an_update_waits_for_a_slow_boot(fleet, cluster):
    slow, following = fleet.machines(2, ["BIOS"])
    with in_self_test(fleet, slow) as job:
        find_no_boot_disk(slow)
        fleet.goes_on(job, slow, polls=20)
        assert not following.posts
    assert counts(cluster.result(job).check().output) == {"updated": 2}


@pytest.mark.long
@pytest.mark.parametrize("named_in", ["checks", "require"])
def test_a_port_that_stays_closed_stops_the_update(fleet, named_in):
    port, addresses = {named_in: ["port:20081"]}, [own_address(), own_address()]
    fields, params = (port, {}) if named_in == "checks" else ({}, port)
    bad, following = (
        fleet.machine(["BIOS"], device=IMPATIENT | fields | {"address": at}) for at in addresses
    )
    lost, kept = (socket.create_server((at, 20081)) for at in addresses)
    with lost, kept:
        with in_self_test(fleet, bad, limit_s=60, **params) as job:
            lost.close()
        assert_stopped_at(fleet, job, bad, following)


@pytest.mark.long
def test_a_bad_machine_frees_no_place_in_its_batch(fleet):
    bad = fleet.machine(["BIOS"], device=IMPATIENT)
    beside, following = fleet.machines(2, ["BIOS"])
    writing = beside.gate("write")
    with in_self_test(fleet, bad, batch=2) as job:
        writing.wait()
        set_health(bad, "Critical")

    def has_ended():
        records = fleet.history(name="firmware_full_update", device=bad.name)
        return any(record.get("outcome") for record in records)

    wait_for("the end of its update", has_ended)
    writing.open()
    assert unfolded(assert_stopped_at(fleet, job, bad, following))[beside.name, "BIOS"] == "updated"


@pytest.mark.long
def test_a_lost_ping_stops_an_update_and_power_alone_is_a_warning(tmp_path_factory):
    with private_network(), open_site(tmp_path_factory.mktemp("s")) as site:
        fleet = Fleet(site)
        bad, following = fleet.machines(2, ["BIOS"], device=IMPATIENT)
        with in_self_test(fleet, bad) as job:
            drop_pings()
        assert_stopped_at(fleet, job, bad, following)
        del following.host.resource["BootProgress"]
        result = site.cluster.exec("device_reboot", devices=following.name).check()
        assert "only the power" in str(result.warnings)


@pytest.mark.long
def test_a_rolling_reboot_waits_for_the_boot_but_not_for_health(fleet, cluster):
    slow, following = fleet.machine(), fleet.machine(ssh=True)
    booting = slow.gate("post")
    job = cluster.start("device_reboot", devices=fleet.devices, batch=1, ladder=["ssh", "cycle"])
    booting.wait()
    fleet.goes_on(job, slow)
    find_no_boot_disk(slow)
    fleet.goes_on(job, slow)
    assert not following.host.resets
    set_health(slow, "Critical")
    booting.open()
    assert not cluster.result(job).check().warnings
    assert (slow.host.boots, following.host.boots) == (1, 1)


@pytest.mark.long
def test_a_restart_that_ends_in_the_self_test_fails_and_is_not_escalated(fleet, cluster):
    calls = {"device_reboot": {"ladder": ["cycle", "reset"]}, "device_power": {"to": "cycle"}}
    jobs = {}
    for name, params in calls.items():
        bmc = fleet.machine(device=IMPATIENT)
        bmc.gate("post")
        jobs[bmc] = cluster.start(name, params, devices=bmc.name)
    for bmc, job in jobs.items():
        assert (cluster.result(job).name, bmc.host.resets) == ("FAILED", ["ForceOff", "On"])


@pytest.mark.long
@pytest.mark.parametrize(("missed", "power"), [(1, "Off"), (2, "On")])
def test_a_missed_shutdown_is_repeated_once_and_then_shown(fleet, missed, power):
    host = fleet.machine(["BIOS"], device=IMPATIENT).host
    host.lose_power()
    host.loses = ["GracefulShutdown"] * missed
    [row] = fleet.update().check().output["rows"]
    assert (host.resets, host.power) == (["On", "GracefulShutdown", "GracefulShutdown"], power)
    assert row["result"] == "updated" and ("left on" in str(row)) == (power == "On")


@pytest.mark.parametrize("way", ["restore", "recover"])
def test_only_an_operator_returns_a_machine_that_was_held_in_older_data(tmp_path_factory, way):
    with open_site(tmp_path_factory.mktemp("s"), size=2 if way == "recover" else 1) as site:
        fleet, cluster, node = Fleet(site), site.cluster, site.cluster.master()
        archive = [cluster.folder / "backup.tar", "--passphrase-file", cluster.password_file]

        def tiebeamd(verb, *arguments):
            argv = [program("tiebeamd"), verb, "--data", node.data, *arguments]
            subprocess.run(argv, check=True, timeout=PATIENCE)

        bmc = fleet.machine()
        writing = bmc.gate("write")
        job = fleet.begin()
        writing.wait()
        # Data from before the upload's answer would hold the machine in doubt.
        wait_for("the progress", lambda: "40 %" in str(fleet.client.info(job).get("parts")))
        if way == "restore":
            tiebeamd("backup", "--to", *archive)
            node.kill9()
            shutil.rmtree(node.data)
            node.create("restore", "--from", *archive)
            # Since the backup, somebody has switched the machine off for a repair.
            bmc.host.lose_power()
        else:
            for each in cluster.nodes:
                each.kill9()
            tiebeamd("recover", "--only-voter", "--cluster", "test")
        writing.open()
        node.start()

        def outcomes():
            return {each.get("outcome") for each in fleet.history(name="device_return")} - {None}

        assert wait_for("the master's attempt", outcomes) == {"declined"}
        fleet.wait_for_problem(bmc.name)
        assert site.held(bmc.name) and not bmc.host.resets
        assert cluster.output("device_return", device=bmc.name)["result"] == "returned"
        assert not site.held(bmc.name) and bmc.host.power == "On"
