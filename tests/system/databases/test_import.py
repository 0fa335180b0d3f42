"""`db_import` of a real PostgreSQL server that Tiebeam did not make."""

import contextlib
import os
import re

import psycopg
import pytest
import tiebeam

from lab.cluster import PASSWORD, wait_for
from lab.databases import Writers, conda_postgres, paused, postgres_programs
from lab.imports import RULES, SOURCE_PASSWORD, Import, open_source
from lab.outputs import compare, holds
from lab.records import wait_for_record


@pytest.fixture
def begin(site):
    """`begin(name, nodes, …)` starts a source, and creates its target on the file's site."""
    with contextlib.ExitStack() as stack:

        def begin(name, nodes=None, **options):
            source = stack.enter_context(open_source(name, **options))
            moving = Import(site, source, nodes or site.nodes[:1])
            stack.callback(moving.database.remove)
            return moving

        yield begin
        site.start_nodes()
        wait_for("all nodes are online", lambda: "offline" not in site.problems())


@pytest.fixture(scope="module")
def copied(site):
    """An import after its first call, for tests that leave it as it is."""
    with open_source("copied", initdb=["--data-checksums"]) as source:
        moving = Import(site, source, site.nodes[:1])
        authority = (source.folder / "authority.pem").read_text()
        moving.first = moving.call(authority=authority).check()
        yield moving


def test_the_dry_run_lists_all_obstacles_at_once(begin, site):
    moving = begin("odd", initdb=["--wal-segsize=1"], shared_preload_libraries="pg_cron")
    source = moving.source
    [(oid,)] = source.sql("select oid from pg_database where datname = 'odd'")
    # PostgreSQL counts a file without blocks in a database's size.
    with (source.data / f"base/{oid}/999999").open("wb") as sparse:
        sparse.truncate(1 << 42)
    source.sql(
        "grant pg_read_all_settings to replicator",
        "create role tiebeam",
        "set allow_in_place_tablespaces = on",
        "create tablespace fast location ''",
        "alter database odd rename to even",
        "update pg_database set datcollate = 'xx_YY' where datname = 'even'",
        "update pg_database set datcollate = 'C.utf8', datcollversion = '1.0' where oid = 1",
        database="postgres",
    )
    moving.database.exec("db_start").check()
    result = moving.dry_run()
    print(result.description)
    assert result.name == "DECLINED"
    for words in [
        "db_stop",
        "the source has the tablespaces fast",
        "WAL segments do not have 16 MiB",
        "no SQL database odd, only even, postgres",
        "the source has a role tiebeam",
        "n11: the library pg_cron is not allowed",
        "n11: the locale xx_YY is not installed",
        "n11: the collation C.utf8 has",
        "n11: the data needs 4",
    ]:
        assert words in result.description
    assert not source.sql("select from pg_replication_slots", database="postgres")
    assert not moving.folder().exists()


@holds("db_import copy", "db_import finish")
def test_no_commit_is_lost_under_writers(begin, site):
    limits = {"max_connections": 150, "max_wal_senders": 20}
    moving = begin("shop", site.nodes, wal_level="logical", work_mem="7MB", **limits)
    source, shop = moving.source, moving.database
    source.sql(
        "create unlogged table cache ()",
        "select pg_create_logical_replication_slot('feed', 'pgoutput')",
        "set password_encryption = md5",
        f"create role legacy login password '{PASSWORD}'",
    )
    # Debian keeps the configuration elsewhere, and Patroni names its archive in such a file.
    source.sql("alter system set archive_cleanup_command = 'false'")
    with Writers(shop) as writers:
        first = moving.call().check()
        compare("db_import copy", first.output)
        for words in ["work_mem=7MB", "public.cache", "copied: feed", "legacy"]:
            assert words in str(first.warnings)
        assert "keeps all new WAL" in str(first.warnings) and "behind" in first.output
        writers.wait_for_commit()
        until = compare("db_import finish", moving.finish().output)["until"]
        writers.wait_for_commit()
    assert not writers.lost()
    print(f"until {until}: {len(writers.acknowledged)} commits, 0 lost")
    assert (shop.setting("data_checksums"), shop.setting("archive_cleanup_command")) == ("on", "")
    with shop.connect(user="admin") as owner:
        owner.execute("create role clerk")
    assert not moving.folder().exists()
    shop.wait("no open import", lambda info: "an import is open" not in info["info"])

    with pytest.raises(psycopg.OperationalError):
        shop.connect(moving.node, user="legacy", channel_binding="prefer")
    shop.exec("db_configure", access=["hostssl all all all md5"]).check()
    shop.connect(moving.node, user="legacy", channel_binding="prefer").close()

    source.start()
    assert source.numbers() < shop.numbers(moving.node)
    assert not source.sql("select from pg_roles where rolname in ('tiebeam', 'admin')")


@pytest.mark.long
def test_a_killed_source_never_finishes_and_still_starts(begin):
    moving = begin("crash", initdb=["--data-checksums"])
    with Writers(moving.database) as writers:
        job = moving.start_finish()
        # These commits are acknowledged, and the copy never gets them.
        with paused(moving.source.titled("walsender")):
            writers.wait_for_commit()
            moving.source.kill()
        result = moving.cluster.result(job)
        print(result.name, result.description)
        assert not result.ok and "the source has crashed or was cut off" in result.description
        assert moving.database.info()["state"] == "setup"
        assert moving.call(finish=True).name == "DECLINED"

        moving.source.start()
        writers.wait_for_commit()
        moving.finish()
        writers.wait_for_commit()
    assert not writers.lost()


def test_the_password_of_the_source_is_in_no_record_or_file(copied, site):
    wait_for_record(site.cluster, copied.first.job_id)
    assert SOURCE_PASSWORD not in site.cluster.cli("history", "export").stdout
    assert SOURCE_PASSWORD not in str(site.cluster.client.config_get(""))
    assert (copied.folder() / "data/postgresql.conf").exists()
    for root in [site.disks, *(node.folder for node in site.nodes)]:
        for file in root.rglob("*"):
            with contextlib.suppress(FileNotFoundError):
                assert not file.is_file() or SOURCE_PASSWORD.encode() not in file.read_bytes(), file


def test_only_exaadm_may_import(copied, site):
    operator = site.cluster.user("dora", "exadbadm")
    operator.exec("db_info", {"db_name": "copied"})
    for dry_run in (False, True):
        with pytest.raises(tiebeam.Forbidden):
            operator.exec("db_import", copied.params, dry_run=dry_run)


def test_a_wrong_password_authority_or_rule_of_the_source_is_named(copied, site):
    site.cluster.output("credential_set", name="wrong", user="replicator", secret="not-this-one")
    assert "password authentication failed" in copied.dry_run(credential="wrong").description
    stranger = site.cluster.ca_file.read_text()
    assert "certificate verify failed" in copied.dry_run(authority=stranger).description
    copied.source.set_rules(RULES[:2])
    result = copied.dry_run()
    copied.source.set_rules(RULES)
    assert "no pg_hba.conf entry for replication" in result.description


@pytest.mark.long
def test_abort_drops_the_slot_and_the_copy_and_another_source_is_declined(begin, copied):
    moving = begin("regret", initdb=["--data-checksums"])
    result = moving.call(finish=True, timeout=3)
    assert re.search("not (shut down within|moved for) 3 s", result.description), result
    assert moving.source.slots() == ["tiebeam_import"]
    moving.database.wait_for_problem("an import is open")
    other = moving.call(source=copied.source.address)
    assert other.name == "DECLINED" and "system identifier" in other.description

    assert not moving.call(abort=True).check().warnings
    assert not moving.source.slots() and not moving.folder().exists()
    assert copied.source.slots() == ["tiebeam_import"]
    moving.database.wait("no open import", lambda info: "an import is open" not in info["info"])


def helper_of(moving):
    """The process that watches the copy, which is the parent of its postmaster."""
    pid = (moving.folder() / "data/postmaster.pid").read_text().split()[0]
    with open(f"/proc/{pid}/stat") as stat:
        return [int(stat.read().rpartition(") ")[2].split()[1])]


@pytest.mark.long
def test_a_source_that_restarts_or_loses_the_connection_never_finishes(begin):
    moving = begin("restart")
    source = moving.source
    with Writers(moving.database) as writers:
        job = moving.start_finish()
        with paused(helper_of(moving)):
            source.stop()
            source.start()
            writers.wait_for_commit()
        assert "still answers" in moving.cluster.result(job).description

        job = moving.start_finish()
        source.sql("select pg_terminate_backend(pid) from pg_stat_replication")
        assert "still answers" in moving.cluster.result(job).description
        moving.finish()
        writers.wait_for_commit()
    assert not writers.lost()


@pytest.mark.long
def test_a_slot_that_the_source_has_dropped_or_invalidated_is_named(begin):
    moving = begin("slotless", max_slot_wal_keep_size=0)
    moving.call().check()
    for _ in range(3):
        moving.source.sql("create table t (); drop table t", "select pg_switch_wal()", "checkpoint")
    assert "the source has removed WAL" in moving.call(timeout=30).description
    moving.source.sql("select pg_drop_replication_slot('tiebeam_import')")
    assert "the source has removed WAL" in moving.call(timeout=30).description
    moving.call(abort=True).check()
    assert not moving.source.slots()


@contextlib.contextmanager
def held_in(step, moving, writers):
    """Starts the last call, and keeps it in this step until the block ends."""
    source, database = moving.source, moving.database
    if step == "copy":
        with paused(source.titled("checkpointer")):
            job = moving.start_finish(until="copying the source")
            wait_for("the copy begins", lambda: source.titled("walsender"))
            yield job
    elif step == "catch-up":
        moving.call().check()
        writers.wait_for_commit()
        with source.slot_taken():
            yield moving.start_finish(until="catching up")
    elif step == "waiting for the shutdown":
        yield moving.start_finish()
    else:
        job = moving.start_finish()
        with paused(database.processes(moving.node, "agent")):
            source.stop()
            wait_for("the seed", (database.folder(moving.node) / f"seed-{job}").exists)
            yield job


@pytest.mark.long
@pytest.mark.parametrize("has_copy", [False, True], ids=["elsewhere", "with the copy"])
@pytest.mark.parametrize("step", ["copy", "catch-up", "waiting for the shutdown", "after it"])
def test_the_master_dies_in_each_step(begin, site, step, has_copy):
    master = site.cluster.master()
    other = next(node for node in site.nodes if node is not master)
    moving = begin(f"d{os.urandom(4).hex()}", [master, other] if has_copy else [other, master])
    source, is_down = moving.source, step == "after it"
    with Writers(moving.database) as writers:
        with held_in(step, moving, writers) as job:
            site.kill_node(master)
            master.kill_commands()
            site.cluster.master()
        if has_copy:
            site.start_nodes()
        elif not is_down:
            moving.wait_for_progress(job, "now shut the source down")
            source.stop()
        result = site.cluster.result(job)
        print(f"{step}, {has_copy=}: {result.name} {result.description}")
        assert result.ok or has_copy
        site.start_nodes()
        if not result.ok:
            if job in str(site.cluster.output("lock_list")):
                site.cluster.output("lock_release", job_id=job, reason="a power cut")
            assert moving.database.info()["state"] == "setup"
            if is_down:
                source.start()
            writers.wait_for_commit()
            wait_for("all nodes are online", lambda: "offline" not in site.problems())
            moving.finish()
        writers.wait_for_commit()
    assert not writers.lost()
    source.start()
    assert source.numbers() < moving.database.numbers(moving.database.primary())


@pytest.mark.long
def test_imported_data_survives_a_failover_a_backup_a_restore_and_an_upgrade(make_site):
    old = postgres_programs().parent.name
    with conda_postgres("17") as newer, open_source("shop") as source:
        site = make_site(prepare=lambda site, _: site.use_programs([postgres_programs(), *newer]))
        site.add_directory_store()
        moving = Import(site, source, site.nodes, version=old)
        shop = moving.database
        site.create_empty("newer", 1, site.nodes[:1], auto_start=False, version="17")
        assert f"the source has PostgreSQL {old}" in moving.dry_run(db_name="newer").description
        with Writers(shop) as writers:
            moving.finish()
            first, *_ = shop.wait_complete()
            site.kill_node(first)
            shop.primary(other_than=first)
            site.start_nodes(first)
            writers.wait_for_commit()
        assert not writers.lost()
        backup = shop.back_up()
        shop.sql("drop table numbers")
        shop.exec("db_stop").check()
        shop.exec("db_restore", backup_id=backup).check()
        assert not writers.lost()

        shop.exec("db_stop").check()
        # Debian's pgBackRest does not support the new version.
        site.cluster.output("remote_volume_remove", remote_volume_name="depot")
        shop.exec("db_configure", version="17").check()
        shop.exec("db_start").check()
        assert not writers.lost() and shop.setting("server_version").startswith("17")
        assert shop.sql("select pg_get_userbyid(10)") == [("postgres",)]
        shop.exec("db_stop").check()
