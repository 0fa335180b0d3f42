"""A store that is damaged, full or hanging. The database goes on."""

import re

import pytest

from lab.cluster import wait_for
from lab.databases import Writers
from lab.small_disks import disks_of, leave_free, mount


def failure(result):
    assert result.name == "FAILED", result
    print(result.description)
    return result.description


@pytest.mark.parametrize("kind", ["backup", "archive"])
def test_a_damaged_file_fails_the_restore_and_leaves_the_old_data(make_site, kind):
    site = make_site(1)
    store = site.add_directory_store()
    shop = site.create(redundancy=1)
    shop.insert(1, 100)
    shop.back_up()
    shop.insert(101, 200)
    shop.exec("db_stop").check()
    pattern = {"backup": "backup/*/*F/bundle/1", "archive": "archive/*/*/*/*.zst"}[kind]
    damaged = max((store / "tiebeam-backups").glob(pattern))
    content = bytearray(damaged.read_bytes())
    middle = len(content) // 2
    content[middle : middle + 64] = bytes(byte ^ 0xFF for byte in content[middle : middle + 64])
    damaged.write_bytes(content)
    error = failure(shop.exec("db_restore", time="latest"))
    assert re.search("checksum|is damaged in the store|zst", error)
    shop.exec("db_start").check()
    assert shop.numbers() == set(range(1, 201))


@pytest.mark.long
def test_a_full_store_fails_the_backup_and_a_short_disk_then_makes_a_named_gap(make_site):
    def prepare(site, stack):
        disks_of(2048)(site, stack)
        mount(stack, site.disks / "depot", 64)

    site = make_site(prepare=prepare)
    filler = site.add_directory_store() / "filler"
    shop = site.create(params="-wal_keep_size=64MB")
    shop.wait_complete()
    shop.back_up()
    with Writers(shop) as writers:
        with pytest.raises(OSError, match="No space"):
            filler.write_bytes(bytes(64 << 20))
        backup = shop.exec("db_backup_start", backup_volume_name="depot", level=0)
        assert "No space left on device" in failure(backup)
        shop.write_wal(17)
        info = shop.wait("a problem", lambda info: "wait for depot" in info["info"])
        assert "No space left on device" in info["info"]
        print(info["info"])
        shop.switch_wal(5)
        primary = shop.primary()
        shop.superuser("checkpoint")
        leave_free(site.disk(primary), 400)
        first = shop.unarchived(primary)[0]
        wait_for("archived WAL goes", lambda: shop.segments(primary)[0] == first)
        assert "gap" not in shop.info()["info"]
        leave_free(site.disk(primary), 300)
        info = shop.wait("a gap", lambda info: "the WAL archive has a gap" in info["info"])
        print(info["info"])
        wait_for("the primary drops the waiting WAL", lambda: first not in shop.segments(primary))
        filler.unlink()
        leave_free(site.disk(primary), 1024)
        writers.wait_for_commit()
        shop.back_up(level=1)
        shop.wait("a whole archive", lambda info: "WAL archive" not in info["info"])
    assert not writers.lost()
    print(f"{len(writers.acknowledged)} commits meanwhile, none lost")


@pytest.mark.long
def test_a_failed_first_backup_is_a_problem_and_latest_is_declined(make_site):
    site = make_site(1)
    site.add_directory_store()
    shop = site.create(redundancy=1)
    shop.back_up()
    shop.pause_backups()
    site.add_directory_store("other")
    # pgBackRest refuses to back up a link that leaves the data directory.
    (shop.folder(site.nodes[0]) / "data/base/link").symlink_to("/nonexistent")
    failure(shop.exec("db_backup_start", backup_volume_name="other", level=0))
    shop.wait("a problem", lambda info: "the WAL archive has no backup yet" in info["info"])
    shop.exec("db_stop").check()
    assert "the newest archive has no usable backup" in shop.refusal("db_restore", time="latest")


@pytest.mark.long
def test_a_hanging_store_fails_the_backup_and_can_be_aborted(make_site, bucket):
    site = make_site(1)
    site.cluster.output("remote_volume_add", bucket.volume("depot"))
    shop = site.create(redundancy=1)
    shop.back_up()
    params = {"db_name": "shop", "backup_volume_name": "depot", "level": 0}
    with Writers(shop) as writers:
        with bucket.hanging():
            job = site.cluster.start("db_backup_start", params)
            wait_for("a backup", lambda: shop.exec("db_backup_progress").output["Type"] == "Backup")
            shop.exec("db_backup_abort").check()
            assert site.cluster.result(job).name == "CANCELLED"
            shop.write_wal(17)
            assert "timeout" in failure(site.cluster.exec("db_backup_start", params))
            print(shop.wait("a problem", lambda info: "wait for depot" in info["info"])["info"])
            writers.wait_for_commit()
        shop.wait("the WAL is archived", lambda info: "depot" not in info["info"])
    assert not writers.lost()
    print(f"{len(writers.acknowledged)} commits meanwhile, none lost")
    assert "no backup of shop is running" in shop.refusal("db_backup_abort")
