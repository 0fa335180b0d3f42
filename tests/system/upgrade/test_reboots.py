"""A rolling reboot that release f9a292d6 began keeps its order after the upgrade."""

import functools

import pytest

from lab.cluster import program, wait_for
from lab.site import open_site
from lab.slurm import open_slurm

pytestmark = [pytest.mark.long, pytest.mark.released, pytest.mark.older_release]
NAMES = ["c1", "c2", "c3"]
ROLLING = {"devices": NAMES, "drain": True, "resume": True, "batch": 1}


@pytest.fixture
def slurm(tmp_path_factory):
    with open_slurm(tmp_path_factory.mktemp("slurm"), NAMES) as slurm:
        yield slurm


@pytest.fixture
def site(tmp_path_factory, level_22, slurm, monkeypatch):
    monkeypatch.setenv("TIEBEAM_BIN_DIR", str(level_22.parent))
    with open_site(tmp_path_factory.mktemp("s"), environment=slurm.environment) as site:
        monkeypatch.undo()
        yield site


def record_boots(bmcs):
    order = []
    for bmc in bmcs:
        bmc.host.at_boot = [functools.partial(order.append, bmc.name)]
    return order


def test_only_a_new_rollout_takes_a_drained_machine_last(site, slurm):
    cluster = site.cluster
    [node] = cluster.nodes
    bmcs = [site.machine(name, {"scheduler": "slurm"}, ssh=True) for name in NAMES]
    order = record_boots(bmcs)
    slurm.drain("c2", "bad DIMM")
    booting, job = bmcs[0].gate("post"), cluster.start("device_reboot", ROLLING)
    booting.wait()

    node.program = program("tiebeamd")
    node.restart()
    wait_for("the new level", lambda: cluster.output("cluster_info")["feature_level"] > 22)
    # The job now runs from its beginning at the new level.
    node.restart()
    booting.open()
    cluster.result(job).check()
    assert order == ["c1", "c2", "c3"]

    order = record_boots(bmcs)
    cluster.output("device_reboot", ROLLING)
    assert order == ["c1", "c3", "c2"]
    assert slurm.reason("c2") == "bad DIMM"
