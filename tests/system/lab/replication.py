"""PostgreSQL without Tiebeam: a primary and two standbys, set up as PostgreSQL's manual says."""

import contextlib
import os
import shutil

import psycopg

from .cluster import PASSWORD, PATIENCE, own_address, wait_for
from .databases import postgres_programs, processes_in, shared_folder
from .neighbour import certificate, printed_by

PORT = 15432
# PostgreSQL refuses to run as root.
AS_POSTGRES = {"user": "postgres", "group": "postgres", "extra_groups": []}
if os.geteuid() != 0:
    AS_POSTGRES = {}
ACCESS_RULES = [
    "local all all scram-sha-256",
    "local replication all scram-sha-256",
    "hostssl all all all scram-sha-256",
    "hostssl replication all all scram-sha-256",
]


def client_uri(hosts):
    """A URI with the same options as `connect` of `db_create`."""
    addresses = ",".join(f"{host}:{PORT}" for host in hosts)
    options = "target_session_attrs=read-write&sslmode=require&channel_binding=require"
    return f"postgresql://admin@{addresses}/postgres?{options}&connect_timeout=2"


def make_server_folder(folder, host):
    """Creates a server's folder with a certificate. Returns PostgreSQL's parameters for TLS."""
    folder.mkdir()
    certificate(folder, host)
    if AS_POSTGRES:
        for path in (folder, *folder.iterdir()):
            shutil.chown(path, "postgres", "postgres")
    return {"ssl": "on", "ssl_cert_file": f"{folder}/cert.pem", "ssl_key_file": f"{folder}/key.pem"}


@contextlib.contextmanager
def open_replication(parameters):
    """Runs three servers in memory. Each commit waits for one of the two standbys."""
    with shared_folder(in_memory=True) as folder:
        yield Replication(folder, parameters)


class Replication:
    def __init__(self, folder, parameters):
        self.folder = folder
        self.hosts = {name: own_address() for name in ("n11", "n12", "n13")}
        self.uri = client_uri(self.hosts.values())
        for name, host in self.hosts.items():
            own = make_server_folder(folder / name, host)
            own |= {"listen_addresses": host, "port": PORT, "unix_socket_directories": ""}
            own |= {"synchronous_standby_names": "ANY 1 (n12, n13)"}
            if name == "n11":
                self._create_primary(name)
            else:
                self._copy_primary(name)
            self._start(name, parameters | own)

    def processes(self):
        return processes_in(self.folder)

    def wait_complete(self):
        wait_for("both standbys stream", lambda: self._count_standbys() == 2)

    def _run(self, name, program, *arguments):
        argv = [postgres_programs() / program, "--pgdata=data", *arguments]
        environment = {"PATH": os.defpath, "PGPASSWORD": PASSWORD}
        printed_by(*argv, cwd=self.folder / name, env=environment, **AS_POSTGRES)

    def _create_primary(self, name):
        password_file = self.folder / name / "password"
        password_file.write_text(PASSWORD)
        password_file.chmod(0o644)
        login = ["--username=admin", "--pwfile=password", "--auth=scram-sha-256"]
        self._run(name, "initdb", *login, "--data-checksums", "--encoding=UTF8", "--locale=C")
        (self.folder / name / "data/pg_hba.conf").write_text("\n".join(ACCESS_RULES) + "\n")

    def _copy_primary(self, name):
        source = f"host={self.hosts['n11']} port={PORT} user=admin sslmode=require"
        options = ["--write-recovery-conf", "--checkpoint=fast"]
        self._run(name, "pg_basebackup", f"--dbname={source} application_name={name}", *options)

    def _start(self, name, parameters):
        with (self.folder / name / "data/postgresql.conf").open("a") as config:
            config.writelines(f"{key} = '{value}'\n" for key, value in parameters.items())
        self._run(name, "pg_ctl", "start", "--log=postgres.log", f"--timeout={PATIENCE}")

    def _count_standbys(self):
        query = "select from pg_stat_replication join pg_stat_ssl using (pid)"
        with psycopg.connect(self.uri, password=PASSWORD, connect_timeout=30) as session:
            return session.execute(f"{query} where ssl and sync_state = 'quorum'").rowcount
