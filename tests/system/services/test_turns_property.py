"""Random changes, failures, restarts of watchers and deaths of the master, with real processes.

At most `batch` servers reload at once, and a good value reaches all. One that fails everywhere
reaches one server, and one more for each change of master and each restart in a turn.
An unrelated change carries it to no further server.

TIEBEAM_TURN_ROUNDS is the number of times that each kind of value meets each event, 1 by default.
"""

import collections
import itertools
import os
import signal
import time

import pytest

from lab.cluster import QUICK_ELECTIONS, wait_for
from lab.seeds import dice
from lab.turns import BEYOND_NEW_MASTER_S, GLANCE_S
from lab.watchers import Service

ROUNDS = int(os.environ.get("TIEBEAM_TURN_ROUNDS", 1))
SERVERS = 8
# One server refuses a `local` value, until somebody lets the others go on.
KINDS = ["good", "bad", "local"]
EVENTS = ["nothing", "stop", "kill", "master"]


def disturb(fleet, event, value):
    """Returns how many more servers a bad value may reach."""
    time.sleep(dice().uniform(0, 0.4))
    if event == "nothing":
        return 0
    if event == "master":
        master = fleet.service.cluster.master()
        master.kill9()
        fleet.service.cluster.master()
        master.start()
        return 1
    busy, anybody = fleet.reloading(), dice().choice(fleet.members)
    victim = busy[0] if dice().random() < 0.7 and busy else anybody
    victim.shut_down(signal.SIGTERM if event == "stop" else signal.SIGKILL)
    had_turn = victim.host in fleet.loaded(value)
    victim.start()
    return int(had_turn)


def change_another_part(fleet, value):
    for number in range(2):
        fleet.service.set(changed := f"{value}-{number}")
        wait_for("a reload", lambda changed=changed: fleet.loaded(changed))
        time.sleep(GLANCE_S)
        assert fleet.loaded(changed) <= fleet.loaded(value), fleet.events()[-60:]


def install(fleet, value):
    fleet.service.set(value)
    fleet.wait_until_current()
    assert {member.text() for member in fleet.members} == {value}


@pytest.mark.long
@pytest.mark.timeout(900 * ROUNDS)
def test_the_limits_hold_through_any_failures(make_cluster, make_fleet):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    batch = dice().choice([1, 2, 3])
    fleet = make_fleet(Service(cluster), SERVERS, batch=batch, work="sleep 0.3")
    cases = list(itertools.product(KINDS, EVENTS)) * ROUNDS
    dice().shuffle(cases)
    limits = {}
    for number, (kind, event) in enumerate(cases):
        value, picky = f"{kind}{number}", dice().choice(fleet.members)
        print(f"{value} with {event}")
        picky.refuse(*[value] * (kind == "local"))
        fleet.service.set(value)
        wait_for("the first reload", lambda value=value: fleet.loaded(value))
        more = disturb(fleet, event, value)
        if kind == "good":
            fleet.wait_until_current()
            assert len(fleet.loaded(value)) == SERVERS
        elif kind == "local":
            fleet.wait_for("failing", picky)
            cluster.output("template_release", retry=True)
            fleet.wait_for("current", *fleet.others(picky))
        else:
            limits[value] = 1 + more
            wait_for("a failure", lambda: any(row["held_up_by"] for row in fleet.rows().values()))
            time.sleep(BEYOND_NEW_MASTER_S if event == "master" else GLANCE_S)
            change_another_part(fleet, value)
        if kind != "good":
            install(fleet, f"mended{number}")
        assert fleet.most_at_once() <= batch, fleet.events()[-60:]
    reached = {value: len(fleet.loaded(value)) for value in limits}
    reloads = sum(word == "begin" for word, *_ in fleet.events())
    print(f"{len(cases)} changes, events {dict(collections.Counter(it for _, it in cases))}")
    print(f"{reloads} reloads, at most {fleet.most_at_once()} at once with a batch of {batch}")
    print(f"bad values have reached {reached} of {SERVERS} servers; allowed: {limits}")
    assert fleet.most_at_once() == batch
    assert all(reached[value] <= limit for value, limit in limits.items())
