"""A reboot that was submitted below feature level 22 keeps its steps and its order."""

import pytest

from lab.cluster import program, wait_for
from lab.releases import daemon_of
from lab.site import open_site
from lab.slurm import open_slurm

pytestmark = [pytest.mark.long, pytest.mark.released, pytest.mark.older_release]
NAMES = ["c1", "c2"]


@pytest.fixture
def slurm(tmp_path_factory):
    with open_slurm(tmp_path_factory.mktemp("slurm"), NAMES) as slurm:
        yield slurm


@pytest.fixture
def site(tmp_path_factory, slurm, monkeypatch):
    """Two nodes of release 6808c253, the last below feature level 22."""
    monkeypatch.setenv("TIEBEAM_BIN_DIR", str(daemon_of("TIEBEAM_6808C253").parent))
    with open_site(tmp_path_factory.mktemp("s"), 2, environment=slurm.environment) as site:
        monkeypatch.undo()
        yield site


def upgrade(cluster, node):
    node.program = program("tiebeamd")
    node.restart()
    cluster.output("node_wait_ready", nids="all")


def test_a_rollout_keeps_its_ways_when_the_level_rises(site, slurm):
    cluster = site.cluster
    busy, idle = (
        site.machine(name, {"scheduler": "slurm", "down_s": 1}, ssh=True) for name in NAMES
    )
    busy.host.ignores = idle.host.ignores = {"ssh"}
    with slurm.occupied(busy.name):
        job = cluster.start("device_reboot", devices=NAMES, drain=True, resume=True, batch=1)
        slurm.wait_for(busy.name, "draining")
        for node in cluster.nodes:
            upgrade(cluster, node)
        wait_for("the new level", lambda: cluster.output("cluster_info")["feature_level"] > 21)
        cluster.master().restart()
        assert not idle.host.resets
    cluster.result(job).check()
    assert busy.host.resets == idle.host.resets == ["ssh", "ForceRestart"]
    cluster.output("device_reboot", devices=idle.name)
    assert idle.host.resets[2:4] == ["ssh", "GracefulShutdown"]
