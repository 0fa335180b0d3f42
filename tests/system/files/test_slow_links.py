"""Transfers between nodes over links on which one piece of a file takes many seconds."""

import os
import subprocess

import pytest

from lab.buckets import add_bucket, put, stored
from lab.cluster import PATIENCE, Cluster, need, wait_for
from lab.network import private_network


# At the lower rate, one HTTP/2 frame takes longer than the time between two pings.
@pytest.mark.parametrize(
    ("kbit", "kib"), [pytest.param(600, 1024, marks=pytest.mark.long), (240, 320)]
)
def test_an_upload_reaches_two_nodes_that_share_a_slow_link(tmp_path, kbit, kib):
    with private_network() as network:
        cluster = Cluster(tmp_path, 3)
        for node in cluster.nodes:
            network.attach(node)
        with cluster:
            add_bucket(cluster, "models")
            master = cluster.master()
            limit = f"qdisc add dev eth0 root tbf rate {kbit}kbit burst 16kb latency 400ms"
            subprocess.check_call([*master.launcher, need("tc"), *limit.split()], timeout=PATIENCE)
            content = os.urandom(kib << 10)
            put(cluster, master, "models/big", content)
            wait_for("all copies", lambda: all(stored(n, content).exists() for n in cluster.nodes))
            assert not [node.name for node in cluster.nodes if "Missing" in node.log()]
