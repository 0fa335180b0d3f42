"""What counts as room: for a primary's writes, a standby, a switchover, a restore and a rewind."""

import time

import pytest

from lab.cluster import wait_for
from lab.small_disks import LITTLE_WAL, REOPENS_AT, disks_of, free, leave_free

pytestmark = pytest.mark.long


def test_a_primary_that_was_closed_for_its_disk_opens_only_with_room_to_spare(make_site):
    site = make_site(1, prepare=disks_of(2048))
    [node] = site.nodes
    shop = site.create(redundancy=1, params=LITTLE_WAL)
    shop.switch_wal(node=node)
    leave_free(site.disk(node), 180)
    wait_for("read-only", lambda: not shop.takes_writes())
    wait_for("the kept WAL goes", lambda: "removed the WAL up to" in shop.agent_log(node))
    wait_for("no WAL is left to remove", lambda: len(shop.segments(node)) == 1)

    def takes_writes_with(room):
        leave_free(site.disk(node), room)
        time.sleep(1)
        return shop.takes_writes()

    assert not any(takes_writes_with(270) for _ in range(4))
    shop.wait_for_problem("is read-only, because its disk is nearly full")
    # The logs may grow before the agent measures the disk.
    wait_for("writes", lambda: takes_writes_with(REOPENS_AT + 1))
    assert all(takes_writes_with(270) for _ in range(3))


def test_a_short_standby_asks_its_primary_for_a_checkpoint_only_when_nearly_full(make_site):
    site = make_site(2, prepare=disks_of(2048))
    shop = site.create()
    primary, standby = shop.wait_complete()
    disk = site.disk(standby)

    def last_checkpoint():
        return shop.superuser("select checkpoint_lsn from pg_control_checkpoint()", primary)

    shop.switch_wal(node=primary)
    shop.checkpoint(primary, standby)
    leave_free(disk, 400)
    wait_for("the kept WAL goes", lambda: "removed the WAL up to" in shop.agent_log(standby))
    shop.checkpoint(primary, standby)
    before = last_checkpoint()
    leave_free(disk, 230)
    # A standby asks at most every 5 s.
    for number in range(4):
        shop.insert(number, number)
        shop.switch_wal(node=primary)
        time.sleep(2)
    assert last_checkpoint() == before

    # The four segments now take more room than is left.
    leave_free(disk, 50)
    wait_for("a checkpoint", lambda: last_checkpoint() != before)
    wait_for("the standby drops its WAL", lambda: free(disk) > 64)
    assert shop.numbers(standby) == set(range(4))


def test_a_full_primary_switches_over_to_a_standby_whose_room_is_kept_wal(make_site):
    site = make_site(2, prepare=disks_of(2048))
    shop = site.create()
    old, new = shop.wait_complete()
    shop.insert(1, 20)
    shop.switch_wal(5, old)
    shop.checkpoint(old, new)
    # A switchover needs 768 MiB, and an agent keeps its WAL down to 640.
    leave_free(site.disk(new), 730)
    leave_free(site.disk(old), 400)
    wait_for("the primary's kept WAL goes", lambda: len(shop.segments(old)) <= 3)
    leave_free(site.disk(old), 180)
    assert shop.primary(other_than=old) is new
    cause = f"the disk of {old.name} was nearly full; {new.name} takes writes"
    wait_for("the event", lambda: cause in str(shop.events()))
    assert len(shop.numbers()) == 20


def test_a_restore_takes_the_room_of_kept_wal(make_site):
    site = make_site(1, prepare=disks_of(2048))
    [node] = site.nodes
    site.add_directory_store()
    shop = site.create(redundancy=1, params="wal_keep_size=192MB max_wal_size=64MB")
    # Kept WAL exists only above 640 MiB, so the backup and 256 MiB must need more than that.
    shop.create_bulk(400)
    shop.insert(1, 20)
    backup = shop.back_up()
    shop.wait_until_archived(node)
    shop.exec("db_stop").check()
    kept = shop.segments(node)
    leave_free(site.disk(node), 656)
    # The agent measures the WAL of a stopped server within a second.
    time.sleep(2)
    assert shop.segments(node) == kept
    shop.exec("db_restore", backup_id=backup).check()
    print(f"{16 * len(kept)} MiB of WAL before, {free(site.disk(node))} MiB free afterwards")
    assert len(shop.numbers()) == 20
    wait_for("writes", shop.takes_writes)


def test_a_rewind_that_cannot_fit_does_not_begin_and_the_instance_is_copied(make_site):
    site = make_site(prepare=disks_of(2048))
    shop = site.create(nodes=site.nodes[:2])
    old, new = shop.wait_complete()
    site.kill_node(old)
    shop.primary(other_than=old)
    shop.insert(1, 20)
    # A rewind would fetch all this WAL, and a copy needs none of it.
    shop.switch_wal(11, new)
    leave_free(site.disk(old), 160)
    known = len(shop.agent_log(old))
    site.start_nodes()
    wait_for("a copy", lambda: "Rebuild" in shop.agent_log(old)[known:])
    shop.wait_complete()
    log = shop.agent_log(old)[known:]
    print(log)
    assert "pg_rewind would copy" in log
    # pg_rewind prints the first before its first write.
    assert "need to copy" not in log and "too full" not in log
    assert len(shop.numbers(old)) == 20
