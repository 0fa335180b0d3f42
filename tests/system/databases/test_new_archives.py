"""Who begins a WAL archive, and whose commits a restore takes from a shared store."""

import re
import time
from datetime import UTC, datetime

import pytest

from lab.cluster import wait_for
from lab.databases import Database, away


def now():
    return datetime.now(UTC).isoformat()


def restored_numbers(site, **target):
    """Restores `shop` into a database that goes again. Returns its rows, and the warnings."""
    rescue = site.create_empty("rescue", redundancy=1, volume="shop", auto_start=False)
    source = {"from": "shop"} if "time" in target else {}
    warnings = rescue.exec("db_restore", **target, **source).check().warnings
    numbers = rescue.numbers()
    rescue.remove()
    return numbers, str(warnings)


def wait_for_archive(database):
    database.wait("a whole archive", lambda info: "WAL archive" not in info["info"])


def backup_jobs(site):
    return list(site.cluster.client.history(name="db_backup_start"))


@pytest.fixture
def shop(make_site):
    site = make_site(1)
    site.store = site.add_directory_store()
    return site.create(redundancy=1)


@pytest.fixture
def restore_cluster(shop, make_site, tiebeamd, tmp_path):
    """`save()` backs the cluster up, and returns steps 1 and 3 of disaster-recovery.md."""
    archive = [tmp_path / "backup.tar", "--passphrase-file", shop.cluster.password_file]

    def restore(declined=None):
        """`declined` gets the refusal of the first call, and returns further parameters."""
        site = make_site(1)
        [node] = site.nodes
        node.stop()
        node.data.rename(node.folder / "unused")
        tiebeamd("restore", "--from", *archive, node=node)
        node.start()
        site.cluster.client = site.cluster.connect()
        params = {"db_name": "shop", "time": "latest", "force": True}
        if declined:
            params |= declined(site.cluster.exec("db_restore", **params))
        site.cluster.output("db_restore", **params)
        info = site.cluster.output("db_info", db_name="shop")
        return Database(site, "shop", {"connect": info["connect"], "port": shop.port})

    def save():
        tiebeamd("backup", "--data", shop.site.nodes[0].data, "--to", *archive)
        return restore

    return save


def test_after_a_restore_the_master_begins_an_archive_and_removes_nothing(shop):
    first = shop.back_up(expire="1s")
    shop.exec("db_stop").check()
    shop.exec("db_restore", time="latest").check()
    wait_for_archive(shop)
    shop.insert(1, 20)
    assert restored_numbers(shop.site, time="latest")[0] == set(range(1, 21))
    old, new = shop.backups()
    assert (old["id"], old["expired"]) == (first, True)
    assert new["level"] == 0 and new["expire"]


@pytest.mark.long
def test_no_archive_begins_while_the_schedules_are_paused_or_the_store_is_away(shop):
    shop.back_up()
    shop.pause_backups()
    shop.exec("db_stop").check()
    shop.exec("db_reset").check()
    shop.exec("db_start").check()
    shop.wait_for_problem("the WAL archive ended")
    # The master looks four times a second.
    time.sleep(2)
    assert len(backup_jobs(shop.site)) == 1
    with away(shop.site.store):
        shop.exec("db_backup_modify_schedule", backup_name="paused", enabled=True, day=1).check()
        wait_for("an attempt", lambda: len(backup_jobs(shop.site)) == 2)
        time.sleep(2)
        assert len(backup_jobs(shop.site)) == 2
    shop.wait("a whole archive", lambda info: "WAL archive" not in info["info"], limit=150)
    assert [backup["expire"] for backup in shop.backups()] == ["", ""]


@pytest.mark.long
def test_a_volume_that_was_removed_and_added_again_has_not_all_commits(shop):
    shop.back_up()
    shop.cluster.output("remote_volume_remove", remote_volume_name="depot")
    assert "archive" not in shop.info()["info"]
    shop.insert(1, 20)
    shop.exec("db_stop").check()
    shop.site.add_directory_store()
    assert "the archive ended at" in shop.refusal("db_restore", time="latest")
    shop.exec("db_start").check()
    wait_for_archive(shop)
    assert restored_numbers(shop.site, time="latest")[0] == set(range(1, 21))


@pytest.mark.long
def test_a_drill_beside_a_living_cluster_and_then_a_real_recovery(shop, restore_cluster):
    shop.insert(1, 100)
    expired = shop.back_up(expire="1s")
    restore = restore_cluster()

    drill = restore()
    assert drill.numbers() == set(range(1, 101))
    drill.wait_for_problem("the WAL archive ended")
    time.sleep(2)
    assert len(shop.backups()) == 1
    drill.insert(1001, 1010)
    of_drill = drill.back_up(expire="1s")
    assert [backup["id"] for backup in shop.backups()] == [expired, of_drill]

    # The clocks of a store and of a database may be 5 s apart.
    time.sleep(6)
    shop.insert(101, 120)
    before_the_mistake = now()
    shop.sql("delete from numbers where n > 110")
    drill.insert(1011, 1020)
    for database, target, expected in [
        (shop, before_the_mistake, {*range(1, 121)}),
        (shop, "latest", {*range(1, 111)}),
        (drill, "latest", {*range(1, 101), *range(1001, 1021)}),
    ]:
        numbers, warnings = restored_numbers(database.site, time=target)
        assert numbers == expected
        assert ("another cluster wrote it" in warnings) == (database is shop)
        print(f"{'production' if database is shop else 'drill'} at {target}: {len(numbers)} rows")
    assert len(restored_numbers(shop.site, backup_id=of_drill)[0]) == 110

    second = drill.back_up()
    assert [backup["id"] for backup in shop.backups()] == [expired, second]
    newest = shop.back_up()
    assert [backup["id"] for backup in shop.backups()] == [second, newest]

    shop.insert(201, 250)
    shop.switch_wal()
    shop.wait_until_archived(shop.site.nodes[0])
    shop.site.kill_node(*shop.site.nodes)
    drill.back_up()
    recovered = restore()
    expected = {*range(1, 111), *range(201, 251)}
    assert recovered.numbers() == expected
    nightly = {"backup_name": "nightly", "backup_volume_name": "depot", "level": 0, "day": 1}
    recovered.exec("db_backup_add_schedule", **nightly).check()
    wait_for_archive(recovered)
    recovered.insert(301, 310)
    numbers, _ = restored_numbers(recovered.site, time="latest")
    assert numbers == expected | {*range(301, 311)}
    print(f"recovery: {len(expected)} of {len(expected)} rows, and {len(numbers)} after 10 more")


@pytest.mark.long
def test_a_recovery_after_a_drill_beside_an_idle_original(shop, restore_cluster):
    def choose_production(result):
        assert result.name == "DECLINED" and "--archive-of" in result.description
        assert re.findall('"(.*?)"', result.description) == [own, of_drill]
        return {"archive_of": own}

    own = shop.back_up()
    shop.insert(1, 20)
    shop.switch_wal()
    shop.wait_until_archived(shop.site.nodes[0])
    restore = restore_cluster()
    shop.site.kill_node(*shop.site.nodes)
    # The clocks of a store and of a database may be 5 s apart.
    time.sleep(6)
    drill = restore()
    drill.sql("delete from numbers")
    of_drill = drill.back_up()
    drill.site.kill_node(*drill.site.nodes)
    assert restore(choose_production).numbers() == set(range(1, 21))
