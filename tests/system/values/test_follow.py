"""One read has the values with their secrets, and Python's `follow_values` repeats it."""

import asyncio
import json
import re

import pytest
import tiebeam

from lab.cluster import PATIENCE, QUICK_ELECTIONS, wait_for
from lab.folders import CHECKOUT, files_with
from lab.records import wait_for_access_records, wait_for_record
from lab.render import Server, mark_secret
from lab.watchers import digests, wait_for_watchers
from network.clients import beside
from values.application import Application
from values.layers import Layers, production, take
from values.vault import mark, new_password


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def admin(cluster):
    return cluster.client


@pytest.fixture
def chat(cluster):
    return Layers(cluster, reveal=True)


@pytest.fixture
def client(chat):
    with chat.client() as client:
        yield client


@pytest.fixture
def cache(tmp_path):
    return tmp_path / "values"


def test_the_route_gives_a_secret_only_with_reveal(cluster, admin, chat):
    password = chat.add_secret()
    assert chat.get(f"{chat.secret}?reveal&raw").text == password
    assert chat.get(f"{chat.secret}?reveal").json() == password
    assert chat.get(f"{chat.prod}?reveal").json()["db"] == {"host": "db7", "password": password}
    assert chat.get(chat.secret).json() == admin.config_get(chat.secret) != password
    raw = chat.get(f"{chat.secret}?raw")
    assert raw.status_code == 400 and "reveal" in raw.text and "sha256" not in raw.text
    assert chat.get(f"{chat.prod}/absent?reveal").status_code == 404
    assert not files_with(cluster.nodes[0], password)


def test_values_has_each_secret_with_its_hash_and_none_outside_app(cluster, admin, chat, client):
    value = {"a/b~": {"user": "sam"}, "list": ["x"], "port": 1}
    mark(cluster, f"{chat.prod}/a~1b~0", f"{chat.prod}/list")
    admin.config_set(chat.prod, value)
    hidden, answer = admin.config_get(chat.prod), client.values(chat.paths, reveal=True)
    entry = answer["paths"][chat.prod]
    assert entry["value"] == value and "hashes" not in answer["paths"][chat.base]
    assert entry["hashes"] == {"/a~1b~0": hidden["a/b~"], "/list": hidden["list"]}
    # The node shares one answer among the watchers of a path.
    assert client.values(chat.paths)["paths"][chat.prod]["value"] == hidden
    assert "sam" not in str(client.values(chat.paths, digests(answer), reveal=True, wait_s=0))
    cluster.output("bucket_add", bucket_name="b", public=False, write_password="of-the-bucket")
    everything = str(admin.values([""], reveal=True))
    assert "'sam'" in everything and "of-the-bucket" not in everything


def test_a_secret_that_is_a_map_replaces_its_default_as_a_whole(cluster, admin, chat, client):
    mark_secret(cluster, f"{chat.prod}/db")
    admin.config_set(f"{chat.prod}/db", secret := {"user": "sam", "role": None})
    assert take(client.follow_values(chat.paths, reveal=True))["db"] == secret
    printed = cluster.cli("config", "get", *chat.paths, "--reveal").stdout
    assert "role: null" in printed and "localhost" not in printed


def test_a_permit_without_reveal_reads_all_but_secrets(cluster, admin, cache):
    chat = Layers(cluster)
    with chat.client() as client:
        stream = client.follow_values(chat.paths, reveal=True, cache=cache)
        assert take(stream) == production() and cache.exists()
        chat.add_secret()
        for refused in (stream, client.follow_values(chat.paths, reveal=True)):
            with pytest.raises(tiebeam.Forbidden, match=f"{chat.prod} has a secret"):
                take(refused)
        assert not cache.exists()
        hidden = production(password=admin.config_get(chat.secret))
        assert take(client.follow_values(chat.paths)) == hidden
    for path, status in {chat.secret: 403, chat.path: 403, chat.base: 200}.items():
        assert chat.get(f"{path}?reveal").status_code == status
    assert chat.get(f"{chat.prod}/db/host?reveal&raw").text == "db7"


def test_env_and_render_start_no_job_for_a_secret(cluster, admin, chat, tmp_path):
    app, password = Application(chat, tmp_path), chat.add_secret()
    app.paths = chat.paths
    assert app.start()["DB_PASSWORD"] == password
    app.write_template("{{ VALUE.prod.db.password }}")
    app.render()
    assert app.text() == password
    wait_for_record(cluster, admin.config_set(f"{chat.base}/workers", 9).job_id)
    assert not list(admin.job_history(user=chat.name))


@pytest.mark.long
def test_a_read_is_recorded_once_for_each_token_path_and_version(cluster, admin, chat, client):
    chat.add_secret()
    other = cluster.output("token_create", username=chat.name, name="other")["token"]
    for workers in range(3):
        admin.config_set(f"{chat.prod}/workers", workers)
        client.values(chat.paths, reveal=True)
        client.values([chat.path])
    admin.config_set(chat.secret, password := new_password())
    client.values(chat.paths, reveal=True)
    for token in (chat.token, other):
        chat.token = token
        assert chat.get(f"{chat.secret}?reveal&raw").text == password
    wait_for_access_records(cluster)
    records = [it for it in admin.history(user=chat.name) if it.get("audit") == "secret_read"]
    reads = sorted((it["object"], it["token"]) for it in records)
    assert reads == [(chat.prod, "web")] * 2 + [(chat.secret, "other"), (chat.secret, "web")]
    assert password not in str(records)


@pytest.mark.long
def test_a_read_is_recorded_for_each_of_many_addresses(cluster, chat):
    chat.add_secret()
    sources = [f"127.1.0.{number}" for number in range(1, 151)]
    for source in sources:
        with chat:
            line = chat.connect()
            line.http.source_address = (source, 0)
            line.values(paths=chat.paths, reveal=True).result()

    def reads():
        lines = cluster.cli("history", "export", "--by", chat.name).stdout.splitlines()
        records = [json.loads(line)["record"] for line in lines]
        records = [it for it in records if it.get("audit") == "secret_read"]
        return sorted((it["source"], it.get("object"), it.get("token")) for it in records)

    wait_for("the records", lambda: len(reads()) >= len(sources), pause=0.5)
    assert reads() == sorted((source, chat.prod, "web") for source in sources)


def test_only_a_change_of_the_merged_values_is_given(admin, chat, client):
    stream = client.follow_values(chat.paths)
    take(stream)["db"]["host"] = "changed by the service"
    waiting = beside(next, stream)
    admin.config_set(f"{chat.base}/db/host", "hidden by production")
    admin.config_set(f"{chat.base}/workers", 8.0)
    assert repr(sorted(waiting.result(PATIENCE).items())) == (
        "[('db', {'host': 'db7'}), ('workers', 8.0)]"
    )
    admin.config_delete(f"{chat.prod}/debug")
    assert take(stream) == production() | {"debug": True}


def test_the_loop_of_the_manual_and_its_like_in_asyncio(cluster, chat, cache):
    page = (CHECKOUT / "daemon/docs/environments.md").read_text()
    script = re.search(r"```python\n(.*?)```", page, re.S)[1].replace("app/chat", chat.path)
    script = script.replace("ca.crt", str(cluster.ca_file))
    script = script.replace("/var/lib/chat/values", str(cache))
    url, expected, seen = cluster.nodes[0].url, production(password=chat.add_secret()), []

    def reconfigure(settings):
        seen.append(settings)
        cluster.output("token_revoke", username=chat.name, name="web")

    async def first():
        async with tiebeam.AsyncClient(url, ca=cluster.ca_file, token=chat.token) as client:
            return await anext(client.follow_values(chat.paths, reveal=True))

    assert asyncio.run(asyncio.wait_for(first(), PATIENCE)) == expected
    names = {"tiebeam": tiebeam, "urls": [url], "token": chat.token, "reconfigure": reconfigure}
    with pytest.raises((tiebeam.LoginFailed, tiebeam.LoginRequired)):
        beside(exec, script, names).result(PATIENCE)
    names["client"].close()
    assert seen == [expected] and not cache.exists()


def test_a_missing_path_fails_the_first_read_and_later_gives_a_warning(admin, chat, client, caplog):
    with pytest.raises(tiebeam.InvalidParameter, match=f"nothing at {chat.path}/prdo"):
        take(client.follow_values([chat.base, f"{chat.path}/prdo"]))
    stream = client.follow_values(chat.paths)
    assert take(stream) == production()
    waiting = beside(next, stream)
    admin.config_delete(chat.prod)
    wait_for("the warning", lambda: f"nothing at {chat.prod}" in caplog.text)
    admin.config_set(f"{chat.base}/workers", 9)
    admin.config_set(chat.prod, {"db": {"host": "db8"}, "debug": None})
    assert waiting.result(PATIENCE) == {"workers": 9, "db": {"host": "db8"}}
    assert len(caplog.records) == 1


def test_a_watcher_ends_if_only_its_right_to_reveal_is_revoked(cluster, admin, chat, client, cache):
    cluster.output("permit_issue", to=chat.name, may=["config_get"], paths=[chat.path])
    server, password = Server(chat, cache.parent), chat.add_secret()
    server.write_template("{{ VALUE.prod.db.password }}")
    stream = client.follow_values(chat.paths, reveal=True, cache=cache)
    assert take(stream) == production(password=password)
    waiting = beside(next, stream)
    with server.watch() as watcher:
        watcher.wait_for_log("changed:")
        wait_for_watchers(cluster, 2)
        cluster.output("permit_revoke", permit=chat.permit)
        admin.config_set(chat.secret, new_password())
        assert isinstance(waiting.exception(PATIENCE), tiebeam.Forbidden)
        watcher.wait_for_log("reveal: true")
    assert server.text() == password and not cache.exists()


def test_python_and_env_start_from_one_cache_while_the_cluster_is_off(
    cluster, admin, chat, tmp_path, caplog
):
    app, password = Application(chat, tmp_path), chat.add_secret()
    app.paths, of_python = chat.paths, tmp_path / "python"
    variables = app.start("--cache", app.cache)
    with chat.client() as client:
        take(client.follow_values(chat.paths, reveal=True, cache=of_python))
    assert of_python.stat().st_mode & 0o777 == 0o600
    admin.config_set(chat.secret, newer := new_password())
    [node] = cluster.nodes
    node.kill9()
    with chat.client_of([node], timeout=1) as client:
        try:
            assert app.start("--cache", of_python, "--retry-for", "0") == variables
            stream = client.follow_values(chat.paths, reveal=True, cache=app.cache)
            assert take(stream) == production(password=password)
            assert f"the cache {app.cache} is used" in caplog.text
            waiting = beside(next, stream)
            assert password not in str(take(client.follow_values(chat.paths, cache=of_python)))
            wait_for("a warning", lambda: "the last values stay" in caplog.text)
        finally:
            node.start()
        assert waiting.result(PATIENCE) == production(password=newer)
    assert newer in app.cache.read_text() and password not in caplog.text


@pytest.mark.long
def test_python_refuses_a_cache_that_does_not_fit(cluster, chat, client, cache, caplog):
    chat.add_secret()
    take(client.follow_values(chat.paths, cache=cache))
    whole, [node] = cache.read_text(), cluster.nodes
    cases = {
        "lacks the secrets": (whole, 0o600, chat.paths),
        f"lacks {chat.staging}": (whole, 0o600, [chat.staging]),
        "damaged": (whole[:-9], 0o600, [chat.base]),
        "another user": (whole, 0o620, [chat.base]),
        "not a cache": ("a token", 0o600, [chat.base]),
    }
    node.kill9()
    try:
        for words, (text, mode, paths) in cases.items():
            cache.write_text(text)
            cache.chmod(mode)
            with chat.client_of([node], timeout=0.5) as own, pytest.raises(tiebeam.Unreachable):
                take(own.follow_values(paths, reveal=True, cache=cache))
            assert words in caplog.text
    finally:
        node.start()
    take(client.follow_values(chat.paths, cache=cache))
    assert cache.read_text() == "a token"


@pytest.mark.parametrize(
    ("changes", "kills"), [(50, 1), pytest.param(1000, 10, marks=pytest.mark.long)]
)
def test_a_password_comes_with_its_host_while_masters_die(make_cluster, changes, kills):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    chat, between = Layers(cluster, reveal=True), changes // kills
    mark(cluster, chat.secret)
    seen = {node: [] for node in cluster.nodes}

    def change(number):
        both = {f"{chat.base}/db/host": f"db{number}", chat.secret: f"for db{number}"}
        cluster.client.config_change(set=both)

    def watch(first):
        with chat.client_of(sorted(cluster.nodes, key=lambda node: node is not first)) as client:
            for settings in client.follow_values(chat.paths, reveal=True):
                host, password = settings["db"]["host"], settings["db"]["password"]
                assert password == f"for {host}"
                seen[first].append(int(host.removeprefix("db")))
                if seen[first][-1] == changes:
                    return

    def all_have(number):
        for watcher in filter(lambda it: it.done(), watchers):
            watcher.result()
        return all(numbers[-1:] == [number] for numbers in seen.values())

    cluster.client.config_delete(f"{chat.prod}/db")
    change(0)
    watchers = [beside(watch, node) for node in cluster.nodes]
    for done in range(0, changes, between):
        wait_for("the watchers", lambda done=done: all_have(done))
        master = cluster.master()
        for step in range(1, between + 1):
            if step == between // 2:
                death = beside(master.kill9)
            change(done + step)
        death.result(PATIENCE)
        wait_for("the watchers go on", lambda last=done + between: all_have(last))
        master.start()
    print(f"{changes} changes, {kills} kills, pairs seen: {[len(it) for it in seen.values()]}")
    assert all(numbers == sorted(set(numbers)) for numbers in seen.values())
    for node in cluster.nodes:
        assert chat.get(f"{chat.secret}?reveal&raw", node).text == f"for db{changes}"
