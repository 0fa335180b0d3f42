"""Backups and recoveries from before, during and after a rotation of the CA."""

import copy
import json
import shutil

import pytest

from forensics.commands import copy_folder, problems, save_checkpoint, verify
from lab.render import mark_secret
from lab.restore import back_up
from rotation.authorities import FORWARD, Rotation, new_node

pytestmark = pytest.mark.long


def kill_all(cluster):
    for node in cluster.nodes:
        node.kill9()


def assert_begins_anew(earlier):
    rotation = Rotation(earlier.cluster)
    assert all(rotation.signer.key != old.key for old in earlier.seen)
    rotation.check_info()
    assert not rotation.faults(earlier.cluster.master())
    rotation.take(*FORWARD)


@pytest.mark.parametrize("size", [1, 3])
def test_an_older_backup_and_an_older_checkpoint_stay_good(make_cluster, tiebeamd, tmp_path, size):
    cluster = make_cluster(size)
    first, known = cluster.nodes[0], tmp_path / "known.json"
    mark_secret(cluster, "app/password")
    cluster.client.config_set("app/password", "from before")
    signed = save_checkpoint(cluster, known)
    copy_folder(first, tmp_path / "before", signed)
    restore = back_up(cluster, tiebeamd)
    rotation, restored = Rotation(cluster), Rotation(cluster)
    cluster.output("cluster_key_rotate")
    rotation.take(*FORWARD)
    later = save_checkpoint(cluster, tmp_path / "later.json")
    for node in cluster.nodes:
        folder = copy_folder(node, tmp_path / node.name, later)
        report = json.loads(verify(folder, known, "-j").stdout)
        assert report["signed_to"] >= later["checkpoint"]["index"] > signed["checkpoint"]["index"]

    kill_all(cluster)
    assert restored.signer.fingerprint in restore()
    restored.check_info()
    cluster.output("cluster_key_rotate")
    restored.take(*FORWARD)
    assert cluster.client.config_get("app/password", reveal=True) == "from before"
    # A restored node has a new key, so the checkpoint vouches only for the records before that.
    newest = save_checkpoint(cluster, tmp_path / "newest.json")
    [only] = problems(copy_folder(first, tmp_path / "restored", newest), known)
    assert f"trust ends at record {signed['checkpoint']['index']}" in only["what"]


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize(
    ("before", "after"),
    [("prepare", "switch finish"), ("prepare switch", "back back"), (" ".join(FORWARD), "prepare")],
)
def test_a_backup_restores_to_its_state(make_cluster, tiebeamd, size, before, after):
    cluster = make_cluster(size)
    rotation = Rotation(cluster)
    rotation.take(*before.split())
    restore, restored = back_up(cluster, tiebeamd), copy.copy(rotation)
    archive = (cluster.folder / "backup.tar").read_bytes()
    assert not any(each.secret_text.encode() in archive for each in rotation.seen)
    rotation.take(*after.split())
    kill_all(cluster)
    assert restored.signer.fingerprint in restore()
    restored.check_info()
    assert not restored.faults(cluster.nodes[0])
    cluster.join(node := new_node(cluster), role="learner")
    restored.wait_until_followed(node)
    restored.take(*after.split())


@pytest.mark.parametrize("steps", [2, 3])
@pytest.mark.parametrize("size", [1, 3])
def test_a_restore_without_secrets_ends_the_rotation(make_cluster, tiebeamd, steps, size):
    cluster = make_cluster(size)
    node, rotation = cluster.nodes[0], Rotation(cluster)
    rotation.take(*FORWARD[:steps])
    back_up(cluster, tiebeamd)
    kill_all(cluster)
    shutil.rmtree(node.data)
    tiebeamd("restore", "--from", cluster.folder / "backup.tar", "--without-secrets", node=node)
    node.start()
    assert_begins_anew(rotation)


def test_a_recovered_voter_goes_on_with_the_rotation(make_cluster, tiebeamd):
    cluster = make_cluster(3)
    first, rotation = cluster.nodes[0], Rotation(cluster)
    rotation.take("prepare", "switch")
    kill_all(cluster)
    tiebeamd("recover", "--data", first.data, "--only-voter", "--cluster", "test")
    first.start()
    rotation.check_info()
    rotation.take("back", "switch", "finish")


@pytest.mark.parametrize("steps", [2, 3])
@pytest.mark.parametrize("size", [1, 3])
def test_a_recovered_learner_gets_a_single_new_ca(make_cluster, tiebeamd, steps, size):
    cluster = make_cluster(size)
    learner, rotation = cluster.add_learner(), Rotation(cluster)
    rotation.take(*FORWARD[:steps])
    kill_all(cluster)
    recover = ["recover", "--data", learner.data, "--only-voter", "--cluster", "test"]
    assert "--new-ca" in tiebeamd(*recover, check=False).stderr
    tiebeamd(*recover, "--new-ca")
    learner.start()
    cluster.ca_file = learner.data / "keys/ca.crt"
    cluster.client = cluster.connect()
    assert_begins_anew(rotation)
