"""Three voters and TIEBEAM_LEARNERS learners, 64 by default.

TIEBEAM_DISK_TMPDIR=/var/tmp tests/system/run limits/test_large_cluster.py -m bench -n 0 -s
"""

import os
import statistics
import time

import pytest

from lab.cluster import QUICK_ELECTIONS, Cluster, Node, wait_for
from lab.folders import disk_folder
from lab.nginx import allow_templates
from lab.templates import Template
from lab.watchers import metrics
from limits.load import cpu_s, reset_peak

pytestmark = pytest.mark.bench

LEARNERS = int(os.environ.get("TIEBEAM_LEARNERS") or 64)
CHANGES = 100
IDLE_S = 10


@pytest.fixture
def cluster():
    with disk_folder() as folder:
        cluster = Cluster(folder, 3, QUICK_ELECTIONS)
        for node in cluster.nodes:
            allow_templates(node)
        with cluster:
            yield cluster


def seconds(action, *arguments):
    began = time.monotonic()
    action(*arguments)
    return time.monotonic() - began


def spread(values):
    return f"median {statistics.median(values):.2f}, most {max(values):.2f}"


def join(cluster):
    node = Node(cluster.folder, cluster.nodes[-1].id + 1)
    node.settings |= QUICK_ELECTIONS
    allow_templates(node)
    cluster.nodes.append(node)
    cluster.join(node, role="learner")


def print_idle_costs(cluster):
    master = cluster.master()
    # A new node still fills its log and writes job files.
    time.sleep(IDLE_S)
    before = {node: cpu_s(node) for node in cluster.nodes}
    time.sleep(IDLE_S)
    for name, measure in {
        "CPU, % of a core": lambda node: (cpu_s(node) - before[node]) * 100 / IDLE_S,
        "memory, MB": reset_peak,
        "open files": lambda node: len(os.listdir(f"/proc/{node.process.pid}/fd")),
    }.items():
        others = [measure(node) for node in cluster.nodes if node is not master]
        print(f"idle {name}: master {measure(master):.1f}; others: {spread(others)}")


def wait_until_healthy(cluster):
    seen = set()

    def is_healthy():
        info = cluster.client.exec("cluster_info", volatile=True).output
        problems = {*info["health"]["problems"]}.union(*info["node_problems"].values())
        for problem in problems - seen:
            print(f"problem: {problem}")
        seen.update(problems)
        return info["health"]["ok"] and not problems

    wait_for("health is ok", is_healthy, pause=1)


def test_a_large_cluster(cluster):
    changes = []

    def change():
        changes.append(cluster.client.config_set(f"app/keys/key{len(changes)}", len(changes)))

    def term():
        return cluster.output("cluster_info")["term"]

    first_term = term()
    joins = [seconds(join, cluster) for _ in range(LEARNERS)]
    print(f"\n{LEARNERS} learners joined in {sum(joins):.1f} s; each: {spread(joins)}")
    print_idle_costs(cluster)

    print(f"a change, ms: {spread([1000 * seconds(change) for _ in range(CHANGES)])}")
    print(f"{sum(bool(one.nodes_pending) for one in changes)} of {CHANGES} had pending nodes")
    template = Template(cluster, "motd")
    print(f"the first rollout: {seconds(template.install):.2f} s")
    print(f"elections so far: {term() - first_term}")

    master = cluster.master()
    print(f"the next change after kill -9: {seconds(master.kill9) + seconds(change):.2f} s")
    print(f"its pending nodes: {changes[-1].nodes_pending}")
    print(f"the old master is ready after {seconds(master.start):.2f} s")
    rollout = seconds(lambda: template.wait(template.change("two")).check())
    print(f"the rollout of a value: {rollout:.2f} s")

    template.wait_until_loaded("two")
    assert set(template.texts()) == {"two"}
    cluster.output("config_wait", revision=changes[-1].revision)
    for node in cluster.nodes:
        text = (node.data / "config/cluster.yaml").read_text()
        assert all(f" key{n}: {n}\n" in text for n in range(len(changes))), node.name
    wait_until_healthy(cluster)
    assert metrics(cluster, cluster.master())["members_online"] == 3 + LEARNERS
