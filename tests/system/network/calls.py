"""Each kind of call by each client, begun before a fault and judged after it."""

import concurrent.futures
import contextlib
import itertools
import json
import os
import re
import subprocess
import tempfile
import threading
import time
from pathlib import Path
from unittest import mock

import tiebeam

from lab.cluster import PATIENCE, program, wait_for
from lab.watchers import POLL_S, digests
from network.clients import Gate, beside, new_path, outcomes, sleepers

WAITING_KINDS = ["wait", "watch", "events", "values", "render"]
# These cannot be held open, so they are repeated until after the fault.
SHORT_KINDS = ["read", "change"]
SUBMISSIONS = [*SHORT_KINDS, "command"]
WAITS = 500
# On the route of this name, one Python client makes all calls beside so many waits. `render` has as
# many, because it waits for each path apart if they are too many for `values`.
CROWDED = f"{WAITS} waits"


class NoEffect(Exception):
    """The client has promised that the call made no job."""


class Unknown(Exception):
    """The client does not know whether the call made a job."""

    def __init__(self, message, request_id):
        super().__init__(message)
        self.request_id = request_id


class StillRuns(Exception):
    """The status 5 of `tiebeam`, which names the job in place of the request id."""


def route_to(urls, ca, token_file):
    """A route is a set of variables, which both clients read."""
    route = {"TIEBEAM_URL": ",".join(urls), "TIEBEAM_CA": str(ca)}
    return route | {"TIEBEAM_TOKEN_FILE": str(token_file)}


def admin_token_file(cluster):
    """A token spares the nodes the slow check of a password."""
    file = cluster.folder / "token"
    file.touch(0o600)
    file.write_text(cluster.connect().login().token)
    return file


class Python:
    """The Python client. It learns no other nodes, so it keeps to its route."""

    def __init__(self, stack, folder, route, retry_s):
        with mock.patch.dict(os.environ, route | {"HOME": str(folder)}, clear=True):
            self._client = stack.enter_context(tiebeam.Client(timeout=retry_s, learn=False))
        self.wait, self.watch = self._client.wait, self._client.config_watch

    def exec(self, job, params, request_id=None):
        try:
            return self._client.exec(job, params, request_id=request_id).output
        except (tiebeam.AnswerLost, tiebeam.OutcomeUnknown) as error:
            raise Unknown(repr(error), error.request_id) from error
        except (tiebeam.Unreachable, tiebeam.TooBusy) as error:
            raise NoEffect(repr(error)) from error

    def values(self, path):
        known = None
        while True:
            answer = self._client.values([path], known, wait_s=POLL_S if known else None)
            assert not answer["stale"], answer
            known = digests(answer)
            if "value" in answer["paths"][path]:
                yield answer["paths"][path]["value"]

    def revisions(self):
        for event in self._client.events(jobs="all", kinds=["config"]):
            assert not isinstance(event, tiebeam.Gap), event
            yield event.revision


class Rust:
    """The Rust client, through `tiebeam`."""

    def __init__(self, stack, folder, route, retry_s):
        self._folder = folder
        self._argv = [program("tiebeam"), "-j", "--retry-for", str(retry_s)]
        self._route = route
        self.idle_paths = []
        self._processes = []
        self._lock = threading.Lock()
        self._is_closed = False
        stack.callback(self._close)

    def _close(self):
        with self._lock:
            self._is_closed = True
        for process in self._processes:
            process.kill()
            process.wait(PATIENCE)

    def _start(self, *words, stderr=subprocess.PIPE):
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": stderr}
        with self._lock:
            assert not self._is_closed
            # A new home has no cache of other nodes, so the program keeps to its route.
            variables = self._route | {"HOME": tempfile.mkdtemp(dir=self._folder)}
            process = subprocess.Popen([*self._argv, *words], env=variables, text=True, **streams)
            self._processes.append(process)
        return process

    def _run(self, *words):
        process = self._start(*words)
        output, errors = process.communicate()
        if process.returncode == 0:
            return json.loads(output)
        if process.returncode == 5:
            raise StillRuns(re.search(r"job (\S+) still runs", errors)[1])
        assert process.returncode in (4, 6), f"status {process.returncode}: {output}{errors}"
        error = json.loads(errors)["error"]
        message = f"status {process.returncode}: {error['message']}"
        if process.returncode == 4:
            raise NoEffect(message)
        raise Unknown(message, error.get("request_id"))

    def exec(self, job, params, request_id=None):
        key = ["--request-id", request_id] if request_id else []
        return self._run("exec", job, "-A", json.dumps(params), *key)

    def wait(self, job):
        return self._run("wait", job)

    def watch(self, path, _known):
        return self._run("config", "get", "--wait", path)

    def revisions(self):
        process = self._start("follow", "--all", "--kinds", "config", stderr=subprocess.STDOUT)
        for line in process.stdout:
            # An error has several lines, and the warning of a gap has one.
            assert line != "{\n", json.loads(line + process.stdout.read())["error"]["message"]
            assert line.startswith("{"), line
            yield json.loads(line)["revision"]

    def render_until(self, path, text):
        folder = Path(tempfile.mkdtemp(dir=self._folder))
        file, template = folder / "a.conf", folder / "a.yaml"
        files = {str(file): {"text": "{{ " + path.replace("/", ".") + " }}"}}
        template.write_text(json.dumps({"reads": [*self.idle_paths, path], "files": files}))
        process = self._start("render", template, "--watch", "--state", folder / "state")
        while not file.exists() or file.read_text() != text:
            assert process.poll() is None, process.stderr.read()
            time.sleep(0.1)


class Cell:
    """One kind of call by one client and route. The method of that name makes the call."""

    def __init__(self, calls, kind, caller):
        self._calls, self._caller = calls, caller
        self._submission = self._path = None
        self._gate = calls.new_gate() if kind == "command" else None
        self.has_answer = False
        self.ended_at = None
        self.call = beside(self._timed, getattr(self, kind))

    def _timed(self, call):
        try:
            call()
        finally:
            self.ended_at = time.monotonic()

    def _submit(self, job, params):
        self._submission = job, params
        return self._caller.exec(job, params)

    def _turns(self):
        """Yields whether the turn is the last, which begins after the release."""
        while not self._calls.released.is_set():
            yield False
            self.has_answer = True
            self._calls.released.wait(0.5)
        yield True

    def read(self):
        for is_last in self._turns():
            value = self._submit("config_get", {"path": self._calls.path})
            assert value == "red" or (value == "blue" and not is_last), f"it reads {value}"

    def change(self):
        for _ in self._turns():
            self._path = new_path()
            # A second job for the same call would end in a conflict.
            self._submit("config_set", {"path": self._path, "value": 1, "expect_revision": 0})

    def command(self):
        self._submit("command_run", self._gate.params)

    def wait(self):
        assert self._caller.wait(self._calls.job) is True, "the job has not ended"
        assert self._calls.released.is_set(), "it ends before its job"

    def watch(self):
        value = self._caller.watch(self._calls.path, "blue")
        assert value == "red", f"it ends with {value}"

    def events(self):
        seen = []
        for revision in self._caller.revisions():
            seen.append(revision)
            assert seen == list(range(seen[0], revision + 1)), f"it has the revisions {seen}"
            self.has_answer = True
            if self._calls.released.is_set() and revision > self._calls.red_revision:
                return
        raise AssertionError("the stream ends")

    def values(self):
        seen = list(itertools.islice(self._caller.values(self._calls.path), 2))
        assert seen == ["blue", "red"], f"it has the values {seen}"

    def render(self):
        self._caller.render_until(self._calls.path, "red")

    def _effects(self):
        if self._gate:
            return self._gate.runs()
        return self._calls.admin.config_get(self._path, default=0) if self._path else None

    def verdict(self, may_fail=False):
        """Raises if the call broke the property. A call that `may_fail` must tell the truth."""
        assert self.call.done(), "it still waits"
        error = self.call.exception()
        if error and not (may_fail and isinstance(error, NoEffect | Unknown | StillRuns)):
            raise error
        if isinstance(error, NoEffect):
            assert not self._effects(), f"it took effect, but the answer is {error}"
            return "no effect"
        verdict = "ok"
        if isinstance(error, StillRuns):
            verdict, job = "job named", str(error)
            assert self._calls.admin.wait(job, PATIENCE) and self._calls.admin.result(job).ok
        elif error:
            verdict = "retried"
            assert error.request_id, f"no request id in {error}"
            self._caller.exec(*self._submission, error.request_id)
        effects = self._effects()
        assert effects in (None, 1), f"it took effect {effects} times"
        return verdict


class Calls(contextlib.ExitStack):
    """Calls that wait for a value to turn from blue to red, or for commands on `worker`.

    `cells` has them by kind, client and route. A `with` ends them.
    """

    def __init__(self, cluster, folder, worker):
        super().__init__()
        self._cluster, self._folder, self._worker = cluster, folder, worker
        self._gates = []
        self.cells = {}
        self.crowd = []
        self._crowded_python = None
        self.released = threading.Event()
        self.callback(self.released.set)
        self.red_revision = None
        self.admin = self._connect(cluster.master())
        self.path = new_path()
        self.admin.config_set(self.path, "blue")
        self.job = self.admin.start("command_run", self.new_gate().params)

    def _connect(self, node):
        login = {"user": "admin", "password_file": self._cluster.password_file}
        client = tiebeam.Client(node.url, ca=self._cluster.ca_file, timeout=PATIENCE, **login)
        return self.enter_context(client)

    def new_gate(self):
        gate = Gate(self._folder, self._worker)
        self._gates.append(gate)
        return gate

    def start(self, routes, retry_s=lambda _kind: 30):
        """Returns when every call waits on a node, or has had its first answer."""

        def asleep():
            return sum(sleepers(self._cluster, node) for node in self._cluster.nodes)

        if CROWDED in routes:
            self._crowded_python = Python(self, self._folder, routes[CROWDED], retry_s("watch"))
            self.crowd = [Cell(self, "watch", self._crowded_python) for _ in range(WAITS)]
        self._add(WAITING_KINDS, routes, retry_s)
        self._wait_for("all calls wait", lambda: asleep() >= len(self.cells) + 2 * len(self.crowd))
        self._add(SHORT_KINDS, routes, retry_s)
        busy = [cell for key, cell in self.cells.items() if key[0] in [*SHORT_KINDS, "events"]]
        self._wait_for("first answers", lambda: all(cell.has_answer for cell in busy))
        # These come last, because a client soon exchanges its submission for a wait.
        self._add(["command"], routes, retry_s)
        self._wait_for("all commands run", lambda: all(gate.runs() for gate in self._gates))

    def _add(self, kinds, routes, retry_s):
        for kind, client, route in itertools.product(kinds, [Python, Rust], routes):
            # `render` is how `tiebeam` waits in `values`.
            if (kind, client) not in [("render", Python), ("values", Rust)]:
                caller = client(self, self._folder, routes[route], retry_s(kind))
                if route == CROWDED and client is Python:
                    caller = self._crowded_python
                elif route == CROWDED:
                    caller.idle_paths = [new_path() for _ in range(WAITS)]
                self.cells[kind, client.__name__, route] = Cell(self, kind, caller)

    def _wait_for(self, what, look):
        def look_while_all_run():
            ended = {key: cell.call for key, cell in self.cells.items() if cell.call.done()}
            assert not ended, outcomes(ended)
            return look()

        wait_for(what, look_while_all_run)

    def release(self, master):
        """Ends what the calls wait for. Returns the time of this master's first change."""
        self.admin = self._connect(master)
        self.red_revision = self.admin.config_set(self.path, "red").revision
        changed_at = time.monotonic()
        self.released.set()
        for gate in self._gates:
            gate.open()
        # The streams end with this event, which cannot arrive before `released` is set.
        self.admin.config_set(new_path(), 1)
        return changed_at

    def await_ends(self, keys):
        """Waits for these cells, and returns those that have not ended by the deadline."""
        concurrent.futures.wait([self.cells[key].call for key in keys], PATIENCE)
        return [key for key in keys if not self.cells[key].call.done()]
