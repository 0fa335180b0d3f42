"""A change or read leaves a frozen master for its successor, and never leaves a slow one."""

import contextlib
import time

import pytest

from lab.cluster import PATIENCE, PORT, QUICK_ELECTIONS, wait_for
from lab.late_link import Relay
from lab.nginx import manuals_proxy, proxied
from lab.time_limits import time_limit
from network.calls import Python, Rust, admin_token_file, route_to
from network.clients import Clients, Gate, Waiters, beside, outcomes
from network.nodes import COMMANDS
from network.short_calls import ShortCalls

# A client that waits for its ping or for its first timeout needs 7 s.
PAUSE_MAX_S = 5
SLOW_JOB_S = 10


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(3, settings=COMMANDS | {"rpc.on_follower": "forward"})


@pytest.mark.timed
def test_changes_and_reads_end_while_their_master_is_frozen(make_cluster, tmp_path):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    with ShortCalls(cluster, tmp_path, admin_token_file(cluster)) as calls:
        master = cluster.master()
        master.pause()
        ends = outcomes(calls.begin(), time_limit(PAUSE_MAX_S))
        assert all(isinstance(end, float) for end in ends.values()), ends
    # The former master now finds the same calls in its sockets.
    master.resume()
    cluster.output("node_wait_ready", nids="all")
    for path in calls.changed_paths:
        assert cluster.client.config_get(path) == "red"
        jobs = wait_for("a record", lambda path=path: changes_of(cluster, path))
        assert len(jobs) == 1, jobs


def changes_of(cluster, path):
    return list(cluster.client.job_history(name="config_set", where={"path": path}))


@contextlib.contextmanager
def logged_node(cluster, folder, node):
    """Yields a URL of the node whose requests are `proxied`, and a CA file for it and all nodes."""
    with manuals_proxy(folder, [node.address] * 3, "") as url:
        cluster.output("general_settings", changes={"console": {"public_url": url}})
        both = cluster.ca_file.read_text() + (folder / "authority.pem").read_text()
        (folder / "both.pem").write_text(both)
        yield url, folder / "both.pem"


# An address that is not the master's own has half a second to show that it lives.
QUIET = [pytest.mark.long, pytest.mark.timed]


@pytest.mark.parametrize(
    "way", ["master", pytest.param("alias", marks=QUIET), pytest.param("follower", marks=QUIET)]
)
def test_a_master_that_needs_10_s_for_a_job_is_not_left(cluster, tmp_path, way):
    master = cluster.master()
    follower, other = (node for node in cluster.nodes if node is not master)
    gates = [Gate(tmp_path, master) for _ in range(2)]
    with contextlib.ExitStack() as stack:
        alias = stack.enter_context(Relay(master.host, PORT + 1, PORT))
        ways = {"master": master.url, "follower": follower.url}
        first = ways.get(way, f"https://{alias.host}:{alias.port}")
        second, ca = stack.enter_context(logged_node(cluster, tmp_path, other))
        route = route_to([first, second], ca, admin_token_file(cluster))
        began, calls = time.monotonic(), {}
        for client, gate in zip([Python, Rust], gates, strict=True):
            caller = client(stack, tmp_path, route, PATIENCE)
            calls[client.__name__] = beside(caller.exec, "command_run", gate.params)
        wait_for("both commands run", lambda: all(gate.runs() for gate in gates))
        time.sleep(SLOW_JOB_S)
        for gate in gates:
            gate.open()
        for call in calls.values():
            call.result(PATIENCE)
    # A client that had left would have sent its call to the only other node that it knows.
    requests = [request[:2] for request in proxied(tmp_path)]
    assert set(requests) <= {("GET", "/master?info_type=endpoint")}
    assert len(requests) <= len(calls) * (time.monotonic() - began)
    assert [gate.runs() for gate in gates] == [1, 1]


def test_idle_waits_do_not_ask_for_the_master(cluster, tmp_path):
    master = cluster.master()
    other = next(node for node in cluster.nodes if node is not master)
    with (
        logged_node(cluster, tmp_path, other) as (second, ca),
        Clients(cluster, tmp_path, [master.url, second], ca) as clients,
    ):
        waiters = Waiters(clients, master)

        def asks_nothing():
            before = proxied(tmp_path)
            time.sleep(5)
            return proxied(tmp_path) == before

        # A submission asks until its client has exchanged it for a wait.
        wait_for("five seconds without a question", asks_nothing)
        waiters.release_and_check(cluster.client)
