"""A service stays with its cluster while all nodes are replaced."""

import time

import pytest

from lab.cluster import Node, wait_for
from lab.render import Server
from lab.watchers import Service

# A client asks for the nodes once in this time, after a call that has succeeded.
DISCOVERY_S = 60


def replace(cluster, old):
    new = Node(cluster.folder, cluster.nodes[-1].id + 1)
    cluster.nodes.append(new)
    cluster.join(new, role="voter")
    cluster.client = cluster.connect()
    wait_for("its vote", lambda: new.id in cluster.voters())
    cluster.output("node_remove", nid=old.id)
    old.kill9()


@pytest.mark.long
def test_render_finds_the_new_nodes_although_its_last_master_is_gone(make_cluster, tmp_path):
    cluster = make_cluster(3)
    master = cluster.master()
    reader, other = (node for node in cluster.nodes if node is not master)
    service = Service(cluster)
    server = Server(service, tmp_path)
    server.environment["TIEBEAM_URL"] = reader.url
    service.set("first")
    with server.watch() as renderer:

        def change(value):
            service.set(value)
            renderer.wait_until(f"the value {value}", lambda: server.text() == value)

        change("second")
        due = time.monotonic() + DISCOVERY_S
        replace(cluster, master)
        replace(cluster, other)
        time.sleep(max(due - time.monotonic(), 0))
        # The client has this one chance to learn of a node that stays.
        change("third")
        replace(cluster, reader)
        change("last")
