"""The hold of an update, and its drain in a real Slurm."""

import pytest
import tiebeam

from lab.cluster import wait_for
from lab.fleet import ENDS, counts, end_update
from lab.slurm import open_slurm


@pytest.fixture(scope="module")
def slurm(tmp_path_factory):
    with open_slurm(tmp_path_factory.mktemp("slurm"), [f"c{n}" for n in range(12)]) as slurm:
        yield slurm


@pytest.fixture(scope="module")
def site_options(slurm):
    return {"environment": slurm.environment}


@pytest.fixture
def compute(fleet):
    """A machine that Slurm knows."""
    taken = sum(bmc.name.startswith("c") for bmc in fleet.site.farm.bmcs)
    return fleet.machine(["BIOS"], f"c{taken}", device={"scheduler": "slurm"})


@pytest.mark.parametrize(
    "end",
    [pytest.param(end, marks=[] if end in ("ok", "kill -9") else pytest.mark.long) for end in ENDS],
)
def test_a_machine_is_back_in_slurm_after_every_end(fleet, slurm, compute, end):
    def is_out():
        assert slurm.state(compute.name) == "drained"
        assert fleet.site.held(compute.name)["undo"] == ["scheduler"]

    end_update(fleet, compute, end, is_out)
    assert (slurm.state(compute.name), slurm.reason(compute.name)) == ("idle", "none")
    [record] = fleet.history(device=compute.name, name="device_return")[-1:]
    returned = fleet.cluster.result(record["job"]).check().output
    assert (record["user"], returned["undone"]) == ("root", ["scheduler"])
    assert returned["versions"] == compute.versions


def test_nothing_is_written_while_a_batch_job_runs(fleet, slurm, compute):
    with slurm.occupied(compute.name):
        job = fleet.begin()
        slurm.wait_for(compute.name, "draining")
        assert not fleet.client.wait(job, 1) and not compute.posts
    fleet.cluster.result(job).check()
    assert (compute.versions, slurm.state(compute.name)) == ({"BIOS": "2.0"}, "idle")


def test_a_cancel_during_the_drain_takes_the_drain_back(fleet, slurm, compute):
    with slurm.occupied(compute.name):
        job = fleet.begin()
        slurm.wait_for(compute.name, "draining")
        fleet.client.cancel(job)
        fleet.wait_returned()
        assert slurm.state(compute.name) == "allocated" and not compute.posts


@pytest.mark.long
def test_what_was_drained_and_held_before_stays_so(fleet, slurm, compute):
    slurm.drain(compute.name, "ib link flap")
    fleet.cluster.output("device_hold", devices=compute.name, why="on the bench")
    before = fleet.site.held(compute.name)
    fleet.update(devices=compute.name).check()
    assert (slurm.state(compute.name), slurm.reason(compute.name)) == ("drained", "ib link flap")
    assert fleet.site.held(compute.name) == before and compute.versions == {"BIOS": "2.0"}


@pytest.mark.long
def test_a_machine_that_was_not_responding_is_drained_and_resumed(fleet, slurm, compute):
    def is_out():
        assert slurm.state(compute.name) == "drained"
        assert slurm.reason(compute.name).startswith("tiebeam job")

    slurm.down(compute.name, "Not responding")
    end_update(fleet, compute, "ok", is_out)
    assert (slurm.state(compute.name), slurm.reason(compute.name)) == ("idle", "none")


@pytest.mark.long
def test_a_drain_by_a_person_during_the_update_stays_and_stops_the_update(fleet, slurm, compute):
    fleet.cluster.output("device_set", devices=compute.name, up_s=3)
    following = fleet.machine(["BIOS"])
    writing, job = compute.gate("write"), fleet.begin()
    writing.wait()
    slurm.drain(compute.name, "bad DIMM")
    writing.open()
    result = fleet.cluster.result(job)
    assert (result.name, counts(result.output)) == ("FAILED", {"updated": 1, "not_run": 1})
    assert "bad DIMM" in result.output["held"][compute.name] and not following.posts
    [record] = fleet.history(device=compute.name, name="device_return")
    returned = fleet.cluster.result(record["job"]).check()
    assert returned.output["undone"] == [] and "bad DIMM" in str(returned.warnings)
    assert (slurm.state(compute.name), slurm.reason(compute.name)) == ("drained", "bad DIMM")


@pytest.mark.long
def test_a_machine_that_does_not_start_stays_out_and_is_named(fleet, slurm, compute):
    fleet.cluster.output("device_set", devices=compute.name, up_s=1)
    starting = compute.gate("boot")
    # The limit also counts the way to the gate.
    result = fleet.update(limit_s=40)
    assert result.name != "OK" and compute.name in str(result.output["held"])
    wait_for("the problem", lambda: compute.name in fleet.problems(), pause=0.5)
    assert slurm.state(compute.name) == "drained"
    starting.open()
    fleet.cluster.output("device_return", device=compute.name)
    assert slurm.state(compute.name) == "idle"


def test_the_hold_of_an_update_yields_to_nobody(fleet):
    bmc = fleet.machine()
    calls = {
        "device_power": {"to": "off", "force": True},
        "device_release": {},
        "device_hold": {"why": "mine"},
    }

    def try_all():
        held = fleet.site.held(bmc.name)
        for job, more in calls.items():
            result = fleet.client.exec(job, more | {"devices": bmc.name}, reason="-", check=False)
            assert result.name == "DECLINED", job
        with pytest.raises(tiebeam.InvalidParameter, match="device_return"):
            fleet.cluster.exec("device_remove", devices=bmc.name)
        assert fleet.site.held(bmc.name) == held

    end_update(fleet, bmc, "ok", try_all)
    assert bmc.host.resets == []
