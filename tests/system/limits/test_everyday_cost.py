"""Everyday commands leave, lock and fetch only what they touch."""

import hashlib
import json

import pytest
import tiebeam

from lab.records import wait_for_record
from lab.seeds import dice

LARGE = {f"k{number:03}": f"{number:0100}" for number in range(400)}


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = make_module_cluster()
    cluster.client.config_set("app", {"large": LARGE, "web": {"port": 80, "tls": {"on": True}}})
    return cluster


def record(cluster, job):
    return cluster.client.call("job_info", [wait_for_record(cluster, job)])


def test_the_record_of_a_large_read_has_only_its_size_and_digest(cluster):
    read = cluster.client.exec("config_get", {"path": "app/large"})
    assert read.output == LARGE
    stored = record(cluster, read.job_id)
    text = json.dumps(LARGE, separators=(",", ":")).encode()
    facts = f"{len(text)} bytes, sha256:{hashlib.sha256(text).hexdigest()}"
    assert stored["request"]["headers"]["tiebeam-output"] == facts
    assert (stored["user"], stored["parameters"]) == ("admin", {"path": "app/large"})
    assert "k399" not in json.dumps(stored)
    with pytest.raises(tiebeam.RpcError, match="is not kept"):
        cluster.client.call("job_result", [read.job_id])


def test_a_repeated_large_read_runs_again(cluster):
    call = ["config_get", {"params": {"path": "app/large"}, "request_id": "twice"}]
    answers = [cluster.client.call("job_exec", call) for _ in range(2)]
    assert [answer["result_output"] for answer in answers] == [LARGE, LARGE]


def test_a_small_read_and_a_started_one_stay_whole(cluster):
    call = ["config_get", {"params": {"path": "app/web/port"}, "request_id": "small"}]
    [small] = {cluster.client.call("job_exec", call)["result_jobid"] for _ in range(2)}
    started = cluster.client.call("job_start", ["config_get", {"params": {"path": "app/large"}}])
    for job, output in [(small, 80), (started, LARGE)]:
        wait_for_record(cluster, job)
        assert cluster.client.call("job_result", [job])["result_output"] == output


def test_a_depth_empties_the_maps_below_it(cluster):
    assert cluster.output("config_get", path="app", depth=1) == {"large": {}, "web": {}}
    assert cluster.output("config_get", path="app/web/tls", depth=1) == {"on": True}
    assert cluster.output("config_get", path="app", depth=2)["web"]["tls"] == {}
    assert cluster.cli("config", "keys", "app/web").stdout.split() == [
        "app/web/port",
        "app/web/tls/",
    ]


def test_a_merge_locks_only_its_keys_if_they_exist(cluster):
    def locks(patch, **more):
        merged = cluster.client.exec("config_merge", {"path": "app", "value": patch, **more})
        return record(cluster, merged.job_id)["scheduling"]["locks"]

    assert locks({"web": {"port": 81}}) == ["write app/web"]
    params = {"path": "app", "value": {"web": {"port": 82}}}
    preview = cluster.client.call("job_exec", ["config_merge", {"params": params, "dry_run": True}])
    revision = preview["result_plan"]["path_revision"]
    assert locks(params["value"], expect_revision=revision) == ["write app"]
    assert locks({"web": {"port": 83}, "new": 1}) == ["write app"]
    cluster.client.config_delete("app/new")


def test_the_log_of_a_path_is_whole_among_the_changes_of_others(make_cluster):
    cluster = make_cluster()
    changes = [
        ("app", {"web": {"port": 1}}),
        ("app/web/port", 2),
        ("app/web", {"port": 3} | dict.fromkeys(LARGE, 0)),
        ("app/web/port", 4),
    ]
    revisions = []
    for path, value in changes:
        revisions.insert(0, cluster.client.config_set(path, value).revision)
        # These fill several blocks of the history.
        for number in range(6):
            last = cluster.client.config_set("app/other", f"{number}" * 30_000)
    wait_for_record(cluster, last.job_id)
    cluster.nodes[0].restart()
    log = cluster.output("config_log", path="app/web/port")
    assert [entry["revision"] for entry in log] == revisions


def test_old_values_of_a_path_are_those_of_the_whole_configuration(make_cluster):
    cluster, generator = make_cluster(), dice()
    paths = ["app/a", "app/a/b", "app/a/b/c", "app/a/bb", "app/d", "app/d/e"]
    revisions = [cluster.client.config_set("app/a", {"b": {"c": 0}}).revision]
    for number in range(60):
        path = generator.choice(paths)
        value = generator.choice([number, float(number), {"b": {"c": number}}, {"e": []}, None])
        change = ("config_delete", {}) if value is None else ("config_set", {"value": value})
        revisions.append(cluster.exec(change[0], change[1], path=path).revision)

    def old(revision, **path):
        params = {"revision": revision, **path}
        return cluster.client.exec("config_get", params, volatile=True, check=False).output

    for revision in filter(None, revisions):
        whole = old(revision)
        for path in paths:
            expected = whole
            for name in path.split("/"):
                expected = expected.get(name) if isinstance(expected, dict) else None
            assert repr(old(revision, path=path)) == repr(expected), (path, revision)
    cluster.output("config_rollback", revision=revisions[0], path="app/a")
    assert cluster.client.config_get("app/a") == {"b": {"c": 0}}


def test_an_old_undo_still_sees_a_later_change_of_its_whole_entry(cluster):
    cluster.user("bob", "exaadm")
    demoted = cluster.exec("user_modify", username="bob", group="exausers").check().revision
    cluster.output("user_passwd", username="bob", password="another password")
    for number in range(12):
        cluster.client.config_set("app/busy", number)
    assert cluster.exec("config_undo", revision=demoted).name == "CONFLICT"
