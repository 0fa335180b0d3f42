"""WAL that waits for its store, on a file system that also has the daemon's data."""

import time

import pytest

from lab.cluster import wait_for
from lab.databases import away
from lab.small_disks import (
    LITTLE_WAL,
    Samples,
    disks_of,
    disks_shared_with_daemons,
    free,
    leave_free,
)
from limits.load import Rpc

pytestmark = pytest.mark.long

# With fewer free MiB, a daemon with the default settings refuses changes.
DAEMON_LIMIT = 1024
WAITING = "WAL segments wait for depot"
ENDED = "the WAL archive has a gap, because depot took no WAL"


def refusal_of_change(rpc, value):
    """Tries `config_set` once, because the Python client would repeat a refused call."""
    reply = rpc.exec("config_set", {"path": "app/number", "value": value})
    if "error" in reply:
        return reply["error"]["message"]
    assert reply["result"]["result_name"] == "OK", reply
    return ""


def test_changes_and_writes_go_on_while_the_store_is_away_until_the_archive_ends(make_site):
    site = make_site(1, prepare=disks_shared_with_daemons(2048))
    [node] = site.nodes
    disk, rpc = site.disk(node), Rpc(site.cluster)
    store = site.add_directory_store()
    shop = site.create(redundancy=1)
    shop.back_up()
    shop.wait_until_archived(node)
    leave_free(disk, DAEMON_LIMIT + 350)
    refusals = []

    def change_and_write():
        """Returns the database's problems. A refused write raises an error."""
        time.sleep(0.5)
        number = len(refusals)
        refusals.append(refusal_of_change(rpc, number))
        shop.insert(number, number)
        return shop.info()["info"]

    with away(store), Samples(lambda: free(disk)) as room:
        shop.switch_wal(node=node)
        wait_for("a problem about the store", lambda: WAITING in change_and_write())
        first = shop.unarchived(node)[0]
        while ENDED not in change_and_write() and free(disk) > DAEMON_LIMIT - 100:
            shop.switch_wal(node=node)
        refused = [text for text in refusals if text]
        print(
            f"{len(refusals) - len(refused)} changes made, {len(refused)} refused; "
            f"{len(shop.numbers())} writes, none refused; at least {min(room)} MiB stayed free"
        )
        assert not refused
        shop.checkpoint(node)
        wait_for("the waiting WAL goes", lambda: first not in shop.segments(node))
        assert ENDED in change_and_write() and not refusals[-1]
    assert min(room) >= DAEMON_LIMIT

    def history():
        return site.cluster.cli("what-happened", "shop", "--json").stdout

    shop.wait_for_repair("removed WAL that it kept for absent standbys, because its disk has")
    wait_for("the reason for the archive's end", lambda: "WAL waits for depot" in history())


def test_below_the_daemons_limit_an_archive_lasts_until_the_database_needs_its_room(make_site):
    site = make_site(1, prepare=disks_shared_with_daemons(2048))
    [node] = site.nodes
    disk, rpc = site.disk(node), Rpc(site.cluster)
    store = site.add_directory_store()
    shop = site.create(redundancy=1, params=LITTLE_WAL)
    shop.back_up()
    shop.wait_until_archived(node)
    with away(store):
        shop.insert(1, 1)
        shop.switch_wal(node=node)
        shop.checkpoint(node)
        first = shop.unarchived(node)[0]
        # The waiting WAL is far less than what the daemon lacks.
        leave_free(disk, 700)
        wait_for("a refusal", lambda: "nearly full" in refusal_of_change(rpc, 1), pause=0.5)
        shop.wait_for_problem(WAITING)
        # The master decides several times a second.
        time.sleep(3)
        assert ENDED not in shop.info()["info"] and first in shop.segments(node)
        shop.insert(2, 2)
        assert shop.exec("db_backup_start", backup_volume_name="depot", level=0).name == "FAILED"

        leave_free(disk, 300)
        shop.wait_for_problem(ENDED)
        wait_for("the waiting WAL goes", lambda: first not in shop.segments(node))
    shop.exec("db_stop").check()
    site.cluster.output("remote_volume_remove", remote_volume_name="depot")
    assert "nearly full" in refusal_of_change(rpc, 2)


def test_the_problems_of_a_read_only_primary_name_the_waiting_wal_and_its_store(make_site):
    site = make_site(1, prepare=disks_of(2048))
    [node] = site.nodes
    store = site.add_directory_store()
    shop = site.create(redundancy=1, params=LITTLE_WAL)
    shop.back_up()
    shop.wait_until_archived(node)
    with away(store):
        shop.switch_wal(node=node)
        shop.checkpoint(node)
        # The archive stays, because the primary would be read-only without that WAL, too.
        leave_free(site.disk(node), 160)
        shop.wait_for_problem("is read-only, because its disk is nearly full")
        print(shop.wait_for_problem(WAITING))
        assert not shop.takes_writes()
