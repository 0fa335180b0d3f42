"""Several paths are merged, two are compared, and a change is promoted from one to another."""

import json
import shutil

import pytest
import yaml

from lab.render import Server
from values.application import Application
from values.layers import Layers, production
from values.vault import mark, new_password, revealed, revision, shell_of

PROMOTER = ["config_get", "config_set", "config_delete", "config_log"]


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def admin(cluster):
    return cluster.client


@pytest.fixture
def shell(cluster):
    return shell_of(cluster)


@pytest.fixture
def chat(cluster):
    return Layers(cluster)


def promotion(chat, change, flags="--yes"):
    return f"config promote {change} --from {chat.staging} --to {chat.prod} {flags}"


def refusal(cluster, shell, line, status=1):
    """The output of a command that must fail and change nothing."""
    before = revision(cluster)
    said = shell(line, status)
    assert revision(cluster) == before
    return said


def test_from_the_defaults_through_staging_to_production(cluster, admin):
    def lines(*words):
        return cluster.cli("config", *words).stdout.splitlines()

    base, staging, prod = "app/chat/base", "app/chat/staging", "app/chat/prod"
    admin.config_set(base, {"workers": 8, "db": {"host": "localhost"}})
    admin.config_change(set={f"{staging}/db/host": "db2", f"{prod}/db/host": "db7"})
    change = admin.config_set(f"{staging}/features/search", True).job_id
    assert [line.split() for line in lines("get", base, prod, "--origin")] == [
        ["db/host", "db7", prod],
        ["workers", "8", base],
    ]
    assert lines("diff", staging, prod) == ["~ db/host: db2 → db7", "- features/search: true"]
    promoted = lines("promote", change, "--from", staging, "--to", prod, "--yes")
    assert promoted == ['+ app/chat/prod/features: {"search":true}']
    assert lines("diff", staging, prod) == ["~ db/host: db2 → db7"]


def test_paths_merge_as_config_merge_does(cluster, admin, chat):
    base = {"map": {"a": 1, "b": 2}, "list": [1, 2], "word": {"a": 1}, "tree": 1, "gone": {"a": 1}}
    prod = {"map": {"b": None, "c": 1.0}, "list": [3], "word": "a", "tree": {"a": 1, "b": None}}
    prod |= {"gone": None, "never": None, "a/b": {}}
    chat.set({"base": base, "prod": prod, "staging": base})
    admin.config_merge(chat.staging, prod)
    expected = json.dumps(admin.config_get(chat.staging), sort_keys=True)
    with chat.client() as client:
        results = [next(client.follow_values(chat.paths))]
    for words in (["get"], ["get", "--stale"], ["export", "--format", "json"]):
        results.append(yaml.safe_load(cluster.cli("config", *words, *chat.paths).stdout))
    assert [json.dumps(it, sort_keys=True) for it in results] == [expected] * 4


def test_layers_are_read_at_an_old_revision_and_with_their_secrets(cluster, chat, shell):
    get, before = f"config get {chat.base} {chat.prod}", revision(cluster)
    password = chat.add_secret()
    assert yaml.safe_load(shell(f"{get} --revision {before}")) == production()
    assert yaml.safe_load(shell(f"{get} --reveal")) == production(password=password)
    assert password not in shell(get) + shell(f"{get} --origin")
    row = {"key": "db/password", "value": password, "from": chat.prod}
    assert row in json.loads(shell(f"{get} --origin --reveal -j"))
    export = ["config", "export", *chat.paths, "--format", "json"]
    assert json.loads(cluster.cli(*export).stdout) == production()
    assert json.loads(cluster.cli(*export, "--reveal").stdout) == production(password=password)


@pytest.mark.parametrize(
    "line",
    [
        "get {}",
        "get {} --origin",
        "get {} --reveal",
        "get {} --stale",
        "export {}",
        "env {} -- /bin/echo started",
        "diff {}",
    ],
)
def test_a_missing_path_is_an_error_that_names_it(cluster, chat, line):
    missing = f"{chat.path}/prdo"
    for paths in (f"{chat.base} {missing}", f"{missing} {chat.base}"):
        ended = cluster.cli("config", *line.format(paths).split(), check=False)
        assert (ended.returncode, ended.stdout) == (1, "") and missing in ended.stderr


def test_render_leaves_a_missing_path_undefined(cluster, tmp_path):
    chat = Layers(cluster, reveal=True)
    server, password = Server(chat, tmp_path), chat.add_secret()
    text = "{{ VALUE.prod.db.password }} {{ VALUE.site | default('none') }}"
    server.write_template(text, reads=[chat.prod, f"{chat.path}/site"])
    server.render()
    assert server.text() == f"{password} none"


def test_a_null_removes_a_variable_of_the_defaults(chat, tmp_path):
    app = Application(chat, tmp_path)
    app.paths = chat.paths
    base = {"DEBUG": 1, "db": {"host": "localhost", "port": 1}, "mail": {"host": "mx"}}
    chat.set({"base": base, "prod": {"DEBUG": None, "db": {"host": "db7"}, "mail": None}})
    assert app.start() == {"DB_HOST": "db7", "DB_PORT": "1"}


def test_a_setting_may_be_both_dotted_and_nested_if_the_values_are_equal(chat, tmp_path):
    app = Application(chat, tmp_path)
    chat.set({"server.port": 80, "server": {"port": 80}})
    assert app.start()["SERVER_PORT"] == "80"
    chat.set({"server.port": 80, "server": {"port": 81}})
    assert "both set SERVER_PORT" in app.refusal()
    chat.set({"SERVER_PORT": 82, "server": {"port": 81}})
    assert app.start() == {"SERVER_PORT": "82"}


def test_a_diff_compares_secrets_only_with_reveal(cluster, admin, chat, shell):
    mark(cluster, f"{chat.staging}/db/password")
    password, diff = chat.add_secret(), f"config diff {chat.staging} {chat.prod}"
    assert "+ db/password" in (said := shell(diff)) and password not in said
    admin.config_set(f"{chat.staging}/db/password", password)
    assert "~ db/password" not in (said := shell(diff)) and "secret at db/password" in said
    assert "password" not in shell(f"{diff} --reveal")
    admin.config_set(chat.secret, other := new_password())
    assert f"~ db/password: {password} → {other}" in shell(f"{diff} --reveal")


def test_a_diff_takes_two_paths_or_revisions(cluster, admin, chat, shell):
    last = admin.config_set(f"{chat.prod}/workers", 9).revision
    assert f"+ {chat.prod}/workers: 9" in shell(f"config diff {last - 1} {last}")
    for words in (chat.prod, f"{chat.prod} {last}", f"{last} --reveal"):
        assert "two paths" in shell(f"config diff {words}", 2)


def test_a_promotion_makes_one_change_again_and_is_undone_as_one(cluster, admin, chat, shell):
    staging = {"host": "db2", "pool": 1, "old": 1, "only": 1, "tree": {"a": 1}}
    prod = {"host": "db7", "pool": 5, "old": 2, "tree": {"a": 1, "own": 1}}
    chat.set({"staging": staging, "prod": prod})
    new = {"pool": 2.0, "debug": None, "a/b": [1]}
    change = admin.config_set(chat.staging, {"host": "db2"} | new)
    later = admin.config_set(f"{chat.staging}/pool", 3)
    assert f"{chat.staging}/pool" in refusal(cluster, shell, promotion(chat, change.job_id))
    line = promotion(chat, change.job_id, "--force")
    assert f"~ {chat.prod}/pool: 5 → 2.0" in shell(line, typed="y\n")
    assert admin.config_get(chat.prod) == {"host": "db7", "tree": {"own": 1}} | new
    assert f"promotes revision {change.revision} of" in shell(f"config log {chat.prod}")
    assert "nothing to change" in shell(promotion(chat, change.revision))
    assert revision(cluster) == later.revision + 1
    shell(f"config undo {later.revision + 1} --yes")
    assert admin.config_get(chat.prod) == prod


def test_a_piped_diff_shows_a_change_of_the_type(cluster, admin, chat):
    admin.config_set(path := f"{chat.staging}/level", 5)
    assert cluster.cli("config", "set", path, "5", "--string").stdout == f'~ {path}: 5 → "5"\n'
    assert cluster.cli("config", "set", path, "6", "--string").stdout == f"~ {path}: 5 → 6\n"


def test_a_promotion_asks_and_obeys_freezes(cluster, admin, chat, shell):
    change = admin.config_set(f"{chat.staging}/workers", 2).job_id
    shown = f"+ {chat.prod}/workers: 2"
    assert shown in shell(promotion(chat, change, ""), 1, typed="n\n")
    assert shown in shell(promotion(chat, change, "--dry-run"))
    freeze = {"name": "sale", "paths": [chat.prod], "for_s": 3600}
    admin.exec("cluster_freeze_add", freeze, reason="the sale")
    assert "sale" in shell(promotion(chat, change), 1)
    assert "workers" not in admin.config_get(chat.prod)


def test_a_change_outside_from_is_not_promoted(cluster, admin, chat, shell):
    inside = f"{chat.staging}/workers"
    for number, outside in enumerate([f"{chat.base}/workers", f"{chat.staging}2/workers"]):
        for paths in ([outside], [inside, outside]):
            change = admin.config_change(set=dict.fromkeys(paths, f"{number} {len(paths)}"))
            said = refusal(cluster, shell, promotion(chat, change.job_id))
            assert f"{outside}, which lies outside {chat.staging}" in said
    elsewhere = cluster.exec("user_modify", username=chat.name, login_enabled=False).check()
    for change in (elsewhere.job_id, 0, 1):
        assert f"nothing within {chat.staging}" in refusal(cluster, shell, promotion(chat, change))


def test_a_promotion_needs_a_target_of_its_own(cluster, admin, chat, shell):
    change = admin.config_set(f"{chat.staging}/workers", 2).job_id
    line = f"config promote {change} --yes --from {chat.staging} --to"
    assert f"{chat.path}/prdo" in refusal(cluster, shell, f"{line} {chat.path}/prdo")
    for target in (chat.path, chat.staging, f"{chat.staging}/db", "users/admin"):
        refusal(cluster, shell, f"{line} {target}", 2)


@pytest.mark.parametrize("marked", [["staging"], ["prod"], ["staging", "prod"]], ids=" and ".join)
def test_a_secret_is_never_promoted(cluster, admin, chat, shell, marked):
    mark(cluster, *(f"{chat.path}/{name}/seal" for name in marked))
    admin.config_set(f"{chat.prod}/seal", "of production")
    change = admin.config_merge(chat.staging, {"seal": "of staging", "workers": 2}).job_id
    said = refusal(cluster, shell, promotion(chat, change))
    assert f"never promoted: {chat.prod}/seal" in said and "--secrets=false" in said
    refusal(cluster, shell, promotion(chat, change, "--yes --secrets=true"), 2)
    assert f"left out: {chat.prod}/seal" in shell(promotion(chat, change, "--yes --secrets=false"))
    prod = revealed(cluster, chat.prod)
    assert (prod["seal"], prod["workers"]) == ("of production", 2)


def test_a_promoted_delete_takes_no_secret_with_it(cluster, admin, chat, shell):
    password = chat.add_secret()
    for change in (admin.config_delete(f"{chat.staging}/db"), admin.config_set(chat.staging, 1)):
        cluster.cli(*promotion(chat, change.job_id, "--yes --secrets=false").split())
        assert revealed(cluster, chat.secret) == password


def test_a_holders_diff_shows_the_last_change_of_their_paths(cluster, admin, chat, tmp_path):
    (token := tmp_path / "token").write_text(chat.token)
    line = ["--token-file", token, "config", "diff"]
    cluster.output("permit_issue", to=chat.name, may=["config_log"], paths=[chat.path])
    assert "job config_diff" in cluster.cli(*line, check=False).stderr
    compared = [chat.staging, chat.prod]
    cluster.output("permit_issue", to=chat.name, may=["config_diff"], paths=compared)
    admin.config_set(f"{chat.prod}/workers", 1)
    admin.config_set(f"{chat.staging}/workers", 2)
    admin.config_set(other := f"{chat.base}/workers", 3)
    assert cluster.cli(*line).stdout == f"+ {chat.staging}/workers: 2\n"
    assert cluster.cli("config", "diff").stdout == f"~ {other}: 8 → 3\n"


def test_the_secrets_that_a_restore_has_dropped_are_one_change(make_cluster, tiebeamd, tmp_path):
    cluster = make_cluster()
    [node], chat, token = cluster.nodes, Layers(cluster), tmp_path / "token"
    may = ["config_log", "config_diff"]
    cluster.output("permit_issue", to=chat.name, may=may, paths=[chat.path])
    chat.add_secret()
    tiebeamd("backup", "--data", node.data, "--to", tmp_path / "backup", "--without-secrets")
    node.kill9()
    shutil.rmtree(node.data)
    tiebeamd("restore", "--from", tmp_path / "backup", "--without-secrets", node=node)
    node.start()
    cluster.client = cluster.connect()
    restored = cluster.output("config_log", path=chat.path)[0]["revision"]
    line = ["config", "promote", restored, "--from", chat.prod, "--to", chat.staging, "--yes"]
    assert "a secret is never promoted" in cluster.cli(*line, check=False).stderr
    token.write_text(cluster.output("token_create", username=chat.name, name="new")["token"])
    shown = cluster.cli("--token-file", token, "config", "diff").stdout
    assert shown.startswith(f"- {chat.secret}: ") and shown.count("\n") == 1


def test_a_holder_promotes_only_within_the_permit(cluster, admin, chat, shell, tmp_path):
    (token := tmp_path / "token").write_text(chat.token)
    admin.config_set(f"{chat.prod}/old", 1)
    admin.config_set(f"{chat.staging}/old", 1)
    # The job is the administrator's, so the holder cannot see it.
    change = admin.config_merge(chat.staging, {"workers": 2, "old": None})
    by_revision = f"--token-file {token} {promotion(chat, change.revision)}"
    assert "config_log" in refusal(cluster, shell, by_revision, 3)
    line = f"--token-file {token} {promotion(chat, change.job_id)}"
    cluster.output("permit_issue", to=chat.name, may=PROMOTER, paths=[chat.staging])
    assert f"covers only {chat.staging}" in refusal(cluster, shell, line, 3)
    cluster.output("permit_issue", to=chat.name, may=PROMOTER, paths=[chat.prod])
    shell(line)
    assert admin.config_get(chat.prod) == {"db": {"host": "db7"}, "debug": None, "workers": 2}
    both = admin.config_change(set={f"{chat.staging}/a": 1, f"{chat.prod}/b": 1}).job_id
    assert "outside" in refusal(cluster, shell, f"--token-file {token} {promotion(chat, both)}")
