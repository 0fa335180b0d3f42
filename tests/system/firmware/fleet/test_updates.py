"""Many targets and many machines: their order, their results, and who hears of the end."""

import pytest
import tiebeam

from lab.bmcs import Script
from lab.cluster import wait_for
from lab.fleet import counts, unfolded

FAILS = Script(fails="The signature is wrong.")


def tempt(bmc):
    """Waits for several looks at a BMC, in which a job that ignored it would go on."""
    goal = bmc.count["requests"] + 30
    wait_for(f"looks at {bmc.name}", lambda: bmc.count["requests"] >= goal)


def define(cluster, name, script, *arguments, **fields):
    program = {"argv": ["/bin/sh", "-c", script, *map(str, arguments)]} | fields
    cluster.output("device_define", {"what": "program", "name": name, "as": program})


def test_of_five_targets_of_a_machine_never_two_are_under_way(fleet):
    bmc = fleet.machine(["Backplane", "NIC", "RAID", "BIOS", "BMC"], script=Script(write_s=0.2))
    assert counts(fleet.update(batch=5).check().output) == {"updated": 5}
    assert [target for target, _ in bmc.writes] == ["BMC", "BIOS", "RAID", "NIC", "Backplane"]
    assert bmc.most_at_once == 1
    assert counts(fleet.plan()) == {"already": 5}


@pytest.mark.long
def test_each_target_of_a_machine_has_a_result_in_the_end(fleet):
    targets = ["BIOS", "NIC", "PSU", "Fan"]
    lesser, critical, never = fleet.machines(3, targets)
    lesser.scripts["NIC"] = critical.scripts["BIOS"] = FAILS
    lesser.items["BIOS"]["Version"], lesser.items["Fan"]["Version"] = "2.0", "N/A"
    result = fleet.update(stop_after_failures=2)
    cells = unfolded(result.output)
    assert [[cells[bmc.name, target] for target in targets] for bmc in fleet.bmcs] == [
        ["already", "failed", "updated", "no_image"],
        ["failed", "not_run", "not_run", "not_run"],
        ["not_run"] * 4,
    ]
    assert FAILS.fails in unfolded(result.output, "why")[lesser.name, "NIC"]
    parts = fleet.history(whole=result.job_id, name="firmware_full_update")
    assert [part["outcome"] for part in parts] == ["failed", "failed"]
    assert result.name == "FAILED" and not never.posts and not result.output["held"]


def test_one_failed_machine_stops_the_update(fleet):
    fleet.machine(script=FAILS)
    fleet.machine()
    assert counts(fleet.update().output) == {"failed": 1, "not_run": 1}


def test_an_update_with_nothing_to_do_is_declined_unless_the_fleet_is_up_to_date(fleet):
    current, silent = fleet.machines(2)
    current.items["PSU"]["Version"] = "2.0"
    silent.unplug()
    result = fleet.update()
    assert (result.name, counts(result.output)) == ("OK", {"already": 1, "declined": 1})
    assert fleet.update(devices=silent.name).name == "DECLINED"
    fleet.machine()
    assert fleet.update(no_way_back=False).name == "DECLINED", "an old machine got no image"


def test_a_batch_is_a_window_that_moves_when_a_machine_is_back(fleet):
    bmcs = fleet.machines(4)
    gates = [bmc.gate("write") for bmc in bmcs[:3]]
    job = fleet.begin(batch="50%")
    gates[0].wait()
    gates[1].wait()
    tempt(bmcs[0])
    assert [bool(fleet.site.held(bmc.name)) for bmc in bmcs] == [True, True, False, False]
    gates[1].open()
    gates[2].wait()
    assert [bool(fleet.site.held(bmc.name)) for bmc in bmcs] == [True, False, True, False]
    gates[0].open()
    gates[2].open()
    assert counts(fleet.cluster.result(job).check().output) == {"updated": 4}


@pytest.mark.long
def test_three_updates_begin_in_the_order_of_submission(fleet):
    aside, *queue = reversed(fleet.machines(4))
    gates = [bmc.gate("write") for bmc in queue]
    jobs = [fleet.begin(devices=bmc.name) for bmc in queue]
    fleet.update(devices=aside.name, beside=True).check()
    for at, gate in enumerate(gates):
        gate.wait()
        tempt(queue[at])
        assert not any(bmc.posts for bmc in queue[at + 1 :])
        gate.open()
    assert [fleet.cluster.result(job).name for job in jobs] == ["OK"] * 3


@pytest.mark.long
def test_a_part_starts_once_however_often_its_whole_runs_again(fleet, cluster):
    bmcs = fleet.machines(2, ["PSU", "Fan"])
    gates = [bmc.gate("write Fan") for bmc in bmcs]
    job = fleet.begin()
    for gate in gates:
        gate.wait()
        cluster.nodes[0].kill9()
        cluster.nodes[0].start()
        gate.open()
    assert counts(cluster.result(job).check().output) == {"updated": 4}
    for bmc in bmcs:
        names = [record["name"] for record in fleet.history(device=bmc.name)]
        assert (names.count("firmware_full_update"), names.count("firmware_flash")) == (1, 2)
        assert len(bmc.posts) == 2


@pytest.mark.long
def test_after_a_cancel_the_machine_finishes_and_the_next_update_waits_for_it(fleet, cluster):
    first, second = fleet.machines(2, ["PSU", "Fan"])
    writing, job = first.gate("write"), fleet.begin()
    writing.wait()
    fleet.client.cancel(job)
    result = cluster.result(job)
    assert (result.name, counts(result.output)) == ("CANCELLED", {"running": 2, "not_run": 2})
    following = fleet.begin(devices=second.name)
    tempt(first)
    tempt(first)
    assert not second.posts
    writing.open()
    cluster.result(following).check()
    assert first.versions == second.versions == {"PSU": "2.0", "Fan": "2.0"}


@pytest.mark.parametrize("outcome", ["ok", "failed", "cancelled"])
def test_tell_runs_once_at_the_end(fleet, cluster, tmp_path, outcome):
    mail = tmp_path / "mail"
    words = ["{job}", "{outcome}", "{summary}"]
    define(cluster, "mail", 'echo "$@" >>"$0"', mail, *words, acts=True)
    writing = fleet.machine(script=FAILS if outcome == "failed" else None).gate("write")
    job = fleet.begin(tell="mail")
    writing.wait()
    assert not mail.exists()
    if outcome == "cancelled":
        fleet.client.cancel(job)
    else:
        writing.open()
    summary = cluster.result(job).output["summary"]
    writing.open()
    fleet.wait_returned()
    wait_for("the mail", lambda: mail.exists() and mail.read_text())
    [line] = mail.read_text().splitlines()
    assert line.startswith(f"{job} {outcome} {summary}")


def test_a_required_check_counts_in_the_plan_and_before_the_restart(fleet, cluster, tmp_path):
    sign = tmp_path / "well"
    define(cluster, "replicas", 'test -e "$0"', sign)
    bmc = fleet.machine(["BIOS"])
    [row] = fleet.plan(require=["replicas"])["rows"]
    assert row["result"] == "declined" and "replicas" in row["why"]
    sign.touch()
    writing = bmc.gate("write")
    job = cluster.start("firmware_update", plan=fleet.plan(require=["replicas"])["plan"])
    writing.wait()
    sign.unlink()
    writing.open()
    result = cluster.result(job)
    [row] = result.output["rows"]
    assert (result.name, row["result"]) == ("FAILED", "failed") and "replicas" in row["why"]
    [flash] = fleet.history(device=bmc.name, name="firmware_flash")
    said = cluster.result(flash["job"]).description
    assert "the image is in the BMC" in said and "next restart" in said
    assert bmc.host.resets == []


def test_blades_take_turns_and_their_bmc_is_updated_once(fleet):
    bmc = fleet.machine(["BMC", "Node0.BIOS", "Node1.BIOS"], systems=["Node0", "Node1"])
    result = fleet.update(batch=2).check()
    assert sorted(bmc.writes) == [(target, "2.0") for target in bmc.items]
    assert bmc.most_at_once == 1 and [host.boots for host in bmc.hosts] == [1, 1]
    assert counts(result.output)["updated"] == 3
    fleet.wait_returned(f"{bmc.name}-Node0", f"{bmc.name}-Node1")


@pytest.mark.long
def test_blades_that_share_no_row_take_turns_without_naming_each_other(fleet, cluster):
    bmc = fleet.machine(["Node0.BIOS", "Node1.BIOS"], systems=["Node0", "Node1"])
    own, neighbour = f"{bmc.name}-Node0", f"{bmc.name}-Node1"
    writing, job = bmc.gate("write"), fleet.begin(batch=2)
    writing.wait()
    [part] = [part for part in fleet.client.info(job)["parts"] if own in part["key"]]
    record = str(fleet.client.info(part["job"]))
    assert f"firmware/devices/{own}" in record and neighbour not in record
    tempt(bmc)
    assert len([name for name in (own, neighbour) if fleet.site.held(name)]) == 1
    writing.open()
    cluster.result(job).check()
    assert bmc.most_at_once == 1 and [host.boots for host in bmc.hosts] == [1, 1]


@pytest.mark.long
def test_all_blades_are_held_while_their_bmc_is_updated(fleet, cluster):
    bmc = fleet.machine(["BMC"], systems=["Node0", "Node1"])
    own, neighbour = f"{bmc.name}-Node0", f"{bmc.name}-Node1"
    writing, job = bmc.gate("write"), fleet.begin(devices=own)
    writing.wait()
    assert fleet.site.held(neighbour)
    assert cluster.exec("device_power", devices=neighbour, to="off").name == "DECLINED"
    writing.open()
    cluster.result(job).check()
    fleet.wait_returned(own, neighbour)


@pytest.mark.long
@pytest.mark.parametrize("batch", [1, 2])
def test_no_blade_gets_an_image_after_the_update_of_their_bmc_has_failed(fleet, batch):
    bmc = fleet.machine(["BMC", "Node0.BIOS", "Node1.BIOS"], systems=["Node0", "Node1"])
    own, neighbour = f"{bmc.name}-Node0", f"{bmc.name}-Node1"
    bmc.scripts["BMC"] = FAILS
    output = fleet.update(batch=batch, stop_after_failures=2).output
    assert unfolded(output) == {
        (own, "BMC"): "failed",
        (own, "Node0.BIOS"): "not_run",
        (neighbour, "Node1.BIOS"): "declined",
    }
    assert "its BMC" in unfolded(output, "why")[neighbour, "Node1.BIOS"]
    assert (bmc.writes, len(bmc.posts)) == ([("BMC", "2.0")], 1)
    fleet.wait_returned(own, neighbour)


@pytest.mark.long
def test_after_an_unknown_end_no_blade_of_that_bmc_is_updated_for_a_while(fleet, cluster):
    # The while is 59 looks, which must outlast the test's next steps.
    blades = {"systems": ["Node0", "Node1"], "device": {"look_s": 2}}
    bmc = fleet.machine(["Node0.PSU", "Node0.Fan", "Node1.Fan"], **blades)
    own, neighbour = f"{bmc.name}-Node0", f"{bmc.name}-Node1"
    cluster.output("device_hold", devices=own, why="new firmware")
    call = {"device": own, "target": "Node0.PSU", "image": fleet.image("Node0.PSU", "2.0")}
    writing, flash = bmc.gate("write"), cluster.start("firmware_flash", call, no_way_back=True)
    writing.wait()
    fleet.client.cancel(flash)
    assert cluster.result(flash).name == "INDETERMINATE"
    writing.open()
    cluster.output("device_release", devices=own)

    for name in (own, neighbour):
        [row] = fleet.update(devices=name, targets=["*Fan"]).output["rows"]
        assert row["result"] == "declined" and "unknown" in row["why"], name
    assert len(bmc.posts) == 1
    cluster.output("device_set", devices=fleet.devices, look_s=0.05)
    wait_for("an update", lambda: fleet.update(devices=neighbour).ok, pause=0.5)
    assert bmc.versions["Node1.Fan"] == "2.0"


@pytest.mark.long
def test_failed_selects_the_machines_that_an_update_has_left(fleet):
    _, bad, following = fleet.machines(3)
    bad.script.fails = "The signature is wrong."
    failed = f"failed:{fleet.update().job_id}"
    fleet.wait_returned()
    bad.script.fails = None
    plan = fleet.plan(devices=failed)["plan"]
    rows = unfolded(fleet.cluster.output("firmware_update", plan=plan))
    assert rows == {(bmc.name, "PSU"): "updated" for bmc in (bad, following)}
    with pytest.raises(tiebeam.InvalidParameter):
        fleet.plan(devices=f"{fleet.devices},!failed:{plan}")
