"""`values` and `config_change` beside nodes of release 6808c253, which has neither."""

import pytest
import tiebeam

from lab.cluster import Cluster, program, wait_for
from lab.render import Server
from lab.watchers import Service

pytestmark = [pytest.mark.long, pytest.mark.released, pytest.mark.older_release]


def test_render_works_throughout_and_config_change_waits_for_the_level(level_21, tmp_path):
    cluster = Cluster(tmp_path, 2)
    first, last = cluster.nodes
    first.program = last.program = level_21
    with cluster, Service(cluster) as service:
        admin, server = cluster.client, Server(service, tmp_path)
        paths = [f"{service.path}/{name}" for name in "ab"]
        server.write_template("{{ VALUE.a }}{{ VALUE.b }}", reads=paths)
        service.set({"a": 0, "b": 0})
        with pytest.raises(tiebeam.UnknownMethod):
            admin.values(paths)

        def change(number):
            admin.config_set(paths[1], number)
            watcher.wait_until("a reload", lambda: server.reloads()[-1] == f"0{number}")

        def upgrade(node):
            node.program = program("tiebeamd")
            node.restart()
            cluster.output("node_wait_ready", nids="all")

        with server.watch() as watcher:
            watcher.wait_for_log("changed:")
            change(1)
            upgrade(first)
            for number, master in enumerate([last, first], 2):
                cluster.output("master_change", nids=[master.id])
                change(number)
                assert service.get(paths[1], first).json() == number
                with pytest.raises(tiebeam.UnknownJob):
                    admin.config_change(set=dict.fromkeys(paths, 9))
            upgrade(last)
            wait_for("the new level", lambda: cluster.output("cluster_info")["feature_level"] > 21)
            admin.config_change(set=dict.fromkeys(paths, 4))
            watcher.wait_until("a reload", lambda: server.reloads()[-1] == "44")
        server.render()
        assert server.reloads() == ["00", "01", "02", "03", "44"]
