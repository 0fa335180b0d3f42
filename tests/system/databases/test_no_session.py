"""Servers that run, but give no new session: full ones, and standbys that cannot open yet."""

import contextlib
import os
import signal
import time

import psycopg
import pytest

from lab.cluster import need, wait_for
from lab.databases import paused, title_of
from lab.neighbour import printed_by
from lab.replication import AS_POSTGRES

pytestmark = pytest.mark.long


@contextlib.contextmanager
def leaked_connections(database, node):
    with contextlib.ExitStack() as sessions:

        def leak():
            with contextlib.suppress(psycopg.OperationalError):
                sessions.enter_context(database.connect(node))

        yield leak


@contextlib.contextmanager
def no_new_process(database, node):
    def limit(*options):
        pid = f"--pid={database.postmaster(node)}"
        return printed_by(need("prlimit"), pid, *options, cwd="/", **AS_POSTGRES).strip()

    before = limit("--nproc", "--noheadings", "--output=SOFT")
    limit("--nproc=1:")
    yield lambda: None
    limit(f"--nproc={before}:")


@pytest.mark.parametrize(
    ("fault", "cause"), [(leaked_connections, "max_connections"), (no_new_process, "fork")]
)
def test_a_lasting_refusal_of_clients_is_a_problem_and_no_failover(create, site, fault, cause):
    database = create(fault.__name__, nodes=site.nodes[:2], params="max_connections=12")
    primary, _ = database.wait_complete()
    postmaster = database.postmaster(primary)
    words = f"on {primary.name}, PostgreSQL admits no new client"
    with fault(database, primary) as keep_up:
        wait_for("a problem", lambda: keep_up() or words in site.problems(), pause=0.5)
        print(problem := database.wait_for_problem(words))
        assert cause in problem
    database.wait("no problem", lambda info: words not in info["info"])
    assert database.primary() is primary and database.postmaster(primary) == postmaster


def test_a_crashed_standby_with_a_long_replay_keeps_its_data(create, site):
    database = create("crashed", nodes=site.nodes[:2], params="checkpoint_timeout=1h")
    _, standby = database.wait_complete()
    database.sql("create table many as select generate_series(1, 4000000)")
    database.insert(1, 1)
    wait_for("the standby has all rows", lambda: database.numbers(standby))
    copies = database.agent_log(standby).count("Rebuild")
    earlier = set(database.processes(standby))
    with contextlib.closing(database.connect(standby)) as session:
        os.kill(session.info.backend_pid, signal.SIGKILL)
    [replay] = wait_for(
        "a new replay", lambda: set(database.titled(standby, "recovering")) - earlier, pause=0.01
    )
    # Together these pauses exceed the 30 s after which a standby counts as stalled.
    for _ in range(6):
        with paused([replay]):
            time.sleep(8)
            title = title_of(replay)
            assert database.agent_log(standby).count("Rebuild") == copies
            with pytest.raises(psycopg.OperationalError):
                database.connect(standby)
        wait_for("the next segment", lambda last=title: title_of(replay) != last, pause=0.002)
    database.wait_complete()
    assert database.agent_log(standby).count("Rebuild") == copies


def test_force_elects_a_standby_whose_wal_ends_among_many_subtransactions(create, site):
    database = create("nested")
    old, *standbys = database.wait_complete()
    with contextlib.closing(database.connect()) as session:
        session.execute(
            """begin; do $$ begin for n in 101..200 loop
                begin insert into numbers values (n); exception when others then null; end;
            end loop; end $$"""
        )
        database.superuser("checkpoint", old)
        database.insert(1, 20)
        for node in standbys:
            wait_for("the checkpoint is replayed", lambda n=node: database.numbers(n))
            database.superuser("checkpoint", node)
        site.kill_node(*site.nodes)
    site.start_nodes(*standbys)
    for node in standbys:
        wait_for("a replay", lambda n=node: database.titled(n, "startup"))
    print(database.wait_for_problem("force: true"))
    for node in standbys:
        with pytest.raises(psycopg.OperationalError):
            database.connect(node)
    database.exec("db_failover", force=True).check()
    database.insert(21, 30)
    site.start_nodes()
    for node in database.wait_complete():
        wait_for("all commits", lambda n=node: database.numbers(n) == set(range(1, 31)))
