"""`config undo` brings back what a change has replaced, and nothing else reaches it."""

import json
import shutil

import pytest
import tiebeam

from forensics.commands import save_bundle
from lab.approvals import Rule, assert_refused
from lab.cluster import wait_for
from lab.folders import files_with
from lab.receiver import Receiver
from lab.records import wait_for_record
from lab.restore import back_up
from lab.watchers import Service
from values.vault import (
    Vault,
    mark,
    new_password,
    new_path,
    old_secrets,
    revealed,
    revision,
    shell_of,
)

# The key under which State stores a ciphertext.
SEALED = "$sealed"
LOSSES = {
    "map": "config set {path} '{{host: db2}}' --yes",
    "map_with_password": "config set {path} '{{host: db2, pw: other}}'",
    "import": "config import {file} --path {path} --yes",
    "rollback": "config rollback {before} {path} --yes",
    "delete": "config delete {path} --yes",
    "delete_of_secret": "config delete {path}/pw --yes",
    "change": "config_change --set '{{{path}/host: db2}}' --delete '[{path}/pw]'",
}


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(3)


@pytest.fixture
def admin(cluster):
    return cluster.client


@pytest.fixture
def shell(cluster):
    return shell_of(cluster)


@pytest.fixture
def vault(cluster):
    return Vault(cluster)


@pytest.fixture(params=LOSSES)
def loss(request, shell, vault, tmp_path):
    """What a change has printed that took the vault's secret away."""
    file = tmp_path / "new.yaml"
    file.write_text("{host: db2, pw: other}")
    return shell(LOSSES[request.param].format(file=file, **vars(vault)))


def undo(cluster, change, by=None):
    return (by or cluster.client).exec("config_undo", {"revision": change.revision}, check=False)


def assert_not_kept(cluster, change, vault):
    before = revision(cluster)
    ended = undo(cluster, change)
    assert ended.name == "FAILED" and f"not kept any more: {vault.secret}" in ended.description
    assert "--secrets=false" in ended.description
    assert revision(cluster) == before


def test_one_undo_brings_all_back(cluster, shell, vault, loss):
    said = shell("config undo last --strict --yes")
    assert "warning" not in said + loss and vault.first["pw"] not in said + loss
    assert revealed(cluster, vault.path) == vault.first


@pytest.mark.parametrize("flag", ["", "--secrets", "--secrets=false"])
def test_a_map_returns_if_a_text_has_replaced_it(cluster, shell, vault, flag):
    cluster.client.config_set(vault.path, "off", remove_secrets=True)
    shell(f"config undo last {flag} --yes")
    expected = {"host": "db1"} if flag == "--secrets=false" else vault.first
    assert revealed(cluster, vault.path) == expected


def test_a_change_that_names_its_secret_or_keeps_it_does_not_warn(cluster, shell, vault, tmp_path):
    file = tmp_path / "same.json"
    for values in (vault.first, vault.first | {"host": "db2"}):
        file.write_text(json.dumps(values))
        assert "warning" not in shell(f"config import {file} --path {vault.path}", typed="y\n")
    assert not cluster.client.config_set(vault.path, vault.first).warnings
    assert "warning" not in shell(f"config set {vault.secret} other")
    shell("config undo last --yes")
    assert revealed(cluster, vault.path) == vault.first


@pytest.mark.parametrize("value", [{"host": "db2"}, {"host": "db2", "pw": "second"}])
def test_a_later_secret_is_a_conflict(cluster, admin, vault, value):
    change = admin.config_set(vault.path, value, remove_secrets=True)
    admin.config_set(vault.secret, "third")
    ended = undo(cluster, change)
    assert ended.name == "CONFLICT" and vault.secret in ended.description
    assert revealed(cluster, vault.path) == {"host": "db2", "pw": "third"}


def test_later_keys_stay_and_the_undo_can_be_undone(cluster, admin, vault):
    change = admin.config_set(vault.secret, "second")
    admin.config_set(f"{vault.path}/port", 80)
    undone = undo(cluster, change).check()
    assert revealed(cluster, vault.path) == vault.first | {"port": 80}
    undo(cluster, undone).check()
    assert revealed(cluster, vault.secret) == "second"


def test_the_type_of_a_number_comes_back_with_the_secret(cluster, admin, vault):
    ratio = f"{vault.path}/ratio"
    admin.config_set(ratio, 1.0)
    undo(cluster, admin.config_change(set={ratio: 1, vault.secret: "second"})).check()
    assert repr(admin.config_get(ratio)) == "1.0"


def test_no_read_reaches_a_kept_secret(cluster, admin, shell, vault, tmp_path):
    old = revision(cluster)
    with Receiver() as receiver:
        cluster.output("feed_set", name="all", to=receiver.url, what={"kinds": ["modify"]})
        change = admin.config_set(vault.path, {"host": "db2"}, remove_secrets=True)
        reveal = ["config", "get", vault.secret, "--reveal"]
        reads = [cluster.cli(*reveal, *more, check=False) for more in ([], ["--revision", old])]
        assert reads[0].returncode == 1
        shown = [read.stdout + read.stderr for read in reads]
        shown += [str(revealed(cluster, "app")), str(admin.config_get(""))]
        params = {"revision": change.revision}
        shown.append(str(admin.exec("config_undo", params, dry_run=True).plan))
        undone = undo(cluster, change).check()
        receiver.about(wait_for_record(cluster, undone.job_id))
        cluster.output("feed_remove", name="all")
    shown += [str(undone.output), str(receiver.taken()), str(list(admin.history()))]
    shown += [str(cluster.output("config_log", path=vault.path, values=True))]
    shown += [str(cluster.output("config_diff", {"from": old, "to": change.revision}))]
    shown.append(bundle := str(save_bundle(cluster, tmp_path / "bundle")))
    assert change.job_id in bundle
    assert not [text for text in shown if vault.first["pw"] in text or SEALED in text]
    assert not [file for node in cluster.nodes for file in files_with(node, vault.first["pw"])]
    assert revealed(cluster, vault.path) == vault.first


def test_a_permit_needs_config_set_where_the_secret_was(cluster, admin):
    team = Service(cluster, may=["config_undo"])
    vault = Vault(cluster, team.path)
    change = admin.config_set(vault.path, {"host": "db2"}, remove_secrets=True)
    with team.client() as client:
        for path in ("host", "pw"):
            ended = undo(cluster, change, by=client)
            assert ended.name == "DECLINED" and "config_set" in ended.description
            assert revision(cluster) == change.revision
            permit = {"may": ["config_set"], "paths": [f"{vault.path}/{path}"]}
            cluster.output("permit_issue", permit, to=team.name)
        undo(cluster, change, by=client).check()
    assert revealed(cluster, vault.path) == vault.first


def test_a_copy_of_a_hash_does_not_become_the_secret(cluster):
    verbs = ["get", "set", "delete", "log", "undo"]
    team = Service(cluster, may=[f"config_{verb}" for verb in verbs])
    vault, public = Vault(cluster, f"{team.path}/db"), f"{team.path}/pub"
    cluster.output("permit_issue", to=team.name, may=["config_get"], paths=[public], reveal=True)
    with team.client() as client:
        shown = client.config_get(vault.secret)
        with pytest.raises(tiebeam.JobFailed, match="only the hash"):
            client.config_set(public, {"stays": 1, "x": shown})
        client.config_set(public, {"stays": 1})
        # A hash can still be put together from its parts.
        client.config_set(f"{public}/x/secret", shown["secret"], secret=False)
        assert client.config_get(f"{public}/x") == shown
        change = client.config_change(delete=[f"{public}/x", vault.secret])
        undo(cluster, change, by=client)
        assert vault.first["pw"] not in str(client.config_get(public, reveal=True))


def test_an_old_secret_is_exempt_only_where_a_new_one_is(cluster, admin, vault):
    change = admin.config_set(vault.path, {"host": "db2"}, remove_secrets=True)
    params = {"revision": change.revision}
    rule = Rule(cluster).turn_on()
    try:
        with rule.free_permit("config_undo", paths=[vault.path]):
            assert_refused(admin, "config_undo", params)
            assert_refused(admin, "config_undo", params | {"secrets": True})
            admin.exec("config_undo", params | {"secrets": False})
        assert revealed(cluster, vault.path) == {"host": "db1"}
        with rule.free_permit("config_undo", "config_set", paths=[vault.path]):
            admin.config_set(f"{vault.path}/host", "db2")
            admin.exec("config_undo", params)
    finally:
        rule.turn_off()
    assert revealed(cluster, vault.path) == vault.first


def test_a_new_key_drops_kept_secrets_and_old_ciphertexts_are_named(cluster, admin, vault):
    change = admin.config_set(vault.path, {"host": "db2"}, remove_secrets=True)
    stays, moved = Vault(cluster), new_path()
    mark(cluster, moved)
    cluster.output("cluster_key_rotate")
    assert_not_kept(cluster, change, vault)
    cluster.output("config_undo", revision=change.revision, secrets=False)
    assert revealed(cluster, vault.path) == {"host": "db1"}

    def assert_named(result, path):
        [warning] = (line for line in result.check().warnings if "old_secrets" in line)
        assert path in warning and path in old_secrets(cluster)
        assert revealed(cluster, path) == stays.first["pw"]

    replaced = admin.config_set(stays.secret, new_password())
    assert stays.secret not in old_secrets(cluster)
    assert_named(undo(cluster, replaced), stays.secret)
    move = cluster.exec("config_move", {"from": stays.secret, "to": moved})
    assert_named(move, moved)
    assert_named(cluster.exec("config_undo", revision=move.revision), stays.secret)
    assert moved not in old_secrets(cluster)


def test_they_outlast_their_master_and_a_restart_of_all_nodes(cluster, admin):
    vaults = [Vault(cluster), Vault(cluster)]
    changes = [admin.config_delete(vault.path) for vault in vaults]
    master = cluster.master()
    master.kill9()
    cluster.master()
    undo(cluster, changes[0]).check()
    for node in cluster.nodes:
        if node is not master:
            node.stop()
    for node in cluster.nodes:
        node.start(wait=False)
    wait_for("all nodes", lambda: all(it.status("/health/ready") == 200 for it in cluster.nodes))
    undo(cluster, changes[1]).check()
    assert [revealed(cluster, vault.path) for vault in vaults] == [it.first for it in vaults]


def test_a_restore_keeps_them_only_with_its_secrets(make_cluster, tiebeamd):
    cluster = make_cluster()
    node, vault = cluster.nodes[0], Vault(cluster)
    change = cluster.client.config_delete(vault.path)
    wait_for_record(cluster, change.job_id)
    back_up(cluster, tiebeamd)()
    undo(cluster, change).check()
    assert revealed(cluster, vault.path) == vault.first
    node.kill9()
    shutil.rmtree(node.data)
    tiebeamd("restore", "--from", cluster.folder / "backup.tar", "--without-secrets", node=node)
    node.start()
    cluster.client = cluster.connect()
    assert_not_kept(cluster, change, vault)
    with pytest.raises(tiebeam.JobFailed, match="nothing at"):
        revealed(cluster, vault.secret)
