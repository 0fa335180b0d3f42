"""ConfD's jobs for backups, on a directory that all nodes share."""

from datetime import UTC, datetime

import pytest

from lab.cluster import wait_for

LIST_KEYS = {"bid", "dependencies", "error", "expire", "expired", "id", "level", "path", "system"}
LIST_KEYS |= {"timestamp", "ts", "usable", "usage", "volume"}


@pytest.fixture(scope="module")
def store(site):
    return site.add_directory_store()


def test_levels_expiry_and_deletion(site, store):
    shop = site.create()
    assert shop.info()["last_backup"] is None
    full = shop.back_up(expire="1w")
    differential = shop.back_up(level=1, expire="1w")
    incremental = shop.back_up(level=2, expire="1w")
    backups = shop.backups()
    assert [one["id"] for one in backups] == [full, differential, incremental]
    assert all(set(one) == LIST_KEYS and one["usable"] for one in backups)
    assert [one["dependencies"].count(",") for one in backups] == [0, 0, 1]
    assert shop.info()["last_backup"]
    assert "never" not in site.cluster.cli("databases").stdout
    details = site.cluster.output("remote_volume_list_details")
    assert "depot" in str(details)
    assert site.cluster.output("remote_volume_state", remote_volume_name="depot")

    assert "delete both" in shop.refusal("db_backups_delete", backup_list=[full])
    everything = [full, differential, incremental]
    assert "no full backup" in shop.refusal("db_backups_delete", backup_list=everything)
    shop.exec("db_backups_delete", backup_list=[incremental]).check()
    assert [one["id"] for one in shop.backups()] == [full, differential]

    def expire(files, time):
        params = {"backup_volume_name": "depot", "backup_files": files, "expire_time": time}
        site.cluster.output("db_backup_change_expiration", params)

    expire(backups[1]["path"], "")
    expire(backups[0]["path"], "2020-01-01 00:00:00")
    assert [(one["expire"], one["expired"]) for one in shop.backups()] == [
        ("2020-01-01 00:00", True),
        ("", False),
    ]
    newer = shop.back_up()
    assert [one["id"] for one in shop.backups()] == [full, differential, newer]
    segments = set(store.glob("tiebeam-backups/archive/shop-*/*/*/*.zst"))
    expire(backups[1]["path"], "2020-01-01 00:00:00")
    shop.insert(1, 10)
    newest = shop.back_up(level=1)
    assert [one["id"] for one in shop.backups()] == [newer, newest]
    assert not min(segments).exists()
    shop.pause_backups()
    shop.exec("db_stop").check()
    shop.exec("db_restore", backup_id=newest).check()
    assert shop.numbers() == set(range(1, 11))

    last = shop.back_up()
    shop.exec("db_backups_delete", backup_list=[newer, newest]).check()
    assert [one["id"] for one in shop.backups()] == [last]
    assert len(list(store.glob("tiebeam-backups/archive/shop-*"))) == 1


@pytest.mark.long
def test_a_schedule_makes_backups_and_goes_with_its_database(site, store):
    books = site.create("books")
    schedule = {"backup_name": "full", "backup_volume_name": "depot", "level": 0}
    books.exec("db_backup_add_schedule", **schedule, hour=2, weekday="Sunday").check()
    assert "db_backup_modify_schedule" in books.refusal("db_backup_add_schedule", **schedule)
    assert "cron" in books.refusal("db_backup_modify_schedule", backup_name="full", hour=25)
    every_minute = {"minute": "*", "hour": "*", "weekday": "*"}
    books.exec("db_backup_modify_schedule", backup_name="full", **every_minute).check()
    assert books.info()["config"]["backups"]["full"]["minute"] == "*"
    books.wait("a backup", lambda info: info["last_backup"], limit=150)
    books.exec("db_backup_modify_schedule", backup_name="full", enabled=False).check()
    wait_for("its end", lambda: books.exec("db_backup_progress").output["Type"] == "None")
    books.exec("db_stop").check()
    books.exec("db_delete").check()
    assert "books" not in str(site.cluster.output("schedule_list"))
    assert list(store.glob("tiebeam-backups/backup/books-*/*F"))


@pytest.mark.long
def test_a_stored_schedule_with_a_bare_expiry_keeps_its_backups(site, store):
    kept = site.create("kept", nodes=site.nodes[:1], redundancy=1)
    params = {"db_name": "kept", "backup_volume_name": "depot", "level": 0, "expire": 14}
    schedule = {"name": "bare", "cron": "* * * * *", "job": "db_backup_start", "params": params}
    site.cluster.output("schedule_add", schedule)
    kept.wait("a backup", lambda info: info["last_backup"], limit=150)
    site.cluster.output("schedule_remove", name="bare")
    assert kept.backups()[0]["expire"] == ""


def test_bad_input_names_its_field(site, store):
    wrong = site.create("wrong")
    backup = {"backup_volume_name": "depot", "level": 0}
    cases = [
        ("db_backup_start", backup | {"level": 10}, "`level`"),
        ("db_backup_start", backup | {"expire": "soon"}, "`expire`"),
        ("db_backup_start", backup | {"expire": 14}, "write 14d"),
        ("db_backup_add_schedule", backup | {"backup_name": "x", "expire": 14}, "write 14d"),
        ("db_backup_start", backup | {"backup_volume_name": "dopet"}, "depot"),
        ("db_backups_delete", {"backup_list": ["7"]}, "db_backup_list has the ids"),
        ("db_restore", {"time": "14:02"}, "a time with its zone"),
        ("db_configure", {"version": "newest"}, "a major version"),
    ]
    for job, params, text in cases:
        assert text in wrong.refusal(job, **params), job


@pytest.mark.long
def test_a_namesake_is_not_restored_or_deleted_by_mistake(site, store):
    earlier = site.create("twin")
    earlier.insert(1, 1)
    foreign = earlier.back_up()
    for job in ("db_stop", "db_delete"):
        earlier.exec(job).check()
    site.cluster.output("st_volume_delete", vname="twin")
    twin = site.create("twin")
    twin.insert(2, 2)
    between = datetime.now(UTC).isoformat()
    twin.back_up()
    twin.exec("db_stop").check()
    assert "outside the archive" in twin.refusal("db_restore", time=between)
    assert "give force" in twin.refusal("db_backups_delete", backup_list=[foreign])

    archives = store / "tiebeam-backups/backup"
    assert len(list(archives.glob("twin-*"))) == 2
    twin.exec("db_backups_delete", backup_list=[foreign], force=True).check()
    assert len(list(archives.glob("twin-*"))) == 1
