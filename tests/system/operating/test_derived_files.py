"""Job files and `cluster.yaml`, which a node derives from its history and its state.

tests/system/run operating/test_derived_files.py -m bench -n 0 -s
"""

import itertools
import re
import time

import pytest

from lab.buckets import problems
from lab.cluster import wait_for
from lab.records import wait_for_record
from lab.watchers import metrics

STALL_S = 2


def job_files(node):
    return list((node.data / "jobs").rglob("*.yaml"))


def test_a_node_without_job_files_still_prints_them(make_cluster):
    cluster = make_cluster(2, settings=lambda node: {"history.job_files": node.id != 11})
    without, other = cluster.nodes

    def change(value):
        return wait_for_record(cluster, cluster.client.config_set("app/colour", value).job_id)

    def file_with(node, value):
        def look():
            return [text for path in job_files(node) if value in (text := path.read_text())]

        return wait_for(f"the job file on {node.name}", look)[0]

    job = change("vermilion")
    assert cluster.master() is without
    assert cluster.cli("file", job).stdout == file_with(other, "vermilion")
    wait_for("no lag", lambda: metrics(cluster, without)["job_files_lag_records"] == 0)
    assert "job file" not in problems(cluster, without)
    assert without.stop() == 0
    assert not job_files(without)

    without.settings["history.job_files"] = True
    without.start()
    change("ultramarine")
    assert file_with(without, "ultramarine") == file_with(other, "ultramarine")


def published_revision(node):
    with (node.data / "config/cluster.yaml").open() as file:
        return int(re.search(r"# revision: (\d+)", file.read(500))[1])


@pytest.mark.bench
def test_delay_of_cluster_yaml_after_a_stall(make_cluster):
    """SIGSTOP within a write stands for a stalled disk: time passes, and no CPU time."""
    cluster = make_cluster()
    [node] = cluster.nodes
    folder, ports = node.data / "config", itertools.count(1)
    host = {f"key{n}": f"value {n} of this host's settings" for n in range(20)}
    for part in range(5):
        cluster.client.config_merge("app/hosts", {f"h{part}-{n}": host for n in range(820)})

    def change():
        return cluster.client.config_set("app/hosts/h0-0/port", next(ports)).revision

    def delay():
        began, revision = time.monotonic(), change()
        wait_for("the file", lambda: published_revision(node) >= revision, limit=300, pause=0.01)
        return time.monotonic() - began

    def stop_within_a_write():
        revision = change()

        def has_begun():
            return any(folder.glob(".cluster.yaml.*")) or published_revision(node) >= revision

        wait_for("the write begins", has_begun, pause=0.0005)
        node.pause()
        time.sleep(STALL_S)
        was_within = published_revision(node) < revision
        node.resume()
        return was_within

    delay()
    size_mb = (folder / "cluster.yaml").stat().st_size / 1e6
    print(f"{size_mb:.1f} MB: a change right after a write is published in {delay():.2f} s")
    wait_for("a stall within a write", stop_within_a_write)
    print(f"a change right after a stall of {STALL_S} s is published in {delay():.2f} s")
