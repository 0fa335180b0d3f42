"""Three nodes with Patroni, etcd and PostgreSQL, with the interface that `Writers` needs."""

import contextlib
import http.client
import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

import psycopg

from .cluster import PASSWORD, PATIENCE, need, own_address, wait_for
from .databases import postgres_programs, processes_in, send, shared_folder
from .folders import CHECKOUT
from .neighbour import prepared, printed_by
from .replication import ACCESS_RULES, AS_POSTGRES, PORT, client_uri, make_server_folder

API_PORT = 8008
ETCD_CLIENT_PORT = 2379
ETCD_PEER_PORT = 2380
DEFAULT_LOOP_SECONDS = 10
# Patroni raises lower values to these. With the last, it fails over when PostgreSQL crashes, which
# is quicker than its restart.
SHORTEST_TIMERS = {"ttl": 20, "loop_wait": 1, "retry_timeout": 3, "primary_start_timeout": 0}


def _program(name):
    return need(os.environ.get(f"TIEBEAM_{name.upper()}", name))


def versions():
    """The versions of Patroni and etcd. Skips the test if one of them, or tini, is missing."""
    need("tini")
    outputs = [printed_by(_program(name), "--version") for name in ("patroni", "etcd")]
    return [output.splitlines()[0] for output in outputs]


@contextlib.contextmanager
def installed():
    """A folder with Patroni and etcd that the user `postgres` can read. It may download."""
    printed_by(CHECKOUT / "tests/prepare", "patroni", timeout=600)
    with shared_folder() as folder:
        shutil.copytree(prepared("patroni") / "lib", folder / "lib")
        programs = shutil.copytree(prepared("patroni") / "env/bin", folder / "bin")
        for name in ("patroni", "patronictl"):
            script = f"exec /usr/bin/python3 {folder}/lib/bin/{name}"
            (programs / name).write_text(f'#!/bin/sh\nPYTHONPATH={folder}/lib {script} "$@"\n')
            (programs / name).chmod(0o755)
        yield programs


@contextlib.contextmanager
def open_patroni(timers, consuls=()):
    """Starts a cluster in memory. It takes writes after `create_table`.

    `consuls` has each node's section `consul`, which replaces etcd.
    """
    with shared_folder(in_memory=True) as folder:
        cluster = PatroniCluster(folder, timers, consuls)
        try:
            cluster.start_nodes()
            yield cluster
        finally:
            for node in cluster.nodes:
                cluster.kill_node(node)


def _get(host, port, path):
    """The JSON of a successful answer, or an empty map."""
    with (
        contextlib.closing(http.client.HTTPConnection(host, port, timeout=3)) as connection,
        contextlib.suppress(OSError, http.client.HTTPException),
    ):
        connection.request("GET", path)
        response = connection.getresponse()
        if response.status == 200:
            return json.load(response)
    return {}


class PatroniNode:
    def __init__(self, parent, name):
        self.name = name
        self.host = own_address()
        self.folder = parent / name
        self.peer_url = f"http://{self.host}:{ETCD_PEER_PORT}"
        self.daemons = []
        self.consul = None
        self.tls_parameters = make_server_folder(self.folder, self.host)

    def start(self, name, *arguments):
        # Patroni takes a dead postmaster for running until it is reaped, and the first process of
        # a container can take seconds for that.
        reaper = [tini, "-s", "--"] if (tini := shutil.which("tini")) else []
        with (self.folder / f"{name}.log").open("ab") as log:
            daemon = subprocess.Popen(
                [*reaper, _program(name), *arguments],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.folder,
                env={"PATH": os.defpath},
                # Linux shares the CPU among sessions, and each PostgreSQL process has its own.
                start_new_session=True,
                **AS_POSTGRES,
            )
        self.daemons.append(daemon)

    def all_processes(self):
        """Patroni, etcd and all that they have started, known by their working directory."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if (process / "cwd").readlink().is_relative_to(self.folder):
                    found.append(int(process.name))
        return found

    def is_healthy(self):
        if not self.consul and _get(self.host, ETCD_CLIENT_PORT, "/health").get("health") != "true":
            return False
        return _get(self.host, API_PORT, "/health").get("state") == "running"


class PatroniCluster:
    def __init__(self, folder, timers, consuls):
        self.nodes = [PatroniNode(folder, name) for name in ("n11", "n12", "n13")]
        self.uri = client_uri([node.host for node in self.nodes])
        for node, consul in zip(self.nodes, consuls, strict=False):
            node.consul = consul
        for node in self.nodes:
            # JSON is YAML.
            (node.folder / "patroni.yml").write_text(json.dumps(self._config(node, timers)))

    def _config(self, node, timers):
        shared = {"synchronous_mode": True, "postgresql": {"use_pg_rewind": True}}
        initdb = ["data-checksums", {"encoding": "UTF8"}, {"locale": "C"}]
        api = f"{node.host}:{API_PORT}"
        server = f"{node.host}:{PORT}"
        parameters = {"shared_buffers": "16MB", "unix_socket_directories": str(node.folder)}
        etcd = {"hosts": [f"{each.host}:{ETCD_CLIENT_PORT}" for each in self.nodes]}
        return {
            "scope": "shop",
            "name": node.name,
            "restapi": {"listen": api, "connect_address": api},
            **({"consul": node.consul} if node.consul else {"etcd3": etcd}),
            "bootstrap": {"dcs": shared | timers, "initdb": initdb},
            # Patroni would otherwise use the watchdog device of the machine that runs the test.
            "watchdog": {"mode": "off"},
            "postgresql": {
                "listen": server,
                "connect_address": server,
                "bin_dir": str(postgres_programs()),
                "data_dir": str(node.folder / "data"),
                "pgpass": str(node.folder / "pgpass"),
                "use_unix_socket": True,
                "use_unix_socket_repl": True,
                "authentication": {
                    "superuser": {"username": "admin", "password": PASSWORD},
                    "replication": {"username": "replicator", "password": PASSWORD},
                },
                "pg_hba": ACCESS_RULES,
                "parameters": parameters | node.tls_parameters,
            },
        }

    def start_nodes(self):
        """Starts those that do not run."""
        for node in self.nodes:
            if node.daemons:
                continue
            if not node.consul:
                self._start_etcd(node)
            node.start("patroni", "patroni.yml")

    def _start_etcd(self, node):
        members = ",".join(f"{each.name}={each.peer_url}" for each in self.nodes)
        client_url = f"http://{node.host}:{ETCD_CLIENT_PORT}"
        node.start(
            "etcd",
            f"--name={node.name}",
            f"--data-dir={node.folder / 'etcd'}",
            f"--listen-client-urls={client_url}",
            f"--advertise-client-urls={client_url}",
            f"--listen-peer-urls={node.peer_url}",
            f"--initial-advertise-peer-urls={node.peer_url}",
            f"--initial-cluster={members}",
        )

    def processes(self, node):
        return processes_in(node.folder, "postgres")

    def kill_node(self, node):
        """Ends Patroni, etcd and PostgreSQL at one instant, as a power cut does."""
        send(send(node.all_processes(), signal.SIGSTOP), signal.SIGKILL)
        wait_for("the node dies", lambda: not send(node.all_processes(), signal.SIGKILL))
        while node.daemons:
            node.daemons.pop().wait(PATIENCE)

    def create_table(self):
        self.wait_complete()
        self.sql("create table numbers (n bigint primary key)")

    def info(self):
        """The members, as etcd has them."""
        answers = (_get(node.host, API_PORT, "/cluster") for node in self.nodes)
        return next(filter(None, answers), {}).get("members", [])

    def report(self, info):
        lines = [str(info)]
        for node in self.nodes:
            log = node.folder / "patroni.log"
            lines += [str(log), *log.read_text().splitlines()[-20:]]
        return "\n".join(lines)

    def wait_complete(self, synchronous=True):
        """Waits until a failover is possible and both standbys stream. The primary comes first."""
        try:
            primary = wait_for("all instances stream", self._primary_if_complete, pause=1)
        except AssertionError as error:
            raise AssertionError(self.report(self.info())) from error
        return sorted(self.nodes, key=lambda node: node is not primary)

    def _primary_if_complete(self):
        members = self.info()
        by_state = {(one["role"], one["state"]): one["name"] for one in members}
        leader = by_state.get(("leader", "running"))
        expected = {
            (by_state.get(("sync_standby", "streaming")), "sync"),
            (by_state.get(("replica", "streaming")), "async"),
        }
        if not leader or not all(node.is_healthy() for node in self.nodes):
            return None
        primary = next(node for node in self.nodes if node.name == leader)
        # What etcd has can be from before the last kill.
        query = "select application_name, sync_state from pg_stat_replication"
        with contextlib.suppress(psycopg.OperationalError):
            if set(self.sql(f"{query} where state = 'streaming'", primary)) == expected:
                return primary
        return None

    def connect(self, node=None, **options):
        """A session on the primary, or on one node whatever its role."""
        if node:
            options |= {"host": node.host, "port": PORT, "target_session_attrs": "any"}
        options = {"connect_timeout": 30} | options
        return psycopg.connect(self.uri, password=PASSWORD, autocommit=True, **options)

    def sql(self, statement, node=None):
        with self.connect(node) as session:
            cursor = session.execute(statement)
            return cursor.fetchall() if cursor.description else None

    def numbers(self, node=None):
        return {row[0] for row in self.sql("select n from numbers", node)}
