"""Both clients leave a frozen master, and stay with one that is merely slow."""

import socket
import threading

import pytest

from stub import Hold
from tiebeam import Client, _protocol

PATIENCE = 120


@pytest.fixture(autouse=True)
def _no_other_reason_to_leave(monkeypatch):
    """Only the question for the master can end a request, however slow this machine is."""
    for name in ("FIRST_ATTEMPT_S", "ATTEMPT_S", "CONNECT_S"):
        monkeypatch.setattr(_protocol, name, PATIENCE)


@pytest.fixture
def client(connect, nodes, arguments):
    client = connect([node.url for node in nodes], **{**arguments, "timeout": PATIENCE})
    client.config_set("app/color", "blue")
    nodes[0].seen.clear()
    return client


def hold_next_call(node, seconds):
    hold = Hold(threading.Event())
    node.script.append(hold)
    threading.Timer(seconds, hold.until.set).start()


@pytest.mark.parametrize("job", ["config_set", "config_get"])
def test_a_call_goes_to_the_next_master_with_its_request_id(client, nodes, cluster, job):
    frozen, successor = nodes
    frozen.awake.clear()
    assert client.exec(job, {"path": "app/color", "value": "red"}).ok
    assert set(successor.questions) == {"/master?info_type=endpoint"}
    assert [seen.params for seen in frozen.seen] == [seen.params for seen in successor.seen]
    assert cluster.ran == ["config_set", job]


@pytest.mark.parametrize("takes_connections", [True, False], ids=["frozen", "without power"])
def test_a_node_is_left_before_its_handshake(nodes, arguments, takes_connections):
    with socket.create_server(("127.0.0.1", 0), backlog=0) as silent, socket.socket() as first:
        if not takes_connections:
            # With its queue full, the kernel drops further attempts.
            first.connect(silent.getsockname())
        urls = [f"https://127.0.0.1:{silent.getsockname()[1]}", nodes[0].url]
        with Client(urls, **{**arguments, "timeout": PATIENCE}) as client:
            assert client.config_set("app/a", 1).ok
    assert set(nodes[0].questions) == {"/master?info_type=endpoint"}


@pytest.mark.parametrize("is_named", [True, False], ids=["master", "alias or follower"])
def test_a_slow_node_is_not_left(client, nodes, monkeypatch, is_named):
    monkeypatch.setattr(_protocol, "GRACE_S", PATIENCE, raising=False)
    slow, other = nodes
    other.master = slow if is_named else other
    hold_next_call(slow, 3)
    assert client.config_set("app/color", "red").ok
    assert (slow.methods(), other.methods()) == (["job_exec"], [])
    assert not (is_named and slow.questions)


def test_a_wait_asks_nobody(client, nodes):
    hold_next_call(nodes[0], 2.5)
    assert client.wait("11.1")
    assert [node.questions for node in nodes] == [[], []]
