"""A proxy's 502 or 504 is a lost answer: both clients send the call again, and it runs once."""

import contextlib
import json

import pytest
import tiebeam

from lab.cluster import PATIENCE, QUICK_ELECTIONS, need, own_address, wait_for
from lab.neighbour import certificate, serving
from lab.nginx import manuals_proxy
from network.clients import Clients, Gate, Waiters, beside, outcomes
from network.nodes import repair

HAPROXY = """
global
    maxconn 100
    log stdout format raw daemon
defaults
    mode http
    log global
    option httplog
    option redispatch 1
    timeout connect 3s
    timeout client 310s
    timeout server {timeout_s}s
    default-server ssl verify required ca-file {ca_file}
listen tiebeam
    bind {host}:8443 ssl crt both.pem
    balance first
"""
# The words with which each proxy logs a 504.
TIMED_OUT = {"nginx": "upstream timed out", "haproxy": " 504 "}

both_proxies = pytest.mark.parametrize(
    "proxy", ["nginx", pytest.param("haproxy", marks=pytest.mark.long)]
)


@pytest.fixture(scope="module")
def settings():
    return QUICK_ELECTIONS | {"rpc.on_follower": "forward"}


@contextlib.contextmanager
def haproxy(cluster, folder, nodes, timeout_s):
    host = own_address()
    certificate(folder, host)
    both = (folder / "cert.pem").read_text() + (folder / "key.pem").read_text()
    (folder / "both.pem").write_text(both)
    text = HAPROXY.format(host=host, ca_file=cluster.ca_file, timeout_s=timeout_s)
    text += "".join(f"    server {node.name} {node.address}\n" for node in nodes)
    (folder / "haproxy.cfg").write_text(text)
    argv = [need("haproxy"), "-db", "-f", "haproxy.cfg"]
    with serving(argv, folder / "haproxy.log", (host, 8443)):
        yield f"https://{host}:8443"


@contextlib.contextmanager
def clients_behind(proxy, cluster, folder, timeout_s=310):
    """The proxy prefers the master. Its clients trust no node, so they cannot go around it."""
    nodes = cluster.roles()
    if proxy == "nginx":
        server = manuals_proxy(folder, [node.address for node in nodes], "", timeout_s)
    else:
        server = haproxy(cluster, folder, nodes, timeout_s)
    with server as url, Clients(cluster, folder, [url], folder / "authority.pem") as clients:
        cluster.output("general_settings", changes={"console": {"public_url": url}})
        yield clients


@pytest.mark.long
def test_waiting_calls_go_on_when_the_node_behind_haproxy_dies(cluster, tmp_path):
    """The table of `test_calls.py` has nginx."""
    old, worker, _ = cluster.roles()
    with clients_behind("haproxy", cluster, tmp_path) as clients:
        waiters = Waiters(clients, worker)
        old.kill9()
        waiters.release_and_check(cluster.client)


@both_proxies
def test_a_job_that_outlasts_the_timeout_of_the_proxy_runs_once(cluster, tmp_path, proxy):
    gates = [Gate(tmp_path, cluster.master()) for _ in range(2)]
    with clients_behind(proxy, cluster, tmp_path, timeout_s=1) as clients:
        client = clients.python()
        calls = {"Python": beside(lambda: client.exec("command_run", gates[0].params).ok)}
        calls["tiebeam"] = clients.cli(*gates[1].words)
        log = tmp_path / f"{proxy}.log"
        wait_for("two timeouts", lambda: log.read_text().count(TIMED_OUT[proxy]) >= 2)
        for gate in gates:
            gate.open()
        assert outcomes(calls) == {"Python": True, "tiebeam": True}
    assert [gate.runs() for gate in gates] == [1, 1]


@both_proxies
def test_a_call_whose_answer_never_comes_names_its_request_id(cluster, tmp_path, proxy):
    gates = [Gate(tmp_path, cluster.master()) for _ in range(2)]
    with clients_behind(proxy, cluster, tmp_path) as clients:
        call = beside(clients.python(timeout=1).exec, "command_run", gates[0].params)
        process = clients.process("-j", "--retry-for", 1, *gates[1].words)
        wait_for("both commands run", lambda: all(gate.runs() for gate in gates))
        for node in cluster.nodes:
            node.kill9()
        lost = call.exception(PATIENCE)
        printed = "".join(process.communicate(timeout=PATIENCE))
    assert isinstance(lost, tiebeam.AnswerLost), repr(lost)
    keys = [lost.request_id]
    if process.returncode == 5:
        # On a busy machine, `tiebeam` has learnt the job's id before the nodes die.
        assert "still runs" in printed, printed
        gates.pop().open()
    else:
        assert process.returncode == 6, printed
        keys.append(json.loads(printed)["error"]["request_id"])
    repair(cluster)
    for gate, key in zip(gates, keys, strict=True):
        gate.open()
        assert cluster.client.exec("command_run", gate.params, request_id=key).ok
        assert gate.runs() == 1
