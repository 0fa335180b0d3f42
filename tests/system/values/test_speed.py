"""What a change costs three nodes with thousands of watchers, beside etcd 3.5.

Each watcher has three paths, a TLS connection of its own to one of the nodes, and the token of a
user who may read only those paths. One key of a subtree of 5 KB changes. Tiebeam's watchers repeat
`values` with its longest wait. etcd's read the three prefixes, and watch them on one gRPC stream.

The second test measures what the reports of `tiebeam render` add, and the time to list them. The
third measures what a secret adds, for watchers that have an address each.

TIEBEAM_WATCHERS is their number: 5,000 by default, and 1,000 in the third test. In the grown
cluster, the watched subtree also has a password.
"""

import asyncio
import contextlib
import ipaddress
import itertools
import json
import os
import re
import resource
import statistics
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from lab.cluster import PASSWORD, PATIENCE, PORT, Cluster, need, own_address
from lab.neighbour import certificate, printed_by, serving
from lab.render import mark_secret
from lab.servers import SILENT_S, tried
from lab.watchers import POLL_S, Service, digests
from limits.grown import SCHEMA, SETTINGS, grow
from limits.load import cpu_s
from values.http2 import Connection, tls_context, varint

pytestmark = [pytest.mark.bench, pytest.mark.timeout(3600)]
WATCHERS = int(os.environ.get("TIEBEAM_WATCHERS", 5000))
SECRET_WATCHERS = int(os.environ.get("TIEBEAM_WATCHERS", 1000))
CHANGES = 20
REPORT_ROUNDS = 4
SECRET_ROUNDS = 6
# A node collects repeated reads for 10 s, and then records them.
SETTLE_S = 13
IDLE_S = 10
# Fewer than a node allows one address at a time.
HANDSHAKES = 12
TREES = {
    "app/shop": {f"item{number:02}": "x" * 40 for number in range(100)},
    "app/common": {"region": "north", "level": "info"},
    "app/db": {"host": "db1", "port": "5432"},
}


def marker(number):
    return f"change {number:033}"


class Tiebeam:
    name = "Tiebeam"
    too_busy = 0
    # For each change. The next wait has one. A splay or a slow command adds a call for another.
    reports = 0
    reveals = False

    def __init__(self, stack, folder):
        self.cluster = stack.enter_context(Cluster(folder, 3, SETTINGS))
        self.nodes = self.cluster.nodes
        self._hosts = itertools.count()
        self._tls = tls_context(self.cluster.ca_file)

    async def fill(self):
        self._token = Service(self.cluster, paths=list(TREES), reveal=self.reveals).token
        self.cluster.client.config_change(set=TREES)
        self.cluster.output("node_wait_ready", nids="all")

    async def put(self, key, value):
        await asyncio.to_thread(self.cluster.client.config_set, key, value)

    def connect(self, node, source=None):
        headers = {"content-type": "application/json", "authorization": f"Bearer {self._token}"}
        return Connection(node.host, PORT, headers).open(self._tls, source)

    async def _values(self, connection, query, seconds):
        call = {"jsonrpc": "2.0", "id": 1, "method": "values", "params": [query, seconds]}
        while b"too_busy" in (answer := await connection.post("/", json.dumps(call).encode())):
            self.too_busy += 1
            await asyncio.sleep(0.5)
        assert b'"result"' in answer, answer
        return answer

    async def watch(self, connection):
        """Yields once it has the values, and then each answer with a change."""
        query = first = {"paths": list(TREES)} | ({"reveal": True} if self.reveals else {})
        report = {"host": f"web{next(self._hosts):04}", "template": "shop", "silent_s": SILENT_S}
        while True:
            answer = await self._values(connection, query, POLL_S)
            result = json.loads(answer)["result"]
            query = first | {"known": digests(result)}
            if self.reports > 1:
                await self._values(connection, query | {"report": report}, 0)
            if self.reports:
                query["report"] = report | {"tried": tried(result)}
            if b'"value"' in answer:
                yield answer


class GrownTiebeam(Tiebeam):
    name = "grown"

    async def fill(self):
        grow(self.cluster)
        self.cluster.output("config_schema_set", path="app/shop", schema=SCHEMA)
        await super().fill()
        self.cluster.client.config_set("app/shop/password", PASSWORD)


class SpreadTiebeam(Tiebeam):
    """Each watcher has an address of its own, because a node records a read for each address."""

    name = "no secret"

    def __init__(self, stack, folder):
        super().__init__(stack, folder)
        self._sources = ipaddress.ip_network("127.1.0.0/16").hosts()

    def connect(self, node):
        return super().connect(node, str(next(self._sources)))


class SecretTiebeam(SpreadTiebeam):
    name = "a secret"
    reveals = True

    async def fill(self):
        await super().fill()
        mark_secret(self.cluster, "app/shop/password")
        await self.put("app/shop/password", PASSWORD)


def message(*fields):
    """Protocol Buffers with the fields 1, 2, …, each a text, a message or None."""
    encoded = b""
    for number, field in enumerate(fields, 1):
        if field is not None:
            data = field.encode() if isinstance(field, str) else field
            encoded += varint(number << 3 | 2) + varint(len(data)) + data
    return encoded


def grpc(*fields):
    encoded = message(*fields)
    return len(encoded).to_bytes(5) + encoded


def prefix(path):
    return f"{path}/", f"{path}0"


class Etcd:
    too_busy = 0

    def __init__(self, stack, folder):
        program = need(os.environ.get("TIEBEAM_ETCD", "etcd"))
        self.name = f"etcd {printed_by(program, '--version').split()[2]}"
        self._host, self._login = own_address(), {}
        certificate(folder, self._host)
        self._tls = tls_context(folder / "authority.pem")
        peers = {port: f"https://{self._host}:{port + 1}" for port in (2379, 2479, 2579)}
        self.nodes = []
        for port, peer in peers.items():
            flags = {
                "name": port,
                "initial-cluster": ",".join(f"{name}={url}" for name, url in peers.items()),
                "listen-peer-urls": peer,
                "initial-advertise-peer-urls": peer,
                "listen-client-urls": f"https://{self._host}:{port}",
                "advertise-client-urls": f"https://{self._host}:{port}",
                # On a port that it shares with HTTP, gRPC goes through Go's slower server.
                "listen-client-http-urls": f"https://{self._host}:{port + 2}",
                "cert-file": "cert.pem",
                "key-file": "key.pem",
                "peer-auto-tls": "true",
                "election-timeout": 3000,
                "auth-token-ttl": 3600,
                "log-level": "error",
            }
            argv = [program, *(f"--{name}={value}" for name, value in flags.items())]
            process = stack.enter_context(serving(argv, folder / f"{port}.log", (self._host, port)))
            self.nodes.append(SimpleNamespace(process=process, port=port))

    async def _call(self, method, *fields, connection=None):
        answer = await (connection or self._root).post(f"/etcdserverpb.{method}", grpc(*fields))
        assert answer, f"etcd refuses {method}"
        return answer

    async def _log_in(self, user):
        answer = await self._call("Auth/Authenticate", user, PASSWORD)
        return {"token": re.search(rb"[A-Za-z]{16}\.\d+$", answer)[0].decode()}

    async def fill(self):
        self._root = await self.connect(self.nodes[0])
        for user in ("root", "web"):
            await self._call("Auth/UserAdd", user, PASSWORD)
            await self._call("Auth/RoleAdd", user)
            await self._call("Auth/UserGrantRole", user, user)
        for path, tree in TREES.items():
            await self._call("Auth/RoleGrantPermission", "web", message(None, *prefix(path)))
            for key, value in tree.items():
                await self.put(f"{path}/{key}", value)
        await self._call("Auth/AuthEnable")
        self._login = await self._log_in("web")
        self._root.headers |= await self._log_in("root")

    async def put(self, key, value):
        await self._call("KV/Put", key, value)

    def connect(self, node):
        headers = {"content-type": "application/grpc", "te": "trailers"} | self._login
        return Connection(self._host, node.port, headers).open(self._tls)

    async def watch(self, connection):
        for path in TREES:
            await self._call("KV/Range", *prefix(path), connection=connection)
        requests = b"".join(grpc(message(*prefix(path))) for path in TREES)
        connection.send("/etcdserverpb.Watch/Watch", requests, flags=0)
        buffer, answers = b"", 0
        while True:
            piece, is_last = await connection.receive()
            assert not is_last, "etcd ends a watch"
            buffer += piece
            while len(buffer) >= (end := 5 + int.from_bytes(buffer[:5])):
                answer, buffer, answers = buffer[:end], buffer[end:], answers + 1
                # The first answers confirm the watches.
                if answers >= len(TREES):
                    yield answer


def resident_kb(system):
    texts = (Path(f"/proc/{node.process.pid}/status").read_text() for node in system.nodes)
    return sum(int(text.split("RssAnon:")[1].split()[0]) for text in texts) * 1.024


def used_s(system):
    return sum(map(cpu_s, system.nodes))


class Crowd:
    """The watchers of one system."""

    def __init__(self, system, count=WATCHERS):
        self._count = count
        self._system, self._answers, self._changes = system, asyncio.Queue(), itertools.count()
        self._handshakes = asyncio.Semaphore(HANDSHAKES)
        self.connections = []

    async def _watch(self, node):
        async with self._handshakes:
            connection = await self._system.connect(node)
            self.connections.append(connection)
            changes = self._system.watch(connection)
            self._answers.put_nowait(await anext(changes))
        with contextlib.closing(connection):
            async for answer in changes:
                self._answers.put_nowait(answer)

    async def _all_have(self, text):
        async with asyncio.timeout(5 * PATIENCE):
            for _ in range(self._count):
                assert text.encode() in await self._answers.get()

    @contextlib.asynccontextmanager
    async def watching(self):
        nodes, began = self._system.nodes, time.monotonic()
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(self._watch(nodes[at % 3])) for at in range(self._count)]
            await self._all_have("")
            print(f"\n{self._system.name}: all watch after {time.monotonic() - began:.1f} s")
            await asyncio.sleep(2)
            yield
            for task in tasks:
                task.cancel()

    async def change(self, key="item00"):
        """Returns the time until all have it."""
        began, text = time.monotonic(), marker(next(self._changes))
        await self._system.put(f"app/shop/{key}", text)
        await self._all_have(text)
        seconds = time.monotonic() - began
        # The nodes still read the watchers' next calls, which belong to this change.
        await asyncio.sleep(1)
        return seconds


async def idle_share(system):
    before_s = used_s(system)
    await asyncio.sleep(IDLE_S)
    return (used_s(system) - before_s) / IDLE_S


async def measure(system):
    crowd = Crowd(system)

    def counters():
        return used_s(system), time.monotonic(), sum(it.received_bytes for it in crowd.connections)

    await asyncio.wait_for(system.fill(), 10 * PATIENCE)
    await asyncio.sleep(IDLE_S)
    empty_kb = resident_kb(system)
    async with crowd.watching():
        waiting_kb, idle = resident_kb(system), await idle_share(system)
        await crowd.change()
        pids = ",".join(str(node.process.pid) for node in system.nodes)
        print(f"\n{system.name}: the changes begin, in the processes {pids}", flush=True)
        before = counters()
        delays = [await crowd.change() for _ in range(CHANGES)]
        busy_s, seconds, sent = (new - old for old, new in zip(before, counters(), strict=True))
        return {
            "CPU ms for a change, less idle use": 1000 * (busy_s - idle * seconds) / CHANGES,
            "CPU ms for an idle second": 1000 * idle,
            "KB for a watcher, before the changes": (waiting_kb - empty_kb) / WATCHERS,
            "KB for a watcher, after them": (resident_kb(system) - empty_kb) / WATCHERS,
            "KB sent for a change": sent / CHANGES / 1000,
            "median ms until all have it": 1000 * statistics.median(delays),
            "answers too_busy": system.too_busy,
        }


@pytest.fixture(autouse=True)
def _room_for_connections(monkeypatch):
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    # asyncio fills a buffer of 256 KiB for each connection, which is 1.3 GB for 5,000.
    monkeypatch.setattr("asyncio.sslproto.SSLProtocol.max_size", 16 << 10)


@pytest.mark.parametrize("other", [Etcd, Tiebeam], ids=["etcd", "empty"])
def test_a_change_reaches_many_watchers(tmp_path_factory, other):
    results = {}
    for start in (other, GrownTiebeam):
        with contextlib.ExitStack() as stack:
            system = start(stack, tmp_path_factory.mktemp("c"))
            results[system.name] = asyncio.run(measure(system))
    theirs, ours = results.values()
    title = f"{WATCHERS} watchers, three nodes together"
    print(f"\n{title:38}", *(f"{name:>12}" for name in [*results, "ratio"]))
    for name, figure in ours.items():
        ratio = f"{figure / theirs[name]:12.2f}" if theirs[name] > 0 else ""
        print(f"{name:38} {theirs[name]:12.1f} {figure:12.1f} {ratio}")
    assert not ours["answers too_busy"]


async def measure_reports(system):
    crowd, used, listings = Crowd(system), {0: [], 1: [], 2: []}, []
    await system.fill()
    async with crowd.watching():
        idle_before = await idle_share(system)
        system.reports = 1
        await crowd.change()
        # From now on the master collects the reports every 5 s.
        idle = await idle_share(system)
        for _ in range(5):
            began = time.monotonic()
            ended = await asyncio.to_thread(system.cluster.cli, "template", "servers")
            listings.append(round(time.monotonic() - began, 2))
            assert re.search(rf"current\s+{WATCHERS}\s", ended.stdout), ended
        # The cases take turns, so that other load meets them alike.
        for reports in [*used] * REPORT_ROUNDS:
            system.reports, before_s, began = reports, used_s(system), time.monotonic()
            await crowd.change()
            used[reports].append(used_s(system) - before_s - idle * (time.monotonic() - began))
    print(f"seconds for `tiebeam template servers` with {WATCHERS} servers: {sorted(listings)}")
    print(f"CPU ms for an idle second: {1000 * idle_before:.0f}, with reports {1000 * idle:.0f}")
    for reports, times in used.items():
        mean, each = 1000 * statistics.mean(times), [round(1000 * it) for it in times]
        print(f"CPU ms for a change with {reports} reports of each server: {mean:.0f} {each}")


def test_what_the_reports_of_servers_add(tmp_path_factory):
    with contextlib.ExitStack() as stack:
        system = Tiebeam(stack, tmp_path_factory.mktemp("c"))
        asyncio.run(measure_reports(system))
    assert not system.too_busy


def secret_reads(system):
    return [it for it in system.cluster.client.history() if it.get("audit") == "secret_read"]


async def measure_secrets(plain, secret):
    crowds = {system: Crowd(system, SECRET_WATCHERS) for system in (plain, secret)}
    cases = {
        "no secret": (plain, "item00"),
        "a key beside a secret": (secret, "item00"),
        "the secret itself": (secret, "password"),
    }
    used, records = ({name: [] for name in cases} for _ in range(2))
    for system in crowds:
        await system.fill()
    async with crowds[plain].watching(), crowds[secret].watching():
        await asyncio.sleep(SETTLE_S)
        idle = {system: await idle_share(system) for system in crowds}
        first = await asyncio.to_thread(secret_reads, secret)
        named = sum(it.get("object") == "app/shop" and "token" in it for it in first)
        print(f"records after the start: {len(first)}, of which {named} name the path and token")
        # The cases take turns, so that other load meets them alike.
        for name, (system, key) in [*cases.items()] * SECRET_ROUNDS:
            old = len(await asyncio.to_thread(secret_reads, system))
            before_s, began = used_s(system), time.monotonic()
            await crowds[system].change(key)
            await asyncio.sleep(SETTLE_S if key == "password" else 0)
            used[name].append(used_s(system) - before_s - idle[system] * (time.monotonic() - began))
            records[name].append(len(await asyncio.to_thread(secret_reads, system)) - old)
    for name, times in used.items():
        mean, ratio = statistics.mean(times), sum(times) / sum(used["no secret"])
        each = [round(1000 * it) for it in times]
        print(f"{name}: {1000 * mean:.0f} CPU ms for a change {each}, ratio {ratio:.2f}")
        print(f"{name}: records of reads for a change {records[name]}")


def test_what_a_secret_adds(tmp_path_factory):
    with contextlib.ExitStack() as stack:
        kinds = SpreadTiebeam, SecretTiebeam
        asyncio.run(measure_secrets(*(it(stack, tmp_path_factory.mktemp("c")) for it in kinds)))
