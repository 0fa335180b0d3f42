"""Data that somebody has promoted, reset or replaced by hand never stands in for the primary's."""

import json
import shutil
import signal

import pytest

from lab.cluster import wait_for
from lab.databases import paused, send

ROWS = set(range(1, 101))


@pytest.fixture(scope="module")
def site(site_of_each_version):
    return site_of_each_version


def set_aside(database, node):
    return list(database.folder(node).glob("obsolete-*"))


def check_failover_keeps_rows(database, primary, standby):
    """Checks that the standby is copied anew, and then has every row."""
    wait_for("the old data is set aside", lambda: set_aside(database, standby))
    assert database.wait_complete() == [primary, standby]
    database.wait_for_repair(f"{standby.name} gave up its data")
    database.exec("db_switchover").check()
    assert database.numbers() == ROWS


@pytest.mark.long
def test_a_promoted_standby_is_set_aside_and_copied_anew(create, site):
    database = create("promoted", nodes=site.nodes[:2])
    primary, standby = database.wait_complete()
    database.superuser("select pg_promote(false)", standby)
    wait_for("the server has left recovery", lambda: "StopImm" in database.agent_log(standby))
    database.insert(1, 100)
    send([database.postmaster(primary)], signal.SIGKILL)
    database.wait(
        "an election", lambda _: any(one["timeline"] == 3 for one in database.info()["instances"])
    )
    wait_for("the old data is set aside", lambda: set_aside(database, standby))
    database.wait_complete()
    for node in (primary, standby):
        wait_for("all rows", lambda n=node: database.numbers(n) == ROWS)


@pytest.mark.long
@pytest.mark.parametrize(
    "is_noted", [pytest.param(True, marks=pytest.mark.long), False], ids=["noted", "older_agent"]
)
def test_a_promotion_without_an_agent_is_found_later(create, site, is_noted):
    database = create(f"unseen{is_noted:d}", nodes=site.nodes[:2])
    primary, standby = database.wait_complete()
    standby.kill9()
    send(database.processes(standby, "agent"), signal.SIGKILL)
    database.superuser("select pg_promote(); checkpoint", standby)
    site.kill_node(standby)
    if not is_noted:
        file = database.folder(standby) / "instance.json"
        file.write_text(json.dumps(json.loads(file.read_text()) | {"is_standby": False}))
    database.insert(1, 100)
    database.exec("db_failover").check()
    assert database.instance(primary)["timeline"] == 3
    site.start_nodes()
    check_failover_keeps_rows(database, primary, standby)


@pytest.mark.parametrize("program", ["pg_resetwal", "initdb"])
@pytest.mark.long
def test_a_standby_that_was_reset_or_replaced_does_not_win(create, site, program):
    database = create(program, nodes=site.nodes[:2])
    primary, standby = database.wait_complete()
    database.insert(1, 100)
    database.exec("db_stop").check()
    data = database.folder(standby) / "data"
    if program == "initdb":
        shutil.rmtree(data)
        database.run_program(standby, "initdb", "--no-sync", "-U", "tiebeam", data)
    database.run_program(standby, "pg_resetwal", "-f", "-l", "000000020000000900000000", data)
    database.exec("db_start").check()
    check_failover_keeps_rows(database, primary, standby)


@pytest.mark.long
def test_a_promoted_standby_is_the_last_resort_of_a_forced_election(create, site):
    database = create("last", nodes=site.nodes[:2])
    primary, standby = database.wait_complete()
    database.insert(1, 100)
    with paused(database.processes(standby, "agent")):
        site.kill_node(primary)
        database.superuser("select pg_promote()", standby)
    database.wait_for_problem(f"{standby.name} has diverged")
    assert database.exec("db_failover", timeout=1).name != "OK"
    database.exec("db_failover", force=True).check()
    assert database.primary() is standby and database.numbers() == ROWS


@pytest.mark.long
def test_a_primary_that_was_restarted_by_hand_with_other_options_is_restarted(create, site):
    database = create("options", nodes=site.nodes[:1], redundancy=1)
    primary = database.primary()
    folder = database.folder(primary)
    primary.kill9()
    send(database.processes(primary, "agent"), signal.SIGKILL)
    options = f"--config-file={folder}/postgresql.conf -c synchronous_commit=off"
    restart = ["restart", "-D", folder / "data", "-l", folder / "log/by-hand", "-o", options]
    database.run_program(primary, "pg_ctl", *restart)
    site.start_nodes()
    database.wait_for_repair("restarted PostgreSQL, whose settings were overridden")
    assert database.setting("synchronous_commit", database.primary()) == "on"


@pytest.mark.long
def test_disabled_checksums_are_a_problem(create, site):
    database = create("unchecked", nodes=site.nodes[:1], redundancy=1)
    primary = database.primary()
    database.exec("db_stop").check()
    database.run_program(primary, "pg_checksums", "--disable", database.folder(primary) / "data")
    database.exec("db_start").check()
    database.wait_for_problem("data checksums are off")
