"""A call means the same on every route and under every fault. `-s` prints the table.

An answer that promises no effect is true. Every other failure has the request id, and a retry with
it makes no second job. A watcher ends with the newest value. While a master can be reached, no call
fails at all.

One documented exception: once `tiebeam exec` knows its job, it names that, and ends with status 5.
"""

import io
import os
import time

import pytest

from lab.buckets import ADMIN, add_bucket, session
from lab.cluster import PATIENCE, wait_for
from lab.network import private_network
from lab.nginx import manuals_proxy
from lab.time_limits import time_limit
from network.calls import CROWDED, SUBMISSIONS, Calls, admin_token_file, route_to
from network.clients import Clients, Gate, beside, new_path, outcomes
from network.distance import FarCluster
from network.nodes import NetworkCluster, repair

FAULTS = [
    "kill",
    pytest.param("freeze", marks=[pytest.mark.long, pytest.mark.timed]),
    pytest.param("cut_off", marks=pytest.mark.long),
    pytest.param("no_majority", marks=pytest.mark.long),
    pytest.param("far_apart", marks=pytest.mark.long),
]
# The manual's nginx waits for a node that has taken a call, and its clients cannot go around it.
# So their calls have to end well only once this fault is over.
STRANDED = [("freeze", "nginx")]
# A follower's read takes two round trips, and is retried after 400 ms.
ROUND_TRIP_S = 0.2
# Seconds from the first change of the next master.
PAUSE_MAX_S = 15


@pytest.fixture
def fault():
    """A test's own parameter overrides this."""


@pytest.fixture
def cluster(tmp_path_factory, fault):
    """The master, a follower that forwards, and one that redirects."""
    kind = FarCluster if fault == "far_apart" else NetworkCluster
    with private_network() as network:
        cluster = kind(tmp_path_factory.mktemp("c"), 3, {}, network)
        for node in cluster.nodes[:2]:
            node.settings["rpc.on_follower"] = "forward"
        with cluster:
            if cluster.master() is not cluster.nodes[0]:
                cluster.make_master(cluster.nodes[0])
            if fault == "far_apart":
                cluster.set_round_trip(ROUND_TRIP_S)
            yield cluster


@pytest.fixture
def routes(cluster, tmp_path):
    master, forwarder, redirector = cluster.nodes
    ca, token = cluster.ca_file, admin_token_file(cluster)
    # The manual has three nodes behind nginx, of which none may redirect.
    with manuals_proxy(tmp_path, [master.address, *[forwarder.address] * 2], "") as url:
        cluster.output("general_settings", changes={"console": {"public_url": url}})
        yield {
            "direct": route_to([node.url for node in cluster.nodes], ca, token),
            "redirect": route_to([redirector.url], ca, token),
            # Of these two routes, one stays on a follower, and the other's node becomes the master.
            "forward": route_to([forwarder.url], ca, token),
            "socket": {"TIEBEAM_SOCKET": str(redirector.socket)},
            "nginx": route_to([url], tmp_path / "authority.pem", token),
        }


def cause(fault, cluster):
    """Returns the time at which the master was lost."""
    master, *followers = cluster.nodes
    assert cluster.master() is master
    if fault == "no_majority":
        # Both followers stay up for their clients, but can elect nobody.
        cluster.network.drop(*followers)
        cluster.network.drop(*reversed(followers))
    now = time.monotonic()
    if fault == "freeze":
        master.pause()
    elif fault == "cut_off":
        cluster.network.isolate(master)
    elif fault != "far_apart":
        master.kill9()
    return now


def print_table(fault, routes, texts):
    rows = [[fault, *routes]]
    for kind, client in dict.fromkeys(key[:2] for key in texts):
        rows.append([f"{kind}, {client}", *(texts[kind, client, route] for route in routes)])
    print("\n\nEach call's verdict, and the seconds from the fault to its end:")
    for row in rows:
        print("".join(f"{text:17}" for text in row).rstrip())


def check_table(cluster, routes, tmp_path, fault):
    master, *followers = cluster.nodes
    giving_up = SUBMISSIONS if fault == "no_majority" else []
    with Calls(cluster, tmp_path, followers[0]) as calls:
        calls.start(routes, lambda kind: 15 if kind in giving_up else 3 * PATIENCE)
        caused_at = cause(fault, cluster)
        if giving_up:
            due = [key for key in calls.cells if key[0] in giving_up]
            stuck = calls.await_ends(due)
            repair(cluster)
            changed_at = calls.release(cluster.master())
        else:
            due = [key for key in calls.cells if (fault, key[2]) not in STRANDED]
            heirs = cluster.nodes if fault == "far_apart" else followers
            changed_at = calls.release(cluster.master_among(heirs))
            stuck = calls.await_ends(due)
            master.resume()
            cluster.network.heal()
        calls.await_ends(calls.cells)
        ends = outcomes(dict(enumerate(cell.call for cell in calls.crowd)))
        assert set(ends.values()) <= {None}

        texts, failures = {}, []
        for key, cell in calls.cells.items():
            try:
                if key in stuck:
                    raise TimeoutError("it waits as long as the fault lasts")
                verdict = cell.verdict(may_fail=key[0] in giving_up)
                pause_s = cell.ended_at - changed_at
                if fault == "freeze" and key in due and pause_s > time_limit(PAUSE_MAX_S):
                    raise TimeoutError(f"it ends {pause_s:.0f} s after the next master's change")
            except Exception as error:
                verdict = "FAILED"
                failures.append(f"{', '.join(key)}: {type(error).__name__}: {error}".strip())
            seconds = f" {cell.ended_at - caused_at:.0f}" if cell.ended_at else ""
            texts[key] = verdict + seconds + "*" * ((fault, key[2]) in STRANDED)
    print_table(fault, routes, texts)
    if fault in dict(STRANDED):
        print("* may wait until the fault is over")
    if failures:
        pytest.fail("\n".join([f"{len(failures)} of {len(texts)} cells:", *failures]), False)


@pytest.mark.parametrize("fault", FAULTS)
def test_a_call_means_the_same_on_every_route(cluster, routes, tmp_path, fault):
    check_table(cluster, routes, tmp_path, fault)


@pytest.mark.long
def test_a_call_means_the_same_beside_hundreds_of_waits(cluster, routes, tmp_path):
    check_table(cluster, {CROWDED: routes["direct"]}, tmp_path, "kill")


@pytest.mark.long
@pytest.mark.parametrize("fault", ["far_apart"])
def test_a_far_follower_reads_values_and_transfers_files(cluster, tmp_path):
    follower, path, content = cluster.nodes[2], new_path(), os.urandom(100_000)
    add_bucket(cluster, "far")
    cluster.client.config_set(path, "blue")
    with Clients(cluster, tmp_path, [follower.url]) as clients, session(cluster) as http:

        def get(target):
            return http.get(follower.url + target, auth=ADMIN)

        # These requests cannot go on to another node. A busy machine may fail one of them.
        wait_for("the value", lambda: get(f"/api/v1/values/{path}?raw").text == "blue")
        target = f"{follower.url}/files/far/http"
        wait_for("an upload", lambda: http.put(target, auth=ADMIN, content=content).is_success)
        wait_for("a download", lambda: get("/files/far/http").content == content)

        client, copy = clients.python(timeout=PATIENCE, learn=False), io.BytesIO()
        assert client.values([path])["paths"][path]["value"] == "blue"
        client.download("far/http", copy)
        client.upload(copy.getvalue(), "far/python")
        clients.cli("bucket", "get", "far/python", tmp_path / "copy").result(PATIENCE)
        clients.cli("bucket", "put", tmp_path / "copy", "far/rust").result(PATIENCE)
        wait_for("the last copy", lambda: get("/files/far/rust").content == content)


@pytest.mark.long
def test_a_follower_does_not_deny_a_submission_that_it_has_forwarded(cluster, tmp_path):
    """On a slow machine, the table's submissions have their job's id before the fault comes."""
    forwarder = cluster.nodes[1]
    gate = Gate(tmp_path, forwarder)
    params = ["command_run", {"params": gate.params, "request_id": "once"}]
    body = {"jsonrpc": "2.0", "id": 1, "method": "job_exec", "params": params}
    with session(cluster) as http:
        call = beside(http.post, forwarder.url, json=body, auth=ADMIN)
        wait_for("the command runs", gate.runs)
        cause("no_majority", cluster)
        answer = call.result(PATIENCE)
    assert answer.status_code == 200, answer.text
    error = answer.json()["error"]["data"]
    assert (error["name"], error["retryable"]) == ("outcome_unknown", True)
    repair(cluster)
    gate.open()
    assert cluster.client.exec("command_run", gate.params, request_id="once", timeout=PATIENCE).ok
    assert gate.runs() == 1
