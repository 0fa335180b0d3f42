"""Locks beside three Consul servers, and the cost of many sessions for a plain change.

All calls go to the master, with TLS and a token. The client shares the machine, so its CPU time is
printed beside the servers'. Both systems keep their data in TMPDIR, which should be on a disk.
"""

import contextlib
import itertools
import json
import operator
import re
import secrets
import selectors
import socket
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from consul.agents import Tenant, real_consul
from consul.test_speed import whole_answer
from lab.cluster import PATIENCE, Cluster
from values.test_speed import used_s

pytestmark = pytest.mark.bench
ROUNDS, ROUND_S, CLIENTS, HANDOVERS = 3, 1.5, 16, 50
# Enough for a waiter's call to reach its wait.
SETTLE_S = 0.02
USERS, SESSIONS, TTL_S, WINDOW_S = 5, 5000, 120, 5
LOCKER = {"may": ["lock"], "paths": ["app/locks"]}


class Line:
    """One connection. It has a plain socket, because asyncio's TLS would take a core."""

    def __init__(self, agent):
        plain = socket.create_connection((agent.host, agent.port), PATIENCE)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        self.socket = agent.tls.wrap_socket(plain, server_hostname=agent.host)
        self._head = f"Host: {agent.address}\r\nAuthorization: Bearer {agent.token}\r\n"

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def send(self, target, text=""):
        head = f"{target} HTTP/1.1\r\n{self._head}Content-Length: {len(text)}\r\n"
        self.socket.sendall(f"{head}\r\n{text}".encode())

    def answer(self):
        """The head and the body, which is neither `false` nor an error of JSON-RPC."""
        received = b""
        while not (answer := whole_answer(received)):
            piece = self.socket.recv(4096)
            assert piece, "the server has closed the connection"
            received += piece
        assert not re.search(rb'"error"|"fence":null|"result":false', answer[1]), answer
        return answer

    def call(self, target, text=""):
        self.send(target, text)
        return self.answer()


def rpc(method, *params):
    return "POST /", json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})


def acquire(name, session, wait_s=0):
    return rpc("lease_acquire", {"name": name, "id": session, "ttl_s": TTL_S, "holders": 1}, wait_s)


CREATE = "PUT /v1/session/create", '{"TTL": "1h"}'


class Store:
    """`nodes` begins with the master.

    Each way to lock is a generator for one client. It yields calls and gets their answers, and
    yields `None` when it has taken and released the lock once.
    """

    def __init__(self, agent, nodes):
        self.agent, self.nodes = agent.at(nodes[0]), nodes

    @staticmethod
    def with_one_session(name):
        session = json.loads((yield CREATE)[1])["ID"]
        while True:
            for verb in ("acquire", "release"):
                yield (f"PUT /v1/kv/locks/{name}?{verb}={session}",)
            yield None

    @staticmethod
    def with_a_session_each(name):
        while True:
            session = json.loads((yield CREATE)[1])["ID"]
            for verb in ("acquire", "release"):
                yield (f"PUT /v1/kv/locks/{name}?{verb}={session}",)
            yield (f"PUT /v1/session/destroy/{session}",)
            yield None

    @staticmethod
    def natively(name):
        while True:
            session = secrets.token_hex(16)
            yield acquire(name, session)
            yield rpc("lease_release", session)
            yield None

    def _spent(self):
        return time.monotonic(), used_s(self), time.process_time()

    def rate(self, way, clients):
        """Locks a second with a lock for each client, and CPU µs a lock in servers and client."""
        count = 0
        with contextlib.ExitStack() as stack, selectors.DefaultSelector() as ready:
            lines = [stack.enter_context(Line(self.agent)) for _ in range(clients)]
            before, until = self._spent(), time.monotonic() + ROUND_S
            for number, line in enumerate(lines):
                calls = way(f"rate{number}")
                ready.register(line.socket, selectors.EVENT_READ, (line, calls))
                line.send(*next(calls))
            while ready.get_map():
                events = ready.select(PATIENCE)
                assert events, "no answer"
                for (_, _, _, (line, calls)), _ in events:
                    call = calls.send(line.answer())
                    count += call is None
                    if call or time.monotonic() < until:
                        line.send(*call or next(calls))
                    else:
                        ready.unregister(line.socket)
            seconds, *busy_s = map(operator.sub, self._spent(), before)
        return count / seconds, *(1e6 * it / count for it in busy_s)

    def handover_by_watch(self):
        """Microseconds from sending a release until a waiter has the lock, as Go's client waits."""
        key, times = "/v1/kv/locks/passed", []
        with Line(self.agent) as one, Line(self.agent) as other:
            holder, waiter = ((it, json.loads(it.call(*CREATE)[1])["ID"]) for it in (one, other))
            one.call(f"PUT {key}?acquire={holder[1]}")
            for _ in range(HANDOVERS):
                index = json.loads(waiter[0].call(f"GET {key}")[1])[0]["ModifyIndex"]
                waiter[0].send(f"GET {key}?index={index}")
                time.sleep(SETTLE_S)
                began = time.perf_counter()
                holder[0].send(f"PUT {key}?release={holder[1]}")
                waiter[0].answer()
                waiter[0].call(f"PUT {key}?acquire={waiter[1]}")
                times.append(time.perf_counter() - began)
                holder[0].answer()
                holder, waiter = waiter, holder
            holder[0].call(f"PUT {key}?release={holder[1]}")
        return (1e6 * statistics.median(times),)

    def handover_natively(self):
        times, session = [], secrets.token_hex(16)
        with Line(self.agent) as holder, Line(self.agent) as waiter:
            holder.call(*acquire("passed", session))
            for _ in range(HANDOVERS):
                release, session = rpc("lease_release", session), secrets.token_hex(16)
                waiter.send(*acquire("passed", session, wait_s=10))
                time.sleep(SETTLE_S)
                began = time.perf_counter()
                holder.send(*release)
                waiter.answer()
                times.append(time.perf_counter() - began)
                holder.answer()
            holder.call(*rpc("lease_release", session))
        return (1e6 * statistics.median(times),)


def store_of(cluster, **permit):
    master = cluster.master()
    nodes = sorted(cluster.nodes, key=lambda node: node is not master)
    return Store(Tenant(cluster, **permit), nodes)


def medians(*measurements):
    """They take turns, so that other load meets them alike."""
    rounds = [[measure() for measure in measurements] for _ in range(ROUNDS)]
    return [sorted(its)[ROUNDS // 2] for its in zip(*rounds, strict=True)]


def print_row(title, theirs, ours):
    main, *costs = (f"{a:9.0f}{b:9.0f}" for a, b in zip(theirs, ours, strict=True))
    print(f"{title:52}{main}{ours[0] / theirs[0]:7.2f}{''.join(costs)}")


def test_rate_and_handover_beside_consul(tmp_path_factory):
    """The native methods stand beside Consul's faster way, which keeps its session."""
    both = f"{'Consul':>9}{'Tiebeam':>9}"
    with (
        real_consul(tmp_path_factory.mktemp("consul"), 3) as servers,
        Cluster(tmp_path_factory.mktemp("c"), 3) as cluster,
    ):
        consul, ours = Store(*servers), store_of(cluster, **LOCKER)
        print(f"\n{'CPU µs for a lock:':>77}{'in the servers':>18}{'in the client':>18}")
        print(f"{'':52}{both}{'ratio':>7}{both}{both}")
        kept, each = Store.with_one_session, Store.with_a_session_each
        runs = [(consul, kept), (ours, kept), (consul, each), (ours, each), (ours, Store.natively)]
        for clients in (1, CLIENTS):
            rates = medians(*(lambda it=it, n=clients: it[0].rate(it[1], n) for it in runs))
            title = f"locks a second, {clients} at once"
            print_row(f"{title}, one session", *rates[:2])
            print_row(f"{title}, a session for each", *rates[2:4])
            print_row(f"{title}, native", rates[0], rates[4])
        times = medians(consul.handover_by_watch, ours.handover_by_watch, ours.handover_natively)
        print_row("µs from a release to the next holder", *times[:2])
        print_row("µs from a release to the next holder, native", times[0], times[2])


@contextlib.contextmanager
def renewing_sessions(cluster):
    """Each holds a lock, and is renewed six times in its TTL, as `tiebeam lock` does.

    Yields a list that grows with each renewal.
    """
    stop, renewed = threading.Event(), []

    def renew(sessions):
        due = time.monotonic()
        for line, session in itertools.cycle(sessions):
            due += TTL_S / 6 / SESSIONS
            if stop.wait(due - time.monotonic()):
                return
            line.call(*rpc("lease_renew", session))
            renewed.append(session)

    with contextlib.ExitStack() as stack:
        agents = [store_of(cluster, **LOCKER).agent for _ in range(USERS)]
        lines = [stack.enter_context(Line(agent)) for agent in agents]
        sessions = [(lines[number % USERS], secrets.token_hex(16)) for number in range(SESSIONS)]

        def take(own):
            for line, session in own:
                line.call(*acquire(session, session))

        with ThreadPoolExecutor(USERS) as pool:
            list(pool.map(take, (sessions[user::USERS] for user in range(USERS))))
        renewals = stack.enter_context(ThreadPoolExecutor(1)).submit(renew, sessions)
        stack.callback(stop.set)
        yield renewed
    renewals.result()


def cost_of_a_change(store, renewed=()):
    """The nodes' CPU µs for a change, the µs subtracted from it, and the number of changes.

    What the nodes use in as long a time without changes is subtracted. Renewals that the changes
    have held up come in that time, so it counts by their number.
    """

    def window(work):
        before, until = (used_s(store), len(renewed)), time.monotonic() + WINDOW_S
        calls = 0
        while time.monotonic() < until:
            work()
            calls += 1
        return calls, used_s(store) - before[0], len(renewed) - before[1]

    with Line(store.agent) as line:
        target = f"PUT /v1/kv/{store.agent.root}/port"
        changes, busy_s, renewals = window(lambda: line.call(target, f"value {time.time_ns()}"))
    _, anyway_s, renewals_alone = window(lambda: time.sleep(WINDOW_S))
    anyway_s *= renewals / renewals_alone if renewed else 1
    return 1e6 * (busy_s - anyway_s) / changes, 1e6 * anyway_s / changes, changes


def test_a_change_beside_many_sessions(make_cluster):
    clusters = make_cluster(3), make_cluster(3)
    empty, busy = map(store_of, clusters)
    with renewing_sessions(clusters[1]) as renewed:
        rows = medians(lambda: cost_of_a_change(empty), lambda: cost_of_a_change(busy, renewed))
        assert len(clusters[1].output("lock_holders")) == SESSIONS
    print(f"\nCPU µs of three nodes{'a change':>12}{'subtracted':>12}{'changes':>12}")
    for title, row in zip(["without", f"with {SESSIONS}"], rows, strict=True):
        print(f"{title + ' sessions':21}", *(f"{it:12.0f}" for it in row), sep="")
    print(f"{'ratio':21}{rows[1][0] / rows[0][0]:12.2f}")
