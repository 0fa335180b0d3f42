"""Something dies at each step of an update. One death meets machines that stand at all steps.

With `-n 0 -s` the tests print what happened.
"""

import os
import signal

import pytest

from lab.cluster import PATIENCE, wait_for
from lab.flash import LARGE, Flash
from lab.site import open_site

# The gates of a BMC, in the order in which an update meets them.
STEPS = {
    "look": "1 look",
    "send": "2 send, not yet taken",
    "answer": "2 send, taken",
    "transfer": "3 fetch",
    "write": "3 write",
    "restart": "4 restart",
    "boot": "5 back",
    "version": "6 version",
}
# At these a request is open. If its end is lost, the job waits until the request has expired.
REQUESTS = ("send", "answer", "restart")
BETWEEN = tuple(point for point in STEPS if point not in REQUESTS)
BOTH = [
    pytest.param(BETWEEN, id="between-requests"),
    pytest.param(REQUESTS, id="in-requests", marks=pytest.mark.long),
]


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    with open_site(tmp_path_factory.mktemp("s"), 3, look_s=0.25) as site:
        yield site


@pytest.fixture
def site(three):
    yield three
    for node in three.cluster.nodes:
        node.resume()
        if not node.running:
            node.start()


def follower(site):
    master = site.cluster.master()
    return next(node for node in site.cluster.nodes if node is not master)


def standing_at(site, points, via=None):
    def new_flash(point):
        # A held request must outlast the other machines' steps. For one that changes something,
        # a longer time would also prolong the wait for its expiry.
        device = {"bmc": {"answer_s": 30 if point in REQUESTS else 240}}
        device |= {"via": [via.name]} if via else {}
        return Flash(site, "BIOS", {"size": LARGE} if point == "transfer" else {}, device)

    flashes = {point: new_flash(point) for point in points}
    # The requests that expire soon begin last. Among them, `restart` has the longest way.
    for wave in BETWEEN, ["restart"], ["send", "answer"]:
        gates = {point: flashes[point].bmc.gate(point) for point in wave if point in points}
        for point in gates:
            flashes[point].start()
        for point, gate in gates.items():
            flashes[point].wait_at(gate)
    if "answer" in points:
        # The gate holds only the answer, so a crash could otherwise tear the write behind it.
        [update] = flashes["answer"].bmc.updates
        wait_for("the write", lambda: update.stage == "staged")
    return flashes


def go_on(death, flashes, **not_updated):
    for flash in flashes.values():
        flash.bmc.open_gates()
    results = {}
    for point, flash in flashes.items():
        result, bmc = flash.cluster.result(flash.job, 3 * PATIENCE), flash.bmc
        results[point] = (result.output or {}).get("result", result.name)
        counts = f"requests {len(bmc.posts)}, writes {len(bmc.writes)}, starts {bmc.host.boots}"
        why = "" if result.ok else result.description
        print(f"\n| {death} | {STEPS[point]} | {results[point]} | {counts} | {why}", end="")
    for point, flash in flashes.items():
        assert len(flash.bmc.writes) <= 1, point
        assert (flash.bmc.versions["BIOS"] == "2.0") == (results[point] == "updated"), point
        assert flash.host.resets.count("GracefulShutdown") <= 1, point
    assert results == dict.fromkeys(flashes, "updated") | not_updated


def test_one_write_when_the_master_is_killed(site):
    flashes = standing_at(site, STEPS, via=follower(site))
    site.cluster.master().kill9()
    go_on("master killed", flashes)


@pytest.mark.long
def test_one_write_when_the_acting_member_is_killed_and_started_again(site):
    member = follower(site)
    flashes = standing_at(site, STEPS, via=member)
    member.kill9()
    member.start()
    go_on("member killed", flashes)


@pytest.mark.long
def test_one_write_when_a_master_that_acts_stands_still_until_it_is_replaced(site):
    flashes = standing_at(site, STEPS)
    master = site.cluster.master()
    master.pause()
    site.cluster.master()
    master.resume()
    go_on("master frozen", flashes)


@pytest.mark.long
@pytest.mark.parametrize("points", BOTH)
def test_one_write_when_a_master_that_acts_is_lost_for_good(site, points):
    flashes = standing_at(site, points)
    site.cluster.master().close()
    go_on("member lost", flashes)


@pytest.mark.long
def test_one_write_when_the_shim_is_killed(site):
    # At the other steps no shim runs.
    flashes = standing_at(site, STEPS)
    shims = [shim for node in site.cluster.nodes for shim in node.shims()]
    assert len(shims) == len(REQUESTS)
    for shim in shims:
        os.kill(shim, signal.SIGKILL)
    go_on("shim killed", flashes)


@pytest.mark.long
def test_one_write_when_the_bmc_crashes(site):
    flashes = standing_at(site, STEPS)
    for flash in flashes.values():
        flash.bmc.crash()
    go_on("BMC crashed", flashes, write="failed")


@pytest.mark.long
def test_one_write_when_the_machine_loses_its_power(site):
    flashes = standing_at(site, STEPS)
    for flash in flashes.values():
        flash.host.lose_power()
    go_on("power lost", flashes, write="failed")
    assert flashes["boot"].host.power == flashes["version"].host.power == "On"
