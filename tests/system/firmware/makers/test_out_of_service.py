"""When a machine leaves vCenter or Slurm for an update, and how long it may take."""

import time

import pytest
from bmc_simulator.dell import BIOS, IDRAC, PORTS
from bmc_simulator.dell_catalog import Package, export

from lab.bmcs import Idrac
from lab.cluster import wait_for
from lab.rack import Rack, column
from lab.site import open_site
from lab.slurm import open_slurm


@pytest.fixture
def esx(rack, vcenter):
    """Makes an iDRAC's machine that is a host of the same name."""

    def make(**options):
        bmc = rack.machine(Idrac, **options)
        vcenter.host(bmc.name, uuid=bmc.host.resource["UUID"])
        vcenter.register(rack.cluster)
        assert rack.cluster.output("vcenter_sync", vcenter="vc1")["linked"] == bmc.name
        return bmc

    return make


def test_the_next_image_waits_until_vcenter_has_the_host_again(rack, vcenter, esx):
    bmc = esx(parts=[BIOS, PORTS[0]])
    rack.image(BIOS, "1.15.2", "host", component="bios")
    rack.image(PORTS[0], "22.71.3", "host", component="nic")
    starting, job = bmc.gate("boot"), rack.begin(no_way_back=True)
    starting.wait()
    vcenter.host(bmc.name, connected=False)
    starting.open()
    flash = rack.cluster.client.call("job_history", [{"name": "firmware_flash", "limit": 1}])

    def waits_for_vcenter():
        info = rack.cluster.client.call("job_info", [flash["records"][0]["job"]])
        return "vCenter does not reach the host" in str(info.get("progress"))

    wait_for("the wait for vCenter", lambda: waits_for_vcenter() or len(bmc.posts) > 1)
    assert len(bmc.posts) == 1
    vcenter.host(bmc.name, connected=True)
    assert set(column(rack.cluster.result(job).check(), bmc).values()) == {"updated"}


@pytest.mark.long
def test_a_task_whose_progress_rises_is_waited_for_without_any_vm(rack, vcenter, esx):
    bmc = esx()
    rack.image(BIOS, "1.15.2", "host", component="bios")
    vcenter.host(bmc.name, progress=1)
    job = rack.begin(no_way_back=True)
    vcenter.wait_for(bmc.name, "entering")
    # These steps outlast the 30 looks that a task gets without progress.
    for percent in range(2, 101, 2):
        time.sleep(0.1)
        assert not rack.client.finished(job), rack.cluster.result(job).output
        vcenter.host(bmc.name, progress=percent)
    assert column(rack.cluster.result(job), bmc) == {BIOS: "updated"}


def test_a_task_whose_progress_stands_still_declines_the_machine(rack, vcenter, esx):
    bmc = esx(device={"look_s": 0.05})
    rack.image(BIOS, "1.15.2", "host", component="bios")
    vcenter.host(bmc.name, progress=40)
    assert column(rack.update(no_way_back=True), bmc) == {BIOS: "declined"}
    assert not bmc.posts


def test_an_idrac_8_is_declined_before_its_host_is_evacuated(rack, vcenter, esx):
    bmc = esx(generation=8, model="R630")
    rack.image(BIOS, "2.19.0", "host", component="bios", fits={"ids": ["159"]})
    plan = rack.plan(no_way_back=True)
    assert column(plan, bmc)["BIOS"] == "declined"
    assert "iDRAC 8" in column(plan, bmc, "why")["BIOS"]
    assert not rack.update(no_way_back=True).ok
    assert (vcenter.calls(bmc.name), bmc.posts) == ([], [])


@pytest.mark.long
@pytest.mark.parametrize(("parts", "calls"), [([IDRAC], []), ([IDRAC, BIOS], ["enter", "exit"])])
def test_a_catalogs_idrac_package_alone_needs_no_maintenance_mode(rack, vcenter, esx, parts, calls):
    bmc = esx()
    rack.put(export([Package(part, "9.0") for part in parts]))
    rack.load()
    assert column(rack.update(), bmc) == dict.fromkeys(parts, "updated")
    assert vcenter.calls(bmc.name) == calls


def test_a_described_idrac_image_needs_maintenance_mode(rack, vcenter, esx):
    bmc = esx()
    rack.image(IDRAC, "9.0", "bmc", component="bmc")
    assert column(rack.update(no_way_back=True), bmc) == {IDRAC: "updated"}
    assert vcenter.calls(bmc.name) == ["enter", "exit"]


@pytest.mark.long
def test_a_catalogs_idrac_package_alone_drains_nothing_in_slurm(tmp_path_factory):
    # Members learn of Slurm by their environment, so this test has a site of its own.
    with (
        open_slurm(tmp_path_factory.mktemp("slurm"), ["c1"]) as slurm,
        open_site(tmp_path_factory.mktemp("s"), environment=slurm.environment) as site,
    ):
        rack = Rack(site)
        bmc = rack.machine(Idrac, "c1", device={"scheduler": "slurm"})
        rack.put(export([Package(IDRAC, "7.10.30.00")]))
        rack.load()
        writing, job = bmc.gate("write"), rack.begin()
        writing.wait()
        assert slurm.state("c1") == "idle"
        writing.open()
        assert column(rack.cluster.result(job), bmc) == {IDRAC: "updated"}
