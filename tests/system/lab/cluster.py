"""Clusters as their users have them: `tiebeamd init`, `join` and `run`, as processes."""

import contextlib
import http.client
import itertools
import json
import os
import secrets
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
from pathlib import Path

import pytest
import tiebeam

from .folders import clear

PORT = 20003
PASSWORD = "correct-horse-battery"
# Seconds for anything: far above what a busy machine needs.
PATIENCE = 90
# A busy machine must not cause an election, and a full disk must not make the nodes refuse jobs.
SETTINGS = {
    "raft.election_ticks": 60,
    "disk.free_bytes_min": "16MiB",
    "disk.free_percent_min": 0,
    "disk.reserve_bytes": 0,
}
# The product's default, for tests of elections.
QUICK_ELECTIONS = {"raft.election_ticks": 20}

_claims = []
_ids = itertools.count(7000)


def new_id():
    """An id for a user or a group. All helpers share the counter, because they share clusters."""
    return next(_ids)


def program(name):
    """The path of `tiebeamd` or `tiebeam`."""
    built = Path(os.environ.get("TIEBEAM_BIN_DIR") or Path(__file__).parents[3] / "target/quick")
    # For the Rust tests the same variable names the client itself.
    return (built.parent if built.is_file() else built) / name


def lacking(what):
    """Skips the test, or fails it where every test must run."""
    if os.environ.get("TIEBEAM_TESTS") == "all":
        pytest.fail(f"this machine lacks {what}")
    pytest.skip(f"this machine lacks {what}")


def need(name):
    """The path of a program without which the test cannot run."""
    folders = [str(Path(sys.executable).parent), os.environ["PATH"], "/usr/sbin", "/sbin"]
    return shutil.which(name, path=os.pathsep.join(folders)) or lacking(name)


def wait_for(what, look, limit=PATIENCE, pause=0.1):
    """Returns the first true value of `look()`."""
    until = time.monotonic() + limit
    while not (seen := look()):
        assert time.monotonic() < until, f"{what}: not within {limit} s"
        time.sleep(pause)
    return seen


def own_address():
    """A loopback address whose ports belong to this process until it ends."""
    for _ in range(1000):
        host = f"127.{64 + secrets.randbelow(64)}.{secrets.randbelow(256)}"
        host += f".{1 + secrets.randbelow(254)}"
        claim = socket.socket(type=socket.SOCK_DGRAM)
        try:
            claim.bind((host, PORT))
        except OSError:
            claim.close()
            continue
        _claims.append(claim)
        return host
    raise AssertionError("no free loopback address")


def _environment(more):
    kept = {key: value for key, value in os.environ.items() if not key.startswith("TIEBEAM")}
    return kept | {key: str(value) for key, value in more.items()}


class Node:
    """One member. Changes to `program`, `settings` and `environment` count from its next start."""

    def __init__(self, folder, node_id):
        self.id = node_id
        self.name = f"n{node_id}"
        self.move_to(own_address(), launcher=[])
        self.folder = folder / self.name
        self.data = self.folder / "data"
        self.socket = self.data / "tiebeam.sock"
        self.log_file = self.folder / "tiebeamd.log"
        self.program = program("tiebeamd")
        self.settings = dict(SETTINGS)
        self.environment = {"TIEBEAM_SMALL_SEGMENTS": 1}
        self.process = None
        self.paused = False
        self.folder.mkdir()

    def move_to(self, host, launcher):
        """Sets the address of a node that does not exist yet, and a prefix for its commands."""
        self.host = host
        self.address = f"{host}:{PORT}"
        self.url = f"https://{self.address}"
        self.launcher = launcher

    def create(self, verb, *arguments, stdin=""):
        argv = [*self.launcher, self.program, verb, "--data", self.data]
        argv += ["--listen", self.address]
        argv += ["--node-id", str(self.id), "--name", self.name, *arguments]
        ended = _run(argv, {}, stdin)
        assert ended.returncode == 0, ended.stderr

    @property
    def running(self):
        return self.process is not None and self.process.poll() is None

    def start(self, wait=True):
        assert not self.running, f"{self.name} runs already"
        argv = [*self.launcher, self.program, "run", "--data", self.data]
        for key, value in self.settings.items():
            text = value if isinstance(value, str | Path) else json.dumps(value, default=str)
            argv += ["--set", f"{key}={text}"]
        environment = _environment(self.environment)
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen(
                argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment
            )
        if wait:
            self.wait_ready()

    def wait_ready(self, limit=PATIENCE):
        def ready():
            assert self.running, f"{self.name} has ended:\n{self.log_tail()}"
            return self.status("/health/ready") == 200

        wait_for(f"{self.name} is ready", ready, limit)

    def wait_no_master(self):
        """Waits until this node knows no master, itself included.

        `/is_master` fails sooner, while a master without a quorum still takes calls.
        """
        wait_for(f"{self.name} knows no master", lambda: self.status("/master") == 503)

    def status(self, path):
        """The status of a GET without a login, or None without an answer."""
        tls = ssl.create_default_context(cafile=self.data / "keys/ca.crt")
        connection = http.client.HTTPSConnection(self.address, timeout=3, context=tls)
        try:
            connection.request("GET", path)
            return connection.getresponse().status
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()

    def kill9(self):
        """Ends the daemon as a crash does. Its commands go on."""
        self.process.kill()
        self.process.wait(PATIENCE)
        self.paused = False

    def stop(self):
        """Sends SIGTERM, and returns the exit status."""
        self.resume()
        self.process.terminate()
        return self.process.wait(PATIENCE)

    def restart(self):
        assert self.stop() == 0, self.log_tail()
        self.start()

    def pause(self):
        self.process.send_signal(signal.SIGSTOP)
        self.paused = True

    def resume(self):
        self.process.send_signal(signal.SIGCONT)
        self.paused = False

    def shims(self):
        """The ids of this node's exec-shims, known by its data folder in their arguments."""
        found = []
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                line = (entry / "cmdline").read_bytes()
                if b"\0exec-shim\0" in line and b"--nonce" in line and bytes(self.data) in line:
                    found.append(int(entry.name))
        return found

    def kill_commands(self):
        """Kills this node's shims with all that they started, as a power cut does."""
        _kill([pid for shim in self.shims() for pid in _family(shim)])

    def close(self):
        if self.running:
            _kill(_family(self.process.pid))
            self.process.wait(PATIENCE)
        self.kill_commands()

    def log(self):
        return self.log_file.read_text(errors="replace") if self.log_file.exists() else ""

    def log_tail(self):
        lines = [line for line in self.log().splitlines() if " INFO raft" not in line]
        return "\n".join(lines[-12:])


def _family(pid):
    children = []
    with contextlib.suppress(OSError):
        for listing in Path(f"/proc/{pid}/task").glob("*/children"):
            children += listing.read_text().split()
    return [pid, *(each for child in children for each in _family(int(child)))]


def _kill(pids):
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def _run(argv, environment, stdin, limit=PATIENCE):
    options = {"capture_output": True, "text": True, "timeout": limit}
    return subprocess.run(argv, input=stdin, env=_environment(environment), **options)


class Cluster:
    """Members n11, n12, …, which run inside a `with`. `client` calls them as `admin`.

    `settings` (such as `{"exec.enabled": True}`) and `environment` are maps, or functions that make
    one from a `Node`.
    """

    live = []

    def __init__(self, folder, size=1, settings=None, environment=None):
        self.folder = folder
        self.nodes = [Node(folder, 11 + at) for at in range(size)]
        self.ca_file = self.nodes[0].data / "keys/ca.crt"
        self.password_file = folder / "password"
        self.client = None
        self._clients = []
        for node in self.nodes:
            node.settings |= settings(node) if callable(settings) else settings or {}
            node.environment |= environment(node) if callable(environment) else environment or {}

    def __enter__(self):
        Cluster.live.append(self)
        try:
            self._form()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        Cluster.live.remove(self)
        for each in self.nodes + self._clients:
            each.close()
        # Logs and job files explain a failure, so they stay until the file's tests have passed.
        for node in self.nodes:
            clear(node.data, keep=["jobs"])

    def _form(self):
        first, *others = self.nodes
        self.password_file.touch(0o600)
        self.password_file.write_text(PASSWORD + "\n")
        first.create("init", "--cluster", "test", "--admin-password-file", self.password_file)
        first.start()
        self.client = self.connect()
        for node in others:
            self.join(node)
        wait_for("all voters", lambda: len(self.voters()) >= min(3, len(self.nodes)))

    def add_learner(self, limit=PATIENCE):
        """Joins a new node with the settings of the first, and returns it."""
        node = Node(self.folder, self.nodes[-1].id + 1)
        node.settings |= self.nodes[0].settings
        self.nodes.append(node)
        self.join(node, limit, role="learner")
        return node

    def join(self, node, limit=PATIENCE, /, **token_params):
        token = self.output("node_token", token_params)["token"]
        node.create("join", "--master", self.master().address, "--token", "-", stdin=token)
        node.start(wait=False)
        node.wait_ready(limit)

    def voters(self):
        members = self.output("cluster_info")["members"]
        return [int(node_id) for node_id, role in members.items() if role == "voter"]

    def connect(self, user="admin", password=PASSWORD):
        urls = [node.url for node in self.nodes]
        login = {"user": user, "password": password}
        self._clients.append(tiebeam.Client(urls, ca=self.ca_file, timeout=PATIENCE, **login))
        return self._clients[-1]

    def user(self, name, group):
        """Makes a user with the password `PASSWORD`, and returns their client."""
        login = {"username": name, "password": PASSWORD, "login_enabled": True}
        self.output("user_create", userid=new_id(), group=group, **login)
        return self.connect(name)

    def node(self, node_id):
        return self.nodes[int(node_id) - 11]

    def master(self):
        """Waits for the node that a quorum confirms as master."""

        def look():
            awake = (node for node in self.nodes if node.running and not node.paused)
            return next((node for node in awake if node.status("/is_master") == 200), None)

        return wait_for("a master", look)

    def start(self, job, params=None, /, **more):
        """Starts a job and returns its id. Parameters come as a map, as keywords, or both."""
        return self.client.start(job, (params or {}) | more)

    def result(self, job_id, limit=PATIENCE):
        """Waits for a job's `JobResult`, whatever the outcome."""
        assert self.client.wait(job_id, limit), f"no end of {self.client.info(job_id)}"
        return self.client.result(job_id)

    def exec(self, job, params=None, /, **more):
        """Runs a job and returns its `JobResult`, whatever the outcome."""
        result = self.client.exec(job, (params or {}) | more, check=False, timeout=PATIENCE)
        assert result.finished, f"no end of {self.client.info(result.job_id)}"
        return result

    def output(self, job, params=None, /, **more):
        """Runs a job that must end well, and returns its output."""
        return self.exec(job, params, **more).check().output

    def cli_environment(self, user="admin"):
        """The variables with which `tiebeam` calls this cluster."""
        return {
            "HOME": str(self.folder),
            "XDG_CONFIG_HOME": str(self.folder / ".config"),
            "TIEBEAM_URL": ",".join(node.url for node in self.nodes),
            "TIEBEAM_CA": str(self.ca_file),
            "TIEBEAM_USER": user,
            "TIEBEAM_PASSWORD_FILE": str(self.password_file),
        }

    def cli(self, *arguments, stdin="", user="admin", check=True, limit=PATIENCE):
        """Runs `tiebeam`, and returns the `CompletedProcess`."""
        argv = [program("tiebeam"), *map(str, arguments)]
        ended = _run(argv, self.cli_environment(user), stdin, limit)
        assert not check or ended.returncode == 0, ended.stdout + ended.stderr
        return ended
