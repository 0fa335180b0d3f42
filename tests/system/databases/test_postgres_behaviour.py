"""The habits of PostgreSQL that would lose commits or standbys if the agent ignored them.

That a diverged standby confirms nothing is in test_failover.py, with the cut-off primary.
"""

import contextlib
import os
import pwd
import signal
import subprocess
import threading
import time

import psycopg
import pytest

from lab.cluster import PATIENCE, wait_for
from lab.databases import paused, postgres_programs, send, title_of


@pytest.fixture(scope="module")
def database(site):
    return site.create()


def rebuilds(database):
    return [database.agent_log(node).count("Rebuild") for node in database.site.nodes]


@pytest.mark.long
def test_two_elections_without_a_promotion_skip_a_timeline_that_standbys_can_pass(site, database):
    primary, *standbys = database.wait_complete()
    timeline, before = database.instance(primary)["timeline"], rebuilds(database)
    # A standby cannot report while its replay is paused.
    with paused([pid for node in standbys for pid in database.titled(node, "startup")]):
        site.kill_node(primary)
        wait_for("an election", lambda: f"epoch {timeline + 1}" in database.agent_log(standbys[0]))
        assert database.exec("db_failover", timeout=1).name == "TIMEOUT"
    database.primary(other_than=primary)
    site.start_nodes()
    nodes = database.wait_complete()
    assert {one["timeline"] for one in database.info()["instances"]} == {timeline + 2}
    skipped = database.folder(nodes[0]) / f"data/pg_wal/{timeline + 1:08X}.history"
    assert skipped.read_text() == ""
    assert rebuilds(database) == before


@pytest.mark.long
def test_the_history_file_of_an_unreached_timeline_is_removed_before_a_promotion(database):
    primary, *standbys = database.wait_complete()
    timeline, before = database.instance(primary)["timeline"], rebuilds(database)
    for node in standbys:
        wal = database.folder(node) / "data/pg_wal"
        planted = wal / f"{timeline + 1:08X}.history"
        earlier = (wal / f"{timeline:08X}.history").read_text()
        planted.write_text(f"{earlier}{timeline}\tFF/0\tno recovery target specified\n")
        planted.chmod(0o644)
    send(database.processes(primary), signal.SIGKILL)
    winner = database.primary(other_than=primary)
    database.wait_complete()
    assert "RemoveTimelinesAbove" in database.agent_log(winner)
    history = database.folder(winner) / f"data/pg_wal/{timeline + 1:08X}.history"
    assert "FF/0" not in history.read_text()
    assert rebuilds(database) == before


@pytest.mark.long
def test_instances_start_and_replay_on_with_the_higher_max_connections(database):
    primary, *_ = database.wait_complete()
    before = rebuilds(database)
    database.exec("db_stop").check()
    data = database.folder(primary) / "data"
    argv = [postgres_programs() / "postgres", "--single", "-D", data, "-c", "max_connections=150"]
    owner = {"user": data.stat().st_uid} if os.geteuid() == 0 else {}
    subprocess.run(argv + ["postgres"], input=b"", cwd="/", check=True, timeout=PATIENCE, **owner)
    database.exec("db_start").check()
    database.sql("insert into numbers values (150)")

    def has_replayed(node):
        with contextlib.suppress(psycopg.OperationalError):
            return 150 in database.numbers(node)

    for node in database.wait_complete():
        wait_for(f"{node.name} replays on", lambda node=node: has_replayed(node))
    assert rebuilds(database) == before


def test_a_standby_that_is_first_in_the_list_of_hosts_does_not_end_the_search(database):
    primary, *standbys = database.wait_complete()
    hosts = ",".join(node.host for node in (*standbys, primary))
    with database.connect(host=hosts, port=database.port) as session:
        assert session.info.host == primary.host


def test_createrole_lets_admin_run_programs_only_on_version_15_and_never_read_keys(site, database):
    primary, *_ = database.wait_complete()
    grant = "grant pg_execute_server_program to admin"
    if database.info()["version"] > 15:
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            database.sql(grant)
        return
    database.sql(f"{grant}; create table printed (line text)")
    database.sql("copy printed from program 'id -un'")
    user = "postgres" if os.geteuid() == 0 else pwd.getpwuid(os.geteuid()).pw_name
    assert database.sql("select line from printed") == [(user,)]
    if os.geteuid() == 0:
        with pytest.raises(psycopg.errors.ExternalRoutineException):
            database.sql(f"copy printed from program 'ls {primary.data}/keys'")


@pytest.mark.long
def test_new_standby_names_count_only_once_the_checkpointer_has_seen_them(site):
    database = site.create("named", nodes=site.nodes[:2])
    primary, standby = database.wait_complete()
    with paused(database.titled(standby, "walreceiver")):
        database.wait("the primary goes on alone", lambda info: "alone" in info["info"])
        wait_for("no names", lambda: database.sql("show synchronous_standby_names") == [("",)])
        database.sql("insert into numbers values (1)")
        checkpointer = send(database.titled(primary, "checkpointer"), signal.SIGSTOP)
    wait_for("new names", lambda: database.sql("show synchronous_standby_names") != [("",)])
    time.sleep(2)
    assert not database.info()["failover_ready"]
    send(checkpointer, signal.SIGCONT)
    database.wait_complete()


@pytest.fixture
def waiting(site, request):
    """A strict database whose only standby does not confirm anything."""
    database = site.create(request.node.name[5:25], nodes=site.nodes[:2], strict=True)
    _, standby = database.wait_complete()
    with paused(database.titled(standby, "walreceiver")):
        yield database
    database.wait_complete()


def run_until_cancelled(session, statement, seconds):
    """Returns the warnings of a statement that is cancelled if it takes this long."""
    warnings = []
    session.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    timer = threading.Timer(seconds, session.cancel_safe)
    timer.start()
    session.execute(statement)
    timer.cancel()
    return warnings


@pytest.mark.long
def test_strict_waits_and_a_cancelled_commit_is_visible_with_a_warning(waiting):
    with waiting.connect() as session:
        # Without `strict`, the primary would go on alone 5 s after the standby's timeout of 5 s.
        warnings = run_until_cancelled(session, "insert into numbers values (1)", 13)
    assert warnings == ["canceling wait for synchronous replication due to user request"]
    assert waiting.numbers() == {1}
    waiting.wait("a problem", lambda info: "commits may wait for a standby" in info["info"])


@pytest.mark.long
def test_only_a_commit_that_wrote_wal_waits_for_a_standby(waiting):
    with waiting.connect() as session:
        assert not run_until_cancelled(session, "select pg_current_xact_id()", 30)
        assert run_until_cancelled(session, "select pg_logical_emit_message(true, 'a', '')", 5)


@pytest.mark.long
def test_a_crash_inside_a_transaction_with_many_subtransactions_ends_in_a_primary(site):
    node = site.nodes[0]
    database = site.create("nested", nodes=[node], redundancy=1)
    database.sql("insert into numbers values (0)")
    with database.connect() as session, contextlib.suppress(psycopg.OperationalError):
        session.execute("begin")
        for number in range(1, 100):
            session.execute(f"savepoint s; insert into numbers values ({number})")
        database.superuser("checkpoint", node)
        send(database.processes(node), signal.SIGKILL)
        session.execute("select 1")
    database.wait("a new epoch", lambda info: info["instances"][0]["timeline"] == 3)
    database.primary()
    assert database.numbers() == {0}


@pytest.mark.long
def test_no_wal_file_has_two_names_that_postgresql_could_both_reuse(database):
    database.exec("db_failover").check()
    wal = database.folder(database.wait_complete()[0]) / "data/pg_wal"
    partial = max(wal.glob("*.partial"))
    wait_for("the segment has its plain name", partial.with_suffix("").exists)
    assert partial.stat().st_nlink == 1


@pytest.mark.long
def test_a_quiet_database_moves_on_to_a_new_wal_segment_after_each_election(site):
    database = site.create("quiet")

    def segment():
        return database.sql("select (pg_current_wal_lsn() - '0/0')::bigint >> 24")[0][0]

    for _ in range(2):
        before = segment()
        database.exec("db_failover").check()
        wait_for("the next segment", lambda before=before: segment() > before)
        database.wait_complete()


@pytest.mark.long
def test_the_agent_holds_no_wal_sender_unless_the_server_is_full(site):
    database = site.create("full", params="max_connections=5 superuser_reserved_connections=0")
    primary = database.wait_complete()[0]

    def agents_wal_senders():
        titles = map(title_of, database.processes(primary))
        return [title for title in titles if "walsender" in title and "[local]" in title]

    wait_for("an ordinary session", lambda: not agents_wal_senders())
    with contextlib.ExitStack() as stack:
        primary.pause()
        send(database.processes(primary, "agent"), signal.SIGKILL)
        sessions = []

        def fill():
            with contextlib.suppress(psycopg.OperationalError):
                sessions.append(stack.enter_context(database.connect(primary)))
            return len(sessions) == 5

        wait_for("the server is full", fill)
        primary.resume()
        wait_for("a replication session", agents_wal_senders)
        assert database.primary() is primary and sessions[0].execute("select 1").fetchone()
