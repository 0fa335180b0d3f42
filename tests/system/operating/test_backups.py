"""A backup of a node that is not up to date, and a backup that is restored more than once."""

import re
from datetime import UTC, datetime, timedelta

import pytest

from lab.cluster import Node, wait_for
from lab.receiver import Receiver
from lab.restore import back_up


def backup_options(cluster):
    return [cluster.folder / "backup.tar", "--passphrase-file", cluster.password_file]


@pytest.fixture
def run_backup(tiebeamd):
    """Runs a backup that must end well and write its file."""

    def run(cluster, node, **more):
        file, *others = backup_options(cluster)
        file.unlink(missing_ok=True)
        ended = tiebeamd("backup", "--data", node.data, "--to", file, *others, **more)
        assert file.stat().st_size
        return ended

    return run


def test_a_backup_of_a_removed_node_warns(make_cluster, run_backup):
    cluster = make_cluster()
    node = cluster.add_learner()
    assert "removed" not in run_backup(cluster, node).stderr
    cluster.output("node_remove", nid=node.id)
    wait_for("its end as a member", lambda: node.status("/health/ready") != 200)
    wait_for("a warning", lambda: "removed" in run_backup(cluster, node).stderr, pause=1)
    node.kill9()
    assert "removed" in run_backup(cluster, node).stderr


@pytest.mark.long
@pytest.mark.parametrize("way", ["recover", "node_remove"])
def test_a_backup_warns_on_a_node_that_missed_its_removal(make_cluster, run_backup, tiebeamd, way):
    cluster = make_cluster(2 if way == "recover" else 3)
    first, *_, dropped = cluster.nodes
    dropped.kill9()
    if way == "recover":
        first.kill9()
        tiebeamd("recover", "--data", first.data, "--only-voter", "--cluster", "test")
        first.start()
    else:
        cluster.output("node_remove", nid=dropped.id)
    dropped.start(wait=False)
    wait_for("its start", lambda: not dropped.running or dropped.status("/health/ready"))
    assert "removed" in run_backup(cluster, dropped).stderr
    assert not run_backup(cluster, first).stderr


def test_backup_and_restore_show_the_age_of_the_state(
    make_cluster, run_backup, tiebeamd, days_ahead
):
    cluster = make_cluster()
    [node] = cluster.nodes
    earliest = datetime.now(UTC) - timedelta(seconds=1)
    cluster.client.config_set("app/last", 1)
    assert node.stop() == 0
    latest, later = datetime.now(UTC), {"environment": days_ahead(30)}
    made = run_backup(cluster, node, **later)
    new = Node(cluster.folder, 12)
    restored = tiebeamd("restore", "--from", *backup_options(cluster), node=new, **later)
    for printed in (made.stdout, restored.stdout):
        times = re.findall(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d", printed)
        assert any(earliest <= datetime.fromisoformat(f"{it}Z") <= latest for it in times), printed


@pytest.mark.parametrize("first", ["restore", pytest.param("recover", marks=pytest.mark.long)])
def test_messages_after_a_second_disaster_have_new_ids(make_cluster, tiebeamd, first):
    cluster = make_cluster(2 if first == "recover" else 1)
    node = cluster.nodes[0]

    def recover():
        cluster.nodes.pop().close()
        node.kill9()
        tiebeamd("recover", "--data", node.data, "--only-voter", "--cluster", "test")
        node.start()

    def ids_of_changes():
        receiver.posts.clear()
        client = cluster.connect()
        client.jobs.feed_set(name="hook")
        jobs = [client.config_set("app/x", value).job_id for value in range(10)]
        return {receiver.about(job)["id"] for job in jobs}

    with Receiver() as receiver:
        cluster.output("feed_set", name="hook", to=receiver.url, what={"names": ["config_set"]})
        restore = back_up(cluster, tiebeamd)
        {"restore": restore, "recover": recover}[first]()
        ids = ids_of_changes()
        restore()
        assert len(ids | ids_of_changes()) == 20

        # A repeated message keeps its id, so that the receiver can drop it.
        receiver.posts.clear()
        receiver.status = 503
        job_id = cluster.connect().config_set("app/x", "repeated").job_id
        refused = wait_for("an attempt", lambda: receiver.posts)[0].message
        node.kill9()
        receiver.status = 200
        node.start()
        assert receiver.about(job_id)["id"] == refused["id"]
