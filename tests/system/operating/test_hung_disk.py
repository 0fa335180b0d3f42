"""Clients are served while the disk of the former master is frozen.

TIEBEAM_FREEZES is the number of tries, 2 by default. With `-s`, each prints its times.
"""

import contextlib
import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from consul.agents import administrator
from lab.cluster import QUICK_ELECTIONS, Cluster, wait_for
from lab.small_disks import frozen, mount_image

TRIES = int(os.environ.get("TIEBEAM_FREEZES", "2"))


@pytest.fixture
def cluster(tmp_path):
    """Only the first node has a disk of its own."""
    cluster = Cluster(tmp_path, 3, QUICK_ELECTIONS)
    with contextlib.ExitStack() as stack:
        data = cluster.nodes[0].data
        data.mkdir()
        mount_image(stack, data)
        (data / "lost+found").rmdir()
        data.chmod(0o700)
        yield stack.enter_context(cluster)


def has_applied(node, number):
    return f"other: {number}\n" in (node.data / "config/cluster.yaml").read_text()


def timed(call):
    begun = time.monotonic()
    return call(), time.monotonic() - begun


def test_commands_and_reads_answer_while_the_disk_is_frozen(cluster):
    old, other, _ = cluster.nodes
    consul, writer = administrator(cluster, other), cluster.connect()
    cluster.client.config_set("app/steady", "value")

    def leads():
        cluster.exec("master_change", nids=[old.id])
        return cluster.master() is old

    for number in range(TRIES):
        calls = {
            "config set": lambda it=number: cluster.cli("config", "set", "app/count", it),
            "config get": lambda: cluster.cli("config", "get", "app/steady").stdout,
            "by socket": lambda: cluster.cli("--socket", old.socket, "config", "get", "app/steady"),
            "status": lambda: cluster.cli("status", check=False).stdout,
            "consul": lambda: consul.get("steady?raw").text,
            "consul, frozen node": lambda: consul.at(old).get("steady?raw"),
            "consul, frozen node, stale": lambda: consul.at(old).get("steady?raw&stale").text,
        }
        old.wait_ready()
        wait_for("the first node leads", leads)
        with ThreadPoolExecutor(len(calls) + 1) as pool, frozen(old.data):
            # The others commit this entry, so each read must now wait for the frozen disk.
            change = pool.submit(writer.config_set, "app/other", number)
            wait_for("the commit", lambda it=number: has_applied(other, it), pause=0.01)
            running = {name: pool.submit(timed, call) for name, call in calls.items()}
            ended = {name: it.result() for name, it in running.items()}
            change.result()
            assert cluster.master() is not old
            assert cluster.client.config_get("app/count") == number
        print(", ".join(f"{name} {seconds:.1f} s" for name, (_, seconds) in ended.items()))
        answers = {name: answer for name, (answer, _) in ended.items()}
        assert answers["config get"] == answers["by socket"].stdout == "value\n"
        assert "feature_level" in answers["status"]
        assert answers["consul"] == answers["consul, frozen node, stale"] == "value"
        refusal = answers["consul, frozen node"]
        assert refusal.status == 500 or refusal.text == "value"
