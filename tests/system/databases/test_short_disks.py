"""What gives way when a disk runs short: kept WAL, then restores and copies, then writers."""

import contextlib
import signal

import psycopg
import pytest

from lab.cluster import PATIENCE, wait_for
from lab.databases import Writers, send
from lab.small_disks import LITTLE_WAL, READ_ONLY_BELOW, Samples, disks_of, free, leave_free

MAY_WRITE = {"options": "-c default_transaction_read_only=off"}


def test_kept_wal_goes_up_to_a_slot_and_wal_keep_size_stays(make_site):
    site = make_site(1, prepare=disks_of(2048))
    [node] = site.nodes
    shop = site.create(redundancy=1, params="wal_keep_size=1GB")
    shop.switch_wal(3)
    slot = "select pg_walfile_name(lsn) from pg_create_physical_replication_slot('reader', true)"
    needed = shop.superuser(f"checkpoint; {slot}")
    shop.switch_wal(2)
    shop.superuser("checkpoint")
    assert shop.segments(node)[0] < needed
    leave_free(site.disk(node), 400)
    wait_for("WAL is removed", lambda: "removed the WAL up to" in shop.agent_log(node))
    assert shop.segments(node)[0] == needed
    shop.superuser("select pg_drop_replication_slot('reader')")
    wait_for("the slot's WAL is removed", lambda: needed not in shop.segments(node))
    assert shop.setting("wal_keep_size") == "1GB"
    assert site.cluster.client.config_get("databases/shop")["parameters"]["wal_keep_size"] == "1GB"


@pytest.mark.long
def test_the_wal_of_four_empty_databases_does_not_fill_their_volume(make_site):
    site = make_site(1, prepare=disks_of(2048))
    [node] = site.nodes
    site.create_volume("shared", redundancy=1, size="2 GiB")
    databases = [site.create(f"db{number}", volume="shared") for number in range(4)]
    for database in databases:
        wait_for("a share", lambda one=database: one.setting("wal_keep_size") == "128MB")
    with Samples(lambda: free(site.disk(node))) as room:
        for number in range(48):
            for database in databases:
                database.insert(number, number)
                database.switch_wal(node=node)
    print(f"3,072 MiB of WAL on a disk of 2,048 MiB left at least {min(room)} MiB free")
    assert min(room) >= READ_ONLY_BELOW


@pytest.mark.long
def test_a_restore_replays_three_times_its_disk_beside_a_database_under_writers(make_site):
    size = 1024
    site = make_site(1, prepare=disks_of(size))
    [node] = site.nodes
    site.add_directory_store()
    shop = site.create(redundancy=1)
    rescue = site.create_empty("rescue", redundancy=1, auto_start=False)
    shop.back_up()
    segments = 3 * size // 16
    for number in range(segments):
        shop.insert(100 * number, 100 * number + 99)
        shop.switch_wal(node=node)
        if number % 4 == 3:
            shop.wait_until_archived(node)
    with Writers(shop) as writers, Samples(lambda: size - free(site.disk(node))) as used:
        expected = shop.numbers()
        job = site.cluster.start("db_restore", {"from": "shop"}, db_name="rescue", time="latest")
        site.cluster.result(job, 6 * PATIENCE).check()
        writers.wait_for_commit()
    print(
        f"{16 * segments} MiB of WAL on a disk of {size} MiB: {used[0]} MiB used before, "
        f"{max(used)} MiB at the peak; {len(expected & rescue.numbers())} of {len(expected)} rows; "
        f"{len(writers.acknowledged)} writes beside it, {len(writers.errors)} refused"
    )
    assert rescue.numbers() >= expected
    assert not writers.errors
    assert size - max(used) >= READ_ONLY_BELOW


@pytest.mark.long
def test_a_restore_without_room_names_the_disk_and_harms_no_neighbour(make_site):
    site = make_site(1, prepare=disks_of(2048))
    [node] = site.nodes
    site.add_directory_store()
    shop = site.create(redundancy=1, params=LITTLE_WAL)
    rescue = site.create("rescue", redundancy=1)
    rescue.insert(1, 3)
    rescue.exec("db_stop").check()
    # The table is only in the WAL, so the backup's size does not give it away.
    shop.back_up()
    shop.create_bulk(300)
    shop.wait_until_archived(node)
    shop.superuser("checkpoint")
    leave_free(site.disk(node), 500)
    with Writers(shop) as writers, Samples(lambda: free(site.disk(node))) as room:
        result = rescue.exec("db_restore", time="latest", **{"from": "shop"})
        writers.wait_for_commit()
    print(f"at least {min(room)} MiB stayed free: {result.description}")
    assert result.name == "FAILED"
    assert f"the disk of {rescue.folder(node)} is too full" in result.description
    assert not writers.errors
    assert not rescue.processes(node) and not (rescue.folder(node) / "seed.new").exists()
    rescue.exec("db_start").check()
    assert rescue.numbers() == {1, 2, 3}


@pytest.mark.long
def test_a_restore_that_leaves_no_room_to_write_says_so_and_keeps_its_data(make_site):
    site = make_site(1, prepare=disks_of(2048))
    [node] = site.nodes
    site.add_directory_store()
    shop = site.create(redundancy=1, params=LITTLE_WAL)
    shop.back_up()
    shop.create_bulk(300)
    shop.insert(1, 3)
    # The old data must have no WAL that it could give up for the restore.
    shop.wait_until_archived(node)
    shop.superuser("checkpoint")
    shop.exec("db_stop").check()
    leave_free(site.disk(node), 480)
    result = shop.exec("db_restore", time="latest")
    assert result.name == "FAILED"
    assert "has its new data, but is read-only" in result.description
    leave_free(site.disk(node), 1024)
    shop.primary()
    assert shop.numbers() == {1, 2, 3}


@pytest.mark.long
def test_a_copy_that_fits_only_once_replaces_the_old_data_and_harms_no_neighbour(make_site):
    site = make_site(prepare=disks_of(2048))
    shop = site.create(nodes=site.nodes[:2], params=LITTLE_WAL)
    shop.exec("db_configure", params_add="wal_keep_size=512MB").check()
    primary, standby = shop.wait_complete()
    neighbour = site.create("neighbour", redundancy=1, nodes=[standby])
    shop.create_bulk(300)
    shop.exec("db_configure", params_add="wal_keep_size=0").check()

    def has_little_wal():
        shop.switch_wal()
        for node in (primary, standby):
            shop.superuser("checkpoint", node)
        return len(shop.segments(standby)) <= 4

    wait_for("the standby drops its WAL", has_little_wal, pause=1)
    site.kill_node(standby)
    shop.insert(1, 100)
    shop.switch_wal(4)
    shop.superuser("checkpoint")
    leave_free(site.disk(standby), 480)
    known = len(shop.agent_log(standby))
    site.start_nodes()
    wait_for("the neighbour is back", neighbour.takes_writes)
    with Writers(neighbour) as writers, Samples(lambda: free(site.disk(standby))) as room:
        wait_for("a copy", lambda: "Rebuild" in shop.agent_log(standby)[known:], 2 * PATIENCE)
        shop.wait_complete()
        writers.wait_for_commit()
    print(f"at least {min(room)} MiB stayed free; {len(writers.errors)} writes were refused")
    assert not writers.errors
    assert "too full" not in shop.agent_log(standby)
    assert len(shop.numbers(standby)) == 100


@pytest.mark.long
@pytest.mark.parametrize("instances", [1, 2])
def test_a_statement_beyond_the_disks_fails_and_the_advice_brings_writes_back(make_site, instances):
    site = make_site(instances, prepare=disks_of(2048))
    shop = site.create(redundancy=instances)
    nodes = shop.wait_complete(synchronous=instances > 1)
    shop.insert(1, 100)
    shop.create_bulk(1)
    for node in nodes:
        leave_free(site.disk(node), 330)
    with pytest.raises(psycopg.OperationalError) as failure:
        shop.sql("insert into bulk select repeat('x', 8000) from generate_series(1, 100000)")
    print(failure.value)
    advice = shop.wait_for_problem("DROP or TRUNCATE")
    print(advice)
    assert "force" not in advice

    def follow_advice():
        options = MAY_WRITE | {"target_session_attrs": "primary"}
        with contextlib.suppress(psycopg.OperationalError), shop.connect(**options) as session:
            session.execute("drop table if exists bulk")
        return shop.takes_writes()

    shop.wait("writes on the same disks", lambda _: follow_advice(), 2 * PATIENCE)
    for node in shop.wait_complete(synchronous=instances > 1):
        assert len(shop.numbers(node)) == 100


@pytest.mark.long
def test_a_former_standby_with_backups_gives_up_its_kept_wal(make_site):
    site = make_site(2, prepare=disks_of(2048))
    site.add_directory_store()
    shop = site.create(params="wal_keep_size=1GB")
    _, new = shop.wait_complete()
    shop.back_up()
    shop.switch_wal(12)
    shop.exec("db_switchover").check()
    shop.wait_complete()
    shop.wait_until_archived(new)
    leave_free(site.disk(new), 330)
    wait_for("the kept WAL goes", lambda: len(shop.segments(new)) < 6)


@pytest.mark.long
def test_recycled_wal_does_not_keep_a_database_read_only(make_site):
    site = make_site(1, prepare=disks_of(16384))
    [node] = site.nodes
    shop = site.create(redundancy=1, params="wal_keep_size=0")
    shop.switch_wal(20)
    shop.wait_until_archived(node)
    shop.superuser("checkpoint")
    assert len(shop.segments(node)) > 15
    leave_free(site.disk(node), 200)
    wait_for("room", lambda: free(site.disk(node)) > READ_ONLY_BELOW)
    wait_for("writes", shop.takes_writes)


@pytest.mark.long
def test_a_standby_on_a_short_disk_is_rewound_and_leaves_its_neighbour_room(make_site):
    site = make_site(2, prepare=disks_of(2048))
    shop = site.create()
    old, _ = shop.wait_complete()
    neighbour = site.create("neighbour", redundancy=1, nodes=[old])
    shop.superuser("checkpoint")
    leave_free(site.disk(old), 350)
    send(shop.processes(old), signal.SIGKILL)
    shop.primary(other_than=old)
    shop.wait_complete()
    assert "Rebuild" not in shop.agent_log(old)
    # The primary has room, so it has no reason of its own for a checkpoint.
    shop.switch_wal(12)
    shop.insert(1, 1)
    wait_for("the standby drops its WAL", lambda: free(site.disk(old)) > READ_ONLY_BELOW)
    wait_for("writes", neighbour.takes_writes)
