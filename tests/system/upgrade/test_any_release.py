"""A cluster of any release opens once all its nodes have this program, and so does its backup."""

from types import SimpleNamespace

import pytest

from lab.cluster import Cluster, program, wait_for
from lab.releases import daemon_of, last_release_and
from lab.restore import back_up
from lab.systemctl import UNIT, Systemctl
from lab.templates import HELD_TIMEOUT_S, holding
from network.nodes import COMMANDS
from upgrade.steps import level, start_upgraded

pytestmark = [pytest.mark.long, pytest.mark.released]
RELEASES = last_release_and(
    "TIEBEAM_C3DD9765",
    "TIEBEAM_F9A292D6",
    "TIEBEAM_6808C253",
    "TIEBEAM_9CF14916",
    "TIEBEAM_DD872D7",
)
SERVICE = {"service": UNIT, "timeout_s": HELD_TIMEOUT_S}


@pytest.fixture(scope="module")
def new_level(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("c")) as cluster:
        return level(cluster)


@pytest.fixture(params=RELEASES)
def old(request, tmp_path_factory):
    """Three nodes of a release, which have a value and a secret."""
    tiebeamd = daemon_of(request.param)
    cluster = Cluster(tmp_path_factory.mktemp("c"), 3, COMMANDS)
    for node in cluster.nodes:
        node.program = tiebeamd
    units = [Systemctl(node) for node in cluster.nodes]
    with cluster:
        cluster.output("config_schema_set", path="app/password", schema={"secret": True})
        cluster.client.config_merge("app", {"port": 80, "password": "word"})
        yield SimpleNamespace(tiebeamd=tiebeamd, cluster=cluster, units=units)


def start_jobs(old):
    """Returns a job that waits at the first node's gate, and one that waits for its lock."""
    running = old.cluster.start("service_restart", SERVICE, nodes=[11, 12, 13], batch=1)
    wait_for("the first restart", lambda: "restart" in old.units[0].verbs())
    return running, old.cluster.start("service_stop", SERVICE, nodes=[11])


def calls(old):
    return [[verb for verb in unit.verbs() if verb != "show"] for unit in old.units]


def assert_works(cluster):
    admin = cluster.client
    assert admin.config_get("app", reveal=True) == {"port": 80, "password": "word"}
    cluster.output("config_undo", revision=admin.config_set("app/port", 443).revision)
    assert admin.config_get("app/port") == 80
    report = cluster.output("history_verify")
    assert report["ok"], report


@pytest.mark.parametrize("end", ["stop", "kill9"])
def test_the_level_rises_after_a_full_stop_and_jobs_go_on(old, new_level, end):
    cluster = old.cluster
    with holding(old.units[0].gate):
        jobs = start_jobs(old)
        for node in cluster.nodes:
            getattr(node, end)()
        start_upgraded(*cluster.nodes)
        wait_for("the new level", lambda: level(cluster) == new_level)
        assert calls(old) == [["restart"], [], []]
    for job in jobs:
        cluster.result(job).check()
    assert calls(old) == [["restart", "stop"], ["restart"], ["restart"]]
    assert_works(cluster)


def test_the_level_rises_after_a_restore(old, new_level, tiebeamd, monkeypatch):
    cluster = old.cluster
    with holding(old.units[0].gate):
        running, waiting = start_jobs(old)
        with monkeypatch.context() as patch:
            patch.setenv("TIEBEAM_BIN_DIR", str(old.tiebeamd.parent))
            restore = back_up(cluster, tiebeamd)
        for node in cluster.nodes:
            node.close()
    cluster.nodes[0].program = program("tiebeamd")
    restore()
    # The old members are gone, so they must not hold the level back.
    wait_for("the new level", lambda: level(cluster) == new_level)
    # The old cluster may have gone on with these jobs, so a restore ends them.
    assert [cluster.result(job).name for job in (running, waiting)] == [
        "INDETERMINATE",
        "CANCELLED",
    ]
    assert calls(old) == [["restart"], [], []]
    assert_works(cluster)
