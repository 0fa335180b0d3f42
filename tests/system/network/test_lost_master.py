"""Connected clients go on when their master loses its power, its peers or its membership."""

import time

import pytest
import tiebeam

from lab.buckets import ADMIN, session
from lab.cluster import PATIENCE, QUICK_ELECTIONS, wait_for
from lab.time_limits import time_limit
from lab.watchers import POLL_S
from network.clients import Gate, Waiters, beside, new_path, outcomes, sleepers
from network.nodes import repair
from network.wire import request, websocket_subscription

# A client that only waits for its long poll and its answer's timeout needs 37 s or more.
BEFORE_TIMEOUTS_S = 30


@pytest.fixture(scope="module")
def settings():
    return QUICK_ELECTIONS


def post(cluster, node, body):
    """The JSON of an answer, or its status if that is not 200. Nothing is sent again."""
    with session(cluster) as http:
        answer = http.post(node.url, json=body, auth=ADMIN, timeout=POLL_S)
    return answer.json() if answer.status_code == 200 else answer.status_code


def cut_off(cluster, master):
    cluster.network.isolate(master)


def remove(cluster, master):
    cluster.is_spoilt = True
    cluster.output("node_remove", nid=master.id)


@pytest.mark.timed
def test_connected_clients_go_on_after_a_power_cut(cluster, clients):
    old, *others = cluster.roles()
    path = new_path()
    reader, writer = clients.python(), clients.python()
    writer.config_set(path, "blue")
    waiters = Waiters(clients, others[0])
    # These two have a connection on which no call is open.
    assert reader.config_get(path) == writer.config_get(path) == "blue"
    cluster.network.power_cut(old)
    until = time.monotonic() + min(time_limit(15), BEFORE_TIMEOUTS_S)
    calls = {"read": beside(reader.config_get, path)}
    calls["write"] = beside(lambda: writer.config_set(path, "blue").ok)
    waiters.release_and_check(clients.python(cluster.master_among(others)), until)
    assert outcomes(calls, until - time.monotonic()) == {"read": "blue", "write": True}


def watch_until_cut(cluster, client, path, seconds):
    """Cuts all links between the nodes during a watch. Returns it, unless the cut came too late."""
    master, *others = cluster.roles()
    began = time.monotonic()
    watch = beside(client.config_watch, path, "blue", timeout=seconds)
    wait_for("the watch waits", lambda: watch.done() or sleepers(cluster, master))
    # The followers elect nobody, so the value could come only from the old master.
    cluster.network.drop(*others)
    cluster.network.isolate(master)
    if time.monotonic() - began < seconds:
        return watch
    repair(cluster)
    watch.exception(PATIENCE)
    return None


def test_a_cut_off_master_does_not_confirm_a_value_when_a_watch_times_out(cluster, clients):
    client, path = clients.python(timeout=2), new_path()
    cluster.client.config_set(path, "blue")
    # A busy machine can need longer for the cut than a short watch lasts.
    watch = next(filter(None, (watch_until_cut(cluster, client, path, s) for s in (2, 8, 32))))
    with pytest.raises(tiebeam.Unreachable):
        watch.result(PATIENCE)


@pytest.mark.parametrize("fault", [cut_off, remove])
def test_waiting_calls_end_on_a_former_master_and_clients_move_on(cluster, clients, fault):
    old, *others = cluster.roles()
    waiters = Waiters(clients, others[0])
    # A client may be between two polls just now.
    asleep = max(sleepers(cluster, old), waiters.count)
    gate, path = Gate(clients.folder, others[0]), new_path()
    job = cluster.start("command_run", gate.params)
    digest = cluster.client.call("events", [{"path": path, "known": ""}])[0]["digest"]
    quiet = {"jobs": [job], "kinds": ["config"]}
    bodies = {
        "subscription": request("events", cluster.client.call("subscribe", [quiet]), POLL_S),
        "filter": request("events", quiet, POLL_S),
        "path": request("events", {"path": path}, POLL_S),
        "value": request("events", {"path": path, "known": digest}, POLL_S),
        # A batch gets a 503 too, unless one of its calls has run.
        "batch": [request("events", {"path": path}, POLL_S), request("job_list") | {"id": 2}],
        "job_wait": request("job_wait", job, POLL_S),
        "job_exec": request("job_exec", "command_run", {"params": gate.params}),
    }
    calls = {name: beside(post, cluster, old, body) for name, body in bodies.items()}
    wait_for("all calls wait", lambda: sleepers(cluster, old) >= asleep + len(calls))
    with websocket_subscription(old.url, cluster.ca_file, quiet) as error:
        calls["websocket"] = beside(error)
        fault(cluster, old)
        seen = outcomes(calls)
    assert "still waits" not in seen.values(), seen
    [in_batch] = [reply for reply in seen.pop("batch") if reply["id"] == 1]
    assert in_batch["error"]["data"]["name"] == seen.pop("websocket") == "no_master"
    assert seen.pop("job_wait")["result"] is False
    assert seen.pop("job_exec")["result"]["result_code"] == 5
    # This call ends with the leadership. A master that is removed may know its successor by then.
    assert seen.pop("value") in ((503, 302) if fault is remove else (503,))
    assert seen == dict.fromkeys(["subscription", "filter", "path"], 503)
    gate.open()
    waiters.release_and_check(clients.python(cluster.master_among(others)))
