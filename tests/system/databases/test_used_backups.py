"""Backups and restores of databases that people have changed since `db_create`."""

import os
import shutil
from datetime import UTC, datetime

import pytest

from lab.cluster import wait_for


@pytest.fixture(scope="module")
def store(site):
    return site.add_directory_store()


@pytest.fixture
def single(create, site, store):
    """`single(name, …)` makes a database with one instance."""
    return lambda name, **more: create(name, nodes=site.nodes[:1], redundancy=1, **more)


def now():
    return datetime.now(UTC).isoformat()


def restore(target, **params):
    target.exec("db_stop").check()
    return target.exec("db_restore", **params)


def add_tablespace(database, name):
    folder = database.site.disks / name
    folder.mkdir()
    shutil.chown(folder, database.folder(database.primary()).stat().st_uid)
    database.superuser(f"create tablespace {name} owner admin location '{folder}'")
    return folder


def contents(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.long
def test_a_restore_never_writes_into_a_tablespace_of_its_source(single, create, site):
    source = single("spacious", params="autovacuum=off")
    source.back_up()
    folder = add_tablespace(source, "fast")
    source.sql("create table orders tablespace fast as select generate_series(1, 1000) n")
    earlier = now()
    source.sql("update orders set n = 0")
    source.wait_for_problem("the tablespace fast exists")
    backup = source.exec("db_backup_start", backup_volume_name="depot", level=0).check()
    assert "the tablespace fast exists" in str(backup.warnings)
    source.exec("db_stop").check()
    before = contents(folder)

    rescue = create("rescue", nodes=site.nodes[:2])
    failed = restore(rescue, time=earlier, **{"from": "spacious"})
    assert failed.name == "FAILED"
    assert f'the tablespace fast in "{folder}" was created after the backup' in failed.description
    assert not list(rescue.folder(site.nodes[0]).glob("spc-*"))

    restore(rescue, backup_id=backup.output["id"]).check()
    rescue.sql("update orders set n = 1")
    rescue.wait_complete()
    rescue.exec("db_switchover").check()
    assert rescue.sql("select sum(n) from orders") == [(1000,)]
    rescue.back_up()
    assert contents(folder) == before


@pytest.mark.long
def test_a_restore_takes_prepared_transactions_and_other_names(single):
    source = single("renamed", params="max_prepared_transactions=5")
    target = single("target")
    source.sql("begin; insert into numbers values (1); prepare transaction 'open'")
    warnings = str(restore(target, backup_id=source.back_up()).check().warnings)
    assert "these transactions are prepared" in warnings and "open" in warnings
    assert "the SQL database keeps the name renamed" in warnings
    target.superuser("commit prepared 'open'", database="renamed")
    assert target.superuser("select n from numbers", database="renamed") == "1"

    source.sql("rollback prepared 'open'")
    source.superuser("alter database renamed rename to old", database="postgres")
    source.superuser("alter role admin rename to owner", database="postgres")
    warnings = str(restore(target, backup_id=source.back_up()).check().warnings)
    assert "no SQL database renamed; use one of these in `connect`: old, postgres" in warnings
    assert "the backup has no role admin" in warnings
    target.connect(dbname="old").close()


@pytest.mark.long
def test_a_restore_to_just_before_drop_database_has_that_database(single):
    source = single("dropper", params="autovacuum=off")
    source.sql("create database crm")
    source.superuser("create table leads as select 1 n", database="crm")
    source.back_up()
    source.superuser("insert into leads values (2)", database="crm")
    moment = now()
    source.sql("drop database crm")
    target = single("keeper")
    restored = restore(target, time=moment, **{"from": "dropper"}).check()
    assert not restored.warnings
    assert target.superuser("select count(*) from leads", database="crm") == "2"


@pytest.mark.long
def test_a_damaged_backup_warns_and_the_last_good_one_stays_with_its_wal(single):
    database = single("damaged", params="autovacuum=off")
    database.insert(1, 5000)
    good = database.back_up(expire="1s")
    [(path,)] = database.sql("select pg_relation_filepath('numbers')")
    file = database.folder(database.primary()) / "data" / path
    database.exec("db_stop").check()
    with file.open("r+b") as table:
        table.seek(3 * 8192 + 5000)
        table.write(b"x" * 64)
    database.exec("db_start").check()
    database.sql("create table later as select 1 n")
    wait_for("the good backup has expired", lambda: database.backups()[0]["expired"])
    for level in (0, 2):
        result = database.exec("db_backup_start", backup_volume_name="depot", level=level).check()
        assert f"wrong checksum in {path}" in str(result.warnings)
    database.wait_for_problem(f"wrong checksum in {path}")
    listed = [(backup["id"] == good, backup["error"]) for backup in database.backups()]
    assert listed == [(True, False), (False, True), (False, True)]
    assert "wrong checksums" in database.refusal("db_backups_delete", backup_list=[good])

    database.pause_backups()
    restore(database, time="latest").check()
    assert len(database.numbers()) == 5000 and database.sql("select n from later") == [(1,)]
    assert not database.exec("db_backup_start", backup_volume_name="depot", level=0).warnings
    database.wait("no damage", lambda info: "checksum" not in info["info"])


@pytest.mark.long
def test_a_switchover_does_not_archive_the_retained_wal_again(create, site, store):
    database = create("requeued", nodes=site.nodes[:2])
    old, new = database.wait_complete()
    database.back_up()
    database.switch_wal(8)
    database.wait_until_archived(old)
    # Nothing is archived while pgBackRest cannot read this file, but the archive can be listed.
    [info] = store.glob("*/archive/requeued-*/")
    files = list(info.glob("archive.info*"))
    for file in files:
        os.rename(file, f"{file}.away")
    database.exec("db_switchover").check()
    status = database.folder(new) / "data/pg_wal/archive_status"
    archived = {path.name[:24] for path in info.rglob("*.zst")}
    assert len(archived) > 8
    wait_for("a short queue", lambda: not archived & {file.stem for file in status.glob("*.ready")})
    for file in files:
        os.rename(f"{file}.away", file)
    database.wait_until_archived(new)


@pytest.mark.long
def test_a_standby_that_was_away_for_long_fetches_its_wal_from_the_archive(create, site, store):
    params = "wal_keep_size=16MB min_wal_size=32MB max_wal_size=32MB"
    database = create("behind", nodes=site.nodes[:2], params=params)
    primary, standby = database.wait_complete()
    database.back_up()
    copies = database.agent_log(standby).count("Rebuild")
    needed = database.superuser("select pg_walfile_name(pg_current_wal_lsn() + 1)")
    site.kill_node(standby)
    database.insert(1, 100)
    database.switch_wal(4)
    database.wait_until_archived(primary)
    database.superuser("checkpoint")
    assert not (database.folder(primary) / "data/pg_wal" / needed).exists()
    (archived,) = store.glob(f"**/behind*/**/{needed}-*")
    aside = archived.rename(archived.with_name("aside"))
    site.start_nodes()
    wait_for("the reason", lambda: f"cannot fetch {needed} from" in database.agent_log(standby))
    aside.rename(archived)
    database.wait_complete()
    assert len(database.numbers(standby)) == 100
    assert database.agent_log(standby).count("Rebuild") == copies
