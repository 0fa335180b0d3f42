"""When a node takes a snapshot."""

from lab.cluster import wait_for
from lab.watchers import metrics


def test_an_idle_node_takes_the_snapshot_that_a_burst_has_left_due(make_cluster):
    cluster = make_cluster()

    def taken():
        return metrics(cluster, cluster.nodes[0])["snapshots_total"]

    def write_over_2_mib():
        for letter in "abcde":
            cluster.client.config_set("app/large", letter * 450_000)

    before = taken()
    write_over_2_mib()
    write_over_2_mib()
    wait_for("a second snapshot", lambda: taken() >= before + 2)
