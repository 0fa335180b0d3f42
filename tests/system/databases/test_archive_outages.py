"""WAL that has not reached the store is kept, and its lack is never silent."""

import pytest

from lab.cluster import wait_for
from lab.databases import away
from lab.small_disks import LITTLE_WAL, disks_of, leave_free, mount

pytestmark = pytest.mark.long


def warning(result, words):
    found = [text for text in result.check().warnings if words in text]
    assert found, result.warnings
    return found[0]


def test_latest_is_declined_for_commits_that_the_archive_lacks(make_site):
    site = make_site(1)
    store = site.add_directory_store()
    shop = site.create(redundancy=1)
    rescue = site.create_empty("rescue", redundancy=1, auto_start=False)
    latest = {"time": "latest", "from": "shop"}
    missing = "the newest commits of shop may be missing"

    def stop_with_unsent_rows(first, last):
        shop.wait_until_archived(site.nodes[0])
        with away(store):
            shop.insert(first, last)
            return warning(shop.exec("db_stop"), "a restore may lack the newest commits")

    shop.back_up()
    print("db_stop:", stop_with_unsent_rows(1, 20))
    print("problem:", shop.wait_for_problem("had not reached depot"))
    refusal = rescue.refusal("db_restore", **latest)
    print("db_restore of a copy:", refusal)
    assert missing in refusal and "db_start" in refusal and "can be restored from 20" in refusal

    shop.exec("db_start").check()
    shop.wait_until_archived(site.nodes[0])
    for database in (shop, rescue):
        assert not database.exec("db_stop").check().warnings
    assert missing not in str(rescue.exec("db_restore", **latest).check().warnings)
    assert len(rescue.numbers()) == 20

    shop.exec("db_start").check()
    stop_with_unsent_rows(21, 40)
    assert missing in shop.refusal("db_restore", time="latest")
    print("with force:", warning(shop.exec("db_restore", time="latest", force=True), missing))
    assert len(shop.numbers()) == 20


def test_latest_is_declined_after_a_forced_election_has_ended_the_archive(make_site):
    site = make_site(1)
    site.add_directory_store()
    shop = site.create(redundancy=1)
    rescue = site.create_empty("rescue", redundancy=1, auto_start=False)
    latest = {"time": "latest", "from": "shop"}
    shop.back_up()
    shop.insert(1, 20)
    assert "missing" not in str(rescue.exec("db_restore", **latest).check().warnings)
    assert len(rescue.numbers()) == 20

    shop.pause_backups()
    shop.exec("db_failover", force=True).check()
    wait_for("writes", shop.takes_writes)
    shop.insert(21, 40)
    for target in (rescue, shop):
        target.exec("db_stop").check()
        assert "forced election" in target.refusal("db_restore", **latest)
        text = warning(target.exec("db_restore", **latest, force=True), "may be missing")
        print(f"{len(target.numbers())} of 40 rows in {target.name}: {text}")
        assert "forced election" in text
        assert target.numbers() == set(range(1, 21))


def write_and_checkpoint(database, number, nodes):
    """Finishes a segment with one row, and lets PostgreSQL remove the WAL that it does not keep."""
    database.insert(number, number)
    database.switch_wal()
    for node in nodes:
        database.superuser("checkpoint", node)


def test_an_archive_outlasts_an_outage_and_a_failover_with_wal_keep_size_0(make_site):
    site = make_site()
    store = site.add_directory_store()
    shop = site.create(nodes=site.nodes[:2], params=LITTLE_WAL)
    old, new = shop.wait_complete()
    shop.back_up()
    shop.wait_until_archived(old)
    with away(store):
        for number in range(8):
            write_and_checkpoint(shop, number, [old, new])
        shop.wait_for_problem("wait for depot")
        site.kill_node(old)
        shop.primary(other_than=old)
    shop.wait_until_archived(new)
    site.start_nodes()
    shop.wait_complete()
    assert "gap" not in shop.info()["info"]
    assert site.cluster.client.config_get("databases/shop")["parameters"]["wal_keep_size"] == "0"
    shop.exec("db_stop").check()
    shop.exec("db_restore", time="latest").check()
    assert shop.numbers() == set(range(8))


def test_a_new_primary_that_gave_up_unarchived_wal_reports_the_gap(make_site):
    site = make_site(prepare=disks_of(2048))
    store = site.add_directory_store()
    shop = site.create(nodes=site.nodes[:2])
    old, new = shop.wait_complete()
    shop.back_up()
    shop.pause_backups()
    shop.wait_until_archived(old)
    with away(store):
        for number in range(4):
            write_and_checkpoint(shop, number, [old, new])
        first = shop.unarchived(old)[0]
        shop.wait_for_problem("wait for depot")
        leave_free(site.disk(new), 400)
        wait_for("archived WAL goes", lambda: "removed the WAL up to" in shop.agent_log(new))
        assert first in shop.segments(new)
        leave_free(site.disk(new), 200)
        print(shop.wait_for_problem(f"on {new.name}, WAL that may not be archived was removed"))
        wait_for("the other WAL goes", lambda: first not in shop.segments(new))
        leave_free(site.disk(new), 1024)
        site.kill_node(old)
        shop.primary(other_than=old)
    print(shop.wait_for_problem("the WAL archive has a gap"))
    assert shop.numbers() == set(range(4))
    shop.exec("db_backup_remove_schedule", backup_name="paused").check()
    shop.wait("a whole archive", lambda info: "archive" not in info["info"])


def test_a_switchover_prefers_a_standby_with_all_waiting_wal_and_otherwise_warns(make_site):
    site = make_site(prepare=disks_of(2048))
    store = site.add_directory_store()
    shop = site.create()
    # Of two standbys with the same lag, the first would be chosen.
    old, lacking, whole = shop.wait_complete()
    shop.back_up()
    shop.wait_until_archived(old)

    def give_up(segment, node):
        def is_gone():
            leave_free(site.disk(node), 200)
            return segment not in shop.segments(node)

        wait_for("the waiting WAL goes", is_gone, pause=1)
        shop.wait_for_problem(f"on {node.name}, WAL that may not be archived was removed")
        leave_free(site.disk(node), 1024)

    def do_all_stream(info):
        return info["failover_ready"] and None not in [i["lag_bytes"] for i in info["instances"]]

    with away(store):
        shop.insert(1, 20)
        shop.switch_wal(2, old)
        shop.checkpoint(old, lacking)
        first = shop.unarchived(old)[0]
        give_up(first, lacking)
        result = shop.exec("db_switchover").check()
        assert result.output["to"] == whole.name and not result.warnings
        assert first in shop.unarchived(whole)

        give_up(first, old)
        shop.wait("all instances stream", do_all_stream)
        text = warning(shop.exec("db_switchover"), "the WAL archive of shop may have a gap")
        print(text)
        assert f"{shop.primary().name} had removed unarchived WAL" in text
    assert len(shop.numbers()) == 20


def test_expired_backups_make_room_in_a_full_store_but_the_last_one_stays(make_site):
    site = make_site(1, prepare=lambda site, stack: mount(stack, site.disks / "depot", 256))
    store = site.add_directory_store()
    shop = site.create(redundancy=1)
    # A later backup fits in the place of the first. That must not expire before the second has
    # ended, so a slow machine needs a longer life.
    for life in ("10s", "30s", "80s"):
        shop.sql("create table noise as select gen_random_uuid() from generate_series(1, 500000)")
        shop.back_up(expire=life)
        shop.sql("drop table noise")
        shop.back_up(expire="1s")
        if len(shop.backups()) == 2:
            break
    wait_for("both expire", lambda: all(one["expired"] for one in shop.backups()), pause=1)
    shop.wait_until_archived(site.nodes[0])
    leave_free(store, 0)
    newest = shop.back_up(expire="1s")

    wait_for("it expires", lambda: shop.backups()[-1]["expired"])
    leave_free(store, 1)
    assert shop.exec("db_backup_start", backup_volume_name="depot", level=0).name == "FAILED"
    assert [backup["id"] for backup in shop.backups() if backup["usable"]] == [newest]


def test_a_restore_makes_a_standby_forget_the_position_of_the_old_archive(make_site):
    site = make_site()
    site.add_directory_store()
    shop = site.create()
    _, standby, *_ = shop.wait_complete()
    shop.back_up()
    position = shop.folder(standby) / "first-unarchived"
    wait_for("the position", position.exists)
    shop.pause_backups()
    shop.exec("db_stop").check()
    shop.exec("db_restore", time="latest").check()
    wait_for("no position", lambda: not position.exists())
