"""Two teams on three nodes share one plug-in that deploys."""

import json
import re

import pytest
import tiebeam

from lab.answers import wait_for_answer
from lab.approvals import Rule, assert_refused, in_hours
from lab.plugins import install, open_cluster
from lab.records import wait_for_record
from teams.company import Person, Team, add_group, issue

PARAMS = [
    {"name": "service"},
    {"name": "env"},
    {"name": "replicas", "type": "int", "default": 1},
    {"name": "zone", "optional": True},
    {"name": "key", "secret": True, "optional": True},
]
DEPLOY = {
    "kind": "act",
    "once": True,
    "locks": [],
    "params": PARAMS,
    "run": ["deploy", "{service}", "{env}"],
    "script": 'echo "$1 is on $2"; test "$2" != broken',
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with open_cluster(tmp_path_factory.mktemp("c")) as cluster:
        add_group(cluster, "ops")
        install(cluster, "ship", deploy=DEPLOY, restart=DEPLOY | {"groups": ["ops", "monitor"]})
        yield cluster


def allow(team, **limits):
    return issue(team.cluster, team.holder, "ship_deploy", where={"service": team.name} | limits)


def call(team, env="dev", **more):
    return {"service": team.name, "env": env} | more


def test_two_teams_work_without_an_administrator(cluster, tmp_path):
    shop, chat = (Team(cluster, name, may=()) for name in ("shop", "chat"))
    for team in (shop, chat):
        cluster.cli("permit", "issue", team.holder, "--paths", team.path, "--may", "team")
        where = f"{{service: {team.name}, env: [dev, staging]}}"
        cluster.cli("permit", "issue", team.holder, "--may", "ship_deploy", "--where", where)
    permit = shop.dana.exec("permit_list").output[1]
    assert permit["where"] == {"service": ["shop"], "env": ["dev", "staging"]}

    def commit(team, flags="", **values):
        (folder := tmp_path / team.name).mkdir(exist_ok=True)
        (folder / "values.yaml").write_text(json.dumps(team.definition(**values)))
        assert team.path in team.dana.shell(f"cluster diff {folder}/ --prune", status=7)
        return team.ci.shell(f"cluster apply {folder}/ --prune --yes {flags}")

    commit(chat, port=1)
    commit(shop, port=80, pool=5)
    job = re.search(r"confirm (\d+\.\d+)", commit(shop, "--confirm-within 2h", port=81))[1]
    assert shop.stored() == {"port": 81}
    assert job in shop.dana.shell("status") and job not in chat.dana.shell("status")
    chat.dana.shell(f"revert {job}", status=1)
    cluster.output("master_change")
    shop.dana.shell(f"revert {job}")
    assert (shop.stored(), chat.stored()) == ({"port": 80, "pool": 5}, {"port": 1})
    commit(shop, port=82)
    assert shop.stored() == {"port": 82}

    assert "shop is on staging" in shop.dana.shell("ship deploy shop staging")
    refusal = shop.dana.shell("ship deploy chat dev", status=3)
    assert f"your permit {permit['permit']} allows ship_deploy only with service: shop" in refusal
    assert "env: dev or staging" in shop.dana.shell("ship deploy shop prod", status=3)
    assert "chat is on dev" in chat.dana.shell("ship deploy chat dev")


def test_only_present_members_run_see_and_cancel_a_deploy(cluster, team, other):
    allow(team)
    allow(other)
    former = Person(cluster, team.name)
    failed = wait_for_record(cluster, team.ci.run("ship_deploy", **call(team, "broken")).job_id)
    deferred = team.ci.start("ship_deploy", call(team), not_before=in_hours(5))
    former.set_groups()
    for person in (other.dana, former):
        person.refusal("ship_deploy", **call(team))
        assert not person.sees(failed) and not person.listed_jobs()
        with pytest.raises(tiebeam.UnknownJobId):
            person.cancel(deferred)
    assert f"{team.name} is on broken" in team.dana.shell(f"show {failed}", status=0)
    wait_for_answer(team.dana, failed, "ship_deploy", "failed")
    assert team.dana.cancel(deferred) == "cancelled"


def test_a_call_must_give_each_limited_parameter(team):
    permit = allow(team, replicas=[2, 3])
    # The default is 1.
    for more in ({}, {"replicas": 4}):
        hint = team.ci.refusal("ship_deploy", **call(team, **more))
        assert hint == f"your permit {permit} allows ship_deploy only with replicas: 2 or 3"
    team.ci.run("ship_deploy", **call(team, replicas=2)).check()
    hint = team.ci.refusal("ship_restart", **call(team, replicas=2))
    assert hint == f"your permit {permit} lacks ship_restart in `may`"


def test_an_optional_parameter_that_is_limited_cannot_be_left_out(team):
    allow(team, zone="east")
    assert "zone: east" in team.ci.refusal("ship_deploy", **call(team))
    team.ci.exec("ship_deploy", call(team, zone="east"))


def test_two_permits_do_not_add_up(team):
    allow(team, env="dev", replicas=1)
    closest = allow(team, env="prod", replicas=2)
    team.ci.refusal("ship_deploy", **call(team, "prod", replicas=1))
    assert f"permit {closest} " in team.ci.refusal("ship_deploy", **call(team, "prod", replicas=3))


@pytest.mark.parametrize(
    ("params", "words"),
    [
        ({"where": {"servce": "a"}}, "service"),
        ({"where": {"key": "a"}}, "secret"),
        ({"where": {"env": []}}, "a value"),
        ({"where": {"env": {"a": 1}}}, "a value"),
        ({"paths": ["app/a"]}, "paths"),
        ({"may": ["ship_deploy", "config_get"]}, "another permit"),
        ({"may": ["config_get"], "paths": ["app/a"], "where": {"path": "app/a"}}, "where"),
    ],
)
def test_a_wrong_permit_is_refused(cluster, params, words):
    with pytest.raises(tiebeam.InvalidParameter, match=words):
        cluster.client.exec("permit_issue", {"to": "group:ops", "may": ["ship_deploy"]} | params)


def test_the_groups_of_a_job_give_only_sight(cluster, team):
    ci, dana = Person(cluster, "ops"), Person(cluster, "ops")
    deferred = ci.start("ship_restart", call(team), not_before=in_hours(5))
    schedule = {"name": "restart", "cron": "@yearly", "job": "ship_restart", "params": call(team)}
    ci.exec("schedule_add", schedule)
    assert dana.sees(deferred) and dana.listed_schedules() == {"restart"}
    with pytest.raises(tiebeam.Forbidden):
        dana.cancel(deferred)
    assert dana.run("schedule_pause", name="restart").name == "DECLINED"
    built_in = Person(cluster, "monitor").exec("ship_restart", call(team)).job_id
    assert not dana.sees(built_in) and not Person(cluster, "monitor").sees(built_in)
    assert not dana.sees(Person(cluster, "ops", "exaadm").exec("ship_restart", call(team)).job_id)


def test_a_definition_lists_a_permit_with_where(cluster, team):
    permit = {"to": team.holder, "may": ["ship_deploy"], "where": {"service": team.name}}
    definition = {"name": f"rights-of-{team.name}", "permits": [permit]}
    cluster.output("cluster_apply", definition=definition)
    team.ci.exec("ship_deploy", call(team))
    assert cluster.output("cluster_diff", definition=definition, prune=True)["changes"] == []
    cluster.output("cluster_apply", definition=definition | {"permits": []}, prune=True)
    team.ci.refusal("ship_deploy", **call(team))


def test_staging_is_free_and_production_needs_an_approval(cluster, team):
    allow(team, env="prod")
    rule = Rule(cluster).turn_on()
    try:
        staging = call(team, "staging")
        rule.run("permit_issue", to=team.holder, may=["ship_deploy"], where=staging, free=True)
        team.ci.exec("ship_deploy", staging)
        assert_refused(team.ci, "ship_deploy", call(team, "prod"))
        rule.run("ship_deploy", call(team, "prod"), by=team.ci)
    finally:
        rule.turn_off()
