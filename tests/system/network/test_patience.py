"""A client leaves a node that has stopped answering, but does not take a slow one for that."""

import json
import os
import time

import pytest

from lab.buckets import add_bucket
from lab.cluster import QUICK_ELECTIONS, need
from lab.neighbour import printed_by
from lab.time_limits import time_limit
from network.calls import Calls, admin_token_file, route_to
from network.clients import Clients, beside, new_path, outcomes
from network.nodes import open_cluster

pytestmark = pytest.mark.long


@pytest.fixture
def single(tmp_path_factory):
    with open_cluster(tmp_path_factory.mktemp("c"), 1, {}) as cluster:
        yield cluster


def direct(cluster):
    urls = [node.url for node in cluster.nodes]
    return {"direct": route_to(urls, cluster.ca_file, admin_token_file(cluster))}


def release_and_check(calls, master):
    calls.release(master)
    calls.await_ends(calls.cells)
    verdicts = outcomes({key: beside(cell.verdict) for key, cell in calls.cells.items()})
    assert verdicts == dict.fromkeys(calls.cells, "ok")


def slow_down(node, kbit):
    """Limits both directions between the node and its clients."""
    for launcher, device in [(node.launcher, "eth0"), ([], node.name)]:
        limit = f"qdisc add dev {device} root tbf rate {kbit}kbit burst 16kb latency 400ms"
        printed_by(*launcher, need("tc"), *limit.split())


def test_a_job_may_take_much_longer_than_the_timeout_of_its_client(tmp_path_factory, tmp_path):
    with (
        open_cluster(tmp_path_factory.mktemp("c"), 3, {}) as cluster,
        Calls(cluster, tmp_path, cluster.master()) as calls,
    ):
        calls.start(direct(cluster), lambda _: 10)
        # Longer than a client's longest poll and its timeout together.
        time.sleep(45)
        release_and_check(calls, cluster.master())


def test_all_calls_outlast_a_short_freeze_of_their_only_node(single, tmp_path):
    [node] = single.nodes
    with Calls(single, tmp_path, node) as calls:
        calls.start(direct(single))
        node.pause()
        # Long enough for a client to notice, and half of its timeout.
        time.sleep(15)
        node.resume()
        release_and_check(calls, node)


def test_a_transfer_may_take_much_longer_than_the_timeout_of_its_client(single, tmp_path):
    content, source = os.urandom(8 << 20), tmp_path / "source"
    source.write_bytes(content)
    add_bucket(single, "models")
    single.client.upload(source, "models/big")
    # Two files need over 30 s in each direction.
    slow_down(single.nodes[0], 4000)
    with Clients(single, tmp_path) as clients:
        bucket = ["--retry-for", 10, "bucket"]
        python = {
            "upload": beside(clients.python(timeout=10).upload, source, "models/python"),
            "download": beside(clients.python(timeout=10).download, "models/big", tmp_path / "a"),
        }
        rust = {
            "put": clients.cli(*bucket, "put", source, "models/rust"),
            "get": clients.cli(*bucket, "get", "models/big", tmp_path / "b"),
        }
        expected = dict.fromkeys(python, len(content)) | dict.fromkeys(rust, True)
        assert outcomes(python | rust, 300) == expected
    assert (tmp_path / "a").read_bytes() == (tmp_path / "b").read_bytes() == content


def test_a_large_call_and_its_answer_pass_a_slow_link(single, tmp_path):
    """A ping waits behind the call's own bytes, which take about 10 s in each direction."""
    value = "x" * 60_000
    slow_down(single.nodes[0], 100)
    with Clients(single, tmp_path) as clients:
        client, paths = clients.python(), [new_path(), new_path()]
        changes = {"Python": beside(lambda: client.config_set(paths[0], value).ok)}
        changes["Rust"] = clients.cli("config", "set", paths[1], value)
        assert outcomes(changes) == {"Python": True, "Rust": True}
        reads = {"Python": beside(client.config_get, paths[0])}
        reads["Rust"] = clients.cli("-j", "config", "get", paths[1], read=json.loads)
        assert outcomes(reads) == {"Python": value, "Rust": value}


@pytest.mark.timed
def test_a_timeout_of_10_s_leaves_time_for_another_node(make_cluster, tmp_path):
    cluster, path = make_cluster(3, settings=QUICK_ELECTIONS), new_path()
    cluster.client.config_set(path, "blue")
    uses = {
        "read": lambda client: client.config_get(path) == "blue",
        "volatile read": lambda client: client.config_get(path, volatile=True) == "blue",
        "change": lambda client: client.config_set(new_path(), 1).ok,
        "start": lambda client: bool(client.start("node_list")),
        "watch": lambda client: client.config_watch(path, None) == "blue",
    }
    with Clients(cluster, tmp_path) as clients:
        connected = {name: clients.python(timeout=10) for name in uses}
        assert all(use(connected[name]) for name, use in uses.items())
        cluster.master().pause()
        calls = {name: beside(use, connected[name]) for name, use in uses.items()}
        assert outcomes(calls, time_limit(10)) == dict.fromkeys(uses, True)
