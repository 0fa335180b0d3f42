"""`values`, its route, `config_change` and `tiebeam render` take several paths as one."""

import itertools
import json
import secrets

import pytest
import tiebeam

from lab.cluster import wait_for
from lab.folders import files_with
from lab.records import wait_for_record
from lab.render import Server
from lab.watchers import POLL_S, Service, digests, metrics, wait_for_watchers
from values.repeating import repeating

RIGHTS = ["config_get", "config_set", "config_delete"]
VAULT = {"properties": {"pw": {"secret": True}, "port": {}}, "additionalProperties": False}


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def admin(cluster):
    return cluster.client


@pytest.fixture
def service(cluster):
    with Service(cluster) as service:
        yield service


@pytest.fixture
def paths(service):
    """Three absent paths that the service may read."""
    return [f"{service.path}/{name}" for name in "abc"]


@pytest.fixture
def client(service):
    with service.client() as client:
        yield client


def values_of(answer):
    return {path: entry["value"] for path, entry in answer["paths"].items() if "value" in entry}


def refusal(cluster, client, kind, **params):
    """The text of a `config_change` that must fail and change nothing."""
    before = cluster.output("cluster_info")["revision"]
    with pytest.raises(kind) as caught:
        client.exec("config_change", params)
    assert cluster.output("cluster_info")["revision"] == before
    return str(caught.value)


def test_each_path_has_the_revision_that_a_change_expects(admin, client, paths):
    a, b, c = paths
    first, second = admin.config_set(a, {"port": 80}), admin.config_set(b, None)
    admin.config_set(c, 1)
    last = admin.config_delete(c)
    answer = client.values(paths, stale=True)
    assert (answer["revision"], answer["stale"]) == (last.revision, False)
    assert values_of(answer) == {a: {"port": 80}, b: None}
    for path, revision in {a: first.revision, b: second.revision, c: 0}.items():
        assert answer["paths"][path]["revision"] == revision
        admin.config_set(path, 2, expect_revision=revision)


def test_a_read_leaves_no_record(cluster, admin, service, client):
    service.set(1)
    client.values([service.path])
    service.get(service.path).raise_for_status()
    wait_for_record(cluster, service.set(2).job_id)
    assert not list(admin.job_history(user=service.name))


def test_a_watch_gets_only_the_values_that_differ(cluster, admin, service, client, paths):
    a, b, c = paths
    service.set({"a": 1, "b": 1, "c": 1})
    known = digests(client.values(paths))
    unchanged = client.values(paths, known, wait_s=0)
    assert (digests(unchanged), values_of(unchanged)) == (known, {})
    assert values_of(client.values(paths, {a: known[a]}, wait_s=POLL_S)) == {b: 1, c: 1}
    watcher = service.connect().values(POLL_S, paths=paths, known=known)
    wait_for_watchers(cluster, 1)
    admin.config_set(f"{a}2", 1)
    admin.config_change(set={b: 2}, delete=[c])
    answer = watcher.result()
    assert values_of(answer) == {b: 2}
    assert [digests(answer)[path] == known[path] for path in paths] == [True, False, False]
    assert answer["paths"][c]["revision"] == 0


def test_a_watch_tells_absent_from_null_and_1_from_a_float(cluster, service):
    of_events = []
    for value in (None, 1, 1.0, [1.0], [1]):
        watcher = service.connect().watch_values()
        wait_for_watchers(cluster, 1)
        service.set(value)
        assert repr(values_of(watcher.result())[service.path]) == repr(value)
        of_events.append(service.position("known"))
    assert of_events[1] == of_events[2]


def test_a_bad_or_forbidden_path_fails_the_call_and_is_named(service, client):
    for path in ("app/other", f"{service.path}2", service.parent, "users/admin"):
        with pytest.raises(tiebeam.Forbidden, match=f"{path}(?!/)"):
            client.values([service.path, path])
    with pytest.raises(tiebeam.InvalidArguments, match="app//bad"):
        client.values([service.path, "app//bad"])


def test_each_path_needs_a_permit_for_reading_and_any_such_permit_will_do(cluster, service, client):
    paths = [service.path, f"{service.path}/below", f"{service.path}2"]
    cluster.output("permit_issue", to=service.name, may=["config_set"], paths=[service.parent])
    with pytest.raises(tiebeam.Forbidden, match=paths[2]):
        client.values(paths)
    second = cluster.output("permit_issue", to=service.name, may=["config_get"], paths=paths[2:])
    assert list(client.values(paths)["paths"]) == paths
    cluster.output("permit_revoke", permit=second["permit"])
    with pytest.raises(tiebeam.Forbidden, match=paths[2]):
        client.values(paths)


def test_paths_that_overlap_cannot_multiply_an_answer(admin):
    nested = ["app/deep" + "/x" * depth for depth in range(25)]
    admin.config_set(nested[-1], {str(key): "v" * 50_000 for key in range(8)})
    with pytest.raises(tiebeam.TooLarge, match="lie below another one"):
        admin.values(nested)
    admin.config_delete(nested[0])


def test_bad_arguments_are_named(service):
    many = [f"{service.path}/{number}" for number in range(257)]
    assert len(service.connect().values(paths=many[1:]).result()["paths"]) == 256
    for query, word in [
        ({"paths": many}, "256"),
        ({"paths": service.path}, "paths"),
        ({"paths": [1]}, "paths"),
        ({"known": {service.path: 1}}, "known"),
        ({"stale": "yes"}, "stale"),
        ({"reveal": "yes"}, "reveal"),
        ({"raw": True}, "raw"),
    ]:
        error = service.connect().values(0, **query).reply()["error"]
        assert error["code"] == tiebeam.InvalidArguments.code and word in str(error), query


def test_a_secret_stays_a_hash_and_its_change_wakes(cluster, admin):
    with Service(cluster, reveal=True) as service:
        secret, path = secrets.token_hex(12), f"{service.path}/pw"
        cluster.output("config_schema_set", path=service.path, schema=VAULT)
        service.set({"pw": f"old {secret}"})
        watcher = service.connect().watch_values()
        wait_for_watchers(cluster, 1)
        service.set({"pw": f"new {secret}"})
        shown = admin.config_get(path)
        assert values_of(watcher.result()) == {service.path: {"pw": shown}}
        assert values_of(admin.values([path]))[path] == service.get(path).json() == shown
        assert secret not in str(shown) + service.get(f"{path}?raw").text


def test_config_update_keeps_a_secret_of_which_it_sees_only_the_hash(cluster, admin, service):
    cluster.output("config_schema_set", path=service.path, schema=VAULT)
    service.set({"pw": "swordfish", "port": 1})
    admin.config_update(service.path, lambda old: old | {"port": 2})
    assert admin.config_get(service.path, reveal=True) == {"pw": "swordfish", "port": 2}


def test_each_section_is_shown_as_config_get_shows_it(admin, service):
    paths = ["", *admin.config_get(""), "users/admin", f"users/{service.name}"]
    assert values_of(admin.values(paths)) == {path: admin.config_get(path) for path in paths}


def test_the_route(service):
    value = {"a b": 'say "é"', "none": None, "ratio": 1.0}
    service.set(value)
    whole = service.get(service.path)
    assert whole.headers["content-type"].startswith("application/json")
    assert repr(whole.json()) == repr(value)
    assert service.get(f"{service.path}/none").raise_for_status().json() is None
    assert service.get(f"{service.path}/a%20b?stale").json() == value["a b"]
    raw = service.get(f"{service.path}/a%20b?raw")
    assert raw.text == value["a b"] and raw.headers["content-type"].startswith("text/plain")
    for target, status in {
        f"{service.path}/absent": 404,
        service.parent: 403,
        "app/absent": 403,
        f"{service.path}?nonsense": 400,
    }.items():
        assert service.get(target).status_code == status, target


def test_config_update_repeats_after_a_conflict_also_at_a_deleted_path(admin, service):
    service.set(1)
    admin.config_delete(service.path)
    seen = []

    def add_one(value):
        seen.append(value)
        service.set(10)
        return (value or 0) + 1

    admin.config_update(service.path, add_one)
    assert (seen, admin.config_get(service.path)) == ([None, 10], 11)


@pytest.mark.parametrize("files", [5, pytest.param(1000, marks=pytest.mark.long)])
def test_a_rendered_file_has_the_values_of_one_revision(admin, service, tmp_path, files):
    server, numbers = Server(service, tmp_path), itertools.count()
    reads = [f"{service.path}/k{number}" for number in range(20)]
    server.write_template("{{ VALUE.k0 }} {{ VALUE.k9 }} {{ VALUE.k19 }}", reads=reads)

    def change():
        admin.config_change(set=dict.fromkeys(reads, next(numbers)))

    change()
    with server.watch() as watcher:
        with repeating([change], pause=0.01):
            for count in range(files):
                watcher.wait_for_log("changed:", count + 1)
        admin.config_change(set=dict.fromkeys(reads, "last"))
        watcher.wait_until("the last value", lambda: "last last last" in server.reloads())
    server.render()
    assert not [line for line in server.reloads() if len(set(line.split())) != 1]


def test_render_takes_one_place_for_150_paths(cluster, admin, service, tmp_path):
    server, names = Server(service, tmp_path), [f"k{number}" for number in range(150)]
    server.write_template(
        "{{ VALUE.k0 }}{{ VALUE.k149 }}", reads=[f"{service.path}/{name}" for name in names]
    )
    service.set(dict.fromkeys(names, 1))
    wait_for_watchers(cluster, 0)
    with server.watch() as watcher:
        watcher.wait_for_log("changed:")
        admin.config_set(f"{service.path}/k149", 2)
        watcher.wait_for_log("changed:", 2)
        assert wait_for("a watcher", lambda: metrics(cluster, cluster.nodes[0])["watchers"]) == 1
    assert server.reloads() == ["11", "12"]


def test_a_change_is_one_revision_and_one_undo(cluster, admin, service, paths):
    a, b, c = paths
    first = service.set({"a": 1.0, "c": 3}).revision
    words = ["set:", f"{{{a}: 2, {b}: null}}", "delete:", f"[{c}]", "expect:", f"{{{a}: {first}}}"]
    diff = json.loads(cluster.cli("--json", "config_change", *words).stdout)
    assert [each["path"] for each in diff] == paths
    answer = admin.values(paths)
    assert (answer["revision"], values_of(answer)) == (first + 1, {a: 2, b: None})
    assert admin.config_change(set={a: 2}, delete=[c]).revision is None
    cluster.output("config_undo", revision=first + 1)
    assert repr(admin.config_get(service.path)) == repr({"a": 1.0, "c": 3})


def test_a_conflict_names_each_path_that_differs(cluster, admin, service, paths):
    a, b, c = paths
    revision = service.set({"a": 1, "b": 1}).revision
    expect = {a: revision, b: 0, c: revision}
    text = refusal(cluster, admin, tiebeam.ConflictOutcome, set={a: 2}, expect=expect)
    assert [path in text for path in paths] == [False, True, True]


def test_a_bad_change_is_refused_as_a_whole(cluster, admin, paths):
    a, b, c = paths
    many = {f"{c}/{number}": 1 for number in range(128)}
    admin.config_change(set=many)
    for params, word in [
        ({"set": {a: {}, f"{a}-b": 1, f"{a}/x": 1}}, f"{a}/x"),
        ({"set": {a: 1, f"/{a}": 2}}, a),
        ({"set": {a: 1}, "delete": [a]}, a),
        ({"set": {f"{a}/x": 1}, "delete": [a]}, f"{a}/x"),
        ({"delete": [c, f"{c}/1"]}, f"{c}/1"),
        ({"set": {a: 1, "users/admin/x": 1}}, "users/admin/x"),
        ({"set": {a: 1}, "delete": ["schemas"]}, "schemas"),
        ({"set": {a: 1}, "expect": {"users/eve": 0}}, "users/eve"),
        ({"set": {a: 1, "app//bad": 1}}, "app//bad"),
        ({"set": {a: 1}, "expect": {b: -1}}, "expect"),
        ({"set": {a: 1}, "expect": {b: "new"}}, "expect"),
        ({"set": [a]}, "set"),
        ({"set": many, "delete": [a]}, "128"),
    ]:
        kinds = tiebeam.InvalidParameter, tiebeam.Forbidden
        assert word in refusal(cluster, admin, kinds, **params), params
    assert f"{c}/1" in refusal(cluster, admin, tiebeam.JobFailed, set={a: 1, f"{c}/1/x": 1})


def test_a_schema_sees_only_the_final_tree(cluster, admin, service, paths):
    a, b, c = paths
    schema = {"enum": [{"a": 1, "b": 1}, {"a": 2, "c": 2}]}
    cluster.output("config_schema_set", path=service.path, schema=schema)
    admin.config_change(set={a: 1, b: 1})
    assert "schema" in refusal(cluster, admin, tiebeam.JobFailed, set={a: 2, c: 2})
    admin.config_change(set={a: 2, c: 2}, delete=[b])


@pytest.mark.parametrize("lacking", RIGHTS)
def test_each_part_of_a_change_needs_its_right(cluster, lacking):
    team = Service(cluster, may=[right for right in RIGHTS if right != lacking])
    a, b, c = (f"{team.path}/{name}" for name in "abc")
    params = {"expect": {a: 0}, "set": {b: 1}, "delete": [c]}
    with team.client() as client:
        refusal(cluster, client, tiebeam.Forbidden, **params)
        del params[list(params)[RIGHTS.index(lacking)]]
        client.config_change(**params)


def test_one_permit_must_cover_all_paths(cluster, service, client):
    a, b, c = (f"{service.parent}/{name}" for name in "abc")
    for paths in ([a, b], [c]):
        cluster.output("permit_issue", to=service.name, may=RIGHTS, paths=paths)
    client.config_change(set={a: 1, b: 1})
    for path in (c, f"{b}2"):
        for more in ({"set": {a: 2, path: 2}}, {"delete": [path]}, {"expect": {path: 0}}):
            text = refusal(cluster, client, tiebeam.Forbidden, **{"set": {a: 2}} | more)
            assert "one permit" in text


def test_bytes_max_holds_for_the_final_tree(cluster, service, client, paths):
    (a, b, _), text = paths, "x" * 600
    cluster.output("permit_issue", to=service.name, may=RIGHTS, paths=paths, bytes_max=1000)
    assert "bytes_max" in refusal(cluster, client, tiebeam.Declined, set={a: text, b: text})
    client.config_change(set={a: text})
    client.config_change(set={b: text}, delete=[a])


def test_no_record_or_file_has_a_secret(cluster, admin, paths):
    (a, b, _), secret = paths, secrets.token_hex(12)
    cluster.output("config_schema_set", path=b, schema=VAULT)
    for values, expect, dry_run, outcome in [
        ({b: {"pw": secret}}, {}, True, "OK"),
        ({b: {"pw": secret}}, {a: 1}, False, "CONFLICT"),
        ({b: {"misspelt": secret}}, {a: 1}, False, "CONFLICT"),
        ({f"{b}/misspelt": secret}, {}, False, "DECLINED"),
        ({f"{b}/pw": secret}, {}, False, "OK"),
    ]:
        params = {"set": {a: 1} | values, "expect": expect}
        result = admin.exec("config_change", params, dry_run=dry_run, check=False)
        assert result.name == outcome, result
        assert secret not in str(admin.info(wait_for_record(cluster, result.job_id)))
    assert secret not in str(list(admin.history()))
    assert not files_with(cluster.nodes[0], secret)
    assert cluster.output("config_get", path=f"{b}/pw", reveal=True) == secret
    plain = admin.config_change(set={f"{b}/port": 80})
    assert admin.info(plain.job_id)["parameters"]["set"] == {f"{b}/port": 80}


def test_a_writer_cannot_test_a_guess_at_a_secret(cluster):
    team = Service(cluster, may=RIGHTS)
    cluster.output("config_schema_set", path=team.path, schema=VAULT)
    team.set({"pw": "right"})
    with team.client() as client:
        assert client.config_change(set={f"{team.path}/pw": "right"}).revision


def test_a_change_is_reverted_or_confirmed_as_a_whole(cluster, admin, service, paths):
    a, b, _ = paths
    service.set({"a": 1})
    params = {"set": {b: 2}, "delete": [a]}
    for job, value in {"config_revert": {"a": 1}, "config_confirm": {"b": 2}}.items():
        change = admin.exec("config_change", params, confirm_within_s=3600)
        cluster.output(job, job_id=change.job_id)
        assert admin.config_get(service.path) == value
