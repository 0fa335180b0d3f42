"""What reads, job files and a large configuration cost on a node's disk."""

import base64
import contextlib
import subprocess
from pathlib import Path

import pytest

from lab.buckets import problems
from lab.cluster import PATIENCE, need, wait_for
from lab.records import wait_for_record
from lab.seeds import dice
from lab.watchers import metrics
from limits.load import make_changes
from values.layers import Layers

HISTORY_BYTES_MAX = 64 << 20
SMALL_HISTORY = {"history.bytes_max": "64MiB", "history.job_files": False}


def noise(generator):
    """A map of 0.8 MB that hardly compresses."""
    return {f"k{n}": base64.b64encode(generator.randbytes(30_000)).decode() for n in range(20)}


def wait_until_history_fits(cluster):
    def fits():
        sizes = [metrics(cluster, node)["history_bytes"] for node in cluster.nodes]
        return max(sizes) < HISTORY_BYTES_MAX

    wait_for("the history is below its limit", fits, pause=0.5)
    verdict = cluster.client.exec("history_verify", deadline_s=60).output
    assert verdict["ok"] and verdict["complete"], verdict


@pytest.mark.long
def test_reads_do_not_erase_changes(make_cluster):
    cluster = make_cluster(2, settings=SMALL_HISTORY)
    client, master = cluster.client, cluster.master()
    changes, reads = [client.config_set("app/large", noise(dice()), reason="keep")], []
    for number in range(15):
        reads += [client.start("config_get", {"path": "app/large"}) for _ in range(10)]
        changes.append(client.config_set("app/small", number, reason="keep"))

    def is_over_the_limit():
        now = metrics(cluster, master)
        assert now["history_floor"] == 0, "changes were deleted"
        return now["history_bytes"] > HISTORY_BYTES_MAX

    wait_for("the history is over its limit", is_over_the_limit)
    wait_for("the problem", lambda: "volatile" in problems(cluster, master))
    assert client.result(reads[0]).output, "a young read keeps its result"

    cluster.output("general_settings", changes={"jobs": {"deadline_s": 2}})
    wait_until_history_fits(cluster)
    for node in cluster.nodes:
        assert metrics(cluster, node)["history_floor"] == 0
    assert {client.info(change.job_id)["reason"] for change in changes} == {"keep"}
    wait_for("the problem ends", lambda: "volatile" not in problems(cluster, master))


@contextlib.contextmanager
def stalled_snapshot(node):
    """The next snapshot hangs in the sync of its directory."""
    argv = [need("strace"), "-f", "-p", str(node.process.pid), "-P", node.data / "snapshots"]
    tracer = subprocess.Popen([*argv, "-qq", "--trace=fsync", "--inject=fsync:delay_exit=600s"])
    try:
        status = Path(f"/proc/{node.process.pid}/status")
        wait_for("strace", lambda: f"TracerPid:\t{tracer.pid}\n" in status.read_text())
        yield
    finally:
        tracer.kill()
        tracer.wait(PATIENCE)


def overflow_history(cluster):
    generator = dice()

    def is_cut_after_a_change():
        cluster.client.config_set("app/large", noise(generator))
        return metrics(cluster, cluster.nodes[0])["history_floor"]

    wait_for("the oldest changes are deleted", is_cut_after_a_change)


@pytest.mark.long
@pytest.mark.parametrize("fault", [contextlib.nullcontext, stalled_snapshot])
def test_the_limit_holds_for_changes(make_cluster, fault):
    cluster = make_cluster(settings=SMALL_HISTORY)
    with fault(cluster.nodes[0]):
        overflow_history(cluster)
    wait_until_history_fits(cluster)


@pytest.mark.long
def test_a_holder_promotes_although_the_earlier_changes_are_deleted(make_cluster, tmp_path):
    cluster = make_cluster(settings=SMALL_HISTORY)
    chat = Layers(cluster)
    (token := tmp_path / "token").write_text(chat.token)
    may = ["config_set", "config_log"]
    cluster.output("permit_issue", to=chat.name, may=may, paths=[chat.path])
    overflow_history(cluster)
    change = cluster.client.config_set(f"{chat.staging}/workers", 2).revision
    paths = ["--from", chat.staging, "--to", chat.prod]
    shown = cluster.cli("--token-file", token, "config", "promote", change, *paths, "--yes").stdout
    assert shown == f"+ {chat.prod}/workers: 2\n"


def test_a_metric_follows_the_job_files(make_cluster):
    cluster = make_cluster()
    [node] = cluster.nodes

    def is_right():
        now, files = metrics(cluster, node), (node.data / "jobs").rglob("[!.]*")
        size = sum(file.stat().st_size for file in files if file.suffix in (".yaml", ".jsonl"))
        return not now["job_files_lag_records"] and abs(now["job_files_bytes"] - size) < size / 100

    for first in (0, 50):
        make_changes(cluster, range(first, first + 50))
        wait_for_record(cluster, cluster.client.config_set("app/last", first).job_id)
        wait_for("the metric has the size of jobs/", is_right, pause=0.5)
    node.restart()
    wait_for("the metric counts older files", is_right, pause=0.5)


def publish(cluster, value):
    """Returns the numbered file of a new revision."""
    revision = cluster.client.config_set("app/small", value).revision
    cluster.output("config_wait", revision=revision)
    return cluster.nodes[0].data / f"config/cluster-{revision}.yaml"


def test_a_large_configuration_is_written_once(make_cluster):
    cluster = make_cluster()
    counters = Path(f"/proc/{cluster.nodes[0].process.pid}/io")
    cluster.client.config_set("app/large", noise(dice()))
    publish(cluster, "first")

    def written():
        return int(counters.read_text().split("wchar:")[1].split()[0])

    def copies(value):
        before, numbered = written(), publish(cluster, value)
        assert numbered.read_bytes() == numbered.with_name("cluster.yaml").read_bytes()
        return (written() - before) / numbered.stat().st_size

    # Some changes coincide with other writes, such as the log's next segment.
    fewest = min(map(copies, range(6)))
    print(f"a change writes {fewest:.2f} times the file")
    assert 1 <= fewest < 1.5


@pytest.mark.parametrize(
    "found_by", ["change", "restart", pytest.param("comparison", marks=pytest.mark.long)]
)
def test_an_edit_in_place_does_not_stay_in_the_numbered_file(make_cluster, found_by):
    cluster = make_cluster()
    [node] = cluster.nodes
    numbered = publish(cluster, "genuine")
    current, text = numbered.with_name("cluster.yaml"), numbered.read_text()
    edited = text.replace("genuine", "by hand")
    with current.open("r+") as file:
        file.write(edited)
    if found_by == "change":
        publish(cluster, "next")
    elif found_by == "restart":
        node.restart()
    [kept] = wait_for("the edit is kept", lambda: list(current.parent.glob("edited-*.yaml")))
    wait_for("the repair", lambda: current.exists() and numbered.read_text() == text)
    assert kept.read_text() == edited
    assert "by hand" not in current.read_text()


def test_an_edit_on_a_stopped_node_stays_in_no_numbered_file(make_cluster):
    cluster = make_cluster()
    node = cluster.add_learner()
    publish(cluster, "genuine")
    assert node.stop() == 0
    folder = node.data / "config"
    with (folder / "cluster.yaml").open("a") as file:
        file.write("by hand: true\n")
    cluster.client.config_set("app/small", "missed")
    node.start()
    publish(cluster, "next")
    edited = [file.name for file in folder.glob("*.yaml") if "by hand" in file.read_text()]
    assert [name.partition("-")[0] for name in edited] == ["edited"], edited


@pytest.mark.long
def test_a_cluster_yaml_that_cannot_be_written_is_a_problem(make_cluster):
    cluster = make_cluster(1)
    node = cluster.nodes[0]
    folder = node.data / "config"
    cluster.output("config_wait", revision=cluster.client.config_set("app/a", 1).revision)
    folder.rename(folder.with_name("aside"))
    folder.touch()
    cluster.client.config_set("app/a", 2)
    wait_for("the problem", lambda: "cluster.yaml cannot" in problems(cluster, node), limit=120)
    folder.unlink()
    wait_for("its end", lambda: not problems(cluster, node), limit=120)
