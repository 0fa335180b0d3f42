"""A team's pipeline applies a definition within its permit, and reaches nothing else."""

import json

import pytest
import tiebeam

from lab.records import wait_for_record
from teams.company import Person, Team, issue
from values.vault import new_password, revision

JOBS = ("cluster_diff", "cluster_apply")
SECRET = {"$secret": "pw"}


def apply(person, definition, **params):
    return person.run("cluster_apply", definition=definition, **params)


def assert_uncovered(team, definition, words):
    before = revision(team.cluster)
    for job in JOBS:
        hint = team.ci.refusal(job, definition=definition, prune=True)
        assert f"your permit {team.permit} does not cover this definition: " in hint
        assert words in hint
    assert revision(team.cluster) == before


def with_schema(team, schema, **values):
    return team.definition(**values) | {"schemas": {team.path: schema}}


def store_secret(team, password):
    definition = with_schema(team, {"properties": {"pw": {"secret": True}}}, pw=SECRET)
    apply(team.ci, definition, secrets={"pw": password}).check()
    return definition


def test_team_is_written_out(team):
    [permit] = team.dana.exec("permit_list").output
    verbs = ["get", "set", "merge", "delete", "log", "blame", "undo", "schema_set/secrets"]
    assert permit["may"] == [*(f"config_{verb}" for verb in verbs), "template_servers", *JOBS]


def test_a_key_that_git_has_lost_is_pruned(team, other):
    apply(other.ci, other.definition(port=1)).check()
    team.dana.config_set(f"{team.path}/by_hand", 1)
    apply(team.ci, team.definition(port=80, pool=5)).check()
    diff = team.dana.run("cluster_diff", definition=team.definition(port=80), prune=True).check()
    assert [change["path"] for change in diff.output["changes"]] == [f"{team.path}/pool"]
    apply(team.ci, team.definition(port=80), prune=True).check()
    assert (team.stored(), other.stored()) == ({"by_hand": 1, "port": 80}, {"port": 1})


def test_the_permit_covers_only_named_values_and_schemas_within_its_paths(team, other):
    good = team.definition(port=80)
    assert_uncovered(team, {"values": good["values"]}, "`name`")
    for section in ("values", "schemas"):
        for path in (other.path, f"{other.path}/port"):
            assert_uncovered(team, good | {section: {path: {}}}, f"not within {team.path}")
    for section, entries in {
        "users": {team.ci.username: {"userid": 1, "group": "exaadm"}},
        "groups": {},
        "permits": [],
        "schedules": {"s": {"cron": "@yearly", "job": "node_list"}},
        "settings": {"jobs": {"deadline_s": 777}},
    }.items():
        assert_uncovered(team, good | {section: entries}, f"`{section}`")


@pytest.mark.parametrize("owner", ["another team", "an administrator"])
def test_a_name_of_somebody_else_is_refused(cluster, team, other, owner):
    by, where = (other.ci, other) if owner == "another team" else (cluster.client, team)
    by.exec("cluster_apply", {"definition": where.definition(theirs=1)})
    for definition in ({}, team.definition(port=80)):
        assert_uncovered(team, definition | {"name": where.name}, f"has the name {where.name}")
    apply(team.ci, team.definition(port=80) | {"name": f"{team.name}-own"}, prune=True).check()
    assert where.stored()["theirs"] == 1


def test_a_name_is_lost_once_an_administrator_applies_it(cluster, team):
    apply(team.ci, team.definition(port=80)).check()
    cluster.output("cluster_diff", definition=team.definition(port=81))
    apply(team.ci, team.definition(port=82)).check()
    cluster.output("cluster_apply", definition=team.definition(port=83))
    assert_uncovered(team, team.definition(port=84), "has the name")


def test_an_administrators_schema_stays(cluster, team):
    rules = {"properties": {"port": {"maximum": 100}}}
    cluster.output("config_schema_set", path=team.path, schema=rules)
    for job in JOBS:
        for schema in ({"type": "object"}, rules):
            result = team.ci.run(job, definition=with_schema(team, schema, port=80))
            assert result.name == "DECLINED" and "has not made" in result.description
    apply(team.ci, team.definition(port=80), prune=True).check()
    assert "maximum" in apply(team.ci, team.definition(port=101), prune=True).description


def test_a_team_changes_its_schema_until_an_administrator_does(cluster, team):
    def limited(maximum, port):
        return with_schema(team, {"properties": {"port": {"maximum": maximum}}}, port=port)

    apply(team.ci, limited(10, 10)).check()
    team.dana.config_set(f"{team.path}/pw", new_password(), secret=True)
    apply(team.ci, limited(20, 20)).check()
    cluster.output("config_schema_set", path=team.path, schema=limited(30, 0)["schemas"][team.path])
    assert apply(team.ci, limited(40, 40)).name == "DECLINED"
    apply(team.ci, team.definition(port=30), prune=True).check()
    assert "maximum" in apply(team.ci, team.definition(port=31), prune=True).description


def test_a_secret_keeps_its_mark(team):
    password = new_password()
    store_secret(team, password)
    unmarked = with_schema(team, {"properties": {"pw": {"secret": False}}})
    declined = apply(team.ci, unmarked)
    assert declined.name == "DECLINED" and "mark of a secret" in declined.description
    apply(team.ci, with_schema(team, {"type": "object"}, pw=SECRET), prune=True).check()
    assert team.stored() == {"pw": password}
    assert password not in str(team.ci.config_get(team.path))


@pytest.mark.parametrize("place", ["app", "the team's path"])
def test_a_mark_does_not_hide_a_value_from_an_administrators_rule(cluster, team, place):
    def marking(key):
        return team.definition(port=80) | {"schemas": {f"{team.path}/{key}": {"secret": True}}}

    path, rules = team.path, {"properties": {"url": {"pattern": "^https:"}}}
    if place == "app":
        path, rules = "app", {"properties": {team.name: rules}}
    cluster.output("config_schema_set", path=path, schema=rules)
    apply(team.ci, marking("url")).check()
    assert "pattern" in team.ci.run("config_set", path=f"{team.path}/url", value="ftp:").description
    for _ in range(2):
        apply(team.ci, marking("pw")).check()
    team.ci.config_set(f"{team.path}/pw", password := new_password())
    assert password not in str(team.ci.config_get(team.path))


def test_a_definition_cannot_open_a_mark_at_its_own_path(team):
    team.dana.config_set(f"{team.path}/db/pw", "first", secret=True)
    opening = {f"{team.path}/db": {"properties": {"pw": {"secret": False}}}}
    result = apply(team.ci, team.definition() | {"schemas": opening})
    assert result.name == "DECLINED" and "mark of a secret" in result.description


def test_a_definition_removes_only_the_secrets_that_it_has_listed(cluster, team):
    def commit(value, **params):
        return apply(team.ci, team.definition(db=value), prune=True, **params)

    cluster.output("config_schema_set", path=team.path, secrets=[f"{team.path}/db/own"])
    commit({"port": 1, "own": SECRET}, secrets={"pw": "first"}).check()
    team.dana.config_set(f"{team.path}/db/own", "second")
    team.dana.config_set(foreign := f"{team.path}/db/mail/pw", "third", secret=True)
    commit({"port": 2}).check()
    assert team.stored() == {"db": {"port": 2, "mail": {"pw": "third"}}}
    assert commit({"port": 2}).check().revision is None
    assert foreign in commit({"port": 2, "mail": "off"}).description
    apply(team.ci, team.definition(), prune=True)
    assert team.stored()["db"]["mail"] == {"pw": "third"}


def test_a_schema_that_forbids_a_marked_key_does_not_take_its_mark(cluster, team):
    path, mark = f"{team.path}/m", {"properties": {"key": {"secret": True}}}
    cluster.output("config_schema_set", path=path, schema=mark)
    closed = team.definition() | {"schemas": {path: {"additionalProperties": False}}}
    for job in JOBS:
        result = team.ci.run(job, definition=closed)
        assert result.name == "DECLINED" and "mark of a secret" in result.description
    team.ci.config_set(f"{path}/key", password := new_password())
    assert password not in str(team.ci.config_get(team.path))


@pytest.mark.parametrize("job", JOBS)
def test_without_reveal_no_rule_is_tested_on_a_stored_secret(team, job):
    store_secret(team, "abc")
    answers = set()
    for length in (2, 9):
        schema = {"properties": {"pw": {"secret": True, "minLength": length}}}
        result = team.ci.run(job, definition=with_schema(team, schema, pw=SECRET))
        answers.add((result.name, result.ok or result.description))
    assert len(answers) == 1, answers


@pytest.mark.parametrize("reveal", [False, True])
def test_only_with_reveal_is_a_right_guess_no_change(cluster, reveal):
    team, password = Team(cluster, reveal=reveal), new_password()
    definition = store_secret(team, password)

    def is_change(guess):
        params = {"definition": definition, "secrets": {"pw": guess}}
        return bool(team.ci.exec("cluster_apply", params, dry_run=True).plan["diff"])

    assert (is_change(password), is_change("wrong")) == (not reveal, True)
    hint = team.ci.refusal("cluster_diff", definition=definition, secrets={"pw": password})
    assert "`secrets`" in hint


@pytest.mark.parametrize("keyword", ["default", "const"])
def test_a_schema_does_not_spell_out_a_secret(cluster, team, keyword):
    password = new_password()
    definition = with_schema(team, {"properties": {"pw": {"secret": True, keyword: password}}})
    for client in (team.ci, cluster.client):
        for job in JOBS:
            with pytest.raises(tiebeam.InvalidParameter, match="stored in clear") as caught:
                client.exec(job, {"definition": definition})
            assert password not in str(caught.value)
    plain = with_schema(team, {"properties": {"port": {keyword: 80}}})
    wait_for_record(cluster, apply(team.ci, plain).check().job_id)
    assert not list(cluster.client.history(text=password))


def test_the_token_of_a_merge_request_only_compares(cluster, team, other):
    apply(team.ci, team.definition(port=80)).check()
    other.ci.config_set(f"{other.path}/salary", 1)
    cluster.client.config_set(f"{other.path}/bonus", 1)
    check = Person(cluster)
    permit = issue(cluster, check.username, "cluster_diff", paths=[team.path])
    result = check.run("cluster_diff", definition=team.definition(pool=5), prune=True).check()
    changed = {change["path"] for change in result.output["changes"]}
    assert changed == {f"{team.path}/pool", f"{team.path}/port"}
    assert other.name not in json.dumps(check.info(result.job_id))
    hint = check.refusal("cluster_apply", definition=team.definition(pool=5))
    assert hint == f"your permit {permit} lacks cluster_apply in `may`"
    check.refusal("cluster_diff", definition=other.definition(salary=2))
    assert check.run("cluster_export").check().output["values"] == {team.path: {"port": 80}}


def test_a_teams_diff_names_no_template(cluster, team):
    apply(team.ci, team.definition(port=80)).check()
    text = f"{{{{ app.{team.name}.port + 1 }}}}"
    cluster.output(
        "template_set", name="foreign", reads=[team.path], files={"/etc/foreign": {"text": text}}
    )
    params = {"definition": team.definition(port="http")}
    assert "foreign" in str(cluster.output("cluster_diff", params)["failing_templates"])
    result = team.ci.exec("cluster_diff", params)
    assert "foreign" not in str([result.output, result.warnings])


def test_cluster_diff_on_app_shows_all_unless_the_permit_also_applies(cluster):
    definition = {"groups": {"new": {"groupid": 3999}}}
    whole, wide = Person(cluster), Person(cluster)
    issue(cluster, whole.username, "cluster_diff", paths=["app"])
    issue(cluster, wide.username, "team", paths=["app"])
    assert whole.run("cluster_diff", definition=definition).check().output["changes"]
    whole.refusal("cluster_apply", definition={"name": "whole", "values": {"app/whole": 1}})
    for job in JOBS:
        wide.refusal(job, definition=definition | {"name": "wide"})


def test_a_permit_for_values_gains_no_definition(cluster):
    team = Team(cluster, may=["config_get", "config_set", "config_merge", "config_delete"])
    for job in JOBS:
        hint = team.ci.refusal(job, definition=team.definition(port=80))
        assert hint == f"your permit {team.permit} lacks {job} in `may`"


def test_a_definition_keeps_to_bytes_max(cluster):
    team = Team(cluster, bytes_max=1000)
    apply(team.ci, team.definition(text="x" * 500)).check()
    diff, applied = (team.ci.run(job, definition=team.definition(text="x" * 2000)) for job in JOBS)
    assert "bytes_max" in applied.description
    assert (diff.name, diff.description) == (applied.name, applied.description)


def test_a_refusal_for_a_path_names_the_closest_permit(cluster, team):
    reader = issue(cluster, team.holder, "config_get", paths=["app/common"])
    for path, permit in [("app/common/a", reader), ("app/elsewhere", team.permit)]:
        hint = team.ci.refusal("config_set", path=path, value=1)
        assert team.path in hint and hint.endswith(f"; the closest is permit {permit}")
