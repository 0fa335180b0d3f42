"""The manual's examples for JDBC, PgBouncer and readers, each through a switchover."""

import contextlib
import itertools
import re
import subprocess
from pathlib import Path

import psycopg
import pytest

from databases.test_monitoring import haproxy, writes_on
from lab.cluster import PASSWORD, lacking, need, wait_for
from lab.folders import CHECKOUT
from lab.neighbour import serving
from lab.replication import AS_POSTGRES

pytestmark = pytest.mark.long

DRIVER = Path("/usr/share/java/postgresql.jar")
INSERT = """insert into numbers select coalesce(max(n), 0) + 1 from numbers
    returning host(inet_server_addr())"""


@pytest.fixture(scope="module")
def shop(site):
    return site.create()


def example(heading):
    page = (CHECKOUT / "daemon/docs/running-databases.md").read_text()
    return re.search(rf"## {heading}\n.*?```\w+\n(.*?)```", page, re.DOTALL)[1]


def follows_a_switchover(shop, find_primary):
    """`find_primary()` returns the address of the server that a client has reached."""
    old, *_ = shop.wait_complete()
    wait_for("the first primary", lambda: find_primary() == old.host, pause=0.5)
    shop.exec("db_switchover").check()
    new = shop.primary(other_than=old)
    wait_for("the next primary", lambda: find_primary() == new.host, pause=0.5)


def test_jdbc_finds_the_primary(shop, site, tmp_path):
    if not DRIVER.exists():
        lacking("libpostgresql-jdbc-java")
    url = example("Connect with JDBC").strip()
    for node in site.nodes:
        url = url.replace(f"10.10.10.{node.id}:8563", f"{node.host}:{shop.port}")
    assert "10.10.10." not in url
    argv = [need("java"), "-XX:-UsePerfData", "-XX:TieredStopAtLevel=1", "-cp", DRIVER]
    argv += [Path(__file__).with_name("Insert.java"), url]
    log, numbers = tmp_path / "java.log", itertools.count(-1, -1)
    options = {"stdin": subprocess.PIPE, "env": {"PGPASSWORD": PASSWORD}, "text": True}

    def insert():
        known = log.read_text()
        print(next(numbers), file=java.stdin, flush=True)
        wait_for("an answer", lambda: log.read_text().removeprefix(known).endswith("\n"))
        print(answer := log.read_text().splitlines()[-1])
        return answer

    with log.open("w") as file, subprocess.Popen(argv, stdout=file, **options) as java:
        try:
            follows_a_switchover(shop, insert)
        finally:
            java.kill()


def test_pgbouncer_follows_haproxy(shop, site, tmp_path):
    folder = site.disks / "pgbouncer"
    folder.mkdir()
    (folder / "userlist.txt").write_text(f'"admin" "{PASSWORD}"\n')

    def insert():
        server = {"host": host, "port": 6432, "channel_binding": "disable", "sslmode": "prefer"}
        with (
            # Until its first check, HAProxy also leads to standbys.
            contextlib.suppress(psycopg.OperationalError, psycopg.errors.ReadOnlySqlTransaction),
            shop.connect(target_session_attrs="any", **server) as session,
        ):
            return session.execute(INSERT).fetchone()[0]

    with haproxy(shop, tmp_path) as host:
        text = example("Put PgBouncer in front").replace("127.0.0.1", host)
        text = text.replace("/etc/pgbouncer", str(folder))
        (folder / "pgbouncer.ini").write_text(f"{text}unix_socket_dir =\n")
        argv = [need("pgbouncer"), "pgbouncer.ini"]
        with serving(argv, folder / "pgbouncer.log", (host, 6432), **AS_POSTGRES):
            follows_a_switchover(shop, insert)


def test_only_standbys_answer_the_readers_check(shop, site):
    def find_primary():
        answers = {node.host: node.status("/db/shop/standby") for node in site.nodes}
        return sorted(answers.values(), key=str) == [200, 200, 503] and max(
            answers, key=answers.get
        )

    follows_a_switchover(shop, find_primary)
    assert {node.status("/db/nothing/standby") for node in site.nodes} == {503}


def test_a_restart_of_the_daemon_ends_only_the_sessions_through_haproxy(shop, tmp_path):
    primary, *_ = shop.wait_complete()

    def has_ended(session):
        with contextlib.suppress(psycopg.OperationalError):
            session.execute("select")
        return session.closed

    with haproxy(shop, tmp_path) as host:
        # HAProxy takes turns among all servers until it has checked them.
        wait_for("only the primary", lambda: all(writes_on(shop, host) for _ in range(3)))
        with shop.connect() as direct, shop.connect(host=host, port=5432) as proxied:
            primary.stop()
            wait_for("HAProxy ends the session", lambda: has_ended(proxied))
            primary.start()
            direct.execute(INSERT)
        wait_for("a write", lambda: writes_on(shop, host) == primary.host)
