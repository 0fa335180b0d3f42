"""What the permits and jobs of release c3dd9765 allow after the upgrade."""

import pytest
import tiebeam

from lab.approvals import in_hours
from lab.cluster import program, wait_for
from teams.company import Person, Team, issue

pytestmark = [pytest.mark.long, pytest.mark.released, pytest.mark.older_release]
LEVEL = 23
MAY = ["config_get", "config_set", "config_undo"]


def upgrade(cluster, node):
    node.program = program("tiebeamd")
    node.restart()
    cluster.master()


def wait_for_new_level(cluster):
    wait_for("the new level", lambda: cluster.output("cluster_info")["feature_level"] > LEVEL)


@pytest.fixture
def old_cluster(make_cluster, level_23, monkeypatch):
    monkeypatch.setenv("TIEBEAM_BIN_DIR", str(level_23.parent))
    cluster = make_cluster()
    monkeypatch.undo()
    return cluster


def test_an_older_permit_gains_only_sight_and_a_revert(old_cluster):
    cluster, team = old_cluster, Team(old_cluster, may=MAY)
    port = f"{team.path}/port"
    old_job = team.ci.config_set(port, 1).job_id
    run = {"job": "config_get", "params": {"path": port}}
    team.ci.run("schedule_add", name="nightly", cron="@yearly", **run).check()
    upgrade(cluster, cluster.nodes[0])
    wait_for_new_level(cluster)

    waiting = team.ci.config_set(port, 2, confirm_within_s=3600).job_id
    deferred = team.ci.start("config_set", {"path": port, "value": 3}, not_before=in_hours(5))
    assert team.dana.listed_jobs() == {waiting, deferred} and not team.dana.sees(old_job)
    assert team.dana.listed_schedules() == {"nightly"}
    with pytest.raises(tiebeam.Forbidden):
        team.dana.cancel(deferred)
    assert not team.dana.run("config_confirm", job_id=waiting).ok
    assert not team.dana.run("schedule_pause", name="nightly").ok
    team.dana.refusal("cluster_apply", definition=team.definition(port=4))
    team.dana.run("config_revert", job_id=waiting).check()
    team.dana.refusal("user_create", username=f"{team.name}.cart", team=team.name)

    issue(cluster, team.holder, *MAY, paths=[team.path])
    team.dana.run("schedule_pause", name="nightly").check()


def test_an_ended_permit_stays_ended_and_the_others_outlast_their_issuer(old_cluster):
    cluster, holders = old_cluster, {}
    for name in ("early", "late"):
        holders[name] = Person(cluster)
        permit = {"to": holders[name].username, "may": ["cluster_diff"], "paths": ["app"]}
        cluster.user(name, "exaadm").exec("permit_issue", permit)
    cluster.output("user_modify", username="early", group="exausers")
    upgrade(cluster, cluster.nodes[0])
    wait_for_new_level(cluster)
    cluster.output("user_delete", username="late")
    definition = {"schedules": {"s": {"cron": "@yearly", "job": "lock_list"}}}
    holders["early"].refusal("cluster_diff", definition=definition)
    assert holders["late"].run("cluster_diff", definition=definition).check().output["changes"]
