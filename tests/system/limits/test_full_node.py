"""Memory and disk of a node with a full configuration and TIEBEAM_CHANGES request ids, 200,000.

TIEBEAM_DISK_TMPDIR=/var/tmp tests/system/run limits/test_full_node.py -m bench -n 0 -s
"""

import os
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from lab.cluster import Cluster, wait_for
from lab.folders import disk_bytes, disk_folder
from lab.seeds import dice
from lab.watchers import metrics
from limits.bulk import MIB, VALUES_MAX
from limits.load import BATCH, CONNECTIONS, Rpc, peak_mb, reset_peak, wait_idle

pytestmark = pytest.mark.bench

CHANGES = int(os.environ.get("TIEBEAM_CHANGES") or 200_000)


@pytest.fixture
def cluster():
    with disk_folder() as folder, Cluster(folder, 1, {"disk.reserve_bytes": "64MiB"}) as cluster:
        yield cluster


def fill_configuration(cluster):
    """Values of this size come near both limits."""
    generator, values = dice(), 0
    while (now := metrics(cluster, cluster.nodes[0]))["config_values"] < 0.95 * VALUES_MAX:
        hosts = {
            f"host{host}": {f"item{key}": generator.randbytes(105).hex() for key in range(20)}
            for host in range(100)
        }
        cluster.client.config_set(f"app/hosts/from{values}", hosts)
        values += 2000
    print(f"configuration: {now['config_bytes'] / MIB:.2f} MiB, {values} values")


def change_with_request_ids(cluster):
    rpc, stride = Rpc(cluster), CONNECTIONS * BATCH

    def call(number):
        params = {"path": f"app/counters/c{number % stride}", "value": number}
        return "config_set", {"params": params, "request_id": str(uuid.uuid4())}

    def send(lane):
        with rpc.connect() as connection:
            for at in range(lane * BATCH, CHANGES, stride):
                calls = map(call, range(at, min(at + BATCH, CHANGES)))
                for reply in rpc.batch("job_exec", calls, connection):
                    assert reply.get("result", {}).get("result_name") == "OK", reply

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(send, range(CONNECTIONS)))


def test_a_node_at_its_limits(cluster):
    [node] = cluster.nodes

    def measure(what, action):
        began = time.monotonic()
        action()
        print(f"{what}: {time.monotonic() - began:.1f} s")
        wait_for("job files", lambda: not metrics(cluster, node)["job_files_lag_records"], 600, 1)
        wait_idle(node)
        for one in cluster.nodes:
            print(f"    {one.name}: peak {peak_mb(one):.0f} MB, then {reset_peak(one):.0f} MB")

    print(f"\nempty: {reset_peak(node):.0f} MB")
    measure("filling it", lambda: fill_configuration(cluster))
    measure(f"{CHANGES} changes", lambda: change_with_request_ids(cluster))
    for path in [*sorted(node.data.iterdir()), node.data]:
        if (size := disk_bytes(path)) > 100_000:
            print(f"disk, {path.name}: {size / 1e6:.1f} MB")
    print(f"tiebeam_job_files_bytes: {metrics(cluster, node).get('job_files_bytes')}")
    measure("a restart", node.restart)
    assert metrics(cluster, node)["request_ids"] >= min(CHANGES, 250_000)
    measure("a join", lambda: cluster.add_learner(limit=900))
