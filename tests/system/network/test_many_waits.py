"""Idle waits keep their connections, and hold up no other call of their client."""

import asyncio
import contextlib
import json
import statistics
import threading
import time
from pathlib import Path

import pytest
import tiebeam

from lab.cluster import PATIENCE, program, wait_for
from lab.render import Renderer
from lab.watchers import metrics, wait_for_watchers
from network.calls import WAITS, admin_token_file, route_to
from network.clients import beside, new_path, outcomes
from network.nodes import open_cluster

# Of the Python client.
POLL_S = 4


@pytest.fixture(scope="module")
def single(tmp_path_factory):
    with open_cluster(tmp_path_factory.mktemp("c"), 1, {}) as cluster:
        yield cluster


@pytest.fixture
def cluster(single):
    wait_for_watchers(single, 0)
    return single


def accepted(cluster):
    """How many connections the node's namespace has accepted. Each begins with a TLS handshake."""
    lines = Path(f"/proc/{cluster.nodes[0].process.pid}/net/snmp").read_text().splitlines()
    names, numbers = (line.split() for line in lines if line.startswith("Tcp:"))
    return int(numbers[names.index("PassiveOpens")])


def handshakes_within(cluster, seconds):
    before = accepted(cluster)
    time.sleep(seconds)
    return accepted(cluster) - before


def connect(kind, cluster):
    token = admin_token_file(cluster).read_text()
    return kind(cluster.nodes[0].url, ca=cluster.ca_file, token=token, timeout=PATIENCE)


@contextlib.contextmanager
def threads(cluster):
    """Yields a function that begins a call of one client, and returns its `Future`."""
    with connect(tiebeam.Client, cluster) as client:
        yield lambda method, *arguments: beside(getattr(client, method), *arguments)


@contextlib.contextmanager
def tasks(cluster):
    """As `threads`, with `AsyncClient`."""
    client, loop = connect(tiebeam.AsyncClient, cluster), asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()

    def begin(method, *arguments):
        return asyncio.run_coroutine_threadsafe(getattr(client, method)(*arguments), loop)

    try:
        yield begin
    finally:
        begin("aclose").result(PATIENCE)
        loop.call_soon_threadsafe(loop.stop)
        thread.join(PATIENCE)
        loop.close()


def wait_until_watched(cluster, count):
    wait_for(f"{count} watchers", lambda: metrics(cluster, cluster.nodes[0])["watchers"] >= count)


@contextlib.contextmanager
def python_waits(cluster, begin, count):
    """The block's end wakes them by a change of the same client."""
    path = new_path()
    waits = {number: begin("config_watch", path, None) for number in range(count)}
    wait_until_watched(cluster, count)
    yield
    begin("config_set", path, "red").result(PATIENCE)
    assert set(outcomes(waits).values()) == {"red"}


@contextlib.contextmanager
def rust_waits(cluster, folder, count):
    """`render` waits for each path apart if they are too many for `values`."""
    paths, file = [new_path() for _ in range(count)], folder / "a.conf"
    cluster.client.config_set(paths[-1], "blue")
    files = {str(file): {"text": "{{ " + paths[-1].replace("/", ".") + " }}"}}
    (folder / "a.yaml").write_text(json.dumps({"reads": paths, "files": files}))
    argv = [program("tiebeam"), "render", folder / "a.yaml", "--watch", "--state", folder / "state"]
    route = route_to([cluster.nodes[0].url], cluster.ca_file, admin_token_file(cluster))
    with Renderer(argv, route | {"HOME": str(folder)}, folder / "log") as renderer:
        # A wait in a queue of the client would not count here.
        wait_until_watched(cluster, count)
        yield
        cluster.client.config_set(paths[-1], "red")
        renderer.wait_until("the new value", lambda: file.read_text() == "red")


@pytest.mark.parametrize("client", [threads, tasks])
def test_idle_python_waits_keep_their_connections(cluster, client):
    with client(cluster) as begin, python_waits(cluster, begin, 40):
        assert handshakes_within(cluster, 2 * POLL_S + 1) == 0


def test_a_rust_client_has_more_waits_than_a_connection_has_streams(cluster, tmp_path):
    with rust_waits(cluster, tmp_path, 300):
        pass


def read_times_ms(begin):
    """The reads are spread over several polls of the waits."""
    times = []
    for _ in range(200):
        time.sleep(0.1)
        began = time.monotonic()
        begin("config_get", "app/read").result(PATIENCE)
        times.append(1000 * (time.monotonic() - began))
    return statistics.median(times), statistics.quantiles(times, n=10)[-1]


@pytest.mark.bench
@pytest.mark.parametrize("client", [threads, tasks])
def test_the_cost_of_idle_python_waits(cluster, client):
    cluster.client.config_set("app/read", 1)
    with client(cluster) as begin:
        alone = read_times_ms(begin)
        with python_waits(cluster, begin, WAITS):
            time.sleep(2 * POLL_S)
            handshakes = handshakes_within(cluster, 60)
            crowded = read_times_ms(begin)
    print(f"\n{WAITS} waits in {client.__name__}: {handshakes} handshakes in a minute")
    for name, one, other in zip(["median", "90th percentile"], alone, crowded, strict=True):
        print(f"{name} of a read: {one:.2f} ms alone, {other:.2f} ms beside: {other / one:.2f}")


@pytest.mark.bench
def test_the_cost_of_idle_rust_waits(cluster, tmp_path):
    """`e2e::rust_service` measures the time of one more call, which only the library can make."""
    with rust_waits(cluster, tmp_path, WAITS):
        time.sleep(2 * POLL_S)
        print(f"\n{WAITS} waits in Rust: {handshakes_within(cluster, 60)} handshakes in a minute")
