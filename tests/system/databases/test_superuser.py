"""What a superuser does in SQL, in the server's files and with PostgreSQL's own programs."""

import contextlib
import signal

import psycopg
import pytest

from lab.cluster import wait_for
from lab.databases import Writers, paused, send
from lab.long_queries import UNLIMITED_DELAY


@pytest.fixture(scope="module")
def site(site_of_each_version):
    return site_of_each_version


@pytest.fixture(scope="module")
def database(site):
    return site.create(params="wal_keep_size=32MB")


def wait_for_no_problem(database):
    database.wait("no problem", lambda info: info["failover_ready"] and not info["problems"])


def wait_for_setting(database, node, name, value):
    wait_for(f"{name} is {value}", lambda: database.setting(name, node) == value)


def switch_over(database):
    database.exec("db_switchover").check()
    return database.wait_complete()


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("synchronous_standby_names", ""),
        ("synchronous_commit", "off"),
        ("fsync", "off"),
        ("archive_command", "false"),
        ("default_transaction_read_only", "on"),
    ],
)
def test_alter_system_of_a_reserved_parameter_is_reverted_and_recorded(database, name, value):
    primary, *_ = database.wait_complete()
    before = database.setting(name)
    database.superuser(f"alter system set {name} = '{value}'; select pg_reload_conf()")
    database.wait_for_repair(f"{primary.name} reverted ALTER SYSTEM of {name}")
    wait_for_setting(database, primary, name, before)
    wait_for_no_problem(database)


def test_a_value_that_was_set_loaded_and_reset_does_not_stay_in_force(database):
    primary, *_ = database.wait_complete()
    with paused(database.processes(primary, "agent")):
        database.superuser(
            "alter system set synchronous_commit = off; select pg_reload_conf()", primary
        )
        wait_for_setting(database, primary, "synchronous_commit", "off")
        database.superuser("alter system reset synchronous_commit", primary)
    wait_for_setting(database, primary, "synchronous_commit", "on")


@pytest.mark.long
def test_commits_that_alter_system_released_are_a_problem_until_a_standby_has_them(create, site):
    database = create("released", nodes=site.nodes[:2], strict=True)
    primary, standby = database.wait_complete()
    with paused(database.titled(standby, "walreceiver")):
        database.superuser(
            "select pg_logical_emit_message(false, '', ''), pg_switch_wal()", primary
        )
        database.superuser("alter system set synchronous_standby_names = ''", primary)
        database.wait_for_problem("while the primary's settings were overridden")
        assert not database.info()["failover_ready"]
    wait_for_no_problem(database)


def test_other_parameters_stay_and_are_a_problem(database):
    database.superuser("alter system set work_mem = '9MB'; select pg_reload_conf()")
    problem = database.wait_for_problem("ALTER SYSTEM has set work_mem")
    assert "db_configure" in problem
    wait_for_setting(database, None, "work_mem", "9MB")
    database.superuser("alter system reset all")
    wait_for_no_problem(database)


@pytest.mark.long
def test_db_configure_ends_the_override_of_the_parameter_that_it_sets(database):
    database.superuser("alter system set work_mem = '9MB'; alter system set jit = off")
    database.wait_for_problem("ALTER SYSTEM has set jit, work_mem")
    database.exec("db_configure", params_add="work_mem=7MB").check()
    assert [database.setting(name) for name in ("work_mem", "jit")] == ["7MB", "off"]
    database.superuser("alter system reset all")
    wait_for_no_problem(database)


def test_alter_system_on_a_standby_neither_delays_nor_detaches_it(database):
    _, standby, _ = database.wait_complete()
    database.superuser("alter system set recovery_min_apply_delay = '1h'", standby)
    database.wait_for_repair(f"{standby.name} reverted ALTER SYSTEM of recovery_min_apply_delay")
    database.superuser("alter system set primary_conninfo = ''; select pg_reload_conf()", standby)
    database.wait_for_repair(f"{standby.name} reverted ALTER SYSTEM of primary_conninfo")
    database.sql("insert into numbers values (1)")
    wait_for("the standby replays", lambda: 1 in database.numbers(standby))


def test_an_edit_of_postgresql_conf_is_reverted(database):
    primary, *_ = database.wait_complete()
    with (database.folder(primary) / "postgresql.conf").open("a") as config:
        config.write("synchronous_commit = off\n")
    send([database.postmaster(primary)], signal.SIGHUP)
    database.wait_for_repair("rewrote postgresql.conf")
    wait_for_setting(database, primary, "synchronous_commit", "on")


@pytest.mark.long
def test_edited_access_rules_stay_but_let_agent_and_standbys_in(database):
    primary, *_ = database.wait_complete()
    rules = database.folder(primary) / "pg_hba.conf"
    own = "hostssl all admin all scram-sha-256\n"
    rules.write_text(own)
    send([database.postmaster(primary)], signal.SIGHUP)
    database.wait_for_problem("pg_hba.conf was edited")
    send(
        database.titled(primary, "postgres: walsender") + database.titled(primary, "[local]"),
        signal.SIGTERM,
    )
    database.wait_for_repair("put the superuser's rules first in pg_hba.conf")
    assert database.wait_complete()[0] is primary
    assert rules.read_text().endswith(own)
    switch_over(database)
    wait_for_no_problem(database)


@pytest.mark.long
@pytest.mark.parametrize("owner", ["DATABASE shop", "ROLE admin", "ROLE admin IN DATABASE shop"])
def test_an_asynchronous_default_is_a_problem_with_its_remedy(database, owner):
    database.sql(f"alter {owner} set synchronous_commit = local")
    _, remedy = database.wait_for_problem("a failover can lose commits").split(": run ")
    assert remedy == f"ALTER {owner} RESET synchronous_commit"
    assert not database.info()["failover_ready"]
    database.sql(remedy)
    wait_for_no_problem(database)


@pytest.mark.parametrize(
    ("change", "repaired"),
    [("password 'another'", "password"), ("nologin valid until '2020-01-01'", "attributes")],
)
def test_the_superusers_role_is_repaired(database, change, repaired):
    database.superuser(f"alter role tiebeam {change}")
    database.wait_for_repair(f"gave the role tiebeam its {repaired} back")
    switch_over(database)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "conflict"),
    [
        ("by_lock", "truncate held"),
        pytest.param("by_snapshot", "delete from held; vacuum held", marks=pytest.mark.long),
    ],
)
def test_no_query_keeps_the_roles_repair_from_a_locked_out_standby(create, site, name, conflict):
    database = create(name, nodes=site.nodes[:2], params=UNLIMITED_DELAY)
    primary, standby = database.wait_complete()
    server = database.postmaster(standby)
    database.sql("create table held as select 1 n")
    may_log_in = "select rolcanlogin from pg_roles where rolname = 'tiebeam'"

    def on_standby(query):
        with contextlib.suppress(psycopg.OperationalError), database.connect(standby) as session:
            return session.execute(query).fetchone()[0]

    wait_for("the table", lambda: on_standby("select to_regclass('held')"))
    with contextlib.closing(database.connect(standby)) as reader:
        reader.execute("begin isolation level repeatable read; select from held")
        with paused(database.processes(primary, "agent")):
            database.superuser(f"alter role tiebeam nologin; {conflict}", primary)
        wait_for("the lockout", lambda: on_standby(may_log_in) is False)
        send(database.processes(standby, "agent"), signal.SIGKILL)
        wait_for("the role's repair", lambda: on_standby(may_log_in))
    database.wait_for_repair("held up WAL replay")
    database.wait_complete()
    assert database.postmaster(standby) == server


@pytest.mark.long
def test_a_standby_shows_why_the_primary_refuses_it(create, site):
    database = create("refused", nodes=site.nodes[:2])
    primary, standby = database.wait_complete()
    with paused(database.processes(primary, "agent")):
        database.superuser("alter role tiebeam password 'another'", primary)
        send(database.titled(standby, "walreceiver"), signal.SIGTERM)
        database.wait_for_problem('refuses its login: password authentication failed for user "tie')
    database.wait_complete()


@pytest.mark.long
def test_a_superuser_that_is_locked_out_is_repaired_by_a_restart(create, site):
    database = create("locked", nodes=site.nodes[:2])
    primary, standby = database.wait_complete()
    copies = database.agent_log(standby).count("Rebuild")
    database.insert(1, 10)
    with paused(database.processes(primary, "agent")):
        database.superuser("update pg_authid set rolsuper = false where oid = 10", primary)
    database.wait_for_repair("because the superuser was locked out")
    database.wait("a new timeline", lambda _: database.instance(standby)["timeline"] == 3)
    database.wait_complete()
    assert database.agent_log(standby).count("Rebuild") == copies
    assert database.superuser("select rolsuper from pg_authid where oid = 10") == "t"
    assert len(database.numbers()) == 10


@pytest.mark.long
def test_defaults_of_the_superusers_role_do_not_reach_its_sessions(create, site):
    database = create("defaults", nodes=site.nodes[:2])
    settings = ["role = admin", "session_preload_libraries = missing", "statement_timeout = 1"]
    if int(database.setting("server_version_num")) >= 170000:
        settings.append("transaction_timeout = 1")
    database.superuser("".join(f"alter role tiebeam set {setting};" for setting in settings))
    switch_over(database)


@pytest.mark.long
@pytest.mark.parametrize(
    ("statement", "state"),
    [
        ("drop database postgres with (force)", "missing"),
        ("alter database postgres allow_connections false", "closed"),
        ("update pg_database set datconnlimit = -2 where datname = 'postgres'", "invalid"),
    ],
)
def test_the_sql_database_postgres_is_repaired(database, statement, state):
    primary, *_ = database.wait_complete()
    postmaster = database.postmaster(primary)
    with paused(database.processes(primary, "agent")):
        database.superuser(statement, primary)
        send(database.titled(primary, "tiebeam postgres [local]"), signal.SIGTERM)
    database.wait_for_repair(f"repaired the SQL database postgres, which was {state}")
    assert database.postmaster(database.primary()) == postmaster
    switch_over(database)
    for node in database.site.nodes:
        wait_for("no agent is in template1", lambda n=node: not database.titled(n, "template1"))


@pytest.mark.long
def test_a_repair_that_keeps_failing_is_a_problem(database):
    primary, *_ = database.wait_complete()
    database.superuser("alter database template0 rename to aside", primary)
    database.superuser("drop database postgres with (force)", primary)
    database.wait_for_problem('cannot be checked or repaired: template database "template0"')
    database.superuser("alter database aside rename to template0", primary)
    database.wait_for_repair("repaired the SQL database postgres, which was missing")
    database.wait_complete()


@pytest.mark.long
def test_an_unused_replication_slot_is_a_problem_with_its_remedy(database):
    database.superuser("select pg_create_physical_replication_slot('forgotten', true)")
    database.superuser("select pg_logical_emit_message(true, '', ''), pg_switch_wal();" * 4)
    _, remedy = database.wait_for_problem("slot forgotten").split(": run ")
    database.superuser(remedy)
    wait_for_no_problem(database)


@pytest.mark.long
def test_a_paused_replay_goes_on(database):
    _, standby, _ = database.wait_complete()
    postmaster = database.postmaster(standby)
    database.superuser("select pg_wal_replay_pause()", standby)
    database.sql("insert into numbers values (2)")
    database.wait(
        "a restart", lambda _: database.instance(standby)["pid"] not in (None, postmaster)
    )
    database.wait_complete()
    wait_for("the standby replays", lambda: 2 in database.numbers(standby))


@pytest.mark.long
def test_a_smart_shutdown_by_hand_ends_in_a_failover(database):
    primary, *_ = database.wait_complete()
    data = database.folder(primary) / "data"
    with Writers(database) as writers:
        database.run_program(primary, "pg_ctl", "stop", "-D", data, "-m", "smart", "--no-wait")
        database.wait_for_repair("finished a shutdown that was begun by hand")
        writers.wait_for_commit()
    assert not writers.lost()
