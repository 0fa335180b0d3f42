"""What keeps actions and updates from a machine: writes, power supplies and the caller's holds."""

import pytest
from bmc_simulator.tree import CHASSIS, POWER, ROOT, TASKS, collection, link

from lab.bmcs import Idrac
from lab.fleet import assert_declined, counts, unfolded

SUBSYSTEM = f"{CHASSIS}/PowerSubsystem"


# Each of these makes an iDRAC busy, and returns a function that ends the work.
def running_job(bmc):
    job = bmc.add_job("Running", "PR20")
    return lambda: job.set_state("Completed", "PR19")


def job_without_a_task(bmc):
    finish = running_job(bmc)
    bmc.tree[TASKS] = collection([])
    return finish


def job_whose_task_says_pending(bmc):
    bmc.task_overrides = {"TaskState": "Pending"}
    return running_job(bmc)


def oldest_of_15_jobs(bmc):
    finish = running_job(bmc)
    for _ in range(14):
        bmc.add_job("Scheduled").task["TaskState"] = "Pending"
    return finish


def bios_configuration(bmc):
    job = bmc.add_job("Running", "PR20")
    views = [body for path, body in bmc.tree.items() if path.endswith(job.id)]
    for view in [*views, job.task["Oem"]["Dell"]]:
        view["Name"] = "Configure: BIOS.Setup.1-1"
        if "JobType" in view:
            view["JobType"] = "BIOSConfiguration"
    return job.delete


def updating_system(bmc):
    status = bmc.host.resource["Status"]
    status["State"] = "Updating"
    return lambda: status.update(State="Enabled")


def unavailable_task_service(bmc):
    bmc.unreadable[f"{ROOT}/TaskService"] = 503
    return bmc.unreadable.clear


def updating_system_without_tasks(bmc):
    bmc.unreadable[f"{ROOT}/TaskService"] = 500
    finish = updating_system(bmc)
    return lambda: (bmc.unreadable.clear(), finish())


WORK = [
    job_without_a_task,
    job_whose_task_says_pending,
    oldest_of_15_jobs,
    bios_configuration,
    updating_system,
    updating_system_without_tasks,
    unavailable_task_service,
]


@pytest.mark.long
@pytest.mark.parametrize("begin", WORK)
def test_a_write_of_another_tool_delays_off_but_not_on(fleet, cluster, begin):
    bmc = fleet.site.machine(kind=Idrac)
    bmc.host.lose_power()
    finish = begin(bmc)
    assert not cluster.exec("device_power", devices=bmc.name, to="on").check().warnings
    job = cluster.start("device_power", devices=bmc.name, to="off")
    fleet.goes_on(job, bmc, polls=6)
    assert bmc.host.resets == ["On"]
    finish()
    assert not cluster.result(job).check().warnings and bmc.host.power == "Off"


def test_a_task_that_cannot_be_read_is_a_warning(site, cluster):
    bmc = site.machine()
    bmc.unreadable[bmc.add_task()["@odata.id"]] = 500
    assert "task" in str(cluster.exec("device_power", devices=bmc.name, to="off").check().warnings)


@pytest.mark.long
def test_a_task_service_that_stays_unavailable_is_a_warning(site, cluster):
    bmc = site.machine(kind=Idrac)
    unavailable_task_service(bmc)
    job = cluster.start("device_power", devices=bmc.name, to="off")
    assert "task" in str(cluster.result(job, limit=240).check().warnings)
    assert bmc.host.power == "Off"


def add_subsystem(tree):
    del tree[CHASSIS]["Power"]
    tree[CHASSIS]["PowerSubsystem"] = link(SUBSYSTEM)
    tree[SUBSYSTEM] = link(SUBSYSTEM)
    return tree[SUBSYSTEM]


def supply_of_the_subsystem(tree, part):
    path = f"{SUBSYSTEM}/PowerSupplies"
    add_subsystem(tree)["PowerSupplies"] = link(path)
    supplies = {f"{path}/0": {"Status": {"State": "Absent"}}, f"{path}/1": part}
    tree.update(supplies | {path: collection(list(supplies))})


def redundancy_of_the_subsystem(tree, part):
    add_subsystem(tree)["PowerSupplyRedundancy"] = [part]


def redundancy(tree, part):
    tree[POWER]["Redundancy"] = [part]


@pytest.mark.parametrize("add", [supply_of_the_subsystem, redundancy_of_the_subsystem, redundancy])
def test_a_failed_power_supply_declines_an_update_but_no_action(fleet, cluster, add):
    bmc, status = fleet.machine(), {"State": "Enabled", "Health": "OK"}
    add(bmc.tree, {"Status": status})
    assert counts(fleet.plan()) == {"ready": 1}
    status["Health"] = "Critical"
    [row] = fleet.plan()["rows"]
    assert row["result"] == "declined" and "power" in row["why"]
    assert counts(fleet.plan(unhealthy=True)) == {"ready": 1}
    cluster.output("device_power", devices=bmc.name, to="off")


def test_the_holder_updates_a_machine_only_by_naming_it_alone(fleet, cluster):
    lent, free = fleet.machines(2)
    cluster.output("device_hold", devices=lent.name, why="on loan")
    assert "on loan" in unfolded(fleet.plan(), "why")[lent.name, "PSU"]
    result = fleet.update().check()
    assert unfolded(result.output) == {
        (lent.name, "PSU"): "declined",
        (free.name, "PSU"): "updated",
    }
    assert not lent.posts
    assert not fleet.update(devices=lent.name).check().warnings
    assert lent.versions == {"PSU": "2.0"}


def test_an_update_skips_a_machine_that_is_held_after_its_plan(fleet, cluster):
    lent, free = fleet.machines(2)
    plan = fleet.plan()["plan"]
    cluster.output("device_hold", devices=lent.name, why="on loan")
    result = cluster.exec("firmware_update", plan=plan).check()
    assert lent.name in str(result.warnings) and not lent.posts
    assert free.versions == {"PSU": "2.0"}


def test_a_strict_hold_stops_its_holder_too(fleet, cluster):
    lent, free = fleet.machines(2)
    earlier_plan = fleet.plan(devices=lent.name)["plan"]
    cluster.output("device_hold", devices=lent.name, why="on loan", strict=True)
    output = cluster.exec("device_power", devices=fleet.devices, to="off").output
    assert [output[bmc.name]["result"] for bmc in (lent, free)] == ["declined", "ok"]
    assert counts(fleet.plan(devices=lent.name)) == {"declined": 1}
    assert counts(cluster.exec("firmware_update", plan=earlier_plan).output) == {"declined": 1}
    flash = {"device": lent.name, "target": "PSU", "image": fleet.image("PSU", "2.0")}
    assert_declined(cluster.exec("firmware_flash", flash, no_way_back=True), "on loan")
    assert not lent.host.resets and not lent.posts
    cluster.output("device_release", devices=lent.name)
    cluster.output("device_power", devices=lent.name, to="off")
