"""Transfers between nodes over links on which one piece of a file takes many seconds."""

import os
import subprocess

from lab.buckets import add_bucket, put, stored
from lab.cluster import PATIENCE, Cluster, need, wait_for
from lab.network import private_network


def test_an_upload_reaches_two_nodes_that_share_600_kbit(tmp_path):
    with private_network() as network:
        cluster = Cluster(tmp_path, 3)
        for node in cluster.nodes:
            network.attach(node)
        with cluster:
            add_bucket(cluster, "models")
            master = cluster.master()
            limit = "qdisc add dev eth0 root tbf rate 600kbit burst 16kb latency 400ms"
            subprocess.check_call([*master.launcher, need("tc"), *limit.split()], timeout=PATIENCE)
            content = os.urandom(1 << 20)
            put(cluster, master, "models/big", content)
            wait_for("all copies", lambda: all(stored(n, content).exists() for n in cluster.nodes))
            assert not [node.name for node in cluster.nodes if "Missing" in node.log()]
