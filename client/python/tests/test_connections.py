"""Both clients behind a proxy, on a name with several addresses, and across a fork."""

import contextlib
import os
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import forking
import tiebeam
from stub import Http
from test_names import DOWN, OK, exchange, send
from tiebeam._lock import LOCK
from tiebeam._members import Members
from tiebeam._names import AddressCache, LookUp
from tiebeam._protocol import Reply, SendFailure

NO_MASTER = Reply(503, {}, b"no master")
LOOKUP = LookUp("n11.example")
A, B, C = ADDRESSES = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]


@pytest.mark.parametrize("status", [502, 504])
def test_a_gateway_error_is_a_lost_answer(connect, nodes, cluster, arguments, status):
    proxy = nodes[0]
    proxy.script.append(Http(status, body=b"<html>"))
    assert connect(proxy.url, **arguments).start("echo") == "11.1"
    first, second = (seen.kwargs["request_id"] for seen in proxy.seen)
    assert (first, cluster.ran) == (second, ["echo"])

    proxy.always = Http(status)
    with pytest.raises(tiebeam.AnswerLost) as raised:
        connect(proxy.url, **{**arguments, "timeout": 0.5}).start("echo", request_id="mine")
    assert raised.value.request_id == "mine"

    proxy.seen.clear()
    with pytest.raises(tiebeam.AnswerLost):
        connect(proxy.url, **arguments).call("user_init")
    assert len(proxy.seen) == 1, "a call that is not idempotent is sent once"


def test_an_address_without_a_master_is_passed_over():
    cache = AddressCache()
    assert exchange(cache, send(), ADDRESSES, NO_MASTER, OK) == ([LOOKUP, A, B], OK)
    assert exchange(cache, send(), NO_MASTER, ADDRESSES, OK) == ([B, LOOKUP, C], OK)
    asked, outcome = exchange(cache, send(), DOWN, ADDRESSES, NO_MASTER, DOWN)
    assert (asked, outcome) == ([C, LOOKUP, A, B], NO_MASTER)


def test_an_address_that_lost_an_answer_is_tried_last():
    cache, lost = AddressCache(), SendFailure("the connection broke", sent=True)
    assert exchange(cache, send(), ADDRESSES, lost) == ([LOOKUP, A], lost)
    assert exchange(cache, send(), ADDRESSES, OK) == ([LOOKUP, B], OK)


def test_a_failed_sign_on_is_not_repeated_at_the_next_address():
    unavailable = Reply(503, {}, b"sign-on is unavailable: no server answers")
    assert exchange(AddressCache(), send(), ADDRESSES, unavailable) == ([LOOKUP, A], unavailable)


def test_a_silent_node_is_tried_last_until_it_answers():
    members = Members(["a", "b"])
    members.avoid("a", is_silent=True)
    assert members.in_order() == ["b", "a"]
    members.prefer("a")
    assert members.in_order() == ["a", "b"]


def keepalive_options():
    """The idle time and the user timeout of each of this process's sockets with keepalive."""
    found = []
    for entry in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(OSError):
            if not entry.is_socket():
                continue
            with socket.fromfd(int(entry.name), socket.AF_INET, socket.SOCK_STREAM) as copy:
                if copy.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE):
                    names = socket.TCP_KEEPIDLE, socket.TCP_USER_TIMEOUT
                    found.append(tuple(copy.getsockopt(socket.IPPROTO_TCP, it) for it in names))
    return found


@pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="only Linux has the option")
@pytest.mark.parametrize(("size", "limit_ms"), [(1, 5000), (100_000, 0)])
def test_only_small_calls_have_a_user_timeout(connect, nodes, arguments, size, limit_ms):
    before = Counter(keepalive_options())
    connect(nodes[0].url, **arguments).exec("echo", {"a": "x" * size})
    assert Counter(keepalive_options()) - before == {(2, limit_ms): 1}


@pytest.mark.usefixtures("environment")
def test_each_forked_process_gets_its_own_answers(nodes):
    program = [sys.executable, forking.__file__]
    subprocess.run(program, timeout=120, check=True)  # noqa: S603
    # The answers alone prove little, because the client repeats a job on a broken connection.
    first, *others = nodes[0].seen
    shared = [it for it in others if it.client_port == first.client_port]
    assert {it.kwargs["params"]["n"] for it in shared if it.method == first.method} == {0}


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_child_does_not_inherit_a_held_lock():
    held = threading.Event()

    def hold():
        with LOCK:
            held.set()
            time.sleep(0.2)

    with ThreadPoolExecutor(1) as pool:
        pool.submit(hold)
        assert held.wait(60)
        child = forking.in_child(lambda: LOCK.acquire(blocking=False))
    assert os.waitpid(child, 0)[1] == 0
