"""Listed schedules and permits of an administrator who leaves."""

import pytest

from as_code.pipeline import DIFFERS, RARELY, token_environment, warnings

DEPLOY = {"deploy": {"userid": 3100, "group": "exausers"}}
READER = {"to": "deploy", "may": ["config_get"], "paths": ["app/web"]}
SCHEDULE = {"cron": RARELY, "job": "config_set", "params": {"path": "app/web", "value": 1}}
LISTED = {"users": DEPLOY, "schedules": {"nightly": SCHEDULE}, "permits": [READER]}


@pytest.fixture
def ann(pipeline, cluster):
    """Applies `LISTED` as the administrator ann."""
    pipeline.apply({"users": {"ann": {"userid": 3200, "group": "exaadm"}}})
    pipeline.apply(LISTED, environment=token_environment(cluster, "ann"))


def owners(pipeline):
    return [row["user"] for row in pipeline.read("schedule_list")]


@pytest.mark.usefixtures("ann")
def test_the_commit_that_removes_her_takes_over_her_schedule_and_keeps_her_permits(pipeline):
    definition = LISTED | {"users": pipeline.with_admin(DEPLOY)}
    said = pipeline.diff(definition, "--prune", status=DIFFERS) + pipeline.apply(None, "--prune")
    assert owners(pipeline) == ["admin"]
    assert [permit["by"] for permit in pipeline.read("permit_list")] == ["ann"]
    assert "which still work" in warnings(said) and "declined" not in warnings(said)
    assert pipeline.diff(None, "--prune") == ""


@pytest.mark.usefixtures("ann")
def test_her_unlisted_permits_stay_with_a_warning(pipeline):
    said = pipeline.apply({"users": pipeline.with_admin(DEPLOY)}, "--prune")
    assert "permits, which still work" in warnings(said)
    assert [permit["to"] for permit in pipeline.read("permit_list")] == ["deploy"]


@pytest.mark.usefixtures("ann")
@pytest.mark.parametrize("how", ["deleted", "demoted", "locked", "replaced"])
def test_a_schedule_that_cannot_run_is_a_difference(pipeline, cluster, how):
    changes = {"demoted": {"group": "exausers"}, "locked": {"login_enabled": False}}.get(how)
    cluster.output("user_modify" if changes else "user_delete", changes, username="ann")
    if how == "replaced":
        pipeline.apply({"users": {"ann": {"userid": 3201, "group": "exaadm"}}})
    assert "schedules/nightly" in pipeline.diff({"schedules": LISTED["schedules"]}, status=DIFFERS)
    pipeline.apply()
    assert owners(pipeline) == ["admin"]
    assert pipeline.diff() == ""


def test_a_token_takes_over_only_what_it_could_add(pipeline, cluster):
    schedule = {"cron": RARELY, "job": "token_create", "params": {"username": "admin", "name": "t"}}
    definition = {"schedules": {"mint": schedule}}
    cluster.user("ann", "exaadm").exec("cluster_apply", {"definition": definition})
    assert "nothing to change" in pipeline.apply(definition)
    cluster.output("user_delete", username="ann")
    assert "token cannot take it over" in warnings(pipeline.apply())
    assert owners(pipeline) == ["ann"]
    cluster.output("cluster_apply", definition=definition)
    assert owners(pipeline) == ["admin"]
