"""What ordinary clients do holds up no election, and no restart copies a standby anew."""

import contextlib
import json
import threading

import pytest

from lab.cluster import wait_for
from lab.databases import Writers, paused
from lab.long_queries import UNLIMITED_DELAY, LongQueries


@pytest.fixture(scope="module")
def site(site_of_each_version):
    return site_of_each_version


@pytest.mark.long
def test_queries_on_both_standbys_do_not_hold_up_a_failover(create, site):
    database = create("queried", params=UNLIMITED_DELAY)
    primary, *standbys = database.wait_complete()
    with Writers(database) as writers, LongQueries(database, standbys) as queries:
        for standby in standbys:
            queries.wait_until_blocked(standby)
        site.kill_node(primary)
        writers.wait_for_commit()
        database.wait_for_repair("ended its clients' sessions")
        site.start_nodes()
    assert not writers.lost()


@pytest.mark.long
def test_a_lock_on_a_standby_does_not_hold_up_a_switchover(create, site):
    database = create("locked", nodes=site.nodes[:2], params=UNLIMITED_DELAY)
    _, standby = database.wait_complete()
    wait_for("the table", lambda: database.sql("select to_regclass('numbers')", standby)[0][0])
    with contextlib.closing(database.connect(standby)) as session:
        session.execute("begin; lock numbers in access share mode")
        database.sql("alter table numbers add column note text")
        database.exec("db_switchover", timeout=60).check()
    assert database.primary() is standby


@pytest.mark.long
def test_a_lagging_replay_is_shown_and_an_election_waits_for_it_without_force(create, site):
    database = create("lagging")
    primary, slow, _ = database.wait_complete()
    with paused(database.titled(slow, "startup")):
        database.write_wal(3)
        database.wait_for_problem(f"on {slow.name}, replay lags by ")
        instance = database.instance(slow)
        assert instance["lag_bytes"] < 1 << 20 < instance["unreplayed_bytes"]
        [row] = json.loads(site.cluster.cli("databases", "lagging", "--json").stdout)
        assert row["unreplayed_bytes"] > 1 << 20
        site.kill_node(primary)
        problem = database.wait_for_problem(f"{slow.name} replays its WAL, with ")
        assert "MiB left" in problem and "force" not in problem
    database.primary(other_than=primary)


@pytest.mark.long
def test_a_restart_waits_for_a_transaction_with_many_subtransactions_and_names_it(create, site):
    database = create("nested", nodes=site.nodes[:2])
    database.exec("db_switchover").check()
    primary, standby = database.wait_complete()
    copies = database.agent_log(standby).count("Rebuild")
    results = []
    job = threading.Thread(target=lambda: results.append(database.exec("db_restart")))
    with database.connect() as session:
        session.execute("begin")
        for number in range(100):
            session.execute(f"savepoint s; insert into numbers values ({number})")
        [(transaction,)] = session.execute("select pg_current_xact_id()::text")
        database.superuser("checkpoint", primary)
        database.sql("insert into numbers values (-1)")
        wait_for("the checkpoint is replayed", lambda: -1 in database.numbers(standby))
        job.start()
        words = f"{standby.name} waits for the end of the transaction {transaction} (pid "
        database.wait_for_problem(words)
        session.execute("commit")
    database.superuser("checkpoint", primary)
    wait_for("the restart ends", lambda: results)
    job.join()
    results[0].check()
    assert database.agent_log(standby).count("Rebuild") == copies


@pytest.mark.long
def test_prepared_transactions_keep_their_room(create, site):
    database = create("prepared", nodes=site.nodes[:2], params="max_prepared_transactions=5")
    database.sql("begin; insert into numbers values (1); prepare transaction 'forgotten'")
    lower = {"params_delete": "max_prepared_transactions"}
    assert '"forgotten"' in database.refusal("db_configure", restart=True, **lower)
    database.sql("commit prepared 'forgotten'")
    database.exec("db_configure", **lower).check()
    database.sql("begin; insert into numbers values (2); prepare transaction 'late'")
    restart = database.exec("db_restart").check()
    assert "still pending for max_prepared_transactions" in str(restart.warnings)
    database.wait_for_repair("kept its old limits")
    database.sql("commit prepared 'late'")
    assert database.numbers() == {1, 2}


@pytest.mark.long
def test_a_standby_is_copied_without_a_replication_slot_and_md5_warns(create, site):
    database = create("slotless", nodes=site.nodes[:2], params="max_replication_slots=0")
    database.wait_complete()
    result = database.exec("db_configure", params_add="password_encryption=md5").check()
    assert "cannot log in" in str(result.warnings)


@pytest.mark.long
@pytest.mark.parametrize(
    ("locale", "expected"),
    [({}, ("É", True, "C")), ({"locale": "C"}, ("é", False, "C"))],
    ids=["default", "C"],
)
def test_letters_beyond_ascii_have_a_case_also_after_a_reset(create, site, locale, expected):
    name = f"french{len(locale)}"
    database = create(name, nodes=site.nodes[:1], redundancy=1, **locale)
    query = "select upper('é'), 'Ä' ilike 'ä', datcollate from pg_database where oid = 1"
    assert database.sql(query) == [expected]
    database.exec("db_stop").check()
    database.exec("db_reset").check()
    database.exec("db_start").check()
    assert database.sql(query) == [expected]
    params = {"data_volume_name": name, "nodes": [11], "num_active_nodes": 1}
    result = site.cluster.exec("db_create", params, db_name="x", mem_size="64 MiB", locale="xx_YY")
    assert result.name == "DECLINED"
    assert "n11: the `locale` xx_YY is not installed" in result.description


def test_an_enlargement_that_a_stop_interrupts_warns_of_the_missing_copy(create, site):
    database = create("enlarged", nodes=site.nodes[:2], num_active_nodes=1)
    reserve = site.nodes[1]
    unreadable = database.folder(database.primary()) / "data/unreadable"
    unreadable.touch(mode=0)
    results = []
    job = threading.Thread(
        target=lambda: results.append(database.exec("db_enlarge", num_new_nodes=1))
    )
    job.start()
    database.wait_for_problem("pg_basebackup")
    database.exec("db_stop").check()
    wait_for("the job ends", lambda: results)
    job.join()
    assert f"{reserve.name} has no copy of the data" in str(results[0].check().warnings)
