"""Clusters with disks for real PostgreSQL, the faults of their instances, and writing clients."""

import contextlib
import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from pathlib import Path

import psycopg
import pytest
import tiebeam

from .cluster import PASSWORD, PATIENCE, Cluster, lacking, need, wait_for
from .folders import DISK, memory
from .neighbour import prepared, printed_by
from .network import private_network

NEWEST = "18"

_orphaned_segments = set()


def postgres_programs():
    """The directory with the programs of the newest PostgreSQL."""
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    return found[-1].parent if found else lacking("PostgreSQL")


@contextlib.contextmanager
def shared_folder(in_memory=False):
    """A temporary folder that the user `postgres` can pass. Its processes end with it."""
    folder = Path(tempfile.mkdtemp(prefix="tiebeam-db-", dir=memory() if in_memory else DISK))
    folder.chmod(0o711)
    try:
        yield folder
    finally:
        wait_for("the instances end", lambda: not send(processes_in(folder), signal.SIGKILL))
        while _orphaned_segments:
            Path(_orphaned_segments.pop()).unlink(missing_ok=True)
        shutil.rmtree(folder)


@contextlib.contextmanager
def conda_postgres(*versions):
    """The programs of each version from conda-forge, where the user `postgres` can read them."""
    if not shutil.which("micromamba"):
        pytest.skip(f"micromamba is missing, which installs PostgreSQL {' and '.join(versions)}")
    with shared_folder() as folder:
        for version in versions:
            packages = prepared("postgresql") / f"{version}.txt"
            create = ["micromamba", "create", "--offline", "-qy", "-p", folder / version]
            printed_by(*create, "--file", packages, timeout=280)
        yield [folder / version / "bin" for version in versions]


def _shared_memory_of(pids):
    """The files that these servers would leave behind when they are killed."""
    segments = set()
    for pid in pids:
        with contextlib.suppress(OSError):
            maps = Path(f"/proc/{pid}/maps").read_text()
            segments.update(re.findall(r"/dev/shm/PostgreSQL\.\d+", maps))
    return segments


def processes_in(folder, name=None):
    """The ids of the servers, agents and copying programs that use a folder."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            own_name = (process / "comm").read_text().strip()
            if own_name not in ("postgres", "tiebeamd", "exe", "pg_rewind", "pg_basebackup"):
                continue
            links = [process / "cwd"]
            is_agent = b"\0postgres\0agent\0" in (process / "cmdline").read_bytes()
            if is_agent or own_name in ("pg_rewind", "pg_basebackup"):
                links = list((process / "fd").iterdir())
            is_inside = any(_target(link).startswith(f"{folder}/") for link in links)
            if is_inside and name in (None, "agent" if is_agent else own_name):
                found.append(int(process.name))
    return found


def _target(link):
    with contextlib.suppress(OSError):
        return os.readlink(link)
    return ""


def send(pids, number):
    if number == signal.SIGKILL:
        _orphaned_segments.update(_shared_memory_of(pids))
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
    return pids


@contextlib.contextmanager
def open_site(folder, size=3, cuts=False, prepare=None):
    """Runs a cluster whose nodes have the disk `disk1`. With `cuts`, it has a `network`.

    `prepare(site, stack)` runs before the nodes exist.
    The disks are in memory if there is room, because
    PostgreSQL syncs the whole file system after a crash, which would stall other tests.
    """
    postgres_programs()
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(private_network()) if cuts else None
        disks = stack.enter_context(shared_folder(in_memory=True))
        site = Site(Cluster(folder, size), disks, network)
        for node in site.cluster.nodes:
            site.disk(node).mkdir(mode=0o755)
            node.settings["databases.disks"] = f"disk1={site.disk(node)}"
            if network:
                network.attach(node)
        if prepare:
            prepare(site, stack)
        stack.enter_context(site.cluster)
        Site.live.append(site)
        stack.callback(Site.live.remove, site)
        yield site


class Site:
    live = []

    def __init__(self, cluster, disks, network):
        self.cluster = cluster
        self.nodes = cluster.nodes
        self.disks = disks
        self.network = network
        self.programs = postgres_programs()

    def use_programs(self, directories):
        """Makes the nodes run these versions of PostgreSQL. Call it before they start."""
        self.programs = directories[-1]
        for node in self.nodes:
            node.settings["databases.programs"] = ",".join(map(str, directories))

    def disk(self, node):
        return self.disks / node.name

    def create(self, name="shop", redundancy=2, nodes=None, **more):
        """Creates a database with the table `numbers`, by default on a volume of its own."""
        database = self.create_empty(name, redundancy, nodes, **more)
        database.sql("create table numbers (n bigint primary key)")
        return database

    def create_volume(self, name, redundancy, nodes=None, size="512 MiB"):
        ids = [node.id for node in nodes or self.nodes]
        volume = {"type": "data", "disk": "disk1", "size": size, "redundancy": redundancy}
        self.cluster.output("st_volume_create", volume, name=name, nodes=ids)

    def create_empty(self, name="shop", redundancy=2, nodes=None, volume=None, **more):
        ids = [node.id for node in nodes or self.nodes]
        if not volume:
            self.create_volume(name, redundancy, nodes)
        params = {"db_name": name, "data_volume_name": volume or name, "mem_size": "64 MiB"}
        params |= {"nodes": ids, "num_active_nodes": len(ids), "password": PASSWORD}
        return Database(self, name, self.cluster.output("db_create", params | more))

    def reload_settings(self, node, **databases):
        """Replaces the section `databases` in the node's file, and sends it SIGHUP."""
        file = node.data / "tiebeamd.yaml"
        others = file.read_text().partition("\ndatabases: ")[0]
        file.write_text(f"{others}\ndatabases: {json.dumps(databases, default=str)}\n")
        node.process.send_signal(signal.SIGHUP)

    def add_directory_store(self, name="depot", **more):
        """Adds a remote volume that is a directory of all nodes, and returns that directory."""
        need("pgbackrest")
        folder = self.disks / name
        folder.mkdir(exist_ok=True)
        folder.chmod(0o777)
        volume = {"remote_volume_name": name, "vol_type": "file", "url": f"file://{folder}"}
        self.cluster.output("remote_volume_add", volume | more)
        return folder

    def signal_node(self, node, number):
        """Sends a signal to the daemon, the agents and PostgreSQL."""
        daemon = [node.process.pid] if node.running else []
        return send(daemon + processes_in(self.disk(node)), number)

    def kill_node(self, *nodes):
        """Ends everything on these nodes at one instant, as a power cut does."""
        stopped = [pid for node in nodes for pid in self.signal_node(node, signal.SIGSTOP)]
        send(stopped, signal.SIGKILL)
        for node in nodes:
            wait_for("the node dies", lambda n=node: not self.signal_node(n, signal.SIGKILL))

    def start_nodes(self, *nodes):
        """Starts those that do not run. None is ready before a majority runs."""
        for node in nodes or self.nodes:
            if not node.running:
                node.start(wait=False)

    def log_tails(self):
        """The name and the last lines of each log of an agent or of PostgreSQL."""
        for log in sorted(self.disks.glob("*/*/*/log/*.log")):
            with contextlib.suppress(OSError):
                lines = log.read_text(errors="replace").splitlines()
                yield str(log.relative_to(self.disks)), "\n".join(lines[-8:])

    def problems(self):
        info = self.cluster.output("cluster_info")
        return "\n".join(
            itertools.chain(info["health"]["problems"], *info["node_problems"].values())
        )


class Database:
    def __init__(self, site, name, created):
        self.site = site
        self.cluster = site.cluster
        self.name = name
        self.uri = created["connect"]
        self.port = created["port"]

    def exec(self, job, **params):
        return self.cluster.exec(job, db_name=self.name, **params)

    def info(self):
        return self.exec("db_info").check().output

    def instance(self, node):
        return next(one for one in self.info()["instances"] if one["node"] == node.id)

    def folder(self, node):
        return next(self.site.disk(node).glob(f"*/{self.name}-*"))

    def agent_log(self, node):
        return (self.folder(node) / "log/agent.log").read_text()

    def processes(self, node, name="postgres"):
        return processes_in(self.folder(node), name)

    def postmaster(self, node):
        return int((self.folder(node) / "data/postmaster.pid").read_text().split()[0])

    def wait(self, what, holds, limit=PATIENCE):
        """Waits until `holds` is true of `db_info`, and returns that."""
        until = time.monotonic() + limit
        while not holds(info := self.info()):
            assert time.monotonic() < until, f"{what}: not within {limit} s\n{self.report(info)}"
            time.sleep(0.1)
        return info

    def report(self, info):
        logs = self.site.disks.glob(f"*/*/{self.name}-*/log/agent.log")
        tails = [f"{log}\n" + "\n".join(log.read_text().splitlines()[-12:]) for log in logs]
        return "\n".join([str(info), *tails])

    def primary(self, other_than=None):
        """Waits for a node that takes writes."""

        def has_primary(info):
            return info["state"] == "running" and info["primary"] != getattr(other_than, "name", "")

        return self.cluster.node(self.wait("a primary", has_primary)["primary"][1:])

    def wait_complete(self, synchronous=True):
        """Waits until all instances stream. Returns the primary, and then the standbys."""

        def is_complete(info):
            return info["state"] == "running" and not info["info"].count(" is ") + missing(info)

        def missing(info):
            lags = [one["lag_bytes"] for one in _active(info)]
            return None in lags or (synchronous and not self._are_all_in_quorum(info))

        info = self.wait("all instances stream", lambda info: is_complete(_without_notes(info)))
        nodes = [self.cluster.node(one["node"]) for one in _active(info)]
        return sorted(nodes, key=lambda node: node.name != info["primary"])

    def _are_all_in_quorum(self, info):
        with contextlib.suppress(psycopg.OperationalError):
            names = self.sql("show synchronous_standby_names")[0][0]
            is_named = names.count('"n') == len(_active(info)) - 1
            return is_named and self.info()["failover_ready"]
        return False

    def connect(self, node=None, **options):
        """A session through `connect`, or on one node whatever its role."""
        if node:
            options |= {"host": node.host, "port": self.port, "target_session_attrs": "any"}
        # A busy machine can need more than the 2 s of `connect` for a login.
        options = {"connect_timeout": 30} | options
        return psycopg.connect(self.uri, password=PASSWORD, autocommit=True, **options)

    def sql(self, statement, node=None):
        with self.connect(node) as session:
            cursor = session.execute(statement)
            return cursor.fetchall() if cursor.description else None

    def run_program(self, node, name, *arguments, stdin=""):
        """Runs one of PostgreSQL's programs as the system user of the instance."""
        folder = self.folder(node).stat()
        owner = {"user": folder.st_uid, "group": folder.st_gid} if os.geteuid() == 0 else {}
        argv = [self.site.programs / name, *arguments]
        options = {"cwd": "/", "timeout": PATIENCE, "capture_output": True, "text": True}
        ended = subprocess.run(argv, input=stdin, check=False, **options, **owner)
        assert ended.returncode == 0, f"{name}: {ended.stdout}{ended.stderr}"
        return ended.stdout.strip()

    def superuser(self, statements, node=None, database=None):
        """Runs statements over the socket, as the manual describes. Returns what psql prints."""
        node = node or self.primary()
        server = ["-h", self.site.disk(node) / "run", "-p", str(self.port), "-U", "tiebeam"]
        options = ["-XAtq", "-v", "ON_ERROR_STOP=1", database or self.name]
        return self.run_program(node, "psql", *server, *options, stdin=statements)

    def titled(self, node, title):
        """The ids of the instance's processes that have these words in their title."""
        return [pid for pid in self.processes(node) if title in title_of(pid)]

    def wait_for_problem(self, words):
        """Waits for a problem with these words, and returns it."""
        problems = self.wait(words, lambda info: words in info["info"])["problems"]
        return next(problem for problem in problems if words in problem)

    def wait_for_repair(self, words):
        """Waits for a repair with these words in the history."""

        def is_recorded(_):
            time.sleep(0.3)
            rows = self.cluster.cli("what-happened", f"database:{self.name}").stdout.splitlines()
            return any("database_repaired" in row and words in row for row in rows)

        self.wait(f"the event of the repair: {words}", is_recorded)

    def remove(self):
        self.exec("db_stop", force=True).check()
        self.exec("db_delete").check()

    def setting(self, name, node=None):
        return self.sql(f"show {name}", node)[0][0]

    def refusal(self, job, **params):
        """The text with which a call is refused, or its job is declined."""
        try:
            result = self.exec(job, **params)
        except tiebeam.InvalidParameter as error:
            return f"{error} {error.hint}"
        assert result.name == "DECLINED", result
        return result.description

    def back_up(self, level=0, volume="depot", **more):
        """Makes a backup, and returns its id."""
        result = self.exec("db_backup_start", backup_volume_name=volume, level=level, **more)
        return result.check().output["id"]

    def pause_backups(self):
        """Keeps the master from making a backup by itself."""
        schedule = {"backup_name": "paused", "backup_volume_name": "depot", "level": 0}
        self.exec("db_backup_add_schedule", **schedule, enabled=False).check()

    def backups(self, **params):
        return self.exec("db_backup_list", **params).check().output

    def insert(self, first, last):
        self.sql(f"insert into numbers select generate_series({first}, {last})")

    def write_wal(self, megabytes):
        """Writes WAL that does not compress, and changes no table."""
        text = "select string_agg(md5(random()::text), '') from generate_series(1, 32768)"
        for _ in range(megabytes):
            self.sql(f"select pg_logical_emit_message(true, 'test', ({text}))")

    def create_role(self, name):
        """Creates a role that may log in, and read and add to the tables that exist."""
        self.sql(f"create role {name} login password '{PASSWORD}'")
        self.sql(f"grant select, insert on all tables in schema public to {name}")

    def create_bulk(self, megabytes):
        """Creates the table `bulk`, in which each row fills a page."""
        self.sql("create table bulk (page text); alter table bulk alter page set storage plain")
        rows = f"generate_series(1, {128 * megabytes})"
        self.sql(f"insert into bulk select repeat('x', 8000) from {rows}")

    def switch_wal(self, count=1, node=None):
        """Finishes this many nearly empty segments, without waiting for a standby."""
        switch = "select pg_logical_emit_message(false, '', ''); select pg_switch_wal();"
        self.superuser(switch * count, node)

    def checkpoint(self, primary, *standbys):
        """Afterwards no crash recovery of these instances needs an earlier segment."""
        position = self.superuser("checkpoint; select pg_current_wal_lsn()", primary)
        has_replayed = f"select pg_last_wal_replay_lsn() >= '{position}'"
        for node in standbys:
            wait_for("the replay", lambda n=node: self.superuser(has_replayed, n) == "t")
            self.superuser("checkpoint", node)

    def segments(self, node):
        return sorted(file.name for file in self.folder(node).glob("data/pg_wal/" + "?" * 24))

    def unarchived(self, node):
        status = self.folder(node) / "data/pg_wal/archive_status"
        return sorted(file.stem for file in status.glob("*.ready"))

    def wait_until_archived(self, node):
        wait_for("all WAL is archived", lambda: not self.unarchived(node))

    def takes_writes(self):
        with contextlib.suppress(psycopg.OperationalError, psycopg.errors.ReadOnlySqlTransaction):
            self.sql("create temporary table probe ()")
            return True
        return False

    def numbers(self, node=None):
        return {row[0] for row in self.sql("select n from numbers", node)}

    def events(self):
        """The database's events in the history, oldest first."""
        rows = self.cluster.cli("what-happened").stdout.splitlines()
        rows = [row.split("\t") for row in rows if "\t" in row]
        return [row[1:4] for row in rows if row[2].startswith("database_")]


def title_of(pid):
    """The title is empty once the process has ended, as a session's may at any time."""
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_text()
    return ""


@contextlib.contextmanager
def paused(pids):
    assert pids
    send(pids, signal.SIGSTOP)
    try:
        yield
    finally:
        send(pids, signal.SIGCONT)


@contextlib.contextmanager
def away(store):
    """Makes a store from `add_directory_store` unreachable."""
    store.chmod(0)
    try:
        yield
    finally:
        store.chmod(0o777)


def _active(info):
    return [one for one in info["instances"] if one["name"] in info["nodes"]["active"]]


def _without_notes(info):
    """Drops the problems that do not concern an instance's role."""
    is_note = ("on n", "a restart is pending", "a standby is missing while", "the tablespace")
    notes = [text for text in info["problems"] if not text.startswith(is_note)]
    return info | {"info": ". ".join(notes)}


class Writers:
    """Inserts numbers, and notes those whose commit succeeded without a warning.

    Two writers use `connect`. Each of `pinned` gets one more, which also writes to a server that
    calls itself read-only, so that a deposed primary has a client.
    """

    def __init__(self, database, pinned=()):
        self.database = database
        self.acknowledged = set()
        self.errors = []
        self.times = []
        self.times_by_number = {}
        self._numbers = itertools.count(time.time_ns())
        self._stop = threading.Event()
        self._threads = [
            threading.Thread(target=self._write, args=[node], daemon=True)
            for node in (None, None, *pinned)
        ]

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        self.wait_for_commit()
        return self

    def __exit__(self, failure, *_):
        self._stop.set()
        for thread in self._threads:
            thread.join(0 if failure else PATIENCE)

    @contextlib.contextmanager
    def _noting_errors(self):
        try:
            yield
        except psycopg.errors.ConnectionTimeout:
            # A slow login on a busy machine is no refusal.
            pass
        except psycopg.Error as error:
            self.errors.append(str(error))

    def _write(self, node):
        options = {"options": "-c default_transaction_read_only=off"} if node else {}
        options["connect_timeout"] = 2
        while not self._stop.wait(0.2 if node else 0.02):
            with self._noting_errors(), self.database.connect(node, **options) as own:
                warnings = []
                own.add_notice_handler(warnings.append)
                while not warnings and not self._stop.wait(0.01):
                    number, began = next(self._numbers), time.monotonic()
                    own.execute("insert into numbers values (%s)", [number])
                    if not warnings:
                        self.acknowledged.add(number)
                        self.times_by_number[number] = (began, time.monotonic())
                        self.times.append(self.times_by_number[number])

    def wait_for_commit(self, after=None):
        """Waits for a commit that began after this time. Returns the time at which it ended."""
        after = after or time.monotonic()

        def first_end():
            recent = itertools.takewhile(lambda times: times[1] > after - 1, reversed(self.times))
            return min((ended for began, ended in recent if began > after), default=None)

        try:
            return wait_for("a commit", first_end, pause=0.02)
        except AssertionError as error:
            raise AssertionError(self.database.report(self.database.info())) from error

    def longest_gap(self, since):
        """The longest time between two acknowledged commits, from this time until now."""
        self.wait_for_commit()
        ends = [since, *sorted(ended for _, ended in self.times if ended > since)]
        return max(later - earlier for earlier, later in itertools.pairwise(ends))

    def lost(self):
        """The acknowledged numbers that the database lacks, once all its instances are equal."""
        nodes = self.database.wait_complete(synchronous=False)
        numbers = self.database.numbers(nodes[0])

        # A query can hold back a promotion by hand, so a standby's rebuild may begin only now.
        def is_equal(node):
            with contextlib.suppress(psycopg.OperationalError):
                return self.database.numbers(node) == numbers
            return False

        for node in nodes[1:]:
            wait_for(f"{node.name} is equal", lambda n=node: is_equal(n))
        return self.acknowledged - numbers
