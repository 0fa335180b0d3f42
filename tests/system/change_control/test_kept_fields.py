"""A change of an entry keeps the fields that it is not given. What has no effect is refused."""

import itertools
import json
from contextlib import closing

import pytest
import tiebeam

from as_code.pipeline import DIFFERS, RARELY, Pipeline
from lab import databases
from lab.approvals import in_hours
from lab.browser import COMMANDS, Profile, fill, launcher, preview_and_start
from lab.cluster import wait_for
from lab.neighbour import certificate
from lab.shell import Shell
from values.vault import new_password, new_path, revealed, revision

EACH_SECOND = "* * * * * *"
LATER = "0 4 29 2 *"
WITHHELD = {"secret": "withheld"}
FIELDS = {"params": {"path": "app/staging"}, "zone": "Europe/Berlin", "paused": True}
FIELDS |= {"start_within_s": 77, "deadline_s": 88}
DEFAULTS = {"params": {}, "zone": "UTC", "paused": False}
DEFAULTS |= {"start_within_s": 3600, "deadline_s": None}
# For each section: the parameter that names an entry, a call that adds it, and one that changes it.
ENTRIES = {
    "users": (
        "username",
        "user_create",
        {"userid": 3200, "group": "exaadm", "additional_groups": ["monitor"]}
        | {"login_enabled": True, "password": new_password()},
        "user_modify",
        {"login_enabled": False},
    ),
    "buckets": (
        "bucket_name",
        "bucket_add",
        {"public": False, "write_password": new_password()},
        "bucket_modify",
        {"public": True},
    ),
    "vcenters": (
        "name",
        "vcenter_set",
        {"address": "old.invalid", "credential": "kept"},
        "vcenter_set",
        {"address": "new.invalid"},
    ),
}
# Each schema, with what its refusal must name.
WITHOUT_EFFECT = {
    "misspelt": ({"properties": {"port": {"minimun": 1024}}}, "Did you mean `minimum`?"),
    "without_properties": ({"port": {"type": "integer"}}, "`properties`"),
    "several": ({"anyOf": [{"items": {"tpye": "string"}}], "owner": "ann"}, "owner, tpye"),
    "quoted_mark": ({"properties": {"dsn": {"secret": "true"}}}, "true or false"),
}

_numbers = itertools.count()


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(settings=COMMANDS)


@pytest.fixture(scope="module")
def pipeline(cluster):
    return Pipeline(cluster)


@pytest.fixture
def name():
    return f"entry{next(_numbers)}"


@pytest.fixture
def path():
    return new_path()


def listed(cluster, kind, name, **params):
    [row] = (row for row in cluster.output(f"{kind}_list", params) if row["name"] == name)
    return row


def schedule(cluster, name):
    return listed(cluster, "schedule", name, details=True)


def fields(cluster, name):
    row = schedule(cluster, name)
    return {key: row.get(key) for key in FIELDS}


def refusal(cluster, job, params, client=None, **options):
    """What a call says that must fail, before its job or in it, and change nothing."""
    before = revision(cluster)
    with pytest.raises(tiebeam.TiebeamError) as caught:
        (client or cluster.client).exec(job, params, **options)
    assert revision(cluster) == before
    return f"{caught.value} {getattr(caught.value, 'hint', '')}"


@pytest.fixture
def call(cluster, name):
    """The call that gives another time to a schedule without a default in any field."""
    cluster.output("schedule_add", FIELDS, name=name, cron=RARELY, job="config_get")
    return {"name": name, "cron": LATER, "job": "config_get"}


def test_a_new_time_changes_only_the_time(cluster, pipeline, name, call):
    said = pipeline.run("schedule", "add", name, "--cron", LATER, "--job", call["job"])
    assert "warning" not in said and schedule(cluster, name)["cron"] == LATER
    assert fields(cluster, name) == FIELDS


@pytest.mark.parametrize("field", FIELDS)
def test_null_resets_one_field(cluster, pipeline, name, call, field):
    pipeline.run("schedule", "add", name, LATER, call["job"], f"{field}:", "null")
    assert fields(cluster, name) == FIELDS | {field: DEFAULTS[field]}


def test_another_job_does_not_get_the_old_params(cluster, name, call):
    cluster.output("schedule_add", call, job="config_log")
    assert fields(cluster, name) == FIELDS | {"params": {}}


def test_a_definition_replaces_a_schedule_but_for_its_pause(cluster, pipeline, name, call):
    definition = {"schedules": {name: {"cron": LATER, "job": call["job"]}}}
    pipeline.apply(definition)
    assert fields(cluster, name) == DEFAULTS | {"paused": True}
    pipeline.diff(definition)


@pytest.fixture
def secretive(cluster, name, tmp_path):
    """The call for a schedule with a secret, and a check that its next run gets that."""
    word, copy = new_password(), tmp_path / "stdin"
    call = {"name": name, "cron": RARELY, "job": "command_run"}
    argv = ["/bin/sh", "-c", f"cat >>{copy}"]
    cluster.output("schedule_add", call, params={"argv": argv, "stdin": word})

    def assert_run_gets_it():
        wait_for("a run", lambda: copy.exists() and copy.read_text())
        assert copy.read_text().startswith(word)
        assert schedule(cluster, name)["params"] == {"argv": argv, "stdin": WITHHELD}

    yield call | {"cron": EACH_SECOND}, assert_run_gets_it
    cluster.output("schedule_remove", name=name)


def test_a_secret_parameter_stays(cluster, secretive):
    call, assert_run_gets_it = secretive
    cluster.output("schedule_add", call)
    assert_run_gets_it()


def test_the_console_keeps_a_secret_and_resets_an_emptied_field(cluster, name, secretive):
    call, assert_run_gets_it = secretive
    cluster.output("schedule_add", call, cron=RARELY, zone="Asia/Tokyo", deadline_s=88)
    with launcher() as launch, closing(launch()) as browser, closing(Profile(browser)) as profile:
        page = profile.open(cluster.nodes[0], f"start/schedule_add?-edit={name}")
        fill(page, cron=EACH_SECOND, deadline_s="")
        preview_and_start(page)
    assert_run_gets_it()
    row = schedule(cluster, name)
    assert (row["zone"], row["deadline_s"]) == ("Asia/Tokyo", None)


def test_a_secret_passes_to_no_new_owner_job_or_schedule(cluster, name, secretive):
    (call, _), colleague = secretive, cluster.user("colleague", "exaadm")
    shown = {"params": schedule(cluster, name)["params"]}
    for params in (call, call | shown):
        assert "`stdin`" in refusal(cluster, "schedule_add", params, colleague)
    assert "`stdin`" in refusal(cluster, "schedule_add", call | shown | {"name": "another"})
    write = {"job": "config_set", "params": {"path": "app/shown", "value": WITHHELD}}
    assert "`value`" in refusal(cluster, "schedule_add", call | write)
    own = {"cron": LATER, "params": shown["params"] | {"stdin": "their own"}}
    colleague.exec("schedule_add", call | own)
    assert schedule(cluster, name)["user"] == "colleague"


def freeze(cluster, name, **params):
    cluster.client.exec("cluster_freeze_add", {"name": name} | params, reason="sale")
    row = listed(cluster, "cluster_freeze", name)
    return {key: row.get(key) for key in ("paths", "jobs", "group", "until")}


def test_an_extended_freeze_keeps_all_else(cluster, name, path):
    cluster.client.config_set(path, 1)
    cluster.output("group_create", groupname="oncall", groupid=3400)
    given = {"paths": [path], "jobs": ["service_restart"], "group": "oncall"}
    first = freeze(cluster, name, **given, for_s=600)
    extended = freeze(cluster, name, until=in_hours(5))
    assert extended["until"] > first["until"]
    assert extended == first | given | {"until": extended["until"]}
    assert cluster.exec("config_set", path=path, value=2).output["freeze"] == name
    assert freeze(cluster, name, group=None, jobs=None) == extended | {"group": None, "jobs": []}


def test_a_planned_freeze_keeps_its_beginning(cluster, name, path):
    """One that holds already begins anew, because no freeze reaches back."""
    cluster.client.config_set(path, 1)
    freeze(cluster, name, paths=[path], until=in_hours(3), **{"from": in_hours(2)})
    planned = listed(cluster, "cluster_freeze", name)["from"]
    freeze(cluster, name, until=in_hours(5))
    assert listed(cluster, "cluster_freeze", name)["from"] == planned
    cluster.output("config_set", path=path, value=2)
    freeze(cluster, name, **{"from": None})
    assert cluster.exec("config_set", path=path, value=3).output["freeze"] == name


def test_a_frozen_path_needs_a_value_or_a_schema(cluster, name, path):
    cluster.client.config_set(f"{path}/shop", 1)
    cluster.output("config_schema_set", path=f"{path}/new", schema={"properties": {"port": {}}})
    known = [f"{path}/{it}" for it in ("new", "new/port", "shop")]
    for typo in (f"{path}/shpo", f"{path}/new/prot"):
        params = {"name": name, "paths": [*known, typo], "for_s": 600}
        said = refusal(cluster, "cluster_freeze_add", params, reason="sale")
        assert f"no value or schema at {typo}." in said
    assert freeze(cluster, name, paths=known, for_s=600)["paths"] == known


def test_a_scheduled_freeze_passes_although_a_path_is_gone(cluster, name, path):
    cluster.client.config_set(path, {"shop": 1, "old": 1})
    params = {"name": name, "paths": [f"{path}/old", f"{path}/shop"], "for_s": 600}
    call = {"name": name, "cron": RARELY, "job": "cluster_freeze_add"}
    cluster.client.exec("schedule_add", call | {"params": params}, reason="weekend")
    cluster.client.config_delete(f"{path}/old")
    cluster.client.exec("schedule_add", call | {"cron": EACH_SECOND}, reason="weekend")
    try:
        run = wait_for("its run", lambda: schedule(cluster, name).get("last"))["job"]
    finally:
        cluster.output("schedule_remove", name=name)
    cluster.result(run).check()
    assert cluster.exec("config_set", path=f"{path}/shop", value=2).output["freeze"] == name


def test_a_new_secret_keeps_a_credentials_ipmi(cluster, name):
    call = {"name": name, "user": "ops", "secret": "short"}
    for given, stored in [({}, False), ({"ipmi": True}, True), ({}, True), ({"ipmi": None}, False)]:
        cluster.output("credential_set", call | given)
        assert cluster.client.config_get(f"credentials/{name}/ipmi") is stored
        if stored:
            assert "IPMI" in refusal(cluster, "credential_set", call | {"secret": "x" * 21})


def test_a_feed_keeps_the_keys_of_its_filter(cluster, name):
    what = {"kinds": ["act"], "outcomes": ["failed"], "users": ["ann"], "parts": False}
    cluster.output("feed_set", {"as": "lines"}, name=name, to="file", what=what)
    for given in ({"users": ["bob"]}, {"outcomes": []}, {}):
        what |= given
        cluster.output("feed_set", name=name, what=given)
        assert cluster.client.config_get(f"feeds/{name}/what") == what


def test_a_renewed_certificate_keeps_the_ca(make_cluster, tmp_path):
    cluster = make_cluster()
    certificate(tmp_path, cluster.nodes[0].host)
    pem = {name: (tmp_path / f"{name}.pem").read_text() for name in ("cert", "key", "authority")}
    (both := tmp_path / "both.pem").write_text(cluster.ca_file.read_text() + pem["authority"])
    cluster.ca_file = both
    cluster.client = cluster.connect()
    ca = pem.pop("authority")
    unchecked = {"ca": None, "verify_cert": False}
    for given, stored in [({"ca": ca}, ca), ({}, ca), (unchecked, None)]:
        cluster.output("cert_update", pem | given)
        assert cluster.client.config_get("ssl/authority", default=None) == stored


@pytest.mark.parametrize("section", ENTRIES)
def test_other_entries_keep_their_fields_too(cluster, name, section):
    key, add, first, change, given = ENTRIES[section]
    cluster.output("credential_set", name="kept", user="ops", secret=new_password())
    cluster.output(add, first | {key: name})
    before = cluster.client.config_get(f"{section}/{name}")
    cluster.output(change, given | {key: name})
    assert cluster.client.config_get(f"{section}/{name}") == before | given != before


@pytest.mark.parametrize("cron", ["0 3 */1 * 1-5", "0 3 1 * */1", "0 0 1-7 * */7", "0 0 3 */2 * 1"])
def test_a_step_on_a_star_beside_a_restricted_day_is_refused(cluster, name, cron):
    entry = {"cron": cron, "job": "node_list"}
    assert "1-31/2" in refusal(cluster, "schedule_times", {"cron": cron})
    assert "1-31/2" in refusal(cluster, "schedule_add", entry | {"name": name})
    assert "1-31/2" in refusal(
        cluster, "cluster_apply", {"definition": {"schedules": {name: entry}}}
    )


@pytest.mark.parametrize(
    ("cron", "days"),
    [("0 3 */2 * *", [1, 3, 5]), ("0 3 1-31/2 * 1", [1, 3, 4]), ("0 */24 1,15 * 5", [1, 8, 15])],
)
def test_other_steps_keep_their_days(cluster, cron, days):
    times = cluster.output("schedule_times", cron=cron, after="2026-12-31T12:00:00Z")
    assert [time[:10] for time in times[:3]] == [f"2027-01-{day:02}" for day in days]


@pytest.mark.long
def test_a_backup_schedule_has_the_same_rule_for_steps(tmp_path):
    with databases.open_site(tmp_path, 1) as site:
        site.add_directory_store()
        site.create(redundancy=1)
        cluster, named = site.cluster, {"db_name": "shop", "backup_name": "full"}
        call = named | {"backup_volume_name": "depot", "level": 0, "weekday": 0, "enabled": False}
        assert "1-31/2" in refusal(cluster, "db_backup_add_schedule", call | {"day": "*/2"})
        cluster.output("db_backup_add_schedule", call)
        assert "1-31/2" in refusal(cluster, "db_backup_modify_schedule", named | {"day": "*/2"})
        cluster.output("db_backup_modify_schedule", named, day="1-31/2")


def test_a_new_password_needs_eight_characters_and_an_old_one_still_works(cluster):
    def require(count):
        cluster.output("general_settings", changes={"login": {"password_chars_min": count}})

    user = {"username": "ann", "userid": 3100, "group": "exaadm", "login_enabled": True}
    assert "8 characters" in refusal(cluster, "user_create", user | {"password": "é" * 7})
    assert not cluster.exec("user_create", user, password="8 chars!").check().warnings
    short = {"username": "ann", "password": "a"}
    assert "8 characters" in refusal(cluster, "user_passwd", short)
    require(1)
    cluster.output("user_passwd", short)
    require(8)
    cluster.connect("ann", "a").exec("node_list")


@pytest.mark.parametrize("case", WITHOUT_EFFECT)
def test_a_keyword_that_would_check_nothing_is_refused(cluster, path, case):
    schema, named = WITHOUT_EFFECT[case]
    assert named in refusal(cluster, "config_schema_set", {"path": path, "schema": schema})
    for job in ("cluster_diff", "cluster_apply"):
        assert named in refusal(cluster, job, {"definition": {"schemas": {path: schema}}})


@pytest.mark.parametrize("is_defined", [False, True], ids=["job", "definition"])
def test_a_known_format_is_checked_and_own_keywords_pass(cluster, pipeline, path, is_defined):
    keys = {"mail": {"format": "email"}, "hidden": {"format": "email", "secret": True}}
    keys |= {"port": {"format": "uint16"}, "minimun": {"default": {"tpye": 1}}}
    keys |= {"size": {"$ref": "#/definitions/units/size"}}
    schema = {"properties": keys, "x-owner": {"team": "shop"}}
    schema["definitions"] = {"units": {"size": {"type": "integer"}}}
    definition, shell = {"schemas": {path: schema}}, Shell(pipeline.environment)
    pipeline.diff(definition, status=DIFFERS)
    if is_defined:
        pipeline.apply(definition)
    else:
        shell(f"config_schema_set {path} --schema '{json.dumps(schema)}'")
    for key in ("mail", "hidden"):
        said = shell(f"config set {path}/{key} {(word := new_password())}", status=1)
        assert f"/properties/{key}/format" in said and word not in said
    values = {"mail": "ann@example.org", "hidden": "bob@example.org", "port": "any text"}
    cluster.client.config_set(path, values)
    assert revealed(cluster, path) == values != cluster.client.config_get(path)
    pipeline.diff(definition)
    shell(f"config set {path}/dsn first --secret")
    pipeline.diff(definition)
    shell(f"config set {path}/mail nobody", status=1)
