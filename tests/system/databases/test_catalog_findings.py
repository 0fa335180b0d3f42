"""Subscriptions, slots and versions of collations, on primaries, standbys and restored copies."""

import re
import time
from pathlib import Path

import psycopg
import pytest

from lab.cluster import lacking, wait_for
from lab.databases import NEWEST, conda_postgres, paused, postgres_programs, title_of
from lab.imports import SOURCE_PASSWORD, open_source
from lab.replication import PORT

pytestmark = pytest.mark.long


@pytest.fixture
def publisher():
    with open_source("origin", wal_level="logical") as source:
        source.sql("create publication news for table numbers")
        yield source


def subscribe(database, publisher):
    login = f"host={publisher.host} port={PORT} user=replicator password={SOURCE_PASSWORD}"
    database.superuser(
        f"create subscription inflow connection '{login} dbname=origin' publication news"
        " with (copy_data = false)"
    )


def publish(publisher, first, last):
    publisher.sql(f"insert into numbers select generate_series({first}, {last})")


def wait_for_rows(database, publisher):
    wait_for("all published rows", lambda: database.numbers() == publisher.numbers())


def wait_for_no_problem(database):
    database.wait("no problem", lambda info: info["failover_ready"] and not info["problems"])


def test_an_asynchronous_subscription_is_a_problem_whose_remedy_saves_rows(publisher, create, site):
    shop = create("subscriber")
    primary, *_ = shop.wait_complete()
    subscribe(shop, publisher)
    remedy = "ALTER SUBSCRIPTION inflow SET (synchronous_commit = on)"
    assert SOURCE_PASSWORD not in shop.wait_for_problem(remedy)
    assert not shop.info()["failover_ready"]
    shop.superuser("alter subscription inflow disable")
    wait_for_no_problem(shop)
    shop.superuser(f"{remedy}; alter subscription inflow enable")
    publish(publisher, 1, 10)
    wait_for_rows(shop, publisher)
    wait_for_no_problem(shop)
    with paused(shop.titled(primary, "walsender")):
        publish(publisher, 11, 30)
        wait_for("the rows wait for a standby", lambda: shop.titled(primary, "waiting for"))
        site.kill_node(primary)
    shop.primary(other_than=primary)
    wait_for_rows(shop, publisher)


def test_a_restored_copy_leaves_the_subscription_to_the_original(publisher, create, site):
    site.add_directory_store()
    shop, rescue = (create(name, 1, site.nodes[1:2]) for name in ("shop", "rescue"))
    subscribe(shop, publisher)
    publish(publisher, 1, 10)
    wait_for_rows(shop, publisher)
    backup = shop.back_up()
    for database in (shop, rescue):
        database.exec("db_stop").check()
    # The publisher's slot is free now, and has rows for whoever comes first.
    publish(publisher, 11, 30)
    warnings = rescue.exec("db_restore", backup_id=backup).check().warnings
    assert any("inflow" in text and "disabled" in text for text in warnings), warnings
    assert rescue.superuser("select subenabled from pg_subscription") == "f"
    shop.exec("db_start").check()
    wait_for_rows(shop, publisher)
    assert rescue.numbers() == set(range(1, 11))

    shop.exec("db_stop").check()
    assert "inflow" in str(shop.exec("db_restore", backup_id=backup).check().warnings)
    assert shop.superuser("select subenabled from pg_subscription") == "t"


def test_the_server_of_a_restore_starts_no_subscription_cron_job_or_archiver(publisher, make_site):
    if not (postgres_programs().parent / "lib/pg_cron.so").exists():
        lacking("pg_cron")
    site = make_site(1, {"databases.libraries": "pg_cron"})
    [node] = site.nodes
    store = site.add_directory_store()
    params = "shared_preload_libraries=pg_cron cron.database_name=shop max_worker_processes=12"
    shop = site.create(redundancy=1, params=params)
    shop.superuser("create extension pg_cron")
    subscribe(shop, publisher)
    shop.back_up()
    shop.pause_backups()
    for worker in ("pg_cron", "logical replication", "archiver"):
        wait_for(worker, lambda title=worker: shop.titled(node, title))
    shop.switch_wal(30)
    shop.wait_until_archived(node)
    shop.exec("db_stop").check()
    publish(publisher, 1, 10)
    slots = "select active, confirmed_flush_lsn from pg_replication_slots"
    before = publisher.sql(slots), set(store.rglob("*"))

    job = site.cluster.start("db_restore", db_name="shop", time="latest")
    replay = wait_for("a replay", lambda: shop.titled(node, "checkpointer"), pause=0.01)
    server = parent_of(replay[0])
    # Otherwise the server would be stopped a few milliseconds after its recovery.
    with paused([parent_of(server)]):
        wait_for("the recovery ends", lambda: shop.titled(node, "walwriter"))
        time.sleep(3)
        titles = {title_of(pid).strip("\0 ") for pid in shop.processes(node) if pid != server}
        kinds = {title.rpartition(": ")[2] for title in titles}
        assert kinds == {"background writer", "checkpointer", "walwriter"}
        assert (publisher.sql(slots), set(store.rglob("*"))) == before
    site.cluster.result(job).check()
    wait_for_rows(shop, publisher)


def parent_of(pid):
    return int(re.search(r"PPid:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1])


def test_an_upgrade_from_15_names_a_subscription_and_leaves_admin_its_roles(publisher, make_site):
    def use_both(site, stack):
        site.use_programs([postgres_programs(), *stack.enter_context(conda_postgres(NEWEST))])

    site = make_site(1, prepare=use_both)
    shop = site.create(version="15", redundancy=1)
    shop.sql('create role readers; create role "Web App" login')
    shop.superuser("create role boss superuser; create role deputy in role boss")
    subscribe(shop, publisher)
    publish(publisher, 1, 10)
    wait_for_rows(shop, publisher)
    upgrade = {"db_name": "shop", "version": NEWEST}
    results = [site.cluster.client.exec("db_configure", upgrade, dry_run=True)]
    shop.exec("db_stop").check()
    refresh = "REFRESH PUBLICATION WITH (copy_data = false)"
    declined = site.cluster.result(site.cluster.start("db_configure", upgrade), 300)
    assert declined.name == "DECLINED" and refresh in declined.description
    upgrade["force"] = True
    results.append(site.cluster.result(site.cluster.start("db_configure", upgrade), 300).check())
    for result in results:
        [warning] = [text for text in result.warnings if "subscription inflow" in text]
        assert refresh in warning and SOURCE_PASSWORD not in warning
    print(warning)

    shop.exec("db_start").check()
    shop.superuser(f"alter subscription inflow enable; alter subscription inflow {refresh}")
    publish(publisher, 11, 20)
    wait_for_rows(shop, publisher)
    shop.sql("""grant readers to "Web App"; alter role "Web App" password 'another'""")
    for role in ("boss", "deputy", "tiebeam"):
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            shop.sql(f"grant {role} to readers")


def test_a_slot_that_a_switchover_leaves_on_a_standby_is_a_problem(create, site):
    shop = create("slotted", nodes=site.nodes[:2], params="wal_keep_size=32MB")
    old, _ = shop.wait_complete()
    shop.superuser("select pg_create_physical_replication_slot('barman', true)")
    shop.exec("db_switchover").check()
    shop.wait_complete()
    shop.superuser("select pg_logical_emit_message(true, '', ''); select pg_switch_wal();" * 4)
    problem, remedy = shop.wait_for_problem("slot barman").split(": run ")
    assert old.name in problem
    shop.superuser(remedy, old)
    wait_for_no_problem(shop)


def test_another_version_of_a_collation_is_a_problem_on_each_instance(create, site):
    shop = create("collated", nodes=site.nodes[:2])
    shop.sql("create database words template template0 locale_provider icu icu_locale 'de'")
    wait_for_no_problem(shop)
    shop.superuser("update pg_database set datcollversion = '1.0' where datname = 'words'")
    problem = shop.wait_for_problem("REFRESH COLLATION VERSION")
    assert "words" in problem and "REINDEX" in problem

    def names_both(info):
        found = [text for text in info["problems"] if "COLLATION" in text]
        return set(re.findall(r"\bn1\d", str(found))) == {"n11", "n12"}

    shop.wait("the problem of both nodes", names_both)
    shop.superuser("alter database words refresh collation version")
    wait_for_no_problem(shop)
