"""Values that look like secrets, while nodes of the last release hold the feature level."""

import contextlib

import pytest
import tiebeam

from lab.cluster import Cluster, wait_for
from lab.folders import files_with
from upgrade.steps import assert_equal_digests, level, upgrade

pytestmark = [pytest.mark.long, pytest.mark.released]
OLD_LEVEL = 24
WORD = "Zq7vK2xW9pLm4Rt8"
# For each job, the parameters that write `WORD` to app/new/password.
WRITES = {
    "config_set": {"path": "app/new/password", "value": WORD},
    "config_merge": {"path": "app/new", "value": {"password": WORD}},
    "config_change": {"set": {"app/new/password": WORD}},
}


@contextlib.contextmanager
def open_mixed(folder, older):
    """Only n11 runs this build. The release has stored a password in clear."""
    cluster = Cluster(folder, 3)
    for node in cluster.nodes:
        node.program = older
    with cluster:
        cluster.client.config_set("app/old/password", "in clear", plain=["app/old/password"])
        upgrade(cluster, cluster.node(11))
        yield cluster


def make_master(cluster, node_id):
    cluster.output("master_change", nids=[node_id])
    assert (cluster.master().id, level(cluster)) == (node_id, OLD_LEVEL)


@pytest.fixture(scope="module")
def mixed(older, tmp_path_factory):
    with open_mixed(tmp_path_factory.mktemp("c"), older) as cluster:
        yield cluster


@pytest.fixture
def cluster(mixed):
    make_master(mixed, 11)
    return mixed


def assert_nowhere(cluster):
    assert not [file for node in cluster.nodes for file in files_with(node, WORD)]


def assert_secret(cluster, path, value):
    assert cluster.client.config_get(path).keys() == {"secret"}
    assert cluster.client.config_get(path, reveal=True) == value


def import_file(cluster, folder, path, *flags):
    file = folder / "shop.env"
    file.write_text(f"PORT=80\nDB_PASSWORD={WORD}\n")
    return cluster.cli("config", "import", file, "--path", path, "--yes", *flags, check=False)


@pytest.mark.parametrize("job", WRITES)
def test_a_new_master_refuses_a_likely_secret(cluster, job):
    with pytest.raises(tiebeam.InvalidParameter, match="looks like a secret"):
        cluster.exec(job, WRITES[job])
    assert_nowhere(cluster)


def test_a_schema_gives_both_answers_and_an_old_master_obeys_them(cluster):
    admin = cluster.client
    cluster.cli("config", "schema", "set", "app/shop", "--secrets", "app/shop/password")
    cluster.output("config_schema_set", path="app/shop/page_token", schema={"secret": False})
    admin.config_set("app/shop", {"password": WORD, "page_token": "page-7"})
    # An answer that the path has already is no new mark.
    cluster.cli("config", "set", "app/shop/password", f"{WORD}2", "--secret")
    cluster.cli("config", "set", "app/shop/page_token", "page-8", "--plain")

    make_master(cluster, 12)
    assert_secret(cluster, "app/shop/password", f"{WORD}2")
    assert admin.config_get("app/shop/page_token") == "page-8"
    cluster.cli("config", "set", "app/shop/password", f"{WORD}3")
    assert_secret(cluster, "app/shop/password", f"{WORD}3")
    assert_nowhere(cluster)


def test_a_pipeline_repeats_a_stored_password(cluster):
    cluster.client.config_set("app/old", {"password": "in clear", "port": 80})
    assert cluster.client.config_get("app/old") == {"password": "in clear", "port": 80}


@pytest.mark.parametrize("master", [11, 12])
def test_either_master_encrypts_what_is_given_as_a_secret(mixed, tmp_path, master):
    make_master(mixed, master)
    mixed.cli("config", "set", f"app/n{master}/password", WORD, "--secret")
    assert import_file(mixed, tmp_path, f"app/n{master}/shop", "--secret").returncode == 0
    assert_secret(mixed, f"app/n{master}/password", WORD)
    assert_secret(mixed, f"app/n{master}/shop/DB_PASSWORD", WORD)
    assert_nowhere(mixed)


def test_both_versions_agree_and_answers_work_after_the_upgrade(older, tmp_path):
    with open_mixed(tmp_path, older) as cluster:
        admin = cluster.client
        make_master(cluster, 11)
        cluster.cli("config", "schema", "set", "app/db", "--secrets", "app/db/password")
        admin.config_set("app/db", {"host": "db1", "password": WORD})
        change = admin.config_set("app/db", {"host": "db2", "password": "second"})
        cluster.output("config_undo", revision=change.revision)
        cluster.cli("config", "move", "app/db", "app/moved", "--yes")
        trial = admin.config_set("app/moved/password", "third", confirm_within_s=3600)
        cluster.cli("revert", trial.job_id)
        change = admin.config_set("app/moved/password", "fourth")
        assert_equal_digests(cluster)

        for node in cluster.nodes[1:]:
            upgrade(cluster, node)
        wait_for("the new level", lambda: level(cluster) > OLD_LEVEL)
        cluster.output("config_undo", revision=change.revision)
        assert admin.config_get("app/moved", reveal=True) == {"host": "db1", "password": WORD}
        cluster.cli("config", "set", "app/new/password", WORD, "--secret")
        cluster.cli("config", "set", "app/new/page_token", "page-7", "--plain")
        assert import_file(cluster, tmp_path, "app/shop", "--secret").returncode == 0
        cluster.cli("config", "set", "app/moved/password", "fifth", "--forget-old")
        assert_secret(cluster, "app/new/password", WORD)
        assert_secret(cluster, "app/shop/DB_PASSWORD", WORD)
        assert admin.config_get("app/new/page_token") == "page-7"
        assert_nowhere(cluster)
