"""What an apply changes, what it keeps, and who may compare a definition."""

import json
import re

import pytest
import tiebeam

from as_code.pipeline import DIFFERS, MARKER, RARELY, every_section, secret, token_environment
from lab.answers import wait_for_answer
from lab.cluster import PASSWORD, PATIENCE, wait_for
from lab.shell import Shell

DEPLOY = {"deploy": {"userid": 3100, "group": "exausers"}}
READER = {"to": "deploy", "may": ["config_get"], "paths": ["app/web"]}
SCHEDULE = {"cron": RARELY, "job": "device_list"}
PIN = "sha256:" + "ab" * 32


def test_all_sections_change_in_one_revision_and_only_once(pipeline, secrets):
    before = pipeline.revision()
    with pipeline.changes_nothing():
        shown = pipeline.diff(every_section(), secrets=secrets, status=DIFFERS)
        planned = pipeline.apply(None, "--dry-run", secrets=secrets)
    applied = pipeline.apply(None, "--reason", "git 4f2a", secrets=secrets)
    paths = [re.findall(r"^[-+~] (\S+):", text, re.M) for text in (shown, planned, applied)]
    assert paths[0] == paths[1] == paths[2]
    assert {"app/web", "devices/n03", "feeds/chat", "permits/deploy"} <= set(paths[0])
    assert f"revision {before + 1}" in applied
    [entry] = pipeline.read("config_log", limit=1)
    assert (entry["revision"], entry["reason"]) == (before + 1, "git 4f2a")
    assert pipeline.get("app/web/password", reveal=True) == secrets["web"]

    with pipeline.changes_nothing():
        for given in (secrets, None):
            assert pipeline.diff(secrets=given) == ""
            assert "nothing to change" in pipeline.apply(secrets=given)
            again = pipeline.cluster.exec(
                "cluster_apply", definition=every_section(), secrets=given
            )
            assert (again.output, again.revision) == ({"changes": []}, None)
        exported = pipeline.run("cluster", "export")
        assert pipeline.diff(exported, "--prune") == ""
    assert set(pipeline.export()) == set(every_section())


@pytest.mark.parametrize("name", ["web", "bmc", "chat", "signature", "env"])
def test_a_new_secret_changes_only_its_entry(pipeline, secrets, name):
    pipeline.apply(every_section(), secrets=secrets)
    new = json.loads(json.dumps(secrets[name]).replace(MARKER, MARKER + "2222"))
    printed = pipeline.diff(None, "--json", secrets={name: new}, status=DIFFERS)
    changes = json.loads(re.sub(r"^warning: .* motd would fail: .*", "", printed))
    assert len({tuple(change["path"].split("/")[:2]) for change in changes}) == 1
    pipeline.apply(secrets={name: new})
    assert pipeline.diff(secrets=secrets | {name: new}) == ""


def test_no_secret_is_in_a_record_a_file_or_a_feed(pipeline, receiver, secrets):
    pipeline.diff(every_section(), secrets=secrets, status=DIFFERS)
    pipeline.apply(None, "--reason", "with secrets", secrets=secrets)
    pipeline.apply(secrets=secrets | {"chat": f"no url {MARKER}"}, status=1)
    pipeline.apply(secrets=secrets | {"signature": MARKER}, status=1)
    pipeline.apply(secrets=secrets | {"env": MARKER}, status=1)
    assert "1 of the names" in pipeline.apply(secrets={MARKER: "swapped"})
    wait_for("a post", lambda: any(b"with secrets" in post.body for post in receiver.posts))
    assert not any(MARKER.encode() in post.body for post in receiver.posts)
    assert pipeline.files_with_marker() == []
    assert "cluster_apply" in pipeline.run("history", "export")
    assert "$secret" in pipeline.run("cluster", "export")


def test_a_failing_last_entry_changes_nothing(pipeline, secrets):
    definition = every_section()
    definition["permits"].append(READER | {"to": "nobody-at-all"})
    before = pipeline.export()
    with pipeline.changes_nothing():
        assert "permits/2: " in pipeline.apply(definition, secrets=secrets, status=1)
        assert not pipeline.cluster.exec("cluster_apply", definition=definition, secrets=secrets).ok
    assert pipeline.export() == before


def test_a_field_that_is_left_out_returns_to_its_default(pipeline):
    files = {"files": {"/etc/m": {"text": "m"}}, "auto": False}
    plain = {
        "settings": {"jobs": {"deadline_s": 120}},
        "users": DEPLOY,
        "values": {"app/web": {"port": 80}},
        "devices": {"n1": {"labels": {"rack": "r1"}}},
        "templates": {"m": files},
        "feeds": {"log": {"as": "lines", "to": "file"}},
        "schedules": {"s": SCHEDULE},
    }
    more = {
        "settings": {"commit_wait_ms": 500},
        "users": {"additional_groups": ["monitor"]},
        "values": {"tls": True},
        "devices": {"labels": {"row": "a"}, "up_s": 60},
        "templates": {"batch": 2},
        "feeds": {"what": {"kinds": ["act"]}},
        "schedules": {"zone": "Europe/Berlin", "deadline_s": 5},
    }
    pipeline.apply({at: {k: v | more[at] for k, v in it.items()} for at, it in plain.items()})
    pipeline.apply(plain)
    assert pipeline.export() == plain | {"cluster": "test", "users": pipeline.with_admin(DEPLOY)}


def test_defaults_and_empty_lists_that_are_spelt_out_are_no_change(pipeline):
    template = {"files": {"/etc/m": {"text": "m"}}, "auto": False, "nodes": "all", "batch": 1}
    definition = {
        "settings": {"jobs": {"deadline_s": 60}},
        "users": {"deploy": {"userid": 3100, "group": 500, "additional_groups": []}},
        "devices": {"n1": {"groups": [], "labels": {}}, "n2": {}},
        "templates": {"m": template | {"reads": [], "strict": True}},
        "feeds": {"log": {"as": "lines", "to": "file", "what": {}}},
        "schedules": {"s": SCHEDULE | {"zone": "UTC", "params": {}, "paused": False}},
        "permits": [READER | {"paths": "app/web", "reveal": False}],
    }
    pipeline.apply(definition)
    assert pipeline.diff() == ""
    assert pipeline.diff(pipeline.run("cluster", "export"), "--prune") == ""


def test_a_user_keeps_password_session_token_and_lock(pipeline, cluster):
    pipeline.apply({"users": DEPLOY})
    with pytest.raises(tiebeam.LoginFailed):
        cluster.connect("deploy").login()
    cluster.output("user_passwd", username="deploy", password=PASSWORD)
    session = cluster.client.call("user_login", ["deploy", PASSWORD])["token"]
    token = token_environment(cluster, "deploy")
    pipeline.apply({"users": DEPLOY, "values": {"app/web": 1}})
    with tiebeam.Client(cluster.nodes[0].url, ca=cluster.ca_file, token=session) as client:
        client.exec("permit_list", timeout=PATIENCE)

    pipeline.apply({"users": {"deploy": DEPLOY["deploy"] | {"additional_groups": ["monitor"]}}})
    cluster.connect("deploy").login()
    pipeline.run("permit", "list", environment=token)

    cluster.output("user_modify", username="deploy", login_enabled=False)
    pipeline.apply({"users": DEPLOY})
    assert pipeline.get("users/deploy/login_enabled") is False
    pipeline.apply({"users": {"deploy": DEPLOY["deploy"] | {"login_enabled": True}}})
    cluster.connect("deploy").login()


def test_a_pruned_user_who_returns_has_no_password_token_or_permit(pipeline, cluster):
    pipeline.apply({"users": DEPLOY, "permits": [READER]})
    cluster.output("user_passwd", username="deploy", password=PASSWORD)
    token = token_environment(cluster, "deploy")
    said = pipeline.apply({"users": pipeline.with_admin({})}, "--prune")
    assert "- users/deploy" in said and "- permits/deploy" in said
    pipeline.apply({"users": DEPLOY})
    assert pipeline.read("permit_list") == []
    pipeline.run("permit", "list", environment=token, status=3)
    with pytest.raises(tiebeam.LoginFailed):
        cluster.connect("deploy").login()


def test_a_device_keeps_its_hold_and_pins(pipeline, cluster):
    pipeline.apply({"devices": {"n1": {"labels": {"rack": "r1"}}}})
    cluster.output("device_set", devices="n1", pins={"bmc": PIN})
    cluster.output("device_hold", devices="n1", why="on loan")
    stored = pipeline.get("devices/n1")
    assert pipeline.diff() == ""
    assert pipeline.export()["devices"] == {"n1": {"labels": {"rack": "r1"}}}
    pipeline.apply({"devices": {"n1": {"labels": {"rack": "r2"}}}})
    assert pipeline.get("devices/n1") == stored | {"labels": {"rack": "r2"}}


def test_a_schedule_keeps_its_pause_and_an_equal_one_its_owner(pipeline, cluster):
    def stored():
        [row] = pipeline.read("schedule_list")
        return row["user"], row["paused"]

    cluster.user("owner", "exaadm").exec("schedule_add", SCHEDULE | {"name": "s"})
    cluster.output("schedule_pause", name="s")
    assert pipeline.diff({"schedules": {"s": SCHEDULE}}) == ""
    assert pipeline.diff({"schedules": {"s": SCHEDULE | {"zone": "UTC"}}}) == ""
    assert stored() == ("owner", True)
    said = pipeline.diff({"users": pipeline.with_admin({})}, "--prune", status=DIFFERS)
    assert re.search(r"warning: .*schedule", said)
    pipeline.apply({"schedules": {"s": SCHEDULE | {"zone": "Europe/Berlin"}}})
    assert stored() == ("admin", True)
    pipeline.apply({"schedules": {"s": SCHEDULE | {"paused": False}}})
    assert stored() == ("admin", False)


def test_a_changed_feed_keeps_its_cursor_and_its_address(pipeline, cluster, receiver):
    def has_delivered():
        return any(post.status == 200 and b"while down" in post.body for post in receiver.posts)

    feed = {"to": secret("hook")}
    receiver.status = 503
    try:
        pipeline.apply({"feeds": {"hook": feed}}, secrets={"hook": receiver.url})
        cluster.client.config_set("app/web", 1, reason="while down")
        pipeline.apply({"feeds": {"hook": feed | {"what": {"kinds": ["modify"]}}}})
    finally:
        receiver.status = 200
    wait_for("the record from before the change", has_delivered)


def test_prune_removes_only_unlisted_entries_of_listed_sections(pipeline, cluster, secrets):
    pipeline.apply(every_section(), secrets=secrets)
    cluster.output("permit_issue", READER, paths=["app/loan"], ttl_s=3600)
    before = pipeline.export()
    assert len(before["permits"]) == 1
    part = {"devices": {"n01": before["devices"]["n01"]}, "feeds": {}, "permits": []}
    part["values"] = {"app/other": 1}
    pipeline.apply(part)
    expected = before | {"values": before["values"] | part["values"]}
    assert pipeline.export() == expected
    pipeline.apply(None, "--prune")
    del expected["feeds"], expected["permits"]
    assert pipeline.export() == expected | {"devices": part["devices"]}
    assert [permit["paths"] for permit in pipeline.read("permit_list")] == [["app/loan"]]

    pipeline.apply({"users": pipeline.with_admin({}), "groups": {}, "settings": {}}, "--prune")
    assert set(pipeline.get("users")) == {"root", "admin"}
    assert "exaadm" in pipeline.get("groups") and "web" not in pipeline.get("groups")
    assert "settings" not in pipeline.export()


def test_a_renamed_entry_takes_the_id_and_the_file_of_the_old_one(pipeline):
    def named(name):
        return {
            "groups": {name: {"groupid": 2101}},
            "users": pipeline.with_admin({name: {"userid": 3100, "group": name}}),
            "templates": {name: {"files": {"/etc/m": {"text": "m"}}, "auto": False}},
        }

    pipeline.apply(named("old"))
    pipeline.apply(named("new"), "--prune")
    assert pipeline.export() == named("new") | {"cluster": "test"}


def test_a_schema_and_its_value_change_together(pipeline):
    def typed(kind, value):
        return {"schemas": {"app/port": {"type": kind}}, "values": {"app/port": value}}

    pipeline.apply(typed("integer", 80))
    pipeline.apply(typed("string", "http"))
    assert pipeline.get("app/port") == "http"


def test_permits_are_changes_and_are_compared_by_content(pipeline):
    both = READER | {"may": ["config_get", "config_log"]}
    pipeline.apply({"users": DEPLOY})
    assert "+ permits/deploy" in pipeline.diff({"permits": [both]}, status=DIFFERS)
    assert "only permits have changed" in pipeline.apply()
    assert pipeline.diff({"permits": [both | {"may": ["config_log", "config_get"]}]}) == ""
    pipeline.apply({"permits": [READER]}, "--prune")
    assert [permit["may"] for permit in pipeline.read("permit_list")] == [["config_get"]]


@pytest.mark.parametrize("wanted", [[], [READER]], ids=["revokes", "issues"])
def test_a_plan_goes_stale_by_a_permit(pipeline, cluster, wanted):
    pipeline.apply({"users": DEPLOY})
    params = {"definition": {"permits": wanted, "values": {"app/web": 1}}, "prune": True}
    plan = cluster.client.exec("cluster_apply", params, dry_run=True)
    cluster.output("permit_issue", READER)
    with pipeline.changes_nothing(), pytest.raises((tiebeam.Conflict, tiebeam.ConflictOutcome)):
        cluster.client.exec("cluster_apply", params, plan=plan.job_id)


def test_apply_asks_first(pipeline):
    pipeline.write({"a.yaml": "values: {app/web: 1}"})
    shell, line = Shell(pipeline.environment), f"cluster apply {pipeline.folder}/prod"
    with pipeline.changes_nothing():
        assert "--yes" in shell(line, status=2)
        assert "+ app/web: 1" in shell(line, status=1, typed="n\n")
    assert "revision" in shell(line, typed="y\n")
    assert pipeline.get("app/web") == 1


def test_the_permit_for_a_check_allows_only_export_and_diff(pipeline, secrets):
    pipeline.apply(every_section(), secrets=secrets)
    pipeline.apply({"users": {"ci": {"userid": 3200, "group": "exausers"}}})
    check = {"environment": token_environment(pipeline.cluster, "ci")}
    pipeline.run("cluster", "export", status=3, **check)
    pipeline.diff(status=3, **check)
    permit = {"to": "ci", "may": ["cluster_export", "cluster_diff"], "paths": ["app"]}
    pipeline.apply({"permits": [permit | {"paths": ["app/web"]}]}, status=1)
    pipeline.apply({"permits": [permit]})
    with pipeline.changes_nothing():
        exported = pipeline.run("cluster", "export", **check)
        assert exported == pipeline.run("cluster", "export")
        assert pipeline.diff(exported, "--prune", **check) == ""
        more = {"schedules": {"s": SCHEDULE}, "permits": [READER | {"paths": ["app/x"]}]}
        assert pipeline.diff(more, status=DIFFERS, **check) == pipeline.diff(status=DIFFERS)
        pipeline.diff(every_section(), secrets=secrets, status=3, **check)
        pipeline.apply(more, status=3, **check)
        pipeline.apply(more, "--dry-run", status=3, **check)


def test_a_schema_tells_a_check_nothing_about_a_stored_secret(pipeline, cluster):
    def schema(**rule):
        return {"schemas": {"app/key": {"secret": True, "type": "string"} | rule}}

    pipeline.apply(schema() | {"values": {"app/key": secret("key")}}, secrets={"key": "abc"})
    check = cluster.user("ci", "exausers")
    cluster.output("permit_issue", to="ci", may=["cluster_diff"], paths=["app"])
    outcomes = set()
    for length in (2, 9):
        definition = schema(minLength=length) | {"values": {"app/key": secret("key")}}
        outcomes.add(check.exec("cluster_diff", {"definition": definition}, check=False).name)
    assert len(outcomes) == 1


def test_what_happened_names_the_apply_behind_a_user_and_a_permit(pipeline, cluster):
    users = {"newcomer": DEPLOY["deploy"]}
    params = {"definition": {"users": users, "permits": [READER | {"to": "newcomer"}]}}
    made = cluster.client.exec("cluster_apply", params, reason="git 4f2a")
    permit = f"permit:{made.output['issued'][0]['permit']}"
    wait_for_answer(cluster.client, "user:newcomer", made.job_id, "admin", "git 4f2a")
    wait_for_answer(cluster.client, permit, made.job_id, "issued", "git 4f2a")
    params = {"definition": {"permits": []}, "prune": True}
    ended = cluster.client.exec("cluster_apply", params, reason="git 5e3b")
    wait_for_answer(cluster.client, permit, ended.job_id, "revoked", "git 5e3b")
    wait_for_answer(cluster.client, "user:newcomer", ended.job_id, "revoked")


def test_cluster_info_is_still_a_job(pipeline):
    assert "master: 11" in pipeline.run("cluster", "info")
    assert json.loads(pipeline.run("--json", "cluster", "info"))["master"] == 11
