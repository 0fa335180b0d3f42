"""Imports with a password in clear or a hash in a secret's place."""

import base64
import json

import pytest

from lab.folders import files_with
from lab.records import wait_for_record
from lab.render import Server
from lab.templates import Template, open_cluster
from lab.watchers import Service
from values.vault import Vault, new_password, new_path, revealed, revision, shell_of

NOT_COPIED = "only the hash of a secret"
RENDERED = "the hash of a secret"
# WORD stands for a password.
HIDDEN = {
    "yaml": "db:\n  user: shop\n  password: WORD\n",
    "json": '{"db": {"user": "shop", "password": "WORD"}}',
    "properties": "mail.host=mx\nmail.password = WORD\n",
    "env": "export PORT=80\nexport API_TOKEN='WORD'\n",
    "db.password.0": "WORD",
    "DB_PASSWORD_PROD": "WORD",
    "API_TOKEN_STAGING": "WORD",
}
HARMLESS = {
    "yaml": "db:\n  password: ${DB_PASSWORD}\n  password_file: /etc/word\n# token: example\n",
    "motd": "Forgot your password: call us",
    "password_min_length": 8,
    "token": 3600,
    "STAGE_PROD": "on",
}


@pytest.fixture(scope="module")
def cluster():
    with open_cluster(1) as cluster:
        yield cluster


@pytest.fixture
def shell(cluster):
    return shell_of(cluster)


@pytest.fixture
def path():
    return new_path()


@pytest.fixture
def load(shell, path, tmp_path):
    """Imports a file's text, or a map as JSON, and returns what the command has printed."""

    def run(content, flags="--yes", name="values.json", to=path, **options):
        (tmp_path / name).write_text(content if isinstance(content, str) else json.dumps(content))
        return shell(f"config import {tmp_path / name} --path {to} {flags}", **options)

    return run


def warnings(said):
    return "\n".join(line for line in said.splitlines() if line.startswith("warning:"))


def store_hash(cluster, path, vault):
    """Puts a hash together from its parts, as an older release may have stored it whole."""
    shown = cluster.client.config_get(vault.secret)
    change = cluster.client.config_set(f"{path}/secret", shown["secret"], secret=False)
    assert cluster.client.config_get(path) == shown
    return change


def assert_in_no_file(cluster, word):
    wait_for_record(cluster, cluster.client.config_set(new_path(), 1).job_id)
    assert not files_with(cluster.nodes[0], word)


@pytest.mark.parametrize("key", HIDDEN)
def test_a_hidden_password_is_named_and_its_dry_run_leaves_nothing(cluster, load, path, key):
    password = new_password()
    values = {key: HIDDEN[key].replace("WORD", password)}
    said = load(values, "--dry-run", status=2)
    assert f"{path}/{key}" in said and password not in said and "tiebeam apply" not in said
    assert not warnings(load(values, "--yes --secret"))
    assert revealed(cluster, path) == values
    assert_in_no_file(cluster, password)


def test_an_export_of_consul_with_whole_files(cluster, load, path):
    password = new_password()
    files = {f"{key}/data": HIDDEN[key].replace("WORD", password) for key in ("yaml", "json")}
    rows = [
        {"key": key, "flags": 0, "value": base64.b64encode(text.encode()).decode()}
        for key, text in files.items()
    ]
    said = load(json.dumps(rows), "--format consul --dry-run", status=2)
    assert all(f"{path}/{key}" in said for key in files)
    assert_in_no_file(cluster, password)


def test_a_number_counts_as_a_password(shell, path):
    for key in ("password", "db_passwd"):
        assert f"{path}/{key}" in shell(f"config set {path}/{key} 12345678", status=2)


def test_a_dry_run_saves_a_plan_only_without_a_likely_secret(load):
    assert "tiebeam apply" in (said := load(HARMLESS, "--dry-run")) and not warnings(said)
    likely = {"DB_PASSWORD_PROD": "none-at-all"}
    assert "tiebeam apply" not in load(likely, "--dry-run --yes", status=2)
    assert "tiebeam apply" in load(likely, "--dry-run --plain")


def test_a_copied_hash_is_refused(cluster, shell, load, path):
    vault = Vault(cluster)
    shown, before = shell(f"config get {vault.path}"), revision(cluster)
    said = load(shown, name="copy.yaml", status=1)
    assert f"{path}/pw" in said and NOT_COPIED in said and "config move" in said
    assert revision(cluster) == before
    assert not warnings(load(shown, name="copy.yaml", to=vault.path))


def test_a_map_with_a_stored_hash_can_be_written_back(cluster, path):
    store_hash(cluster, f"{path}/pw", Vault(cluster))
    assert not cluster.client.config_update(path, lambda old: old | {"host": "db2"}).warnings


@pytest.mark.parametrize("way", ["change", "edit"])
def test_a_rename_by_hand_is_refused(cluster, shell, way):
    vault = Vault(cluster)
    if way == "edit":
        editor = "/bin/sed -i s/^pw:/word:/"
        said = shell(f"config edit {vault.path}", status=1, typed="n\n", EDITOR=editor)
    else:
        renamed = json.dumps({f"{vault.path}/word": cluster.client.config_get(vault.secret)})
        said = shell(f"config_change --set '{renamed}' --delete '[{vault.secret}]'", status=1)
    assert f"{vault.path}/word" in said and NOT_COPIED in said
    assert revealed(cluster, vault.path) == vault.first


def test_no_hash_reaches_a_servers_file(cluster, tmp_path):
    service = Service(cluster, reveal=True)
    vault, server = Vault(cluster, service.path), Server(service, tmp_path)
    store_hash(cluster, f"{vault.path}/copy", vault)
    server.write_template("{{ VALUE.pw }}")
    assert RENDERED not in server.render() and server.text() == vault.first["pw"]
    server.write_template("{{ VALUE.copy }}")
    assert f"{RENDERED} in place of {vault.path}/copy" in server.render(status=1)
    assert server.text() == vault.first["pw"]


def test_no_hash_reaches_a_nodes_file(cluster):
    site = Template(cluster, "copied")
    site.change({"pw": {}})
    site.install()
    before = site.text()
    ended = site.wait(store_hash(cluster, "app/copied/pw", Vault(cluster)))
    assert not ended.ok and f"{RENDERED} in place of app/copied/pw" in ended.description
    assert site.text() == before


def test_an_answer_reads_no_file_that_a_key_names(cluster, load, path, tmp_path, monkeypatch):
    content, values = new_password(), {"{< note}_password": "word"}
    (tmp_path / "note").write_text(content)
    monkeypatch.chdir(tmp_path)
    assert content not in load(values, "--dry-run", status=2) + load(values, "--yes --secret")
    assert revealed(cluster, path) == values != cluster.client.config_get(path)
    assert_in_no_file(cluster, content)
