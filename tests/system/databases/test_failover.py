"""A database through the faults of daemons, nodes and the network."""

import itertools
import signal
import time

import psycopg
import pytest

from lab.cluster import QUICK_ELECTIONS, wait_for
from lab.databases import Writers, send


@pytest.mark.long
def test_a_killed_daemon_and_a_lost_majority_end_no_session(make_site):
    site = make_site(settings=QUICK_ELECTIONS)
    database = site.create()
    primary, *standbys = database.wait_complete()
    postmasters = [database.postmaster(node) for node in site.nodes]
    numbers = itertools.count()
    with database.connect() as session:

        def write_for(seconds):
            until = time.monotonic() + seconds
            while time.monotonic() < until:
                session.execute("insert into numbers values (%s)", [next(numbers)])
                time.sleep(0.1)

        primary.kill9()
        write_for(4)
        assert database.primary() is primary
        primary.start()
        send(database.processes(primary, "agent"), signal.SIGKILL)
        write_for(2)
        for node in standbys:
            node.kill9()
        # This is longer than the 10 s after which a primary without a master may fence itself.
        write_for(13)
        site.start_nodes()
        database.wait_complete()
        write_for(0.5)
    assert [database.postmaster(node) for node in site.nodes] == postmasters
    assert [len(database.processes(node, "agent")) for node in site.nodes] == [1, 1, 1]


def test_all_nodes_killed_and_started_in_any_order_lose_nothing(make_site):
    site = make_site(settings=QUICK_ELECTIONS)
    database = site.create()
    with Writers(database) as writers:
        # The position of the old primary in the order is what matters: first, second or last.
        for position in range(3):
            primary, *order = database.wait_complete()
            order.insert(position, primary)
            site.kill_node(*site.nodes)
            site.start_nodes(*order[:2])
            writers.wait_for_commit()
            site.start_nodes()
    assert not writers.lost()


def test_a_cut_off_primary_acknowledges_nothing_stops_and_rejoins_by_rewind(make_site):
    site = make_site(cuts=True)
    database = site.create()
    old = database.primary()
    with Writers(database) as writers, database.connect() as session:
        warnings = []
        session.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
        site.network.isolate(old)
        with pytest.raises(psycopg.OperationalError):
            session.execute("insert into numbers values (-1)")
        new = database.primary(other_than=old)
        writers.wait_for_commit()
        site.network.heal()
        database.wait_complete()
    assert not writers.lost()
    assert -1 not in database.numbers(old)
    log = database.agent_log(old)
    before, after = log.split("Rewind: done")
    assert "StopImmediately" in before and "Rebuild" not in log
    # The diverged instance took the name that commits wait for only after its rewind.
    assert "uses_epoch_name: true" not in before and "uses_epoch_name: true" in after
    why = f"shop: {old.name} is offline and no standby streams from it; {new.name} takes writes"
    wait_for(why, lambda: any(event[2].startswith(why) for event in database.events()))


@pytest.mark.long
def test_two_nodes_fail_over_both_ways_and_go_on_alone(make_site):
    site = make_site()
    database = site.create(nodes=site.nodes[:2])
    with Writers(database) as writers:
        for _ in range(2):
            primary, standby = database.wait_complete()
            site.kill_node(primary)
            assert database.primary(other_than=primary) is standby
            writers.wait_for_commit()
            alone = f"{primary.name} is offline: no failover is possible, and commits are on"
            problem = f"database shop: {alone} {standby.name} alone"
            wait_for(problem, lambda problem=problem: problem in site.problems())
            site.start_nodes()
        database.wait_complete()
    assert not writers.lost()
    expected = ["database_unprotected", "database_primary", "database_protected"]
    wait_for("the events", lambda: [event[1] for event in database.events()][-3:] == expected)
