"""Dell's job queue: what a plan says of it, and `firmware_queue_clear`."""

import pytest
import tiebeam
from bmc_simulator.dell import BIOS, JOBS, PSU

from lab.bmcs import Idrac, Ilo
from lab.rack import column


@pytest.mark.parametrize("has_task", [True, False])
def test_a_plan_names_an_open_job_and_the_way_to_clear_it(rack, has_task):
    bmc = rack.machine(Idrac)
    rack.image(BIOS, "1.15.2", component="bios")
    if not has_task:
        bmc.job_lists = [JOBS]
    job = bmc.add_job()
    if not has_task:
        bmc.forget_task(job.task["@odata.id"])
    plan = rack.plan(no_way_back=True, targets=[BIOS])
    assert column(plan, bmc) == {BIOS: "declined"}
    why = column(plan, bmc, "why")[BIOS]
    assert job.id in why and "firmware_queue_clear" in why


def test_jobs_that_have_ended_decline_nothing(rack):
    bmc = rack.machine(Idrac)
    rack.image(BIOS, "1.15.2", component="bios")
    bmc.keeps_ended_tasks = False
    bmc.add_job("Completed", "PR19")
    bmc.add_job("Failed", "RED007")
    assert column(rack.plan(no_way_back=True), bmc) == {BIOS: "ready"}


def test_a_cleared_queue_makes_the_plan_ready(rack):
    bmc = rack.machine(Idrac)
    rack.image(BIOS, "1.15.2", component="bios")
    job = bmc.add_job()
    output = rack.cluster.output("firmware_queue_clear", device=bmc.name)
    assert output["result"] == "cleared" and job.id in str(output["deleted"])
    assert (bmc.clearings, bmc.jobs) == (["JID_CLEARALL"], {})
    assert column(rack.plan(no_way_back=True), bmc) == {BIOS: "ready"}


def test_a_job_that_runs_is_cleared_only_by_force_with_a_reason(rack):
    bmc = rack.machine(Idrac)
    job = bmc.add_job("Running", "PR20")
    result = rack.cluster.exec("firmware_queue_clear", device=bmc.name)
    assert result.name == "DECLINED" and job.id in result.description
    forced = {"device": bmc.name, "force": True}
    with pytest.raises(tiebeam.TiebeamError, match="reason"):
        rack.cluster.output("firmware_queue_clear", forced)
    assert not bmc.clearings
    started = rack.client.start("firmware_queue_clear", forced, reason="stuck since Monday")
    assert job.id in str(rack.cluster.result(started).check().output["deleted"])
    assert (bmc.clearings, bmc.jobs) == (["JID_CLEARALL_FORCE"], {})


@pytest.mark.parametrize(("kind", "shape"), [(Ilo, {}), (Idrac, {"generation": 8})])
def test_a_bmc_without_the_action_is_declined(rack, kind, shape):
    bmc = rack.machine(kind, **shape)
    assert rack.cluster.exec("firmware_queue_clear", device=bmc.name).name == "DECLINED"


@pytest.mark.parametrize(("fields", "warns"), [({}, True), ({"restart": "host"}, False)])
def test_a_plan_warns_of_a_power_supply_image_without_a_restart(rack, fields, warns):
    bmc = rack.machine(Idrac, parts=[PSU])
    rack.image(PSU, "00.3B.1C", "host", component="psu", **fields)
    plan = rack.plan(no_way_back=True, older=True)
    assert column(plan, bmc) == {PSU: "ready"}
    assert any("schedules" in line for line in plan.warnings) == warns
