"""A device's program declares `params` only once every node knows them."""

import pytest
import tiebeam

from lab.cluster import Cluster, program, wait_for

pytestmark = [pytest.mark.long, pytest.mark.released, pytest.mark.older_release]
PLAIN = {"on": "device", "acts": True, "argv": ["/bin/echo", "{param:version}"]}
DECLARING = PLAIN | {"params": [{"name": "version"}]}


def test_params_are_refused_at_level_20(level_20, tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("c"), 2)
    first, second = cluster.nodes
    first.program = second.program = level_20

    def define(fields):
        cluster.output("device_define", {"what": "program", "name": "upgrade", "as": fields})

    def upgrade(node):
        node.program = program("tiebeamd")
        node.restart()
        cluster.output("node_wait_ready", nids="all")

    with cluster:
        upgrade(first)
        cluster.output("master_change", nids=[first.id])
        assert cluster.output("cluster_info")["feature_level"] == 20
        define(PLAIN)
        with pytest.raises(tiebeam.InvalidParameter, match="params.*version"):
            define(DECLARING)
        upgrade(second)
        wait_for("the new level", lambda: cluster.output("cluster_info")["feature_level"] > 20)
        define(DECLARING)
