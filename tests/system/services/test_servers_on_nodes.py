"""The master collects the reports that servers have left at other nodes."""

import pytest

from lab.cluster import PATIENCE, wait_for
from lab.servers import counts, listing, report, start_waiting, states
from lab.watchers import Service


def followers(cluster):
    master = cluster.master()
    return [node for node in cluster.nodes if node is not master]


def test_the_newest_report_counts_wherever_it_is(make_cluster):
    cluster = make_cluster()
    master, learner = cluster.master(), cluster.add_learner()
    with Service(cluster) as service:
        for failed_at, mended_at in [(master, learner), (learner, master)]:
            report(service, "web", failed_at, error="check failed")
            assert states(cluster) == {"web": "failing"}
            report(service, "web", mended_at)
            assert states(cluster) == {"web": "current"}
    learner.kill9()
    result = listing(cluster, coverage=True)
    assert "12" in str(result.warnings)
    assert result.output["unknown_for_s"] > 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("fault", "role"), [("pause", "follower"), ("restart", "follower"), ("kill9", "master")]
)
def test_a_wait_does_not_overlook_the_servers_of_a_lost_node(make_cluster, tmp_path, fault, role):
    cluster = make_cluster(3)
    master, (kept, lost) = cluster.master(), followers(cluster)
    lost = master if role == "master" else lost
    with Service(cluster) as service:
        report(service, "done", kept)
        report(service, "late", lost, tried=None)
        both = {"current": 1, "behind": 1}
        wait_for("the metric", lambda: counts(cluster, master) == both, pause=0.5)
        assert not counts(cluster, kept)
        wait_for("calm", lambda: not listing(cluster, coverage=True).output["unknown_for_s"])
        with start_waiting(service, tmp_path) as waiting:
            getattr(lost, fault)()
            assert cluster.cli("template", "servers", "--wait", "8s", check=False).returncode == 1
            assert waiting.process.poll() is None
            report(service, "late", kept, error=None if lost is master else "check failed")
            assert waiting.process.wait(PATIENCE) == (0 if lost is master else 1)
            assert "late" in waiting.log()
