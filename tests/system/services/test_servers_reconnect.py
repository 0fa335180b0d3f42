"""A wait for servers says why it lasts, when a node's restart has made it forget them."""

from lab.cluster import program
from lab.render import Renderer
from lab.servers import report, start_waiting
from lab.watchers import Service


def test_a_wait_names_its_reason_after_a_restart(make_cluster, tmp_path):
    cluster = make_cluster()
    with Service(cluster) as service:
        service.set("one")
        cluster.nodes[0].restart()
        report(service, "web1")
        argv = [program("tiebeam"), "config", "set", service.path, "two", "--wait"]
        with Renderer(argv, cluster.cli_environment(), tmp_path / "change") as change:
            change.wait_for_log("tiebeam template servers")
            report(service, "web1")
            change.wait_for_log("has just started")
            with start_waiting(service, tmp_path) as listing:
                listing.wait_for_log("has just started")
        assert change.log().count("has just started") == 1
