"""A PostgreSQL server without Tiebeam, and the calls that import it."""

import contextlib
import os
import signal

import psycopg

from .cluster import PASSWORD, PATIENCE, own_address, wait_for
from .databases import postgres_programs, processes_in, send, shared_folder, title_of
from .neighbour import printed_by
from .replication import AS_POSTGRES, PORT, make_server_folder

SOURCE_PASSWORD = "only-the-old-replicator-knows"
READY = "caught up; now shut the source down"
RULES = ["local all all trust", "hostssl all all all md5", "hostssl replication all all md5"]


@contextlib.contextmanager
def open_source(name, initdb=(), programs=None, **parameters):
    """Runs a server whose SQL database `name` has the table `numbers`, which `app` owns."""
    with shared_folder(in_memory=True) as folder:
        source = Source(folder / "old", name, programs or postgres_programs())
        source.create(initdb, parameters)
        yield source


class Source:
    def __init__(self, folder, name, programs):
        self.folder = folder
        self.name = name
        self.programs = programs
        self.data = folder / "data"
        self.host = own_address()
        self.address = f"{self.host}:{PORT}"

    def create(self, initdb, parameters):
        own = make_server_folder(self.folder, self.host)
        own |= {"listen_addresses": self.host, "port": PORT, "shared_buffers": "16MB"}
        own |= {"unix_socket_directories": self.folder}
        self._run("initdb", "--username=postgres", "--encoding=UTF8", "--locale=C", "-N", *initdb)
        with (self.data / "postgresql.conf").open("a") as config:
            config.writelines(f"{key} = '{value}'\n" for key, value in (own | parameters).items())
        (self.data / "pg_hba.conf").write_text("\n".join(RULES) + "\n")
        self.start()
        self.sql(
            f"create role app login password '{PASSWORD}'",
            f"create role replicator login replication password '{SOURCE_PASSWORD}'",
            f"create database {self.name} owner app strategy file_copy",
            database="postgres",
        )
        self.sql("set role app", "create table numbers (n bigint primary key)")

    def _run(self, program, *arguments):
        argv = [self.programs / program, "--pgdata=data", *arguments]
        printed_by(*argv, cwd=self.folder, env={"PATH": os.defpath}, **AS_POSTGRES)

    def start(self):
        self._run("pg_ctl", "start", "--log=postgres.log", f"--timeout={PATIENCE}")

    def stop(self):
        self._run("pg_ctl", "stop", "--mode=fast", f"--timeout={PATIENCE}")

    def set_rules(self, rules):
        """Restarts the server, because nothing tells when a reload has taken effect."""
        (self.data / "pg_hba.conf").write_text("\n".join(rules) + "\n")
        self.stop()
        self.start()

    def kill(self):
        """Ends all its processes at one instant, as a power cut does."""
        send(send(processes_in(self.folder), signal.SIGSTOP), signal.SIGKILL)
        wait_for("the source dies", lambda: not send(processes_in(self.folder), signal.SIGKILL))
        # PostgreSQL takes a dead process that is not yet reaped for the owner of these locks.
        for lock in (self.data / "postmaster.pid", self.folder / f".s.PGSQL.{PORT}.lock"):
            lock.unlink()

    def titled(self, title):
        return [pid for pid in processes_in(self.folder) if title in title_of(pid)]

    def sql(self, *statements, database=None):
        """Runs statements as the superuser, and returns the rows of the last."""
        server = {"host": str(self.folder), "port": PORT, "dbname": database or self.name}
        with psycopg.connect(user="postgres", autocommit=True, **server) as session:
            for statement in statements:
                cursor = session.execute(statement)
            return cursor.fetchall() if cursor.description else None

    def numbers(self):
        return {row[0] for row in self.sql("select n from numbers")}

    def slots(self):
        return [row[0] for row in self.sql("select slot_name from pg_replication_slots")]

    @contextlib.contextmanager
    def slot_taken(self):
        """Reads the import's slot and confirms nothing, so that the copy gets no WAL."""
        [(position,)] = self.sql("select pg_current_wal_flush_lsn()")
        login = f"host={self.host} port={PORT} user=replicator password={SOURCE_PASSWORD}"
        reader = psycopg.pq.PGconn.connect(f"{login} replication=true".encode())
        start = f"START_REPLICATION SLOT tiebeam_import {position}".encode()
        streams = psycopg.pq.ExecStatus.COPY_BOTH
        try:
            wait_for("the slot is free", lambda: reader.exec_(start).status == streams)
            yield
        finally:
            reader.finish()


class Import:
    """A stopped database with the source's name. Its `uri` reaches whichever takes writes."""

    def __init__(self, site, source, nodes, **more):
        self.cluster = site.cluster
        self.source = source
        self.node = nodes[0]
        redundancy = min(len(nodes), 2)
        self.database = site.create_empty(source.name, redundancy, nodes, auto_start=False, **more)
        self.database.uri = self.database.uri.replace("admin@", f"app@{source.address},")
        login = {"user": "replicator", "secret": SOURCE_PASSWORD}
        self.cluster.output("credential_set", name=source.name, **login)
        self.params = {"db_name": source.name, "source": source.address, "credential": source.name}

    def call(self, **more):
        return self.cluster.exec("db_import", self.params | more)

    def dry_run(self, **more):
        options = {"dry_run": True, "check": False, "timeout": PATIENCE}
        return self.cluster.client.exec("db_import", self.params | more, **options)

    def start_finish(self, until=READY, **more):
        """Starts the last call, and returns its id once it shows this progress."""
        job = self.cluster.start("db_import", self.params | more, finish=True)
        self.wait_for_progress(job, until)
        return job

    def wait_for_progress(self, job, words):
        def has_progress():
            assert not self.cluster.client.finished(job), self.cluster.result(job)
            return words in str(self.cluster.client.info(job).get("progress"))

        wait_for(words, has_progress, pause=0.2)

    def finish(self):
        """Does what the manual says, and returns the job's result."""
        job = self.start_finish()
        self.source.stop()
        return self.cluster.result(job).check()

    def folder(self):
        return self.database.folder(self.node) / "import"
