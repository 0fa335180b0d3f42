"""Both clients, with calls that run beside the test."""

import asyncio
import concurrent.futures
import contextlib
import itertools
import json
import subprocess
import threading
import time

import tiebeam

from lab.cluster import PASSWORD, PATIENCE, program, wait_for
from lab.watchers import metrics

_numbers = itertools.count()


def beside(function, *arguments, **options):
    """The `Future` of a call in a thread, for which a failed test does not have to wait."""
    future = concurrent.futures.Future()

    def run():
        try:
            future.set_result(function(*arguments, **options))
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def outcomes(futures, limit=PATIENCE):
    """The result or the exception of each call, by name, so that a failure shows them all."""
    concurrent.futures.wait(futures.values(), max(limit, 0))
    return {
        name: (future.exception() or future.result()) if future.done() else "still waits"
        for name, future in futures.items()
    }


def sleepers(cluster, node):
    """The number of calls that wait on the node."""
    now = metrics(cluster, node)
    return now["waiting_calls"] + now["watchers"]


def new_path():
    return f"app/value{next(_numbers)}"


class Gate:
    """A command that notes each of its runs, and ends when the test opens it."""

    def __init__(self, folder, node):
        number = next(_numbers)
        self._runs, self._key = folder / f"runs{number}", folder / f"open{number}"
        self._runs.touch()
        script = f"echo >> {self._runs}; until [ -e {self._key} ]; do sleep 0.2; done"
        self.params = {"argv": ["/bin/sh", "-c", script], "nodes": [node.id]}
        self.words = ["command", "run", "-A", json.dumps(self.params)]

    def runs(self):
        return len(self._runs.read_text())

    def open(self):
        self._key.touch()


class Clients:
    """Makes clients with the product's timeouts. A `with` ends them."""

    def __init__(self, cluster, folder, urls=None, ca=None):
        self.cluster = cluster
        self.folder = folder
        self.urls = urls or [node.url for node in cluster.nodes]
        self.ca = ca or cluster.ca_file
        self._login = {"ca": self.ca, "user": "admin", "password": PASSWORD}
        self._stack = contextlib.ExitStack()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._stack.close()

    def python(self, *nodes, **options):
        urls = [node.url for node in nodes] or self.urls
        return self._stack.enter_context(tiebeam.Client(urls, **self._login, **options))

    def in_asyncio(self, use):
        """The `Future` of `await use(client)`."""

        async def run():
            async with tiebeam.AsyncClient(self.urls, **self._login) as client:
                return await use(client)

        return beside(asyncio.run, run())

    def environment(self):
        own = {"HOME": str(self.folder), "XDG_CONFIG_HOME": str(self.folder / ".config")}
        own |= {"TIEBEAM_URL": ",".join(self.urls), "TIEBEAM_CA": str(self.ca)}
        return self.cluster.cli_environment() | own

    def process(self, *arguments, stdin=subprocess.DEVNULL):
        argv = [program("tiebeam"), *map(str, arguments)]
        streams = {"stdin": stdin, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        process = subprocess.Popen(argv, env=self.environment(), text=True, **streams)
        self._stack.callback(process.wait, PATIENCE)
        self._stack.callback(process.kill)
        return process

    def cli(self, *arguments, read=lambda _: True, **options):
        """The `Future` of `read(output)` of a `tiebeam` that must end well."""
        process = self.process(*arguments, **options)

        def end():
            output, errors = process.communicate()
            assert process.returncode == 0, f"status {process.returncode}: {errors}"
            return read(output)

        return beside(end)


class Waiters:
    """Each kind of waiting call by each client, asleep on the master.

    They wait for a value to turn from blue to red, or for commands on `worker`.
    """

    def __init__(self, clients, worker):
        cluster, master = clients.cluster, clients.cluster.master()
        self._path = path = new_path()
        self._gates = gates = [Gate(clients.folder, worker) for _ in range(4)]
        self._first_revision = cluster.client.config_set(path, "blue").revision + 1
        self._last_revision = None
        job = cluster.start("command_run", gates[0].params)
        since = cluster.client.call("events", [{"jobs": "all"}, 0])[-1]["cursor"]
        changes = {"jobs": "all", "kinds": ["config"], "since": since}
        follow = clients.process("-j", "follow", "--all", "--kinds", "config", "--since", since)

        async def run_command(client):
            return (await client.exec("command_run", gates[2].params)).ok

        def revisions(stream):
            seen = []
            for revision in stream:
                seen.append(revision)
                if revision == self._last_revision:
                    break
            return seen

        async def revisions_in_asyncio(client):
            seen = []
            async with contextlib.aclosing(client.events(**changes)) as events:
                while not seen or seen[-1] != self._last_revision:
                    seen.append((await anext(events)).revision)
            return seen

        def printed_revisions():
            lines = (json.loads(line)["revision"] for line in follow.stdout)
            return revisions(lines) or follow.stderr.read()

        self._watches = {
            "config_watch": beside(clients.python().config_watch, path, "blue"),
            "async config_watch": clients.in_asyncio(lambda own: own.config_watch(path, "blue")),
            "tiebeam config get": clients.cli("config", "get", "--wait", path, read=str.strip),
        }
        self._stream = clients.python().events(**changes)
        self._events = {
            "events": beside(revisions, (event.revision for event in self._stream)),
            "async events": clients.in_asyncio(revisions_in_asyncio),
            "tiebeam follow": beside(printed_revisions),
        }
        runner = clients.python()
        self._jobs = {
            "wait": beside(clients.python().wait, job),
            "async wait": clients.in_asyncio(lambda own: own.wait(job)),
            "tiebeam wait": clients.cli("wait", job),
            "exec": beside(lambda: runner.exec("command_run", gates[1].params).ok),
            "async exec": clients.in_asyncio(run_command),
            "tiebeam command run": clients.cli(*gates[3].words),
        }
        self._calls = self._watches | self._events | self._jobs
        self.count = len(self._calls)

        def all_wait():
            ended = {name: call for name, call in self._calls.items() if call.done()}
            assert not ended, outcomes(ended)
            is_running = all(gate.runs() for gate in gates)
            return is_running and sleepers(cluster, master) >= self.count

        wait_for("all calls wait", all_wait)

    def release_and_check(self, client, until=None):
        """Ends what they wait for. Each must have the right answer by the time `until`."""
        self._last_revision = client.exec("cluster_info").output["revision"] + 1
        assert client.config_set(self._path, "red").revision == self._last_revision
        revisions = list(range(self._first_revision, self._last_revision + 1))
        for gate in self._gates:
            gate.open()
        expected = dict.fromkeys(self._watches, "red") | dict.fromkeys(self._events, revisions)
        expected |= dict.fromkeys(self._jobs, True)
        seen = outcomes(self._calls, until - time.monotonic() if until else PATIENCE)
        wrong = {name: value for name, value in seen.items() if value != expected[name]}
        assert not wrong, "\n".join(f"{name}: {value!r}" for name, value in wrong.items())
        self._stream.close()
        assert [gate.runs() for gate in self._gates] == [1] * len(self._gates)
