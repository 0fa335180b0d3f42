"""Turns live in the master's memory, and their limits outlast it."""

import pytest

from lab.cluster import QUICK_ELECTIONS
from lab.turns import BEYOND_NEW_MASTER_S, assert_stays
from lab.watchers import Service

pytestmark = pytest.mark.long


def test_a_turn_and_a_failure_outlast_the_master(make_cluster, make_fleet):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    busy, stuck = make_fleet(Service(cluster), 4, batch=1), make_fleet(Service(cluster), 3)
    busy.hold()
    busy.service.set("two")
    [first] = busy.wait_for_reloads(1)
    stuck.service.set("bad")
    failed = stuck.wait_until_held_up()
    cluster.master().kill9()
    cluster.master()
    wanted = {first.host}, {failed.host}
    assert_stays(lambda: (busy.loaded("two"), stuck.loaded("bad")), wanted, BEYOND_NEW_MASTER_S)
    assert stuck.wait_until_held_up() is failed
    busy.let_go()
    busy.wait_until_current()
    assert busy.most_at_once() == 1


def test_servers_wait_for_a_master_which_begins_with_one_again(make_cluster, make_fleet):
    cluster = make_cluster()
    fleet, node = make_fleet(Service(cluster), 6, batch=2), cluster.master()
    fleet.hold()
    fleet.service.set("two")
    done = fleet.wait_for_reloads(1)
    done[0].let_go()
    done += fleet.wait_for_reloads(2, without=done)
    node.kill9()
    for member in done:
        member.let_go()
    assert_stays(lambda: len(fleet.loaded("two")), 3, seconds=5)
    node.start()
    done += fleet.wait_for_reloads(1, without=done)
    done[-1].let_go()
    fleet.wait_for_reloads(2, without=done)
    fleet.let_go()
    fleet.wait_until_current()
