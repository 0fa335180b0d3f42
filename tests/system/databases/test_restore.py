"""Restores from a real S3 server, by pgBackRest."""

import os
import time
from datetime import UTC, datetime, timedelta

import pytest

from lab.cluster import lacking, wait_for
from lab.databases import Writers
from lab.s3 import SECRET_KEY
from limits.bulk import fill_up


def next_whole_second():
    """Waits for a second that no earlier commit shares, and for its end."""
    second = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=1)
    time.sleep((second - datetime.now(UTC)).total_seconds() + 0.01)
    return second.isoformat()


def test_a_dropped_table_comes_back_to_the_second_across_a_failover(make_site, bucket):
    site = make_site()
    site.cluster.output("remote_volume_add", bucket.volume("depot"))
    shop = site.create()
    old, *_ = shop.wait_complete()
    shop.insert(1, 1000)
    shop.back_up()
    with bucket.hanging():
        shop.insert(1001, 2000)
        shop.write_wal(34)
        shop.insert(2001, 3000)
        status = shop.folder(old) / "data/pg_wal/archive_status"
        unarchived = sorted(file.stem for file in status.glob("*.ready"))
        assert len(unarchived) >= 2
        site.kill_node(old)
        new = shop.primary(other_than=old)
    shop.insert(3001, 4000)
    wanted = next_whole_second()
    shop.insert(4001, 5000)
    shop.sql("drop table numbers")
    site.start_nodes(old)
    shop.wait_complete()

    copy = site.create("copy")
    copy.exec("db_stop").check()
    restored = copy.exec("db_restore", time=wanted, **{"from": "shop"}).check().output
    assert copy.numbers() == set(range(1, 4001))
    assert restored["until"] < wanted
    print(f"{old.name} died with {len(unarchived)} unarchived segments; {new.name} took over")
    print(f"restored to {wanted}: {len(copy.numbers())} rows; until {restored['until']}")

    shop.pause_backups()
    shop.exec("db_stop").check()
    refusal = shop.refusal("db_restore", time="2020-01-01T00:00:00Z")
    assert "`time` is outside the archive: shop can be restored from 20" in refusal
    shop.exec("db_restore", time=wanted).check()
    for node in shop.wait_complete():
        assert shop.numbers(node) == set(range(1, 4001))
    wait_for(
        "a problem", lambda: "the WAL archive ended when the data was replaced" in site.problems()
    )
    shop.back_up(level=1)
    assert [backup["level"] for backup in shop.backups()] == [0, 0]
    shop.wait("a whole archive", lambda info: "WAL archive" not in info["info"])
    history = site.cluster.cli("what-happened", "--json").stdout
    assert SECRET_KEY not in history + "".join(node.log() for node in site.nodes)


def test_a_new_cluster_restores_with_only_the_store(make_site, bucket):
    lost = make_site(1)
    lost.cluster.output("remote_volume_add", bucket.volume("depot"))
    shop = lost.create(redundancy=1)
    shop.insert(1, 100)
    shop.back_up()
    shop.insert(101, 200)
    second = shop.back_up(level=1)
    shop.insert(201, 300)
    shop.exec("db_stop").check()
    lost.kill_node(*lost.nodes)

    site = make_site()
    site.cluster.output("remote_volume_add", bucket.volume("found"))
    store = site.create("store")
    assert store.backups() == []
    found = store.backups(show_foreign=True)
    assert [(one["system"], one["level"], one["usable"]) for one in found] == [
        ("shop", 0, True),
        ("shop", 1, True),
    ]
    assert "db_stop" in store.refusal("db_restore", backup_id=second)
    store.exec("db_stop").check()
    store.exec("db_restore", backup_id=second, restore_type="blocking").check()
    assert store.numbers() == set(range(1, 201))
    print(f"by id {second}: {len(store.numbers())} rows")
    store.exec("db_stop").check()
    store.exec("db_restore", time="latest", **{"from": "shop"}).check()
    assert store.numbers() == set(range(1, 301))
    print(f"latest: {len(store.numbers())} rows")
    store.wait_complete()
    with Writers(store) as writers:
        old = store.primary()
        site.kill_node(old)
        writers.wait_for_commit()
        site.start_nodes(old)
    assert not writers.lost()


@pytest.mark.long
def test_a_full_configuration_stops_no_first_backup(make_site):
    site = make_site(size=1)
    database = site.create(redundancy=1)
    site.add_directory_store()
    fill_up(site.cluster)
    assert "The largest path is app/junk" in site.problems()
    database.back_up()
    nightly = {"backup_name": "nightly", "backup_volume_name": "depot", "level": 0, "hour": 2}
    database.exec("db_backup_add_schedule", **nightly).check()


@pytest.mark.long
@pytest.mark.released
def test_a_backup_of_the_last_release_is_restored(make_site, bucket):
    def use_release(site, _):
        site.nodes[0].program = os.environ.get("TIEBEAM_OLDER") or lacking("TIEBEAM_OLDER")

    older = make_site(1, prepare=use_release)
    older.cluster.output("remote_volume_add", bucket.volume("depot"))
    shop = older.create(redundancy=1)
    shop.back_up()
    shop.insert(1, 100)
    backup = shop.back_up(level=1)
    shop.insert(101, 200)
    moment = next_whole_second()
    shop.switch_wal(8)
    shop.insert(201, 300)
    shop.wait_until_archived(older.nodes[0])
    shop.exec("db_stop").check()
    older.kill_node(*older.nodes)

    site = make_site(1)
    site.cluster.output("remote_volume_add", bucket.volume("depot"))
    copy = site.create("copy", redundancy=1)
    for target, rows in [
        ({"backup_id": backup}, 100),
        ({"from": "shop", "time": moment}, 200),
        ({"from": "shop", "time": "latest"}, 300),
    ]:
        copy.exec("db_stop").check()
        copy.exec("db_restore", **target).check()
        assert copy.numbers() == set(range(1, rows + 1))
        print(f"{target}: {rows} of {rows} rows")
