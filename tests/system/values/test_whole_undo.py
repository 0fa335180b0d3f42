"""Below `app`, an undo or a rollback restores every value and secret, or changes nothing."""

import json

import pytest

from as_code.pipeline import token_environment
from lab.shell import Shell
from lab.watchers import Service
from values.vault import Vault, new_password, new_path, revealed, revision

WAYS = {"undo": "undo {change}", "rollback": "rollback {before} {path}", "all": "rollback {before}"}
MISTAKES = {
    "import": "import {file} --path {path} --yes",
    "deleted_map": "delete {path} --yes",
    "mistyped": "set {path}/pw second",
}
SECOND = {"host": "db2", "pw": "second"}


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = make_module_cluster()
    cluster.client.login()
    return cluster


@pytest.fixture(scope="module")
def shell(cluster):
    return Shell(token_environment(cluster))


@pytest.fixture
def admin(cluster):
    return cluster.client


@pytest.fixture
def vault(cluster):
    return Vault(cluster)


@pytest.fixture(params=WAYS)
def back(request, shell):
    """Takes back the revision `change` of a path, which no other change of a value has followed."""

    def run(path, change, flags="", **options):
        way = WAYS[request.param].format(path=path, change=change, before=change - 1)
        return shell(f"config {way} {flags} --yes", **options)

    return run


def is_encrypted(cluster, key):
    shown = cluster.client.config_get(key)
    return isinstance(shown, dict) and list(shown) == ["secret"]


@pytest.mark.parametrize("mistake", MISTAKES)
def test_secrets_return_without_a_flag(cluster, shell, vault, back, mistake, tmp_path):
    (file := tmp_path / "new.json").write_text(json.dumps(SECOND))
    said = shell(f"config {MISTAKES[mistake].format(file=file, path=vault.path)}")
    said += back(vault.path, revision(cluster))
    assert "warning" not in said and vault.first["pw"] not in said
    assert revealed(cluster, vault.path) == vault.first and is_encrypted(cluster, vault.secret)


def test_a_rollback_finds_each_of_several_old_secrets(cluster, admin, shell, vault):
    words = {revision(cluster): vault.first["pw"]}
    for word in ("second", "third", "fourth"):
        words[admin.config_set(vault.secret, word).revision] = word
    admin.config_delete(vault.path)
    for number, word in words.items():
        said = shell(f"config rollback {number} {vault.path}", typed="y\n")
        assert "sha256:" in said.partition("Roll back?")[0]
        assert revealed(cluster, vault.path) == {"host": "db1", "pw": word}


@pytest.mark.parametrize("value", [SECOND, {"host": "db2"}], ids=["replaced", "deleted"])
def test_secrets_false_keeps_the_present_secrets(cluster, admin, vault, back, value):
    change = admin.config_set(vault.path, value, remove_secrets=True)
    back(vault.path, change.revision, "--secrets=false")
    assert revealed(cluster, vault.path) == value | {"host": "db1"}


def test_a_forgotten_secret_fails_the_job_and_nothing_changes(cluster, shell, vault, back):
    assert "warning" not in shell(f"config set {vault.path} '{json.dumps(SECOND)}' --forget-old")
    change = revision(cluster)
    said = back(vault.path, change, status=1)
    assert f"not kept any more: {vault.secret}" in said and "--secrets=false" in said
    assert revision(cluster) == change
    back(vault.path, change, "--secrets=false")
    assert revealed(cluster, vault.path) == SECOND | {"host": "db1"}


def test_forget_old_drops_all_old_secrets_of_its_path_and_no_others(cluster, admin, shell, vault):
    other = Vault(cluster, f"{vault.path}0")
    first = revision(cluster)
    second = admin.config_change(set={vault.secret: "second", other.secret: "second"}).revision
    shell(f"config set {vault.secret} third --secret --forget-old")
    third = revision(cluster)
    for line in (f"rollback {first}", f"rollback {second} {vault.path}", "undo last"):
        said = shell(f"config {line} --yes", status=1)
        assert f"not kept any more: {vault.secret}." in said and revision(cluster) == third
    shell(f"config rollback {first} {other.path} --yes")
    assert revealed(cluster, other.path) == other.first
    admin.config_set(vault.secret, "fourth")
    shell("config undo last --yes")
    assert revealed(cluster, vault.secret) == "third"


def test_forget_old_works_after_the_new_secret_is_set(cluster, admin, shell, vault):
    change = admin.config_set(vault.secret, "second").revision
    line = f"config set {vault.secret} second --secret --forget-old"
    shell(f"{line} --dry-run")
    shell(f"config undo {change} --dry-run")
    shell(line)
    assert "not kept any more" in shell(f"config rollback {change - 1} --yes", status=1)


def test_forget_old_reaches_the_path_from_which_a_secret_was_moved(cluster, shell, vault):
    before, target = revision(cluster), new_path()
    shell(f"config move {vault.path} {target} --yes")
    shell(f"config set {target}/pw second --forget-old")
    assert "not kept any more" in shell(f"config rollback {before} {vault.path} --yes", status=1)


def test_a_holder_without_config_set_undoes_only_the_other_values(cluster, admin):
    team = Service(cluster, may=["config_undo"])
    vault = Vault(cluster, team.path)
    params = {"revision": admin.config_set(vault.path, SECOND).revision}
    with team.client() as client:
        ended = client.exec("config_undo", params, check=False)
        assert ended.name == "DECLINED" and "--secrets=false" in ended.description
        assert revealed(cluster, vault.path) == SECOND
        client.exec("config_undo", params | {"secrets": False})
    assert revealed(cluster, vault.path) == SECOND | {"host": "db1"}


@pytest.mark.parametrize("old", [{"host": "db1"}, {"host": "db1", "dsn": "open"}], ids=str)
def test_the_marks_of_a_revision_stay_and_encrypt_what_returns(cluster, admin, back, old):
    path = new_path()
    key, token = f"{path}/dsn", f"{path}/page_token"
    admin.config_set(path, old)
    new = {"host": "db2", "dsn": "second", "page_token": "page-1"}
    said = back(path, admin.config_set(path, new, secrets=[key], plain=[token]).revision)
    assert "warning" not in said and revealed(cluster, path) == old
    if "dsn" in old:
        assert is_encrypted(cluster, key)
        admin.config_delete(key)
    admin.config_merge(path, new, plain=[token])
    assert is_encrypted(cluster, key) and admin.config_get(token) == "page-1"


def test_a_revert_keeps_the_mark_and_encrypts_what_returns(cluster, admin):
    key = f"{new_path()}/dsn"
    admin.config_set(key, "open")
    change = admin.config_set(key, new_password(), secret=True, confirm_within_s=600)
    assert not cluster.exec("config_revert", job_id=change.job_id).check().warnings
    assert revealed(cluster, key) == "open" and is_encrypted(cluster, key)
    admin.config_delete(key)
    admin.config_set(key, "third")
    assert is_encrypted(cluster, key)


def test_later_marks_are_no_conflict(cluster, admin):
    path = new_path()
    admin.config_set(path, {"host": "db1"})
    cluster.output("config_schema_set", path=path, schema={"type": "object"})
    change = admin.config_set(f"{path}/dsn", "first", secret=True)
    admin.config_set(f"{path}/seal", "second", secret=True)
    cluster.output("config_undo", revision=change.revision, strict=True)
    assert revealed(cluster, path) == {"host": "db1", "seal": "second"}


def test_an_undo_brings_back_a_secret_that_fails_a_later_schema(cluster, admin, vault):
    change = admin.config_set(vault.secret, "live_123")
    cluster.output("config_schema_set", path=vault.secret, schema={"pattern": "^live_"})
    cluster.output("config_undo", revision=change.revision)
    assert revealed(cluster, vault.path) == vault.first


def test_last_passes_over_freezes(cluster, admin, shell, vault):
    change = admin.config_set(vault.path, SECOND).revision
    for name in ("incident", "other"):
        shell(f"cluster freeze add {name} --for 2h --paths {vault.path} --reason down")
    shell("cluster freeze remove other --reason mistake")
    assert f"the last change is revision {change}" in shell("config undo last --yes")
    assert revealed(cluster, vault.path) == vault.first
    assert "incident" in shell(f"config set {vault.path}/host db3", status=1)
    shell("cluster freeze remove incident --reason over")


@pytest.mark.parametrize("way", ["revision", "question"])
def test_last_with_yes_is_refused_for_a_colleagues_change(cluster, admin, shell, way):
    colleague, own = Service(cluster, may=["config_set"]), new_path()
    colleague.set(1)
    admin.config_set(own, 1)
    with colleague.client() as client:
        change = client.config_set(colleague.path, 2).revision
    said = shell("config undo last --yes", status=1)
    assert colleague.name in said and f"give {change} in place of `last`" in said
    assert revision(cluster) == change
    if way == "revision":
        shell(f"config undo {change} --yes")
    else:
        assert colleague.name in shell("config undo last", typed="y\n")
    assert admin.config_get(colleague.path) == admin.config_get(own) == 1


@pytest.mark.parametrize(
    ("line", "flags"),
    [
        ("cluster freeze add sale --for 2h --paths {0} --reason sale", ""),
        ("feed set log --as lines --to file", ""),
        ("config schema set {0} --secrets {0}/dsn", ""),
        ("config set {0}/pw second", "--secrets=false"),
    ],
    ids=["freeze", "feed", "mark", "secret"],
)
def test_an_undo_that_restores_nothing_fails(cluster, shell, vault, line, flags):
    earlier = revision(cluster)
    shell(line.format(vault.path))
    change = revision(cluster)
    said = shell(f"config undo {change} {flags} --yes", status=1)
    assert "restores nothing" in said and f"can be undone is {earlier}" in said
    assert revision(cluster) == change
