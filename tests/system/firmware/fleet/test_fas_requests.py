"""What a request to `/apis/fas/v1` selects, and which ones are refused. Nothing is written."""

import re

import pytest

from lab.bmcs import Ami, CrayEx, Ilo
from lab.fas import NIL_ID, UNKNOWN_ID, Fas, dry_run, update

CRAY, GIGABYTE, PROLIANT = "x9c0s1b0", "x9c0s2b0", "x9c0s3b0"
CHASSIS, ROUTER = "x9c0b0", "x9c0r1b0"
# Its name has the form of a node's BMC, and its label says otherwise.
LABELLED = "x9c0s4b0"
UNTYPED = "login1"
ALL = {CRAY, GIGABYTE, PROLIANT, CHASSIS, ROUTER, LABELLED, UNTYPED}


@pytest.fixture(scope="module")
def fas(site):
    def member(group, partition):
        return {"groups": [group], "labels": {"partition": partition}}

    bmcs = [
        site.machine(CRAY, member("blue", "p1"), kind=CrayEx),
        site.machine(GIGABYTE, member("blue", "p2"), kind=Ami),
        site.machine(PROLIANT, member("red", "p1"), kind=Ilo),
        site.machine(CHASSIS, model="C1"),
        site.machine(ROUTER, model="C1"),
        site.machine(LABELLED, {"labels": {"type": "ROUTERbmc"}}, model="R10"),
        site.machine(UNTYPED),
    ]
    site.image("PSU", "2.0")
    yield Fas(site.cluster)
    assert not any(bmc.posts for bmc in bmcs)


def components(**keys):
    return {"stateComponentFilter": keys}


def hardware(**keys):
    return {"inventoryHardwareFilter": keys}


def targets(*names):
    return {"targetFilter": {"targets": list(names)}}


@pytest.mark.parametrize(
    ("filters", "selected"),
    [
        ({}, ALL),
        (components(xnames=[CRAY, UNTYPED, CRAY]), {CRAY, UNTYPED}),
        (components(groups=["blue"]), {CRAY, GIGABYTE}),
        (components(groups=["blue", "red"]), {CRAY, GIGABYTE, PROLIANT}),
        (components(partitions=["p1"]), {CRAY, PROLIANT}),
        (components(deviceTypes=["nodeBMC"]), {CRAY, GIGABYTE, PROLIANT}),
        (components(deviceTypes=["CHASSISbmc"]), {CHASSIS}),
        (components(deviceTypes=["RouterBMC"]), {ROUTER, LABELLED}),
        (components(groups=["blue"], partitions=["p1"]), {CRAY}),
        (components(xnames=[CRAY, ROUTER], deviceTypes=["nodeBMC"], groups=[]), {CRAY}),
        (hardware(manufacturer="cray"), {CRAY}),
        (hardware(manufacturer="hpe"), {PROLIANT}),
        (hardware(manufacturer="Gigabyte", model=""), {GIGABYTE}),
        (hardware(model="WNC"), {CRAY}),
        (hardware(model="R1"), {UNTYPED}),
        (hardware(manufacturer="acme") | components(xnames=[CRAY, UNTYPED]), {UNTYPED}),
    ],
)
def test_actions_and_snapshots_take_the_devices_that_pass_every_filter(fas, filters, selected):
    assert {xname for xname, _ in fas.run(dry_run(filters))} == selected
    devices = fas.snapshot("selection", filters)["devices"]
    fas.call("DELETE", "/snapshots/selection", 204)
    assert sorted(device["xname"] for device in devices) == sorted(selected)


@pytest.mark.parametrize(
    "filters",
    [
        components(groups=["red"], partitions=["p2"]),
        components(xnames=[UNTYPED], deviceTypes=["nodeBMC"]),
        hardware(manufacturer="nobody"),
        hardware(manufacturer="cray", model="R1"),
    ],
)
def test_filters_that_leave_no_device_update_none(fas, filters):
    action = fas.start(update(filters))
    assert fas.wait(action) == {}
    assert fas.status(action)["errors"]


def test_a_target_is_selected_by_its_whole_name(fas):
    body = dry_run(components(deviceTypes=["nodeBMC"]) | targets("BIOS", "iLO 5", "Recovery"))
    assert set(fas.run(body)) == {(GIGABYTE, "BIOS"), (PROLIANT, "iLO 5"), (CRAY, "Recovery")}


@pytest.mark.parametrize("command", [{}, {"overrideDryrun": False}])
def test_an_action_only_plans_unless_it_overrides_that(fas, command):
    body = dry_run(components(xnames=[UNTYPED]) | targets("PSU"), **command)
    created = fas.call("POST", "/actions", 202, json=body)
    assert created["overrideDryrun"] is False
    assert fas.wait(created["actionID"]) == {(UNTYPED, "PSU"): "succeeded"}


def test_the_parameters_of_an_action_can_be_posted_again(fas):
    action = fas.start(dry_run(components(xnames=[UNTYPED])))
    parameters = fas.get(f"/actions/{action}")["parameters"]
    assert parameters["imageFilter"] == {"imageID": NIL_ID, "overrideImage": False}
    assert fas.run(parameters) == fas.wait(action)


BAD_FILTERS = [
    ({"stateComponentFilters": {"xnames": [CRAY]}}, "stateComponentFilters"),
    ({"stateComponentFilter": [CRAY]}, "stateComponentFilter"),
    (components(xname=[CRAY]), "xname"),
    (components(xnames=CRAY), "xnames"),
    (components(xnames=[7]), "xnames"),
    (components(xnames=[""]), "xnames"),
    (components(xnames=[CRAY, "x9c0s9b0"]), "x9c0s9b0"),
    (components(xnames=["all"]), "xnames"),
    (components(xnames=["x9*"]), "xnames"),
    (components(xnames=["x9c0s[1-2]b0"]), "xnames"),
    (components(xnames=[f"{CRAY},{UNTYPED}"]), "xnames"),
    (components(xnames=["group:blue"]), "xnames"),
    (components(xnames=["partition=p1"]), "xnames"),
    (components(groups=["blue", "green"]), "green"),
    (components(groups=[""]), "groups"),
    (components(partitions=["p9"]), "p9"),
    (components(deviceTypes=["toaster"]), "toaster"),
    (hardware(vendor="cray"), "vendor"),
    (hardware(model=["R1"]), "model"),
    ({"targetFilter": {"target": ["PSU"]}}, "target"),
    ({"targetFilter": {"targets": "PSU"}}, "targets"),
    (targets("P*"), "targets"),
    (targets(""), "targets"),
]


@pytest.mark.parametrize(
    ("body", "word"),
    [
        *((update(filters), word) for filters, word in BAD_FILTERS),
        # A script whose search has found nothing must not update everything.
        (update(components(xnames=[])), "xnames"),
        (update(components(xnames=[], deviceTypes=["nodeBMC"]) | targets("None")), "xnames"),
        (update(components(xnames=None) | targets("None")), "xnames"),
        (update(hardware(model="") | targets("None")), "model"),
        (update({"imageFilter": {"imageID": ""}} | targets("None")), "imageID"),
        (update(targets()), "targets"),
        (update({"imageFilter": {"imageID": UNKNOWN_ID}}), "imageID"),
        (update({"imageFilter": {"imageID": "newest"}}), "imageID"),
        (update({"imageFilter": {"imageName": "image-1"}}), "imageName"),
        (update({"imageFilter": {"overrideImage": True}}), "overrideImage"),
        (update({}, dryrun=True), "dryrun"),
        (update({}, version="2.0"), "version"),
        (update({}, version="explicit"), "imageID"),
        (update({}, tag=["default"]), "tag"),
        (update({}, timeLimit=-1), "timeLimit"),
        (update({}, timeLimit="60"), "timeLimit"),
        (dry_run({}, overrideDryrun="false"), "overrideDryrun"),
        ({"command": "update"}, "command"),
    ],
)
def test_a_bad_action_is_refused_by_name(fas, body, word):
    assert word in fas.refusal("POST", "/actions", 400, json=body)


@pytest.mark.long
@pytest.mark.parametrize(
    ("body", "word"),
    [
        *BAD_FILTERS,
        ({"imageFilter": {"imageID": UNKNOWN_ID}}, "imageFilter"),
        ({"expirationTime": "tomorrow"}, "expirationTime"),
        ({"name": ""}, "name"),
        ({"name": "a/b"}, "name"),
    ],
)
def test_a_bad_snapshot_is_refused_by_name(fas, body, word):
    assert word in fas.refusal("POST", "/snapshots", 400, json={"name": "bad"} | body)
    fas.refusal("GET", "/snapshots/bad", 404)


@pytest.mark.parametrize("body", [b"", b"{", b"[]", b"null", b"\xff"])
def test_a_body_must_be_a_json_object(fas, body):
    for path in ("/actions", "/snapshots"):
        fas.refusal("POST", path, 400, data=body)


@pytest.mark.parametrize(("key", "value"), [("batch", "many"), ("batch", 0), ("xnames", CRAY)])
def test_a_bad_query_is_refused_by_name(fas, key, value):
    assert key in fas.refusal("POST", "/actions", 400, json=update({}), params={key: value})


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", f"/actions/{UNKNOWN_ID}"),
        ("GET", f"/actions/{UNKNOWN_ID}/status"),
        ("GET", f"/actions/{NIL_ID}/operations"),
        ("DELETE", f"/actions/{UNKNOWN_ID}/instance"),
        ("GET", f"/operations/{UNKNOWN_ID}"),
        ("GET", f"/images/{UNKNOWN_ID}"),
        ("DELETE", "/snapshots/none"),
        ("POST", "/snapshots/none/restore?confirm=yes"),
        ("GET", "/nothing"),
    ],
)
def test_what_does_not_exist_is_not_found(fas, method, path):
    fas.refusal(method, path, 404)


@pytest.mark.parametrize(
    ("method", "path", "advice"),
    [
        ("DELETE", f"/actions/{UNKNOWN_ID}", "record"),
        ("POST", "/images", "firmware_image_load"),
        ("PUT", f"/images/{UNKNOWN_ID}", "firmware_image_set"),
        ("DELETE", f"/images/{UNKNOWN_ID}", "firmware_image_delete"),
        ("GET", "/loader", "firmware_image_load"),
        ("POST", "/loader/nexus", "firmware_image_load"),
        ("DELETE", f"/loader/{UNKNOWN_ID}", "firmware_image_load"),
    ],
)
def test_a_route_without_translation_says_what_to_use(fas, method, path, advice):
    assert advice in fas.refusal(method, path, 501)


def test_the_service_tells_its_state_and_version(fas):
    status, version = fas.get("/service/status"), fas.get("/service/version")
    assert status == {"serviceStatus": "running"}
    assert re.match(r"\d+\.\d+\.\d+", version["serviceVersion"])
    assert fas.get("/service/status/details").items() >= (status | version).items()


@pytest.mark.parametrize("path", ["/actions", "/snapshots", "/images", "/service/status"])
def test_nothing_is_read_without_a_login(fas, path):
    assert fas.send("GET", path, auth=None).status_code == 401


def test_a_missing_login_is_a_problem_document(fas):
    fas.refusal("GET", "/actions", 401, auth=None)


def test_a_token_replaces_the_password(fas, cluster):
    token = cluster.output("token_create", username="admin", name="fas", ttl_s=3600)["token"]
    bearer = {"auth": None, "headers": {"Authorization": f"Bearer {token}"}}
    fas.wait(fas.call("POST", "/actions", 202, json=dry_run({}), **bearer)["actionID"])
    cluster.output("token_revoke", username="admin", name="fas")
    for login in (bearer, {"auth": None}, {"auth": ("admin", "a-wrong-password")}):
        assert fas.send("POST", "/actions", json=update({}), **login).status_code == 401


def test_a_page_of_another_site_cannot_use_a_browsers_login(fas):
    foreign = {"Origin": "https://other.example", "Sec-Fetch-Site": "cross-site"}
    assert fas.send("POST", "/actions", json=update({}), headers=foreign).status_code == 403
