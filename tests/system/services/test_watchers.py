"""Calls of `events` that watch a path: by the digest of a value (`known`), or by a cursor."""

import contextlib
import json
import secrets
from concurrent.futures import ThreadPoolExecutor

import pytest
import tiebeam

from lab.cluster import PATIENCE
from lab.watchers import Service, wait_asleep

both_ways = pytest.mark.parametrize("key", ["known", "since"])


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(3)


@pytest.fixture
def service(cluster):
    with Service(cluster) as service:
        yield service
    # A watcher that hangs up gives its place back.
    wait_asleep(cluster, 0)


def sleeper(service, key):
    watcher = service.connect().watch(**service.position(key))
    wait_asleep(service.cluster, 1)
    return watcher


def test_the_value_comes_only_if_it_differs(service):
    watcher = service.connect()
    absent = watcher.watch(known="").entry()
    assert set(absent) == {"cursor", "digest", "value"} and absent["value"] is None
    service.set({"port": 1})
    first = watcher.watch(known=absent["digest"]).entry()
    assert first["value"] == {"port": 1}
    service.set({"port": 2})
    service.set({"port": 1})
    for seconds in (0, 0.1):
        same = watcher.watch(seconds, known=first["digest"]).entry()
        assert set(same) == {"cursor", "digest"} and same["digest"] == first["digest"]
    revision = service.set(3).revision
    assert watcher.watch(since=same["cursor"]).result()[0]["revision"] == revision


def test_bad_filters_and_foreign_paths_are_refused(service):
    watcher = service.connect()
    for bad in ({"known": ""}, {"path": service.path, "known": 1}):
        assert "known" in watcher.send("events", bad, 0).reply()["error"]["message"]
    for path in (service.parent, f"{service.path}2"):
        assert watcher.watch(path=path, known="").reply()["error"]["code"] == tiebeam.Forbidden.code


@both_ways
def test_only_a_change_of_the_value_wakes(cluster, service, key):
    admin, path, parent = cluster.client, service.path, service.parent
    first = service.set({"port": 0}).revision
    for change, value in [
        (lambda: service.set({"port": 1}), {"port": 1}),
        (lambda: admin.config_set(f"{path}/port", 2), {"port": 2}),
        (lambda: admin.config_merge(parent, {"web": {"port": 3}, "db": 0}), {"port": 3}),
        (lambda: admin.config_delete(parent), None),
        (lambda: admin.config_rollback(first), {"port": 0}),
        (lambda: admin.config_set(parent, "no map"), None),
    ]:
        watcher = sleeper(service, key)
        admin.config_merge(parent, {"web2": secrets.token_hex(4), "we": secrets.token_hex(4)})
        revision = change().revision
        if key == "known":
            assert watcher.entry()["value"] == value
        else:
            assert [event["revision"] for event in watcher.result()[:-1]] == [revision]


def test_changes_come_in_order(service):
    last = 60
    service.set(0)
    by_digest, by_cursor = service.position("known"), service.position("since")
    values, revisions = [0], []
    watcher = service.connect()
    with ThreadPoolExecutor() as pool:
        made = pool.submit(lambda: [service.set(n + 1).revision for n in range(last)])
        while values[-1] < last or len(revisions) < last:
            if values[-1] < last:
                entry = watcher.watch(**by_digest).entry()
                values.append(entry["value"])
                by_digest = {"known": entry["digest"]}
            if len(revisions) < last:
                *events, end = watcher.watch(**by_cursor).result()
                revisions += [event["revision"] for event in events]
                by_cursor = {"since": end["cursor"]}
    assert values == sorted(set(values))
    assert revisions == made.result()


@both_ways
def test_a_revoked_permit_ends_the_wait(cluster, service, key):
    watcher = sleeper(service, key)
    cluster.output("permit_revoke", permit=service.permit)
    assert watcher.reply()["error"]["code"] == tiebeam.Forbidden.code


@both_ways
@pytest.mark.parametrize("job", ["token_revoke", "user_modify"])
def test_an_ended_login_learns_of_no_later_change(cluster, service, key, job):
    watcher = sleeper(service, key)
    params = {"name": "web"} if job == "token_revoke" else {"login_enabled": False}
    cluster.output(job, params, username=service.name)
    service.set("later")
    with contextlib.suppress(ConnectionError):
        answer = watcher.http.getresponse().read()
        assert b"later" not in answer and b"revision" not in answer
    assert service.connect().watch(0).http.getresponse().status == 401


@pytest.mark.parametrize("below", ["", "/password"])
def test_a_secret_stays_hidden_and_its_change_wakes(cluster, below):
    with Service(cluster, reveal=True) as service:
        path, secret = service.path + below, secrets.token_hex(12)
        cluster.output("config_schema_set", path=path, schema={"secret": True})
        cluster.client.config_set(path, f"old {secret}")
        old = service.connect().watch(known="").entry()
        watcher = sleeper(service, "known")
        cluster.client.config_set(path, f"new {secret}")
        new = watcher.entry()
        assert new["value"] == cluster.client.config_get(service.path) != old["value"]
        assert secret not in json.dumps([old, new])


@pytest.mark.long
def test_a_user_with_1100_watchers_still_reads(cluster, service):
    service.set(1)
    position = service.position("since")
    batches = [service.connect().watch_in_batch(100, **position) for _ in range(11)]
    wait_asleep(cluster, 1100)
    for volatile in (True, False):
        read = {"params": {"path": service.path}, "volatile": volatile}
        assert service.connect().send("job_exec", "config_get", read).result()["result_output"] == 1
    revision = service.set(2).revision
    replies = [reply for batch in batches for reply in batch.reply()]
    assert [reply["result"][0]["revision"] for reply in replies] == [revision] * 1100


def test_config_watch_compares_with_the_value_that_it_is_given(cluster, service):
    """A digest that the client remembers from its last call must not stand for another value."""
    client = cluster.connect()
    service.set({"port": 1})
    for _ in range(2):
        value = client.config_watch(service.path, None, timeout=PATIENCE)
        assert value == {"port": 1}
    value["port"] = 2
    assert client.config_watch(service.path, value, timeout=PATIENCE) == {"port": 1}
    service.set(None)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(client.config_watch, service.path, None, timeout=PATIENCE)
        wait_asleep(cluster, 1)
        cluster.client.config_delete(service.path)
        service.set(3)
        assert waiting.result() == 3


def test_a_digest_holds_on_the_next_master(cluster, service):
    service.set({"port": 1})
    position = service.position("known")
    client, dead = cluster.connect(), cluster.master()
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(client.config_watch, service.path, {"port": 1}, timeout=PATIENCE)
        wait_asleep(cluster, 1)
        dead.kill9()
        unchanged = service.connect().watch(0, **position).entry()
        service.set({"port": 2})
        assert waiting.result() == {"port": 2}
    dead.start()
    assert "value" not in unchanged
