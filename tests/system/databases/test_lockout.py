"""Clients that write on through "read-only" are kept out until the disk has room again."""

import contextlib
import subprocess
import threading
import time

import psycopg
import pytest

from lab.cluster import PASSWORD, PATIENCE, wait_for
from lab.small_disks import LITTLE_WAL, Samples, disks_of, free, leave_free

pytestmark = pytest.mark.long

REJECTED = "pg_hba.conf rejects connection"
# Go's lib/pq begins each transaction like this.
ORDER = """begin read write;
    insert into bulk select repeat('x', 8000) from generate_series(1, 30);
    commit"""


class Pool:
    """Three clients that write about 12 MiB a second to one instance, and always connect again."""

    def __init__(self, database, node, role):
        self.commits = []
        self.rejected = set()
        self._connect = lambda: database.connect(node, user=role)
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._write, daemon=True) for _ in range(3)]

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        for thread in self._threads:
            thread.join(PATIENCE)

    def _write(self):
        while not self._stop.wait(0.2):
            try:
                with contextlib.closing(self._connect()) as session:
                    while not self._stop.wait(0.05):
                        session.execute(ORDER)
                        self.commits.append(time.monotonic())
            except psycopg.Error as error:
                if REJECTED in str(error):
                    self.rejected.add(threading.current_thread())

    def are_all_rejected(self):
        return len(self.rejected) == len(self._threads)


def login_error(database, node, role):
    try:
        database.connect(node, user=role).close()
    except psycopg.OperationalError as error:
        return str(error)
    return ""


def drop_table_as_advised(database, node, problem):
    _, target, advice = problem.split("'")
    permit = "SET default_transaction_read_only = off"
    assert f"run {permit}" in advice
    arguments, script = ["-X", "-v", "ON_ERROR_STOP=1", target], f"{permit};\nDROP TABLE bulk;\n"
    if "as the system user of PostgreSQL" in problem:
        database.run_program(node, "psql", *arguments, stdin=script)
        return
    argv = [database.site.programs / "psql", *arguments]
    options = {"env": {"PGPASSWORD": PASSWORD}, "text": True, "timeout": PATIENCE}
    subprocess.run(argv, input=script, check=True, **options)


def restart_daemon(database, node):
    """Returns when a new agent has had the time to check the access rules."""
    [old] = database.processes(node, "agent")
    node.restart()
    wait_for("a new agent", lambda: old not in database.processes(node, "agent"))
    database.wait("its status", lambda _: database.instance(node)["role"] == "primary")
    time.sleep(2)


@pytest.mark.parametrize(
    ("role", "access", "admitted"),
    [
        pytest.param("app", None, "admin", id="app"),
        pytest.param("app", "hostssl shop app,admin all scram-sha-256", "admin", id="rules"),
        pytest.param("admin", None, "the superuser", id="admin"),
    ],
)
def test_writers_that_come_back_are_kept_out_until_a_table_is_dropped(
    make_site, role, access, admitted
):
    site = make_site(1, prepare=disks_of(2048))
    [node] = site.nodes
    disk = site.disk(node)
    till = site.create("till", redundancy=1, params=LITTLE_WAL)
    shop = site.create(redundancy=1, params=LITTLE_WAL, **({"access": [access]} if access else {}))
    # The table's room is enough for the primary to open again.
    shop.create_bulk(180)
    for database in (shop, till):
        database.create_role("app")
        database.checkpoint(node)
    postmaster = shop.postmaster(node)
    with contextlib.closing(till.connect(user="app")) as bystander:
        bystander.execute("begin; insert into numbers values (1)")
        leave_free(disk, 150)
        wait_for("read-only", lambda: not shop.takes_writes())
        # A transaction counts as idle after this time.
        time.sleep(2)
        with Pool(shop, node, role) as pool, Samples(lambda: free(disk)) as room:
            lockout = f"it keeps out all roles but {admitted} until there is room"
            shop.wait_for_problem(lockout)
            wait_for("all clients are rejected", pool.are_all_rejected)
            commits = len(pool.commits)
            print(f"{commits} commits through read-only left at least {min(room)} MiB free")
            assert min(room) > 0 and shop.postmaster(node) == postmaster
            assert not login_error(till, node, "app")
            bystander.execute("commit")

            restart_daemon(shop, node)
            assert REJECTED in login_error(shop, node, "app")
            assert (REJECTED in login_error(shop, node, "admin")) == (role == "admin")
            assert len(pool.commits) == commits
            problem = shop.wait_for_problem(lockout)
            print(problem)
            drop_table_as_advised(shop, node, problem)
        assert bystander.execute("select n from numbers").fetchall() == [(1,)]

    wait_for("all get in", lambda: not any(login_error(shop, node, it) for it in ("app", "admin")))
    for database in (shop, till):
        wait_for(f"writes in {database.name}", database.takes_writes)
    assert shop.postmaster(node) == postmaster
    shop.wait_for_repair(f"locked out all roles but {admitted}")
    shop.wait_for_repair("ended the lockout")
    assert "locked out" not in till.agent_log(node)
