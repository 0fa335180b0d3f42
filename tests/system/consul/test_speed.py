"""Three nodes beside three Consul servers, with TLS, a token and the same client.

Each client has its own connection, and its own key except in one row. Each change has a new value.
Writers and readers call the master, and the blocking queries are spread over all three. The client
shares the machine, so its CPU time is printed beside the servers'. Both systems keep their data in
TMPDIR, which should be on a disk.
"""

import asyncio
import contextlib
import itertools
import operator
import re
import selectors
import socket
import statistics
import time

import pytest

from consul.agents import Tenant, real_consul
from lab.cluster import PATIENCE, Cluster
from values.test_speed import Crowd, _room_for_connections, used_s  # noqa: F401

pytestmark = pytest.mark.bench
ROUNDS = 3
ROUND_S = 1.5
CLIENTS = 16
QUERIES = 1000
CHANGES = 5
LENGTH = re.compile(rb"(?i)\ncontent-length: (\d+)")


def request(agent, method, key, text=""):
    return (
        f"{method} /v1/kv/{agent.root}/{key} HTTP/1.1\r\nHost: {agent.address}\r\n"
        f"X-Consul-Token: {agent.token}\r\nContent-Length: {len(text)}\r\n\r\n{text}"
    ).encode()


def whole_answer(received):
    """The head and body of an answer, which must be good, or None while a part is missing."""
    head, has_head, body = received.partition(b"\r\n\r\n")
    if not has_head or len(body) < int(LENGTH.search(head)[1]):
        return None
    assert head.startswith(b"HTTP/1.1 200") and body != b"false", received
    return head, body


def await_answer(line):
    received = b""
    while not whole_answer(received):
        piece = line.recv(4096)
        assert piece, "the server has closed the connection"
        received += piece


class Connection(asyncio.Protocol):
    """Just enough HTTP/1.1 for the blocking queries."""

    def __init__(self, agent):
        self._agent, self._received = agent, b""

    def connection_made(self, transport):
        self._transport = transport

    def data_received(self, data):
        self._received += data
        if (answer := whole_answer(self._received)) and not self._answer.done():
            self._received = b""
            self._answer.set_result(answer)

    async def _send(self, data):
        self._answer = asyncio.get_running_loop().create_future()
        self._transport.write(data)
        return await self._answer

    async def call(self, method, key, text=""):
        return await self._send(request(self._agent, method, key, text))

    async def post(self, text):
        """A call of JSON-RPC."""
        head = f"POST / HTTP/1.1\r\nHost: {self._agent.address}\r\nContent-Length: {len(text)}\r\n"
        head += f"Content-Type: application/json\r\nAuthorization: Bearer {self._agent.token}\r\n"
        return await self._send(f"{head}\r\n{text}".encode())

    def close(self):
        self._transport.abort()


class Store:
    """`nodes` begins with the master."""

    def __init__(self, name, agent, nodes):
        self.name, self.agent, self.nodes = name, agent, nodes
        self._values = itertools.count()

    async def connect(self, node):
        agent, loop = self.agent.at(node), asyncio.get_running_loop()
        place = {"host": agent.host, "port": agent.port, "ssl": agent.tls}
        return (await loop.create_connection(lambda: Connection(agent), **place))[1]

    async def put(self, path, text):
        await asyncio.wait_for(self._writer.call("PUT", path.rpartition("/")[2], text), PATIENCE)

    async def watch(self, connection):
        query = ""
        while True:
            head, body = await connection.call("GET", f"watched?raw{query}")
            query = "&wait=5m&index=" + re.search(rb"(?i)x-consul-index: (\d+)", head)[1].decode()
            yield body

    def _spent(self):
        return time.monotonic(), used_s(self), time.process_time()

    def rate(self, method, keys):
        """Calls a second with a client for each key, and CPU µs a call in servers and client.

        It uses plain sockets, because asyncio's TLS would take a core from the servers.
        """
        agent, calls = self.agent.at(self.nodes[0]), 0

        def send(line, key):
            text = f"value {next(self._values):034}" if method == "PUT" else ""
            line.sendall(request(agent, method, key, text))

        with contextlib.ExitStack() as stack, selectors.DefaultSelector() as lines:
            for key in keys:
                line = socket.create_connection((agent.host, agent.port), PATIENCE)
                line.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
                line = stack.enter_context(agent.tls.wrap_socket(line, server_hostname=agent.host))
                lines.register(line, selectors.EVENT_READ, key)
            before, until = self._spent(), time.monotonic() + ROUND_S
            for line, _, _, key in lines.get_map().values():
                send(line, key)
            while lines.get_map():
                ready = lines.select(PATIENCE)
                assert ready, f"{self.name} does not answer"
                for (line, _, _, key), _ in ready:
                    await_answer(line)
                    calls += 1
                    if time.monotonic() < until:
                        send(line, key)
                    else:
                        lines.unregister(line)
            seconds, servers_s, client_s = map(operator.sub, self._spent(), before)
        return calls / seconds, 1e6 * servers_s / calls, 1e6 * client_s / calls

    async def delay(self):
        """Milliseconds until all queries have a value, and the CPU time for each query."""
        crowd, self._writer = Crowd(self, QUERIES), await self.connect(self.nodes[0])
        await self.put("watched", "first")
        async with crowd.watching():
            before = self._spent()
            delays = [await crowd.change("watched") for _ in range(CHANGES)]
            _, *busy_s = map(operator.sub, self._spent(), before)
        self._writer.close()
        return 1000 * statistics.median(delays), *(1e6 * it / CHANGES / QUERIES for it in busy_s)


def measure(stores):
    keys = [f"key{number}" for number in range(CLIENTS)]
    # Only then does Consul ask a majority for each read, as Tiebeam always does.
    consistent = [f"{key}?consistent" for key in keys]
    loads = {
        "changes a second, 1 client": ("PUT", keys[:1]),
        f"changes a second, {CLIENTS} clients": ("PUT", keys),
        f"changes a second, {CLIENTS} clients on one key": ("PUT", keys[:1] * CLIENTS),
        "reads a second, 1 client": ("GET", keys[:1]),
        f"reads a second, {CLIENTS} clients": ("GET", keys),
        "consistent reads, 1 client": ("GET", consistent[:1]),
        f"consistent reads, {CLIENTS} clients": ("GET", consistent),
    }
    table = {}
    for title, load in loads.items():
        # The stores take turns, so that other load meets them alike.
        rounds = [[store.rate(*load) for store in stores] for _ in range(ROUNDS)]
        table[title] = [sorted(its)[ROUNDS // 2] for its in zip(*rounds, strict=True)]
    table[f"ms until {QUERIES} queries have a value"] = [asyncio.run(it.delay()) for it in stores]
    return table


def test_changes_reads_and_blocking_queries_beside_consul(tmp_path_factory):
    with (
        real_consul(tmp_path_factory.mktemp("consul"), 3) as consul,
        Cluster(tmp_path_factory.mktemp("c"), 3) as cluster,
    ):
        master = cluster.master()
        nodes = sorted(cluster.nodes, key=lambda node: node is not master)
        stores = Store("Consul", *consul), Store("Tiebeam", Tenant(cluster), nodes)
        table = measure(stores)
    both = f"{'Consul':>9}{'Tiebeam':>9}"
    print(f"\n{'CPU µs for a call:':>65}{'in the servers':>18}{'in the client':>18}")
    print(f"{'':40}{both}{'ratio':>7}{both}{both}")
    for title, (theirs, ours) in table.items():
        main, *costs = (f"{a:9.0f}{b:9.0f}" for a, b in zip(theirs, ours, strict=True))
        print(f"{title:40}{main}{ours[0] / theirs[0]:7.2f}{''.join(costs)}")
