"""Updates, snapshots and rights below `/apis/fas/v1`. The calls go to a follower."""

import datetime
import re

import pytest
import tiebeam

from lab.bmcs import Script
from lab.cluster import wait_for
from lab.fas import NIL_ID, Fas, dry_run, named, update
from lab.records import wait_for_record

GO_TIME = re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d+ \+0000 UTC")


@pytest.fixture(scope="module")
def site_options():
    return {"size": 3}


@pytest.fixture
def follower(cluster):
    master = cluster.master()
    return next(node for node in cluster.nodes if node is not master)


@pytest.fixture
def fas(cluster, follower):
    return Fas(cluster, node=follower)


@pytest.fixture
def new_user(fleet, follower):
    """`new_user(group)` makes a user who is called like the fleet's model."""

    def make(group):
        fleet.cluster.user(fleet.model, group)
        fas = Fas(fleet.cluster, fleet.model, follower)
        wait_for("the follower knows the user", lambda: fas.send("GET", "/service/status").ok)
        return fas

    return make


def test_a_dry_run_tells_what_would_happen_to_each_target(fleet, fas):
    bmc, silent = fleet.machines(2, ["PSU", "Fan", "NIC", "RAID"])
    bmc.set_version("Fan", "2.0")
    fleet.image("PSU", "1.0")
    fleet.cluster.output("firmware_image_delete", image=fleet.image("RAID", "2.0"))
    silent.unplug()
    action = fas.start(dry_run(named(bmc, silent), restoreNotPossibleOverride=False))
    assert fas.wait(action) == {
        (bmc.name, "PSU"): "succeeded",
        (bmc.name, "Fan"): "noOperation",
        (bmc.name, "NIC"): "noSolution",
        (bmc.name, "RAID"): "noSolution",
        (silent.name, "*"): "failed",
    }
    assert not bmc.posts


def test_an_update_shows_its_progress(fleet, fas):
    bmcs = fleet.machines(3)
    writing, action = bmcs[1].gate("write"), fas.start(update(named(*bmcs)))
    writing.wait()
    midway = {"total": 3, "succeeded": 1, "inProgress": 1, "configured": 1}
    wait_for("the progress", lambda: fas.counts(action) == midway)
    status = fas.status(action)
    assert status["state"] == "running" and "endTime" not in status
    running = fas.operations(action)[bmcs[1].name, "PSU"]
    assert running["state"] == "inProgress"
    writing.open()
    assert list(fas.wait(action).values()) == ["succeeded"] * 3
    assert fas.get(f"/operations/{running['operationID']}")["state"] == "succeeded"
    assert [bmc.writes for bmc in bmcs] == [[("PSU", "2.0")]] * 3


def test_the_xname_of_a_bmc_stands_for_its_nodes(site, cluster, fas):
    versions = {"Node0.BIOS": "1.0", "Node1.BIOS": "1.0"}
    card = site.farm.add("x7c0s0b1", targets=versions, systems=["Node0", "Node1"])
    site.machine("x7c0s0b10n0")
    for number in (0, 1):
        access = {"address": card.address, "system": f"Node{number}"}
        cluster.output("device_set", devices=f"{card.name}n{number}", bmc=access)
    cluster.output("device_trust", devices="x7c0s0b1n[0-1]")
    body = dry_run({"stateComponentFilter": {"xnames": [card.name], "deviceTypes": ["nodeBMC"]}})
    assert set(fas.run(body)) == {("x7c0s0b1n0", "Node0.BIOS"), ("x7c0s0b1n1", "Node1.BIOS")}


def test_all_routes_and_nodes_agree_about_an_action(fleet, cluster, fas):
    bmc = fleet.machine()
    action = fas.start(update(named(bmc)))
    fas.wait(action)
    status, [operation] = fas.status(action), fas.operations(action).values()
    assert GO_TIME.fullmatch(status["startTime"]) and GO_TIME.fullmatch(status["endTime"])
    assert (operation["fromFirmwareVersion"], operation["toFirmwareVersion"]) == ("1.0", "2.0")
    image = fas.image(fleet.model, "2.0")
    assert (image["target"], image["tags"]) == ("PSU", ["default"])
    path = f"/operations/{operation['operationID']}"
    for other in (Fas(cluster, node=node) for node in cluster.nodes):
        assert other.get("/actions")["actions"].count(status) == 1
        assert other.get(path) == other.get(f"/actions/{action}{path}") == operation
        assert other.get(f"/images/{operation['toImageID']}") == image
        [key] = other.get(f"/actions/{action}")["operationSummary"]["succeeded"]["operationKeys"]
        assert key.items() <= operation.items()


def test_the_record_has_the_caller_and_the_request(fleet, cluster, new_user):
    fas = new_user("exaadm")
    body = update(named(fleet.machine()), description="CHG 812", timeLimit=777)
    fas.run(body)
    [record] = wait_for("the job", lambda: fleet.history(name="firmware_update", user=fleet.model))
    info = fleet.client.info(wait_for_record(cluster, record["job"]))
    assert (info["reason"], info["parameters"]["limit_s"]) == ("CHG 812", 777)
    for key, given in body.items():
        assert info["parameters"]["fas_request"][key].items() >= given.items()


def test_the_command_and_the_image_filter_choose_the_image(fleet, fas):
    bmc = fleet.machine()
    for version in ("0.5", "0.7", "1.0"):
        fleet.image("PSU", version)
    fleet.image("PSU", "3.0", tags=["beta"])

    def chosen(image=None, **command):
        wanted = {"imageID": fas.image(fleet.model, image)["imageID"] if image else NIL_ID}
        action = fas.start(dry_run(named(bmc) | {"imageFilter": wanted}, **command))
        [state] = fas.wait(action).values()
        version = fas.operations(action)[bmc.name, "PSU"]["toFirmwareVersion"]
        return version if state == "succeeded" else state

    assert chosen(version="latest") == "2.0"
    assert chosen(version="earliest") == "0.5"
    assert chosen(tag="beta") == "3.0"
    assert chosen(tag="none") == "noSolution"
    assert chosen("0.7", version="explicit") == "0.7"
    assert chosen("3.0", version="latest", tag="default") == "3.0"
    assert chosen("1.0") == "noOperation"
    assert chosen("1.0", overwriteSameImage=True) == "1.0"
    bmc.set_version("PSU", "2.5")
    assert chosen(version="latest") == "noSolution", "`latest` is no downgrade"


def test_an_image_for_another_model_needs_the_override_and_keeps_to_its_target(fleet, fas):
    bmc = fleet.machine(["PSU", "Fan"])
    fleet.site.image("PSU", "5.0", model="other")
    image = {"imageID": fas.image("other", "5.0")["imageID"]}
    fas.run(update(named(bmc) | {"imageFilter": image}))
    assert not bmc.posts
    fas.run(update(named(bmc) | {"imageFilter": image | {"overrideImage": True}}))
    assert bmc.writes == [("PSU", "5.0")]


def test_a_failure_has_the_message_of_the_bmc_and_stops_the_action(fleet, fas):
    bad, spared = fleet.machine(script=Script(fails="The signature is wrong.")), fleet.machine()
    action = fas.start(update(named(bad, spared)))
    assert fas.wait(action) == {(bad.name, "PSU"): "failed", (spared.name, "PSU"): "aborted"}
    assert bad.script.fails in fas.operations(action)[bad.name, "PSU"]["stateHelper"]
    assert fas.status(action)["errors"] and not spared.posts


def test_held_and_unhealthy_machines_get_no_image(fleet, cluster, new_user):
    held, unhealthy = fleet.machines(2)
    cluster.output("device_hold", devices=held.name, why="a benchmark")
    unhealthy.fail_power_supply()
    states = new_user("exaadm").run(update(named(held, unhealthy)))
    assert list(states.values()) == ["failed"] * 2
    assert not held.posts and not unhealthy.posts


@pytest.mark.long
def test_a_batch_writes_together_and_blocks_the_next_action(fleet, fas):
    *together, later = fleet.machines(3)
    gates = [bmc.gate("write") for bmc in together]
    fas.start(update(named(*together)), batch=2)
    for gate in gates:
        gate.wait()
    second = fas.start(update(named(later)))
    fas.wait(second, "blocked")
    assert not later.posts
    for gate in gates:
        gate.open()
    assert fas.wait(second) == {(later.name, "PSU"): "succeeded"}


@pytest.fixture
def set_batch(cluster):
    def change(batch):
        cluster.output("general_settings", changes={"firmware": {"fas_batch": batch}})

    yield change
    change(1)


@pytest.mark.long
def test_a_setting_gives_the_default_batch(fleet, cluster, set_batch):
    for wrong in (0, 201, "many"):
        with pytest.raises(tiebeam.InvalidParameter, match="fas_batch"):
            set_batch(wrong)
    set_batch(2)
    fas, bmcs = Fas(cluster, node=cluster.master()), fleet.machines(3)
    gates = [bmc.gate("write") for bmc in bmcs[:2]]
    action = fas.start(update(named(*bmcs)))
    for gate in gates:
        gate.wait()
    assert not bmcs[2].posts
    for gate in gates:
        gate.open()
    assert list(fas.wait(action).values()) == ["succeeded"] * 3
    fas.wait(fas.start(update(named(*bmcs)), batch=3))
    job = wait_for_record(cluster, fleet.history(name="firmware_update")[-1]["job"])
    assert int(fleet.client.info(job)["parameters"]["batch"]) == 3


@pytest.mark.long
def test_a_plan_of_more_than_a_week_warns(fleet, site, cluster, fas, set_batch):
    targets = {f"PSU{number}": "1.0" for number in range(30)}
    bmcs = [site.farm.add(f"week{at}", model=fleet.model, targets=targets) for at in range(20)]
    site.register(bmcs)
    fleet.image("PSU*", "2.0")
    plan = cluster.exec("firmware_update", fleet.selection()).check()
    assert "7 days" in " ".join(plan.warnings), plan.output["summary"]
    slow = fas.start(dry_run(named(*bmcs)))
    fas.wait(slow)
    set_batch(2)
    quick = fas.start(dry_run(named(*bmcs)))
    fas.wait(quick)
    assert "7 days" in " ".join(fas.get(f"/actions/{slow}")["warnings"])
    assert "warnings" not in fas.get(f"/actions/{quick}")


def test_a_dry_run_tells_which_target_restarts_the_machine(fleet, fas):
    bmc, words = fleet.machine(["BIOS", "BMC", "PSU"]), "the machine will be restarted"
    rows = fleet.plan()["rows"]
    assert [row["target"] for row in rows if words in (row.get("why") or "")] == ["BIOS"]
    action = fas.start(dry_run(named(bmc)))
    assert set(fas.wait(action).values()) == {"succeeded"}
    operations = fas.operations(action).values()
    assert [each["target"] for each in operations if words in each["stateHelper"]] == ["BIOS"]


@pytest.mark.long
@pytest.mark.parametrize(("slow", "state"), [("boot", "succeeded"), ("write", "failed")])
def test_the_time_limit_counts_the_write_and_not_the_restart(fleet, fas, slow, state):
    bmc = fleet.machine(["BIOS"])
    bmc.delays[slow] = 13
    assert fas.run(update(named(bmc), timeLimit=10)) == {(bmc.name, "BIOS"): state}


def test_an_image_is_listed_for_each_of_its_targets(fleet, cluster):
    fas, targets = Fas(cluster, node=cluster.master()), ["Node0.BIOS", "Node1.BIOS"]
    fleet.image("BIOS", "2.0", fits={"models": [fleet.model], "targets": targets})
    listed = [one for one in fas.get("/images")["images"] if fleet.model in one.get("models", [])]
    assert [image["target"] for image in listed] == targets
    [image_id] = {image["imageID"] for image in listed}
    assert fas.get(f"/images/{image_id}") in listed


def test_after_an_abort_the_machine_finishes_and_no_other_begins(fleet, fas):
    first, second = fleet.machines(2)
    writing, action = first.gate("write"), fas.start(update(named(first, second)))
    writing.wait()
    fas.call("DELETE", f"/actions/{action}/instance", 202)
    states = fas.wait(action, "abortSignaled")
    assert states == {(first.name, "PSU"): "inProgress", (second.name, "PSU"): "aborted"}
    writing.open()
    fleet.wait_returned()
    assert list(fas.wait(action, "aborted").values()) == ["aborted"] * 2
    assert first.versions == {"PSU": "2.0"} and not second.posts
    fas.call("DELETE", f"/actions/{action}/instance", 200)


def test_a_snapshot_is_read_listed_and_deleted(fleet, fas):
    bmc, silent = fleet.machines(2, ["PSU", "Fan"])
    fleet.image("PSU", "1.0")
    silent.unplug()
    day = str(datetime.date.today() + datetime.timedelta(days=3))
    taken = fas.snapshot("Before-1", named(bmc, silent) | {"expirationTime": f"{day}T12:00:00.5Z"})
    assert GO_TIME.fullmatch(taken["captureTime"]) and taken["expirationTime"].startswith(day)
    assert taken["parameters"].items() >= named(bmc, silent).items()
    devices = {device["xname"]: device for device in taken["devices"]}
    images = {target["name"]: target["imageID"] for target in devices[bmc.name]["targets"]}
    assert images == {"PSU": fas.image(fleet.model, "1.0")["imageID"], "Fan": NIL_ID}
    assert devices[silent.name]["error"]
    fas.refusal("POST", "/snapshots", 409, json={"name": "Before-1"})
    assert "Before-1" in [each["name"] for each in fas.get("/snapshots")["snapshots"]]
    fas.call("DELETE", "/snapshots/Before-1", 204)
    fas.refusal("GET", "/snapshots/Before-1", 404)


def test_a_snapshot_is_not_ready_while_a_bmc_is_read(fleet, fas):
    bmc, path = fleet.machine(), f"/snapshots/{fleet.model}"
    reading = bmc.gate("look")
    fas.call("POST", "/snapshots", 201, json=named(bmc) | {"name": fleet.model})
    assert not fas.get(path)["ready"]
    fas.refusal("POST", f"{path}/restore?confirm=yes", 409)
    reading.open()
    wait_for("the snapshot", lambda: fas.get(path)["ready"])
    assert [device["xname"] for device in fas.get(path)["devices"]] == [bmc.name]


def test_a_restore_writes_only_what_the_snapshot_has(fleet, fas):
    bmc, other = fleet.machines(2, ["PSU", "Fan"])
    fas.snapshot(fleet.model, named(bmc) | {"targetFilter": {"targets": ["PSU"]}})
    for target in bmc.items:
        fleet.image(target, "1.0")
        bmc.set_version(target, "3.0")
        other.set_version(target, "3.0")
    path = f"/snapshots/{fleet.model}/restore?overrideDryrun=true"
    for query, word in [
        ("", "confirm"),
        ("&confirm=no", "confirm"),
        ("&confirm=yes&timeLimit=long", "timeLimit"),
        (f"&confirm=yes&xnames={other.name}", "xnames"),
    ]:
        assert word in fas.refusal("POST", path + query, 400)
    assert fas.wait(fas.restore(fleet.model)) == {(bmc.name, "PSU"): "succeeded"}
    assert not bmc.posts
    action = fas.restore(fleet.model, overrideDryrun=True, timeLimit=600)
    assert fas.wait(action) == {(bmc.name, "PSU"): "succeeded"}
    assert bmc.versions == {"PSU": "1.0", "Fan": "3.0"} and not other.posts
    related = fas.get(f"/snapshots/{fleet.model}")["relatedActions"]
    assert action in [each["actionID"] for each in related]


@pytest.mark.parametrize("group", ["monitor", "exausers"])
def test_without_the_right_to_a_job_its_route_is_forbidden(fleet, fas, new_user, group):
    bmc, user = fleet.machine(), new_user(group)
    fas.snapshot(fleet.model, named(bmc))
    snapshot = f"/snapshots/{fleet.model}"
    user.refusal("POST", "/actions", 403, json=dry_run(named(bmc)))
    user.refusal("POST", "/actions", 403, json=update(named(bmc)))
    user.refusal("POST", "/snapshots", 403, json={"name": "mine"})
    user.refusal("POST", f"{snapshot}/restore?confirm=yes", 403)
    user.refusal("DELETE", snapshot, 403)
    for path in ("/images", "/snapshots", snapshot):
        user.refusal("GET", path, 403)


def test_a_permit_covers_its_devices_and_hides_the_others(fleet, cluster, fas, new_user):
    own, foreign = fleet.machines(2)
    holder = new_user("exausers")
    cluster.output("permit_issue", to=fleet.model, may=["firmware_update"], devices=own.name)
    forced = {"imageID": fas.image(fleet.model, "2.0")["imageID"], "overrideImage": True}
    for filters in (
        named(own, foreign),
        {"stateComponentFilter": {"xnames": ["missing"]}},
        named(own) | {"imageFilter": forced},
    ):
        holder.refusal("POST", "/actions", 403, json=update(filters))
    action = holder.start(update({"inventoryHardwareFilter": {"model": fleet.model}}))
    assert holder.wait(action) == fas.states(action) == {(own.name, "PSU"): "succeeded"}
    assert holder.action_ids() == [action] and not foreign.posts


def test_another_users_action_is_neither_seen_nor_aborted(fleet, cluster, fas, new_user):
    bmc, other = fleet.machine(), new_user("monitor")
    cluster.output("permit_issue", to=fleet.model, may=["firmware_update"], devices=bmc.name)
    writing, action = bmc.gate("write"), fas.start(update(named(bmc)))
    writing.wait()
    [operation] = wait_for("the operation", lambda: fas.operations(action)).values()
    assert other.action_ids() == []
    other.refusal("GET", f"/actions/{action}", 404)
    other.refusal("GET", f"/operations/{operation['operationID']}", 404)
    other.refusal("DELETE", f"/actions/{action}/instance", 404)
    writing.open()
    assert fas.wait(action) == {(bmc.name, "PSU"): "succeeded"}


@pytest.mark.long
def test_actions_outlive_the_master(fleet, cluster, fas):
    first, second = fleet.machines(2)
    planned = fas.start(dry_run(named(first)))
    fas.wait(planned)
    writing, action = first.gate("write"), fas.start(update(named(first, second)))
    writing.wait()
    before = fas.get(f"/actions/{planned}")
    master = cluster.master()
    master.kill9()

    def is_served():
        status = fas.send("GET", f"/actions/{action}/status").status_code
        assert status in (200, 503)
        return status == 200

    wait_for("an answer", is_served)
    writing.open()
    assert list(fas.wait(action).values()) == ["succeeded"] * 2
    assert first.writes == second.writes == [("PSU", "2.0")]
    assert fas.get(f"/actions/{planned}") == before
    assert {planned, action} <= set(fas.action_ids())
    master.start()
