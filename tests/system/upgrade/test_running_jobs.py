"""An upgrade from a release while jobs run that began at different revisions."""

import pytest

from lab.cluster import Cluster, program, wait_for
from lab.releases import daemon_of, last_release_and
from limits.grown import SETTINGS, add_services, assert_running, start_jobs, take_snapshot
from upgrade.steps import assert_equal_digests

pytestmark = [pytest.mark.long, pytest.mark.released]


@pytest.mark.parametrize("release", last_release_and("TIEBEAM_C3DD9765", "TIEBEAM_F9A292D6"))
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
        # Below the last release's level, only an old master takes changes.
        cluster.output("master_change", nids=[others[0].id])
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
