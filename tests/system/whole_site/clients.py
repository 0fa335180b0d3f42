"""The programs that use the site all the time: two writers, and a service that watches its path."""

import contextlib
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait

import psycopg
import tiebeam

from lab.cluster import PATIENCE, wait_for

# The manual asks a database's clients for these, because a dead node closes no connection.
TCP_TIMEOUTS = {"tcp_user_timeout": 5000, "keepalives_idle": 2, "keepalives_interval": 1}


class Clients:
    """They write seldom, because the site shares its cores with other tests."""

    def __init__(self, site, token):
        self.site = site
        self.token = token
        self.seen_by_service = None
        self.service_error = None
        # While this is held, no change of a value is under way.
        self.values_lock = threading.Lock()
        self._stop = threading.Event()
        self._pool = ThreadPoolExecutor(3)

    def __enter__(self):
        programs = (self._write_rows, self._write_values, self._watch)
        self._running = [self._pool.submit(program) for program in programs]
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._pool.shutdown()

    def raise_errors(self):
        for program in self._running:
            if program.done():
                program.result()

    def _write_rows(self):
        while not self._stop.wait(0.5):
            with (
                contextlib.suppress(psycopg.Error),
                self.site.database.connect(**TCP_TIMEOUTS) as session,
            ):
                # A commit that ends with a warning is not acknowledged.
                warnings = []
                session.add_notice_handler(warnings.append)
                while not warnings and not self._stop.wait(0.2):
                    number = next(self.site.numbers)
                    session.execute("insert into numbers values (%s)", [number])
                    if not warnings:
                        self.site.ledger.commits.add(number)

    def _write_values(self):
        while not self._stop.wait(1):
            with self.values_lock, contextlib.suppress(tiebeam.Unreachable, tiebeam.JobFailed):
                self.site.set(f"app/notes/{self.site.unique('note')}", True)

    def _watch(self):
        urls, ca_file = [node.url for node in self.site.nodes], self.site.cluster.ca_file
        while not self._stop.wait(0.5):
            try:
                with tiebeam.Client(urls, ca=ca_file, token=self.token, timeout=10) as client:
                    while not self._stop.is_set():
                        known = self.seen_by_service
                        self.seen_by_service = client.config_watch("app/service", known, timeout=3)
            except tiebeam.TiebeamError as error:
                self.service_error = error


@contextlib.contextmanager
def waiting_clients(site, node):
    """Connects a watcher, an idle client, and a command line that waits for a command on `node`.

    Yields `go_on(client, limit)`. That writes the value and ends the command that they wait for,
    and expects all answers within the limit. Their waits are longer than those of `Clients`.
    """
    path, gate = f"app/notes/{site.unique('awaited')}", node.folder / site.unique("gate")
    watcher, idle = site.cluster.connect(), site.cluster.connect()
    for client in (watcher, idle):
        client.config_get("app/web/port")
    argv = json.dumps(
        ["/bin/sh", "-c", 'touch "$0"; while [ -e "$0" ]; do sleep 0.1; done', str(gate)]
    )
    command = ["command", "run", "argv:", argv, "nodes:", node.id]

    def go_on(client, limit):
        site.set(path, "new", client)
        gate.unlink()
        began = time.monotonic()
        calls["config_get"] = pool.submit(idle.config_get, path)
        wait(calls.values(), limit)
        late = [name for name, call in calls.items() if not call.done()]
        assert not late, f"{late} still wait {limit} s after another client's write"
        site.say(f"    the clients go on {time.monotonic() - began:.1f} s after the first write")
        assert calls["config_watch"].result() == calls["config_get"].result() == "new"
        calls["tiebeam command run"].result()

    with ThreadPoolExecutor(3) as pool:
        calls = {
            "config_watch": pool.submit(watcher.config_watch, path, None, timeout=2 * PATIENCE),
            "tiebeam command run": pool.submit(site.cluster.cli, *command, limit=2 * PATIENCE),
        }
        wait_for("the command runs", lambda: gate.exists() or calls["tiebeam command run"].done())
        assert gate.exists(), calls["tiebeam command run"].result()
        yield go_on
