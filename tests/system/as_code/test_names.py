"""What `--prune` removes from a definition with a `name`, and what it spares."""

import json

import pytest
import tiebeam

from as_code.pipeline import DIFFERS, MARKER, RARELY, every_section, secret, warnings

WEB, MAIL = {"name": "team-web"}, {"name": "team-mail"}
DEPLOY = {"users": {"deploy": {"userid": 3100, "group": "exausers"}}}
READER = {"to": "deploy", "may": ["config_get"], "paths": ["app/web"]}
SCHEDULE = {"cron": RARELY, "job": "device_list"}


def test_a_name_alone_prunes_all_that_it_has_applied(pipeline, secrets):
    before = pipeline.export()
    pipeline.apply(WEB | every_section(), secrets=secrets)
    with pipeline.changes_nothing():
        assert pipeline.diff(None, "--prune", secrets=secrets) == ""
        assert "nothing to change" in pipeline.apply(None, "--prune")
        assert "nothing to change" in pipeline.apply(WEB)
        assert "- app/web" in pipeline.diff(WEB, "--prune", status=DIFFERS)
    pipeline.apply(WEB, "--prune")
    # This schema has only a mark, and that stays.
    assert pipeline.export() == before | {"schemas": every_section()["schemas"]}
    assert not pipeline.get("definitions")
    assert pipeline.files_with_marker() == []


def test_the_bookkeeping_is_in_no_diff(pipeline, cluster):
    definition = WEB | {"groups": {"web": {"groupid": 2101}}}
    assert "definitions" not in pipeline.diff(definition, status=DIFFERS)
    assert "definitions" not in pipeline.apply(None, "--dry-run")
    for job in ("cluster_diff", "cluster_apply"):
        changes = cluster.output(job, definition=definition)["changes"]
        assert [change["path"] for change in changes] == ["groups/web"]
    assert list(pipeline.get("definitions")) == ["team-web"]
    printed = json.loads(pipeline.apply(WEB, "--prune", "--dry-run", "--json"))
    assert [change["path"] for change in printed] == ["groups/web"]


def test_an_apply_without_a_difference_adopts_the_entries(pipeline):
    pipeline.apply(DEPLOY | {"permits": [READER]})
    assert "apply this" in warnings(pipeline.diff(WEB | DEPLOY | {"permits": [READER]}))
    assert "only permits" not in pipeline.apply()
    assert pipeline.diff() == ""
    pipeline.apply(WEB | DEPLOY, "--prune")
    assert pipeline.read("permit_list") == []


def test_two_teams_keep_their_users_permits_and_schedules(pipeline):
    def team(name, userid):
        users = {name: {"userid": userid, "group": "exausers"}}
        permits = [READER | {"to": name}]
        return {"name": name, "users": users, "permits": permits, "schedules": {name: SCHEDULE}}

    pipeline.apply(team("web", 3101), "--prune")
    alone = pipeline.export()
    assert warnings(pipeline.apply(team("mail", 3102), "--prune")) == ""
    assert pipeline.diff(team("web", 3101), "--prune") == ""
    pipeline.apply({"name": "mail", "users": {}, "permits": [], "schedules": {}}, "--prune")
    assert pipeline.export() == alone


@pytest.mark.parametrize(
    ("own", "other", "label"),
    [
        ({"devices": {"n1": {}}}, {"devices": {"n[1-2]": {}}}, "devices/n1"),
        ({"values": {"app/a": {"b": 1}}}, {"values": {"app/a/b": 1}}, "app/a"),
        ({"values": {"app/a/b": 1}}, {"values": {"app/a": {"b": 1}}}, "app/a"),
        ({"permits": [READER]}, {"permits": [READER | {"paths": "app/web"}]}, "permits"),
    ],
    ids=["device", "child", "parent", "permit"],
)
def test_what_two_names_list_goes_with_the_last(pipeline, own, other, label):
    pipeline.apply(DEPLOY)
    before = pipeline.export()
    pipeline.apply(WEB | own)
    assert "team-web" in warnings(pipeline.apply(MAIL | other))
    shared = pipeline.export()
    said = warnings(pipeline.apply(WEB, "--prune"))
    assert label in said and "team-mail" in said
    assert pipeline.export() == shared
    assert pipeline.diff(WEB, "--prune") == ""
    pipeline.apply(MAIL, "--prune")
    assert pipeline.export() == before


@pytest.mark.parametrize(
    ("label", "job", "params"),
    [
        ("app/web", "config_set", {"path": "app/web/more", "value": 1}),
        ("devices/n1", "device_set", {"devices": "n1", "labels": {"rack": "r2"}}),
        ("users/deploy", "user_modify", {"username": "deploy", "additional_groups": ["monitor"]}),
        ("settings/jobs", "general_settings", {"changes": {"jobs": {"deadline_s": 90}}}),
        ("credentials/bmc", "credential_set", {"name": "bmc", "user": "ops", "secret": "new"}),
    ],
    ids=["value", "device", "user", "setting", "secret"],
)
def test_what_somebody_has_changed_stays_with_one_warning(pipeline, cluster, label, job, params):
    entries = {name: every_section()[name] for name in ("settings", "credentials")}
    entries |= DEPLOY | {"values": {"app/web": {"port": 80}}, "devices": {"n1": {}}}
    pipeline.apply(WEB | entries, secrets={"bmc": MARKER})
    cluster.output(job, params)
    stored = pipeline.get(label)
    pipeline.apply(WEB | {"values": {"app/other": 1}})
    assert warnings(pipeline.apply(WEB, "--prune")).count(label) == 1
    assert pipeline.get(label) == stored and pipeline.get("app/other") is None
    assert pipeline.diff(WEB, "--prune") == ""


def test_a_prune_says_why_an_entry_that_blocks_it_stays(pipeline, cluster):
    pipeline.apply(WEB | {"profiles": {"p": {"up_s": 60}}, "devices": {"n1": {"profile": "p"}}})
    cluster.output("device_set", devices="n1", labels={"rack": "r1"})
    with pipeline.changes_nothing():
        said = pipeline.apply(WEB, "--prune", status=1)
    cluster.output("device_remove", devices="n1")
    assert "somebody has changed" in said


def test_operating_state_does_not_keep_an_entry(pipeline, cluster):
    before = pipeline.export()
    pipeline.apply(WEB | DEPLOY | {"devices": {"n1": {}}, "schedules": {"s": SCHEDULE}})
    cluster.output("user_modify", username="deploy", login_enabled=False)
    cluster.output("device_set", devices="n1", pins={"bmc": "sha256:" + "ab" * 32})
    cluster.output("schedule_pause", name="s")
    pipeline.apply(WEB, "--prune")
    assert pipeline.export() == before


def test_a_path_that_is_split_or_joined_keeps_its_secret(pipeline):
    head = WEB | {"schemas": every_section()["schemas"]}
    whole = {"app/web": {"port": 80, "old": 1, "password": secret("web")}}
    parts = {"app/web/port": 80, "app/web/password": secret("web")}
    pipeline.apply(head | {"values": whole}, secrets={"web": MARKER})
    pipeline.apply(head | {"values": parts}, "--prune")
    assert pipeline.get("app/web", reveal=True) == {"port": 80, "password": MARKER}
    assert warnings(pipeline.apply(head | {"values": whole}, "--prune")) == ""
    assert pipeline.get("app/web", reveal=True) == {"port": 80, "old": 1, "password": MARKER}


def test_a_split_without_prune_is_no_change_by_somebody_else(pipeline):
    pipeline.apply(WEB | {"values": {"app/web": {"port": 80, "old": 1}}})
    pipeline.apply(WEB | {"values": {"app/web/port": 81}})
    assert pipeline.get("app/web") == {"port": 81, "old": 1}
    assert warnings(pipeline.apply(None, "--prune")) == ""
    assert pipeline.get("app/web") == {"port": 81}


def test_parents_go_only_if_they_are_left_empty(pipeline, cluster):
    pipeline.apply(WEB | {"values": {"app/a/b/c": 1, "app/a/b/d": 2, "app/e/f/g": 3}})
    cluster.client.config_set("app/e/mine", 4)
    pipeline.apply(WEB, "--prune")
    assert pipeline.get("app") == {"e": {"mine": 4}}


def test_a_plan_goes_stale_by_a_change_of_what_it_prunes(pipeline, cluster):
    pipeline.apply(WEB | {"values": {"app/web": 1}})
    params = {"definition": WEB, "prune": True}
    plan = cluster.client.exec("cluster_apply", params, dry_run=True)
    cluster.client.config_set("app/web", 2)
    with pipeline.changes_nothing(), pytest.raises((tiebeam.Conflict, tiebeam.ConflictOutcome)):
        cluster.client.exec("cluster_apply", params, plan=plan.job_id)


def test_a_reverted_prune_returns_the_entries_to_the_name(pipeline, cluster):
    pipeline.apply(WEB | {"values": {"app/web": 1}})
    params = {"definition": WEB, "prune": True}
    pruned = cluster.client.exec("cluster_apply", params, confirm_within_s=600)
    cluster.output("config_revert", job_id=pruned.job_id)
    assert "- app/web" in pipeline.apply(WEB, "--prune")


def test_a_prune_without_a_name_says_what_it_leaves(pipeline):
    pipeline.apply({"values": {"app/a": 1, "app/b": 2}, "schedules": {"nightly": SCHEDULE}})
    with pipeline.changes_nothing():
        for call in (pipeline.diff, pipeline.apply):
            said = warnings(call({"values": {"app/a": 1}}, "--prune"))
            assert "app/b" in said and "schedules/nightly" in said and "app/a" not in said
        assert pipeline.diff() == ""


def test_a_prune_without_a_name_spares_named_entries(pipeline, secrets):
    pipeline.apply(WEB | every_section(), secrets=secrets)
    named = pipeline.export()
    pipeline.apply({"devices": {"m1": {}}})
    empty = {section: {} for section in named if section != "cluster"}
    empty |= {"users": pipeline.with_admin({}), "permits": []}
    assert "team-web" in warnings(pipeline.apply(empty, "--prune"))
    assert pipeline.export() == named


def test_a_bad_name_or_two_names_are_refused(pipeline):
    with pipeline.changes_nothing():
        for name in ("", None, "a/b", "a\nb", "n" * 1000, ["a"], {"a": 1}):
            assert "name" in pipeline.apply({"name": name} | DEPLOY, "--prune", status=2)
        pipeline.run("cluster", "export", "--name", "a/b", status=2)
        pipeline.write({"a.yaml": "name: one", "b.yaml": "name: two"})
        said = pipeline.apply(None, "--prune", status=2)
        assert "a.yaml" in said and "b.yaml" in said
