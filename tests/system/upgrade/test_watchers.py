"""The clients' `config_watch` with the last release's daemon."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from lab.cluster import PATIENCE, Cluster, program
from lab.watchers import wait_asleep

pytestmark = [pytest.mark.long, pytest.mark.released]
PATH = "app/web/port"


def test_both_clients_wait_on_a_released_daemon_and_through_its_upgrade(older, tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("c"))
    [node] = cluster.nodes
    node.program = older
    with cluster, ThreadPoolExecutor() as pool:
        client = cluster.connect()
        assert client.config_watch(PATH, None, timeout=0) is None
        cluster.client.config_set(PATH, 1)
        assert client.config_watch(PATH, None, timeout=PATIENCE) == 1
        for known, upgrades in [(1, False), (2, True)]:
            python = pool.submit(client.config_watch, PATH, known, timeout=PATIENCE)
            rust = pool.submit(cluster.cli, "config", "get", PATH, "--wait")
            wait_asleep(cluster, 2)
            if upgrades:
                node.program = program("tiebeamd")
                node.restart()
            cluster.client.config_set(PATH, known + 1)
            assert python.result() == int(rust.result().stdout) == known + 1
