"""What notices a dead machine must not mistake a slow node or a short loss of packets for one."""

import json
import re
import subprocess
import time

import pytest

from lab.buckets import add_bucket, stored
from lab.cluster import PORT, need, wait_for
from lab.databases import Writers, open_site
from lab.neighbour import printed_by
from lab.seeds import dice
from lab.watchers import metrics
from network.clients import Clients, Gate, beside, new_path, outcomes, sleepers
from network.nodes import connections_to, open_cluster

pytestmark = pytest.mark.long


def change_once(client, path):
    """A change without a `request_id`, which the client may not send again."""
    params = {"params": {"path": path, "value": 1}}
    return client.call("job_exec", ["config_set", params])["result_name"] == "OK"


def test_a_node_that_is_stopped_for_ten_seconds_loses_no_call_and_no_upload(tmp_path):
    content = dice().randbytes(24 << 20)
    file = tmp_path / "upload"
    file.write_bytes(content)
    large = {"argv": ["/bin/sh", "-c", "wc -c"], "stdin": "x" * 1_000_000}
    (tmp_path / "stdin").write_text(large["stdin"])
    words = ["command", "run", "argv:", json.dumps(large["argv"])]
    words += ["stdin:", f"{{< {tmp_path}/stdin}}"]

    def pipe():
        return subprocess.Popen([need("cat"), file], stdout=subprocess.PIPE).stdout

    # With one node, no election can end a call, and no client can turn to another node.
    with open_cluster(tmp_path, 1, {}) as cluster, Clients(cluster, tmp_path) as clients:
        [node] = cluster.nodes
        add_bucket(cluster, "files")
        small, once = clients.python(), clients.python()
        # A slow link keeps the large requests under way until the node is stopped.
        slow = [need("tc"), "qdisc", "add", "dev", node.name, "root"]
        printed_by(*slow, "tbf", "rate", "8mbit", "burst", "16kb", "latency", "100ms")
        calls = {
            "large exec": beside(clients.python().exec, "command_run", large),
            "large async exec": clients.in_asyncio(lambda own: own.exec("command_run", large)),
            "large call": beside(
                clients.python().call, "job_start", ["command_run", {"params": large}]
            ),
            "large tiebeam": clients.cli(*words),
            "upload": beside(clients.python().upload, file, "files/python"),
            "upload from a pipe": beside(clients.python().upload, pipe(), "files/python-pipe"),
            "async upload": clients.in_asyncio(lambda own: own.upload(pipe(), "files/async")),
            "tiebeam put": clients.cli("bucket", "put", file, "files/cli"),
            "tiebeam put -": clients.cli("bucket", "put", "-", "files/cli-pipe", stdin=pipe()),
        }

        def all_send():
            ended = {name: call for name, call in calls.items() if call.done()}
            assert not ended, outcomes(ended)
            sent = re.findall(r"bytes_acked:(\d+)", str(connections_to(node, "-i")))
            return sum(int(count) > 20_000 for count in sent) >= len(calls)

        wait_for("all large requests are under way", all_send)
        small.job_list()
        once.job_list()
        node.pause()
        printed_by(need("tc"), "qdisc", "del", "dev", node.name, "root")
        calls["small"] = beside(small.config_set, "app/small", 1)
        calls["small call"] = beside(change_once, once, "app/once")
        calls["small tiebeam"] = clients.cli("config", "set", "app/cli", 1)
        time.sleep(10)
        is_window_full = "persist" in str(connections_to(node, "-o"))
        node.resume()
        seen = outcomes(calls)
        failed = {name: seen[name] for name, call in calls.items() if not has_ended_well(call)}
        assert not failed
        assert is_window_full
        assert cluster.client.config_get("app") == {"small": 1, "once": 1, "cli": 1}
        assert cluster.result(seen["large call"]).output["11"]["output"].strip() == "1000000"
        assert len(list(cluster.client.history(name="command_run"))) == 4
        assert stored(node, content).exists()
        for name in ("python", "python-pipe", "async", "cli", "cli-pipe"):
            cluster.client.download(f"files/{name}", tmp_path / "download")
            assert (tmp_path / "download").read_bytes() == content, name


def has_ended_well(call):
    return call.done() and not call.exception() and call.result()


def test_two_seconds_without_packets_break_no_call(tmp_path):
    with open_cluster(tmp_path, 3, {}) as cluster, Clients(cluster, tmp_path) as clients:
        master, worker, _ = cluster.roles()
        gate = Gate(tmp_path, worker)
        job = cluster.start("command_run", gate.params)
        # These begin at different times, so that the loss meets each phase of the probes.
        calls = {}
        for number in range(10):
            calls[f"call {number}"] = beside(clients.python().call, "job_wait", [job, 300])
            calls[f"tiebeam {number}"] = clients.cli("wait", job)
            time.sleep(0.3)
        wait_for("all calls wait", lambda: sleepers(cluster, master) == len(calls))
        writer = clients.python()

        def of_tiebeam():
            rows = connections_to(master, "-p")
            return {row.split()[2] for row in rows if '"tiebeam"' in row}

        # `tiebeam` would hide a broken connection by opening another.
        before = of_tiebeam()
        assert len(before) >= 10
        for number in range(3):
            writer.job_list()
            # A slightly longer loss can take all three keepalive probes of a connection.
            cluster.network.drop_clients_for(master, ms=2000)
            calls[f"change {number}"] = change = beside(change_once, writer, new_path())
            outcomes({"change": change})
            assert cluster.network.has_drop_expired(master), "the change has passed the fault"
            time.sleep(2)
        assert of_tiebeam() == before
        gate.open()
        assert outcomes(calls) == dict.fromkeys(calls, True)


def reset_streams(site, node):
    """Resets the node's connections with the ports of the others, and theirs with its port."""
    for each in site.nodes:
        ends = ["dport", f"= :{PORT}"] + ([] if each is node else ["dst", node.host])
        printed_by(*each.launcher, need("ss"), "-Ktn", "state", "established", *ends)


def lose_packets(site, node):
    """Drops the node's packets for a quarter of the election timeout."""
    site.network.isolate(node)
    time.sleep(0.75)
    site.network.heal()


@pytest.mark.parametrize("fault", [reset_streams, lose_packets])
def test_a_short_fault_between_nodes_makes_none_offline_and_no_failover(tmp_path, fault):
    def streams():
        return sum(metrics(cluster, node)["peer_streams_total"] for node in site.nodes)

    def leaders():
        info = database.info()
        timelines = {one["timeline"] for one in info["instances"]}
        return cluster.output("cluster_info")["term"], info["primary"], timelines

    with open_site(tmp_path, cuts=True) as site:
        cluster, database = site.cluster, site.create()
        database.wait_complete()
        before, events = leaders(), database.events()
        since = cluster.client.call("events", [{"jobs": "all"}, 0])[-1]["cursor"]
        states = set()
        with Writers(database) as writers:
            for node in site.nodes * 2:
                count = streams()
                fault(site, node)
                until = time.monotonic() + 6
                while time.monotonic() < until:
                    now = cluster.client.exec("node_state", volatile=True).output
                    states |= {now[str(each.id)] for each in site.nodes}
                    time.sleep(0.05)
                assert fault is not reset_streams or streams() > count
                writers.wait_for_commit()
        assert (leaders(), database.events()) == (before, events)
        assert not writers.lost()
        changes = {"jobs": "all", "kinds": ["node", "master"], "since": since}
        assert cluster.client.call("events", [changes, 0])[:-1] == []
        assert states == {"online"}
