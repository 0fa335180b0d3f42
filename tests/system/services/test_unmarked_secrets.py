"""Secrets that nobody marked, that lose their schema, or that were marked too late."""

import json

import pytest
import tiebeam

LEAKED = "typed-in-clear"
MARKED = {"properties": {"password": {"secret": True}, "port": {}}, "additionalProperties": False}


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


def test_a_likely_secret_is_refused_unless_a_schema_decides(cluster):
    value = {f"n{number}": {"api_key": LEAKED} for number in range(7)} | {"host": "h"}
    params = {"path": "app/keys", "value": value}
    for options in ({"dry_run": True}, {}):
        with pytest.raises(tiebeam.InvalidParameter) as caught:
            cluster.client.exec("config_merge", params, **options)
        assert caught.value.paths == [f"app/keys/n{number}/api_key" for number in range(7)]
        assert LEAKED not in str(caught.value)
    for is_secret in (True, False):
        schema = {"properties": {"token": {"secret": is_secret}}}
        cluster.output("config_schema_set", path=f"app/{is_secret}", schema=schema)
        assert not cluster.client.config_set(f"app/{is_secret}/token", "t").warnings


@pytest.mark.parametrize("way", ["delete", "replace", "undo"])
def test_a_mark_outlasts_its_schema(cluster, way):
    path = f"app/{way}"
    marked = cluster.exec("config_schema_set", path=path, schema=MARKED).revision
    job, params = {
        "delete": ("config_schema_set", {"path": path, "schema": None}),
        "replace": ("config_schema_set", {"path": path, "schema": {"type": "object"}}),
        "undo": ("config_undo", {"revision": marked}),
    }[way]
    cluster.output(job, params)
    cluster.client.config_set(path, {"password": LEAKED, "forbidden_before": 1})
    assert list(cluster.client.config_get(f"{path}/password")) == ["secret"]


def test_a_value_that_fails_a_schema_with_secrets_is_in_no_record(cluster):
    cluster.output("config_schema_set", path="app/typo", schema=MARKED)
    for job, path, value in [
        ("config_set", "app/typo/pasword", LEAKED),
        ("config_set", "app/typo", {"pasword": LEAKED}),
        ("config_merge", "app", {"typo": {"pasword": LEAKED}}),
    ]:
        ended = cluster.exec(job, path=path, value=value)
        assert ended.name == "DECLINED"
        assert LEAKED not in str(cluster.client.call("job_info", [ended.job_id]))
    valid = cluster.client.config_set("app/typo/port", "plain", dry_run=True)
    assert cluster.client.call("job_info", [valid.job_id])["parameters"]["value"] == "plain"


def test_a_holder_without_reveal_reads_no_old_clear_value(cluster):
    old = {"password": LEAKED, "port": 1}
    first = cluster.client.config_set("app/old", old, plain=["app/old/password"]).revision
    deleted = cluster.exec("config_delete", path="app/old/password").revision
    cluster.output("config_schema_set", path="app/old", schema=MARKED)
    reads = [
        ("config_get", {"path": "app/old", "revision": first}),
        ("config_get", {"path": "app/old/password", "revision": first}),
        ("config_diff", {"from": first}),
        ("config_diff", {"from": first - 1, "to": first}),
        ("config_log", {"path": "app/old", "values": True}),
        ("config_log", {"path": "app/old", "details": True}),
    ]
    may = [f"config_{job}" for job in ("get", "diff", "log", "blame", "undo")]
    for name, group in [("trusted", "exausers"), ("reader", "auditor"), ("blind", "exausers")]:
        holder = cluster.user(name, group)
        cluster.output("permit_issue", to=name, may=may, paths="app/old", reveal=name == "trusted")
        for read in reads:
            assert (LEAKED in json.dumps(holder.exec(*read).output)) == (name != "blind"), read
    assert holder.exec(*reads[0]).output == {"password": {"secret": "withheld"}, "port": 1}
    assert LEAKED not in str(holder.exec("config_blame", {"path": "app/old"}).output)
    assert LEAKED not in str(holder.exec("config_undo", {"revision": deleted}, dry_run=True).plan)


def test_a_revert_encrypts_a_value_whose_path_was_marked_meanwhile(cluster):
    cluster.client.config_set("app/late/password", LEAKED, secret=False)
    params = {"path": "app/late/password"}
    change = cluster.client.exec("config_delete", params, confirm_within_s=3600)
    cluster.output("config_schema_set", path="app/late", schema=MARKED)
    assert LEAKED not in str(cluster.output("config_revert", job_id=change.job_id))
    assert cluster.client.config_get("app/late/password", reveal=True) == LEAKED
    unmark = {"path": "app/late", "schema": {"properties": {"password": {"secret": False}}}}
    change = cluster.client.exec("config_schema_set", unmark, confirm_within_s=3600)
    cluster.client.config_set("app/late/password", LEAKED)
    assert cluster.client.config_get("app/late/password") == LEAKED
    cluster.output("config_revert", job_id=change.job_id)
    assert LEAKED not in str(cluster.client.config_get("app/late"))


def test_secrets_that_cannot_fit_are_refused_before_each_is_checked(cluster):
    schema = {"additionalProperties": {"secret": True, "type": "string"}}
    cluster.output("config_schema_set", path="app/many", schema=schema)
    ended = cluster.exec("config_set", path="app/many", value=dict.fromkeys(range(70_000), 1))
    assert "8 MiB" in ended.description and "schema" not in ended.description
