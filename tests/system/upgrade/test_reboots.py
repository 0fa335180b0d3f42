"""A rolling reboot that an earlier release began keeps its rules after the upgrade."""

import functools

import pytest

from lab.cluster import program, wait_for
from lab.releases import daemon_of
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
def site(tmp_path_factory, release, slurm, monkeypatch):
    monkeypatch.setenv("TIEBEAM_BIN_DIR", str(daemon_of(release).parent))
    with open_site(tmp_path_factory.mktemp("s"), environment=slurm.environment) as site:
        monkeypatch.undo()
        yield site


def record_boots(bmcs):
    order = []
    for bmc in bmcs:
        bmc.host.at_boot = [functools.partial(order.append, bmc.name)]
    return order


@pytest.mark.parametrize(
    ("release", "level", "old_order"),
    [
        ("TIEBEAM_F9A292D6", 22, NAMES),
        ("TIEBEAM_C3DD9765", 23, ["c1", "c3", "c2"]),
    ],
    ids=["level-22", "level-23"],
)
def test_only_a_new_rollout_spares_a_drained_machine(site, slurm, level, old_order):
    cluster = site.cluster
    [node] = cluster.nodes
    bmcs = [site.machine(name, {"scheduler": "slurm"}, ssh=True) for name in NAMES]
    order = record_boots(bmcs)
    slurm.drain("c2", "bad DIMM")
    booting, job = bmcs[0].gate("post"), cluster.start("device_reboot", ROLLING)
    booting.wait()

    node.program = program("tiebeamd")
    node.restart()
    wait_for("the new level", lambda: cluster.output("cluster_info")["feature_level"] > level)
    # The job now runs from its beginning at the new level.
    node.restart()
    booting.open()
    cluster.result(job).check()
    assert order == old_order

    order = record_boots(bmcs)
    cluster.output("device_reboot", ROLLING)
    assert order == ["c1", "c3"]
    assert slurm.reason("c2") == "bad DIMM"
