"""What handles a large configuration as a whole: files, joins, backups, and the history's copy."""

import io
import json
import subprocess
import tarfile

import pytest
import yaml

from forensics.commands import export, offline, online, save_bundle, save_checkpoint, verify
from lab.cluster import PASSWORD, PATIENCE, Node, need, wait_for
from lab.records import wait_for_record
from lab.restore import back_up
from limits.bulk import MIB, PASSWORDS, differences, exported, shop, store_shop, texts
from limits.load import make_changes
from values.vault import Vault, new_password, revision

pytestmark = pytest.mark.long
PATH = "app/shop"
COPIED = 1000


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = make_module_cluster()
    store_shop(cluster, PATH)
    return cluster


def assert_whole(text):
    found = yaml.load(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader))
    assert differences(found["app"]["shop"], shop()) == [f"/{key}" for key in PASSWORDS]
    assert [word for word in (*PASSWORDS.values(), PASSWORD) if word in text] == []
    return found


def published(node):
    return (node.data / "config/cluster.yaml").read_text()


def test_cluster_yaml_is_whole_and_has_the_awaited_revision(cluster):
    # The second change falls into the pause after the first one's file.
    for number in range(2):
        made = cluster.client.config_set("app/turn", number).revision
        cluster.cli("config", "wait", made)
        text = published(cluster.nodes[0])
        assert f"# revision: {made}\n" in text[:500]
    assert assert_whole(text)["app"]["turn"] == 1


def test_a_backup_is_restored(cluster, tiebeamd):
    restore = back_up(cluster, tiebeamd)
    cluster.client.config_delete(f"{PATH}/web")
    restore()
    cluster.client = cluster.connect()
    assert not differences(exported(cluster, PATH), shop())


@pytest.fixture(scope="module")
def learner(cluster):
    return cluster.add_learner()


def test_a_node_joins_and_starts_again(cluster, learner):
    learner.restart()
    made = cluster.client.config_set("app/turn", "joined").revision
    cluster.output("config_wait", revision=made, timeout_s=PATIENCE)
    assert assert_whole(published(learner))["app"]["turn"] == "joined"


def test_a_support_archive_has_the_configuration_once(cluster, learner):
    cluster.output("config_wait", revision=revision(cluster), timeout_s=PATIENCE)
    file = cluster.output("debug_collect")["file"]
    argv = [need("zstd"), "-dc", cluster.nodes[0].data / file]
    packed = subprocess.run(argv, capture_output=True, check=True, timeout=PATIENCE).stdout
    with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
        files = {it.name: archive.extractfile(it).read().decode() for it in archive}
    assert_whole(files["cluster.yaml"])
    [note] = {files[f"{node.name}/cluster.yaml"] for node in cluster.nodes}
    assert len(note) < 200 and "../cluster.yaml" in note and "sha256:" in note


class Story:
    """A configuration of over 4 MiB, and what it was at some revisions."""

    def __init__(self, cluster):
        self.cluster, self.samples, self.numbers = cluster, {}, 0
        self.vault = Vault(cluster, "app/vault")
        cluster.client.config_set("app/numbers", {"ratio": 1.0, "count": 1})
        cluster.client.config_set("app/texts", texts(44))

    def change(self):
        """Changes the first and the last piece, and a secret."""
        mark = f"after {revision(self.cluster)}"
        values = {"app/a": mark, "app/z": mark, self.vault.secret: new_password()}
        return self.cluster.client.config_change(set=values, reason=mark)

    def advance_to(self, wanted):
        first, self.numbers = self.numbers, self.numbers + wanted - revision(self.cluster)
        make_changes(self.cluster, range(first, self.numbers))
        assert revision(self.cluster) == wanted

    def sample(self):
        self.samples[revision(self.cluster)] = self.cluster.client.config_get(volatile=True)

    def check_on(self, node):
        """Only the master runs jobs, so the node becomes that."""
        if self.cluster.master() is not node:
            self.cluster.output("master_change", nids=[node.id])
            wait_for("the new master", lambda: self.cluster.master() is node)
        wait_for("its history", lambda: self.cluster.output("history_verify")["complete"], pause=1)
        for number, expected in self.samples.items():
            found = self.cluster.client.config_get(revision=number, volatile=True)
            assert not differences(found, expected), f"revision {number} on {node.name}"


def join_voter(cluster):
    cluster.nodes.append(node := Node(cluster.folder, 12))
    cluster.join(node)
    wait_for("two voters", lambda: len(cluster.voters()) == 2)
    cluster.client = cluster.connect()
    return node


def check_bundle(cluster, story, folder, job):
    """Returns the number of pieces."""
    known, file = folder / "checkpoint", folder / "bundle"
    save_checkpoint(cluster, known)
    copies = [it["record"]["tree"] for it in save_bundle(cluster, file) if it.get("type") == "tree"]
    pieces = [it for it in copies if it["revision"] >= COPIED]
    assert {it["revision"] for it in pieces} == {COPIED}, "the next copy is not due yet"
    assert [it["piece"] for it in pieces] == [
        {"number": at, "is_last": at == len(pieces) - 1} for at in range(len(pieces))
    ]
    assert max(len(json.dumps(it)) for it in pieces) < MIB
    copied = {}
    for piece in pieces:
        copied |= piece["config"].get("app", {}).get("texts", {})
    assert not differences(copied, story.samples[COPIED]["app"]["texts"])

    verify(file, known)
    for about in ("app/a", "app/z", "app/numbers/ratio", job):
        said = offline(file, "what-happened", about, "--from", file).stdout
        assert said == online(cluster, "what-happened", about).stdout
    return len(pieces)


def test_old_revisions_are_read_during_and_after_a_copy_in_pieces(make_cluster, tmp_path):
    cluster = make_cluster()
    story, first = Story(cluster), cluster.nodes[0]
    story.sample()
    # A copy is due only after records of four times its size.
    cluster.client.config_merge("app/texts", texts(20, "second"))
    story.advance_to(COPIED - 2)
    for _ in range(2):
        story.change()
        story.sample()
    cluster.client.config_merge("app", {"numbers": {"ratio": 2.5}, "texts": {max(texts(44)): "x"}})

    # This node gets the unfinished copy with its State.
    second = join_voter(cluster)
    during = story.change()
    story.sample()
    story.check_on(second)
    story.check_on(first)

    # A read begins at the copy once that is cheaper than reverting all later changes.
    story.advance_to(COPIED + 1200)
    wait_for_record(cluster, story.change().job_id)
    for node in (first, second):
        story.check_on(node)
        assert cluster.output("history_verify")["ok"]

    count = check_bundle(cluster, story, tmp_path, during.job_id)
    assert during.revision < COPIED + count - 1, "the copy was unfinished at the first check"
    lines = export(cluster)
    made = [it["record"]["result"].get("result_revision") for it in lines if it["type"] == "job"]
    assert set(made) >= set(range(2, revision(cluster) + 1))
    assert "tree" not in {it["type"] for it in lines}
