"""Undos of permits, ways back during a freeze, and what waiting and refused changes hold."""

import json

import pytest
import tiebeam

from lab.approvals import REFUSAL, Rule
from lab.cluster import wait_for
from lab.records import wait_for_record
from lab.servers import report
from teams.company import Person, Team
from values.layers import Layers


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


def freeze(cluster, name, **params):
    params = {"name": name, "for_s": 600} | params
    return cluster.client.exec("cluster_freeze_add", params, reason="the sale")


def apply(cluster, holder, version, path):
    permit = {"to": holder.username, "may": ["config_get"], "paths": [path]}
    values = {f"app/{holder.username}/version": version}
    definition = {"name": holder.username, "values": values, "permits": [permit]}
    return cluster.exec("cluster_apply", definition=definition, prune=True).check()


def permitted(holder):
    return [path for it in holder.run("permit_list").output for path in it["paths"]]


def test_an_undo_takes_a_permit_back_and_a_rollback_names_it(cluster):
    holder = Person(cluster)
    good, bad = apply(cluster, holder, 1, "app/own"), apply(cluster, holder, 2, "app")
    wait_for_record(cluster, bad.job_id)
    named = f"permits/{holder.username}"
    strict = cluster.cli("config", "rollback", good.revision, "--yes", "--strict", check=False)
    assert strict.returncode == 1 and named in strict.stderr
    assert named in cluster.cli("config", "rollback", good.revision, "--dry-run").stderr
    assert named in cluster.cli("config", "undo", bad.job_id, "--yes", "--strict").stdout
    assert permitted(holder) == ["app/own"]
    undo = cluster.output("config_log", limit=1)[0]
    cluster.cli("config", "rollback", good.revision, "--yes", "--strict")
    cluster.output("config_undo", revision=undo["revision"])
    assert permitted(holder) == ["app"]


def test_no_free_permit_exempts_the_undo_of_a_permit(make_cluster):
    holder = Person(cluster := make_cluster())
    both = {"to": holder.username, "may": ["config_get"], "paths": ["app"]}
    cluster.client.config_set("app/a", 1)
    bad = cluster.exec("cluster_apply", definition={"values": {"app/a": 2}, "permits": [both]})
    rule = Rule(cluster).turn_on()
    with rule.free_permit("config_undo", paths=["app"]):
        with pytest.raises(tiebeam.Forbidden, match=REFUSAL):
            cluster.output("config_undo", revision=bad.revision)
        rule.run("config_undo", revision=bad.revision)
    assert permitted(holder) == []


@pytest.mark.parametrize("way", ["undo", "revert", "rollback"])
def test_a_freeze_keeps_out_what_was_taken_back_before_it(cluster, way):
    team = Team(cluster)
    pool, port = f"{team.path}/pool", f"{team.path}/port"
    first = team.dana.config_set(team.path, {"pool": 1, "port": 1})
    bad = team.dana.config_set(pool, 999, **{"confirm_within_s": 600} if way == "revert" else {})
    params = {
        "undo": {"revision": bad.revision},
        "revert": {"job_id": bad.job_id},
        "rollback": {"revision": first.revision, "path": team.path},
    }
    back = cluster.exec(f"config_{way}", **params[way]).check()
    other = team.dana.config_set(port, 2)
    freeze(cluster, team.name, paths=[team.path])
    for declined in (
        team.dana.run("config_undo", revision=back.revision),
        cluster.exec("config_rollback", revision=bad.revision, path=team.path),
    ):
        assert declined.name == "DECLINED" and declined.output["freeze"] == team.name
    during = team.dana.run("config_undo", revision=other.revision).check()
    freeze(cluster, team.name, for_s=900)
    team.dana.run("config_undo", revision=during.revision).check()
    cluster.output("config_rollback", revision=first.revision, path=team.path)
    assert team.stored() == {"pool": 1, "port": 1}


def test_later_changes_hide_no_undo_from_a_freeze(cluster):
    team = Team(cluster)
    team.dana.config_set(f"{team.path}/port", 1)
    bad = team.dana.config_set(f"{team.path}/pool", 999)
    team.dana.run("config_undo", revision=bad.revision).check()
    team.dana.config_set(team.path, {"port": 2, "pool": 2})
    freeze(cluster, team.name, paths=[team.path])
    assert cluster.exec("config_rollback", revision=bad.revision, path=team.path).name == "DECLINED"


def test_a_second_try_of_a_change_is_taken_back_during_a_freeze(cluster):
    team = Team(cluster)
    team.dana.config_set(f"{team.path}/pool", 1)
    last = team.dana.config_set(f"{team.path}/pool", 999)
    for _ in range(2):
        last = team.dana.run("config_undo", revision=last.revision).check()
    freeze(cluster, team.name, paths=[team.path])
    team.dana.run("config_undo", revision=last.revision).check()
    assert team.stored() == {"pool": 1}


def test_an_undo_of_another_path_does_not_let_a_rolled_back_value_into_a_freeze(cluster):
    team, other = Team(cluster), Team(cluster)
    team.dana.config_set(f"{team.path}/pool", 1)
    good = other.dana.config_set(f"{other.path}/a", 1)
    other.dana.run("config_undo", revision=good.revision).check()
    team.dana.config_set(f"{team.path}/pool", 999)
    back = cluster.exec("config_rollback", revision=good.revision, path=team.path).check()
    freeze(cluster, team.name, paths=[team.path])
    assert cluster.exec("config_undo", revision=back.revision).name == "DECLINED"
    assert team.stored() == {"pool": 1}


def test_a_freeze_covers_the_defaults_that_a_server_reads(cluster):
    chat, far = Layers(cluster), Layers(cluster)
    cluster.output("permit_issue", to=chat.name, may=["config_get"], paths=[far.base])
    report(chat, "web1", paths=[chat.base, chat.prod, far.base])
    report(chat, "web2", paths=[chat.base, chat.staging])
    assert freeze(cluster, "only", paths=[chat.prod], only=True).output["paths"] == [chat.prod]
    cluster.client.config_set(f"{chat.base}/workers", 2)
    frozen = freeze(cluster, chat.name, paths=[chat.prod])
    assert frozen.output["paths"] == [chat.prod, chat.base] and far.base in str(frozen.warnings)
    assert cluster.exec("config_set", path=f"{chat.base}/workers", value=3).name == "DECLINED"
    for path in (chat.staging, far.base):
        cluster.client.config_set(f"{path}/workers", 3)


def test_a_scheduled_freeze_covers_the_defaults_that_a_template_reads(cluster):
    chat = Layers(cluster)
    files = {"/etc/never.conf": {"text": "text"}}
    cluster.output("template_set", name=chat.name, files=files, reads=chat.paths, auto=False)
    params = {"name": chat.name, "paths": [chat.prod], "for_s": 600}
    schedule = {"job": "cluster_freeze_add", "params": params, "cron": "* * * * * *"}
    cluster.output("schedule_add", schedule, name=chat.name)
    entry = f"freezes/{chat.name}/paths"
    paths = wait_for("the freeze", lambda: cluster.client.config_get(entry, default=None))
    cluster.output("schedule_remove", name=chat.name)
    assert paths == [chat.prod, chat.base]


def test_the_first_definition_and_schema_hold_up_no_other_team(make_cluster):
    cluster = make_cluster()
    shop, chat = Team(cluster), Team(cluster)
    first = shop.definition(port=1) | {"schemas": {shop.path: {"type": "object"}}}
    before = cluster.client.config_get("")
    alone = shop.ci.exec("cluster_apply", {"definition": first}, confirm_within_s=600)
    shop.ci.run("config_revert", job_id=alone.job_id).check()
    assert cluster.client.config_get("") == before
    waiting = shop.ci.exec("cluster_apply", {"definition": first}, confirm_within_s=600)
    chat.ci.run("cluster_apply", definition=chat.definition(port=2)).check()
    chat.dana.config_set(f"{chat.path}/password", "first", secret=True)
    assert not shop.ci.run("cluster_apply", definition=shop.definition(port=3)).ok
    shop.ci.run("config_revert", job_id=waiting.job_id).check()
    assert list(cluster.client.config_get("definitions")) == [chat.name]
    assert list(cluster.client.config_get("schemas")) == [f"{chat.path}/password"]


def test_a_refused_large_change_leaves_a_small_record(cluster):
    small, roomy = Team(cluster, bytes_max=1000), Team(cluster)
    value = {f"k{number}": "v" * 100 for number in range(1000)}
    for team, given, is_kept in [
        (small, value, False),
        (small, {"k": "v" * 2000}, True),
        (roomy, value, True),
    ]:
        result = team.ci.run("config_set", path=team.path, value=given)
        record = team.ci.info(wait_for_record(cluster, result.job_id))
        assert result.ok == (team is roomy)
        assert (record["parameters"]["value"] == given) == is_kept
        assert is_kept or len(json.dumps(record)) < 4000 < record["parameters"]["value"]["bytes"]
