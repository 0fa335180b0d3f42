"""Saved plans over the wire, and on the command line."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import tiebeam

from lab.browser import COMMANDS


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(3, settings=COMMANDS)


def plan(client, job, params, **options):
    dry_run = client.exec(job, params, dry_run=True, **options)
    assert dry_run.plan["plan"] == dry_run.job_id
    return dry_run.job_id


def test_a_call_that_does_not_fit_its_plan_gets_no_job(cluster):
    client = cluster.client
    other = cluster.user("other", "exaadm")
    saved = plan(client, "config_set", {"path": "app/fit", "value": 1})
    real = client.config_set("app/real", 1).job_id
    failed = client.exec("config_undo", {"revision": 9999}, dry_run=True, check=False).job_id
    for caller, job, params, options, error in [
        (client, "config_set", {}, {"plan": "11.999999"}, tiebeam.UnknownJobId),
        (client, "config_set", {}, {"plan": real}, tiebeam.UnknownJobId),
        (client, "config_undo", {}, {"plan": failed}, tiebeam.UnknownJobId),
        (other, "config_set", {}, {"plan": saved}, tiebeam.UnknownJobId),
        (client, "config_merge", {}, {"plan": saved}, tiebeam.Conflict),
        (client, "config_set", {"value": 2}, {"plan": saved}, tiebeam.Conflict),
        (client, "config_set", {}, {"plan": saved, "confirm_within_s": 9}, tiebeam.Conflict),
        (client, "config_set", {}, {"plan": saved, "dry_run": True}, tiebeam.InvalidParameter),
    ]:
        with pytest.raises(error) as raised:
            caller.exec(job, params, **options)
        assert raised.value.field == "plan"
    applied = client.exec("config_set", plan=saved, request_id="once")
    assert (client.config_get("app/fit"), applied.plan) == (1, {"plan": saved})
    assert client.exec("config_set", plan=saved, request_id="once").job_id == applied.job_id
    with pytest.raises(tiebeam.Conflict, match=f"used by job {applied.job_id}"):
        client.exec("config_set", plan=saved)


def test_of_many_callers_one_applies_the_plan(cluster):
    saved = plan(cluster.client, "command_run", {"argv": ["/bin/sh", "-c", "true"]})

    def apply(client):
        try:
            return client.exec("command_run", plan=saved).name
        except tiebeam.Conflict:
            return "refused"

    with ThreadPoolExecutor(4) as pool:
        results = pool.map(apply, [cluster.connect() for _ in range(4)])
    assert sorted(results) == ["OK", "refused", "refused", "refused"]


def test_a_secret_is_given_again_and_never_stored(cluster):
    secret = "canary-of-a-plan"
    saved = plan(cluster.client, "credential_set", {"name": "bmc", "user": "a", "secret": secret})
    with pytest.raises(tiebeam.InvalidParameter, match="secret"):
        cluster.client.exec("credential_set", plan=saved)
    with pytest.raises(tiebeam.Conflict):
        cluster.client.exec("credential_set", {"secret": "another"}, plan=saved)
    cluster.cli("apply", saved, "secret:", secret)
    assert cluster.client.config_get("credentials/bmc/user") == "a"
    for file in cluster.master().data.rglob("*"):
        assert not file.is_file() or secret.encode() not in file.read_bytes(), file


def test_the_plan_of_an_action_runs_nothing_and_outlives_its_master(cluster, tmp_path):
    trace = tmp_path / "trace"
    cluster.output("node_label", nid=12, set={"rack": "a"})
    argv = f'[/bin/sh, -c, "echo ran >>{trace}"]'
    shown = cluster.cli("plan", "command_run", "argv:", argv, "nodes:", "rack=a")
    assert "node 12" in shown.stdout and not trace.exists()
    master = cluster.master()
    master.kill9()
    cluster.master()
    master.start()
    cluster.cli(*shown.stderr.split("apply with: tiebeam ")[1].split())
    assert trace.read_text() == "ran\n"
    stale = cluster.cli("plan", "command_run", "argv:", argv, "nodes:", "rack=a").stderr.split()[-1]
    cluster.output("node_label", nid=13, set={"rack": "a"})
    ended = cluster.cli("apply", stale, check=False)
    assert ended.returncode == 1 and "node 13 would be affected too" in ended.stderr
    assert trace.read_text() == "ran\n"


@pytest.mark.parametrize(
    ("name", "job", "below", "value", "other", "outcome"),
    [
        ("leaf", "config_set", "/a/b", 1, "/a/c", "OK"),
        ("merge", "config_merge", "", {"a": 1, "b": {"c": 2}}, "/b/d", "OK"),
        ("same", "config_set", "/a", 1, "/a", "CONFLICT"),
        ("part", "config_merge", "", {"a": 1, "b": 2}, "/b", "CONFLICT"),
        ("whole", "config_set", "", {"a": 1}, "/b", "CONFLICT"),
    ],
)
def test_a_plan_does_not_bind_a_missing_parent(cluster, name, job, below, value, other, outcome):
    saved = plan(cluster.client, job, {"path": f"app/new-{name}{below}", "value": value})
    cluster.client.config_set(f"app/new-{name}{other}", 2)
    assert cluster.client.exec(job, plan=saved, check=False).name == outcome


def test_a_plan_binds_the_wiring_of_its_devices(cluster):
    cluster.output("device_set", devices="d1", address="planned.invalid")
    program = {"argv": ["/bin/sh", "-c", ":"], "on": "member", "acts": True}
    cluster.output("device_define", {"as": program}, what="program", name="nothing")
    profile = {"what": "profile", "name": "default", "as": {"ssh": {"port": 2222}}}
    for job, change, outcome in [
        ("device_set", {"devices": "d1", "address": "other.invalid"}, "CONFLICT"),
        ("device_set", {"devices": "d1", "bmc": {"address": "bmc.invalid"}}, "CONFLICT"),
        ("device_define", profile, "CONFLICT"),
        ("device_set", {"devices": "d1", "labels": {"rack": "a"}}, "OK"),
    ]:
        saved = plan(cluster.client, "device_run", {"devices": "d1", "program": "nothing"})
        cluster.output(job, change)
        applied = cluster.client.exec("device_run", plan=saved, check=False)
        assert applied.name == outcome, (change, applied.description)
