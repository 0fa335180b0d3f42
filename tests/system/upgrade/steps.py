"""The steps of an upgrade, and a writer that runs beside them."""

import itertools
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from lab.approvals import request
from lab.buckets import ADMIN, session
from lab.cluster import PATIENCE, program, wait_for
from lab.databases import open_site
from lab.neighbour import printed_by


class ConfigWriter:
    """Sets one new key after another. The client repeats a call safely, so no call may fail, except
    with the errors in `tolerated`."""

    def __init__(self, cluster, path, tolerated=()):
        self.client = cluster.connect()
        self.path = path
        self.acknowledged = {}
        self._tolerated = tolerated
        self._stop = threading.Event()

    def __enter__(self):
        self._pool = ThreadPoolExecutor(1)
        self._task = self._pool.submit(self._write)
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._pool.shutdown()
        self._task.result()

    def _write(self):
        numbers = itertools.count()
        while not self._stop.wait(0.1):
            number = next(numbers)
            change = {"path": f"{self.path}/k{number}", "value": number}
            try:
                self.client.exec("config_set", change, timeout=PATIENCE)
            except self._tolerated:
                continue
            self.acknowledged[f"k{number}"] = number

    def wait_for_commit(self):
        # The next acknowledgement may be that of a call which is already under way.
        count = len(self.acknowledged) + 2
        wait_for("a change", lambda: self._task.done() or len(self.acknowledged) >= count)
        assert not self._task.done(), self._task.exception()


def open_released_site(folder, tiebeamd):
    """Three nodes of a release, which believe that systemd runs them."""

    def install(site, _):
        for node in site.nodes:
            node.program = tiebeamd
            node.environment["NOTIFY_SOCKET"] = node.folder / "no-systemd"

    return open_site(folder, prepare=install)


def level(cluster):
    return cluster.output("cluster_info")["feature_level"]


def runs(node, tiebeamd):
    return Path(f"/proc/{node.process.pid}/exe").samefile(tiebeamd)


def version(tiebeamd):
    return printed_by(tiebeamd, "--version").split()[1]


def wait_for_commits(writers):
    for writer in writers:
        writer.wait_for_commit()


def upgrade(cluster, node, environment=None, writers=()):
    assert node.stop() == 0, node.log_tail()
    wait_for_commits(writers)
    node.program = program("tiebeamd")
    node.environment |= environment or {}
    node.start()
    cluster.cli("exec", "node_wait_ready", "nids:", f"[{node.id}]")
    wait_for_commits(writers)


def start_upgraded(*nodes):
    for node in nodes:
        node.program = program("tiebeamd")
        node.start(wait=False)
    for node in nodes:
        node.wait_ready()


def lead(database, node, writers=()):
    """Makes a node the master, and then the database's primary."""
    database.cluster.output("master_change", nids=[node.id])
    assert database.cluster.master() is node
    if database.wait_complete()[0] is not node:
        database.exec("db_switchover", to=node.name).check()
    assert database.wait_complete()[0] is node
    wait_for_commits(writers)


def assert_equal_digests(cluster):
    """Each node replays its own snapshot and log with its own program."""

    def digest(node, *flags):
        return printed_by(node.program, "check", "--data", node.data, "--digest", *flags)

    last = cluster.client.config_set("app/last", time.time_ns() // 1000)
    cluster.output("config_wait", revision=last.revision)
    for node in cluster.nodes:
        node.kill9()
    index = min(int(digest(node).split()[1]) for node in cluster.nodes)
    assert len({digest(node, "--at", str(index)) for node in cluster.nodes}) == 1
    for node in cluster.nodes:
        node.start(wait=False)
    for node in cluster.nodes:
        node.wait_ready()


def refusal(cluster, job, **params):
    """The message of the master's `too_busy`. The clients would call again until their timeout."""
    call = request("job_start", job, {"params": params})
    with session(cluster) as http:
        reply = http.post(cluster.master().url, json=call, auth=ADMIN).raise_for_status().json()
    assert "error" in reply and reply["error"]["data"]["name"] == "too_busy", reply
    return reply["error"]["message"]


def wait_for_refusal(cluster, holders):
    """A change must be refused. Waits until the refusal names exactly the nodes in `holders`,
    because an upgraded node reports its level only after it is ready."""

    def named():
        message = refusal(cluster, "config_set", path="app/refused", value=1)
        return set(re.findall(r"\bn\d+\b", message))

    names = {node.name for node in holders}
    wait_for(f"a refusal that names {sorted(names)}", lambda: named() == names)
