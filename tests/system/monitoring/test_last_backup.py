"""The cluster knows the time of its last backup."""

import subprocess
from datetime import datetime

from lab.cluster import PATIENCE, program
from lab.watchers import metrics


def test_only_a_complete_backup_moves_the_time(make_cluster, tmp_path):
    cluster = make_cluster(1)
    node = cluster.nodes[0]

    def back_up(name, options=("--without-secrets",)):
        argv = [program("tiebeamd"), "backup", "--data", node.data, "--to", tmp_path / name]
        argv += options
        return subprocess.run(argv, capture_output=True, timeout=PATIENCE, check=False).returncode

    def last():
        return cluster.output("cluster_info")["last_backup"]

    def metric():
        return metrics(cluster, node)["cluster_backup_end_seconds"]

    assert (last(), metric()) == (None, 0)
    assert back_up("plain.tar", []) == 1 and (tmp_path / "plain.tar").exists()
    assert (last(), metric()) == (None, 0)
    assert back_up("first.tar") == 0
    first = last()
    assert first["node"] == node.id
    assert metric() == int(datetime.fromisoformat(first["time"]).timestamp())
    assert back_up("first.tar") != 0
    assert last() == first
    assert back_up("second.tar") == 0
    assert last()["time"] > first["time"]
    assert f"on node {node.id}" in cluster.cli("-o", "table", "status").stdout
