"""Reboots and power actions on hosts of a vCenter, and hosts that do not reconnect."""

import pytest
import tiebeam

from lab.cluster import own_address, wait_for
from lab.fleet import Fleet, assert_declined, assert_stopped_at
from lab.network import drop_pings, drop_port, private_network
from lab.site import open_site
from lab.vcenter import PORT, open_vcenter

ROLLING = {"drain": True, "resume": True}
RESUMED = {"state": "in service", "calls": ["enter", "exit"]}


@pytest.fixture(scope="module")
def site_options():
    return {"size": 3}


@pytest.fixture(scope="module")
def vcenter(tmp_path_factory, cluster):
    with open_vcenter(tmp_path_factory.mktemp("vc")) as vcenter:
        vcenter.register(cluster)
        yield vcenter


@pytest.fixture
def make_esx(fleet, vcenter):
    """Makes a machine that is a host of the same name. A login spares it the 5 s of a cycle."""

    def make(ssh=True, **fields):
        bmc = fleet.machine(["BIOS"], ssh=ssh, device=fields)
        vcenter.host(bmc.name, uuid=bmc.host.resource["UUID"])
        assert fleet.cluster.output("vcenter_sync", vcenter="vc1")["linked"] == bmc.name
        return bmc

    return make


@pytest.fixture
def esx(make_esx):
    return make_esx(per_day=8)


def draining(cluster, vcenter, esx):
    # The job gives up after 30 looks, which must outlast the test's next step.
    cluster.output("device_set", devices=esx.name, look_s=2)
    vcenter.host(esx.name, vms=2)
    job = cluster.start("device_reboot", ROLLING, devices=esx.name)
    vcenter.wait_for(esx.name, "entering")
    return job


def test_running_vms_mean_in_use(cluster, vcenter, make_esx):
    esx = make_esx(ssh=False)
    vcenter.host(esx.name, vms=1)
    for to in ("off", "soft_off", "reset", "cycle"):
        assert_declined(cluster.exec("device_power", devices=esx.name, to=to), "in use")
    assert_declined(cluster.exec("device_reboot", devices=esx.name), "in use")
    cluster.output("device_power", devices=esx.name, to="off", busy=True)
    cluster.output("device_power", devices=esx.name, to="on")
    vcenter.host(esx.name, vms=0)
    cluster.output("device_power", devices=esx.name, to="off")
    assert esx.host.resets == ["ForceOff", "On", "ForceOff"] and not vcenter.calls(esx.name)


@pytest.mark.long
def test_a_host_that_vcenter_does_not_reach_can_be_reset(cluster, vcenter, esx):
    vcenter.host(esx.name, vms=1, connected=False)
    cluster.output("device_power", devices=esx.name, to="reset")
    assert esx.host.resets == ["ForceRestart"]


def silent_vcenter(fleet):
    """The fields of a host whose vCenter has an address at which nothing listens."""
    gone = {"address": f"{own_address()}:{PORT}", "credential": "bmc", "pin": f"sha256:{0:064}"}
    fleet.cluster.output("vcenter_set", gone, name=fleet.model)
    return {"host": f"{fleet.model}/esx"}


def test_a_running_host_of_a_silent_vcenter_needs_busy(fleet, cluster):
    esx = fleet.machine(ssh=True, device=silent_vcenter(fleet))
    for job, more in [("device_reboot", {}), ("device_power", {"to": "reset"})]:
        result = cluster.exec(job, more, devices=esx.name)
        assert_declined(result, "vCenter")
        assert "busy" in result.description, result
    assert_declined(cluster.exec("device_reboot", ROLLING, devices=esx.name), "vCenter")
    assert not esx.host.resets
    cluster.output("device_reboot", devices=esx.name, busy=True)
    assert esx.host.resets == ["ssh"]


@pytest.mark.long
@pytest.mark.parametrize("request_sent", ["On", "ForceRestart"], ids=["off", "hung"])
def test_a_dead_host_of_a_silent_vcenter_is_restarted(tmp_path_factory, request_sent):
    with private_network(), open_site(tmp_path_factory.mktemp("s")) as site:
        drop_pings()
        fleet = Fleet(site)
        esx = fleet.machine(ssh=True, device=silent_vcenter(fleet))
        esx.host.at_boot = [drop_port(esx.host.ssh["port"])]
        if request_sent == "On":
            esx.host.lose_power()
        site.cluster.output("device_reboot", devices=esx.name)
    assert esx.host.resets == [request_sent]


@pytest.mark.long
def test_a_drain_waits_for_the_last_vm_also_over_the_masters_death(fleet, cluster, vcenter, esx):
    job, master = draining(cluster, vcenter, esx), cluster.master()
    master.kill9()
    try:
        cluster.master()
        vcenter.host(esx.name, vms=1)
        wait_for("the progress", lambda: "to move: 1" in str(fleet.client.info(job)), pause=0.3)
        assert not esx.host.resets
        vcenter.host(esx.name, vms=0)
        cluster.result(job).check()
    finally:
        master.start()
    assert (vcenter.host(esx.name), esx.host.resets) == (RESUMED, ["ssh"])


def test_a_cancel_during_the_drain_cancels_vcenters_task(cluster, vcenter, esx):
    job = draining(cluster, vcenter, esx)
    cluster.client.cancel(job)
    assert cluster.result(job).name == "CANCELLED"
    assert vcenter.host(esx.name, vms=0)["state"] == "in service" and not esx.host.resets


@pytest.mark.long
def test_a_job_that_ends_before_its_request_leaves_maintenance(cluster, vcenter, esx):
    job = draining(cluster, vcenter, esx)
    esx.add_task("Running")
    vcenter.host(esx.name, vms=0)
    wait_for("its wait", lambda: "writes firmware" in str(cluster.client.info(job)), pause=0.3)
    cluster.client.cancel(job)
    assert cluster.result(job).name == "CANCELLED"
    assert vcenter.host(esx.name) == RESUMED and not esx.host.resets


@pytest.mark.long
@pytest.mark.parametrize(
    ("obstacle", "words"),
    [({"vms": 1}, "drain_s"), ({"fails": "A CD is mounted."}, "CD is mounted")],
)
def test_a_drain_that_fails_restarts_nothing(cluster, vcenter, make_esx, obstacle, words):
    esx = make_esx(look_s=1)
    vcenter.host(esx.name, **obstacle)
    drain_s = 1 if words == "drain_s" else 3600
    result = cluster.exec("device_reboot", ROLLING, devices=esx.name, drain_s=drain_s)
    assert not result.ok and words in result.description
    assert vcenter.host(esx.name, vms=0)["state"] == "in service" and not esx.host.resets


@pytest.mark.long
def test_resume_ends_the_maintenance_of_an_earlier_reboot_but_not_a_persons(cluster, vcenter, esx):
    cluster.output("device_reboot", devices=esx.name, drain=True)
    assert vcenter.state(esx.name) == "maintenance"
    cluster.output("device_reboot", devices=esx.name, resume=True)
    assert vcenter.host(esx.name) == RESUMED
    vcenter.host(esx.name, maintenance=True)
    result = cluster.exec("device_reboot", ROLLING, devices=esx.name).check()
    assert vcenter.host(esx.name) == RESUMED | {"state": "maintenance"}
    assert "maintenance" in str(result.warnings)


def test_maintenance_needs_an_express_permit(cluster, vcenter, esx):
    cluster.output("group_create", groupname="staff", groupid=3000)
    bob, devices = cluster.user("bob", "staff"), {"devices": esx.name}
    cluster.output("permit_issue", devices, to="bob", may=["device_reboot"])
    for option in ROLLING:
        with pytest.raises(tiebeam.Forbidden):
            bob.exec("device_reboot", devices | {option: True})
    assert not vcenter.calls(esx.name) and not esx.host.resets
    cluster.output("permit_issue", devices, to="bob", may=["device_reboot/maintenance"])
    cluster.result(bob.start("device_reboot", devices | ROLLING)).check()
    assert vcenter.host(esx.name) == RESUMED


@pytest.mark.long
@pytest.mark.parametrize("connected", [True, False])
def test_a_host_is_shut_down_if_vcenter_reaches_it(cluster, vcenter, make_esx, connected):
    esx = make_esx(ssh=False, down_s=60 if connected else 1)
    vcenter.host(esx.name, connected=connected)
    cluster.exec("device_reboot", devices=esx.name)
    assert esx.host.resets[0] == ("GracefulShutdown" if connected else "ForceRestart")
    assert esx.host.power == "On"


def boot_without_vcenter(vcenter, esx, start):
    booting, job = esx.gate("post"), start()
    booting.wait()
    vcenter.host(esx.name, connected=False)
    booting.open()
    return job


@pytest.mark.long
def test_a_rolling_reboot_waits_until_vcenter_reaches_the_host(fleet, cluster, vcenter, make_esx):
    slow, following = make_esx(ssh=False, ladder=["cycle"]), make_esx()
    params = {"devices": fleet.devices, "batch": 1}
    job = boot_without_vcenter(vcenter, slow, lambda: cluster.start("device_reboot", params))
    fleet.goes_on(job, slow, polls=6)
    assert not following.host.resets
    vcenter.host(slow.name, connected=True)
    cluster.result(job).check()
    assert (slow.host.boots, following.host.boots) == (1, 1)


@pytest.mark.long
def test_a_host_that_does_not_reconnect_stops_an_update(fleet, cluster, vcenter, make_esx):
    bad, following = make_esx(ssh=False, up_s=1), make_esx(ssh=False)
    # With no maintenance mode to end, only the check for signs of life asks vCenter.
    vcenter.host(bad.name, maintenance=True)
    job = boot_without_vcenter(vcenter, bad, fleet.begin)
    assert "vCenter" in assert_stopped_at(fleet, job, bad, following)["held"][bad.name]
    vcenter.host(bad.name, connected=True)
    cluster.output("device_return", device=bad.name)
    assert not fleet.site.held(bad.name)
