"""An upgrade from a release while jobs run that began at different revisions."""

import time

import pytest

from lab.cluster import Cluster, program, wait_for
from lab.neighbour import printed_by
from lab.releases import daemon_of, last_release_and
from limits.grown import SETTINGS, add_services, assert_running, start_jobs, take_snapshot

pytestmark = [pytest.mark.long, pytest.mark.released]


def assert_equal_digests(cluster):
    """Each node replays its own snapshot and log with its own program."""

    def digest(node, *flags):
        return printed_by(node.program, "check", "--data", node.data, "--digest", *flags)

    last = cluster.client.config_set("app/last", time.time_ns() // 1000)
    cluster.output("config_wait", revision=last.revision)
    for node in cluster.nodes:
        node.kill9()
    index = min(int(digest(node).split()[1]) for node in cluster.nodes)
    assert len({digest(node, "--at", str(index)) for node in cluster.nodes}) == 1
    for node in cluster.nodes:
        node.start(wait=False)
    for node in cluster.nodes:
        node.wait_ready()


@pytest.mark.parametrize("release", last_release_and("TIEBEAM_F9A292D6"))
def test_an_old_snapshot_opens_and_both_versions_agree(release, tmp_path):
    older = daemon_of(release)
    cluster = Cluster(tmp_path, 3, SETTINGS)
    for node in cluster.nodes:
        node.program = older
    first, *others = cluster.nodes

    def upgrade(node):
        node.program = program("tiebeamd")
        node.restart()
        cluster.output("node_wait_ready", nids="all")

    def level():
        return cluster.output("cluster_info")["feature_level"]

    with cluster:
        old_level = level()
        add_services(cluster, 20)
        jobs = start_jobs(cluster, 9)
        old_size = take_snapshot(cluster, first).stat().st_size
        upgrade(first)
        assert_running(cluster, jobs)
        assert_equal_digests(cluster)

        for node in others:
            upgrade(node)
        wait_for("the new level", lambda: level() > old_level)
        new_size = take_snapshot(cluster, first).stat().st_size
        # From level 23 on, a snapshot has the configurations of running jobs as patches.
        assert old_level >= 23 or new_size < old_size / 2
        assert_equal_digests(cluster)
        for job in jobs:
            cluster.client.cancel(job)
            assert cluster.result(job).name == "CANCELLED"

        first.stop()
        first.program = older
        first.start(wait=False)
        wait_for("the older daemon ends", lambda: not first.running)
        assert "newer version" in first.log_tail()
