"""The master loses its power again and again, with the product's election timeout of 1 s.

    tests/system/run network/test_many_power_cuts.py -m bench -n 0 -s

TIEBEAM_CUTS sets the number of cuts. The benchmark measures from the cut: until the Python
client's next change is acknowledged, and until the two followers of changes have seen one that
was made on the new master as soon as it led.
"""

import collections
import contextlib
import itertools
import json
import os
import statistics
import threading
import time

import pytest

from lab.cluster import PATIENCE, QUICK_ELECTIONS, wait_for
from lab.seeds import dice
from network.clients import beside, outcomes
from network.nodes import repair

pytestmark = pytest.mark.timeout(3600)


@pytest.fixture(scope="module")
def settings():
    return QUICK_ELECTIONS


class Loops:
    """Clients that run beside the test until `stopped` is set."""

    def __init__(self):
        self.stopped = threading.Event()
        self.futures = {}

    def wait_for(self, what, look):
        """As `wait_for`, but fails with the error of a client that has ended."""

        def look_while_all_run():
            ended = {name: future for name, future in self.futures.items() if future.done()}
            assert not ended, outcomes(ended)
            return look()

        return wait_for(what, look_while_all_run, limit=2 * PATIENCE)


@contextlib.contextmanager
def running_loops():
    loops = Loops()
    try:
        yield loops
    finally:
        loops.stopped.set()


def cuts(cluster, count):
    """Yields the times before and after each cut, and the survivors. Then the node comes back."""
    for _ in range(int(os.environ.get("TIEBEAM_CUTS") or count)):
        # The pause depends on the time since a connection's last keepalive probe.
        time.sleep(dice().uniform(1, 3))
        master, *others = cluster.roles()
        before = time.monotonic()
        cluster.network.power_cut(master)
        yield before, time.monotonic(), others
        repair(cluster)


@pytest.mark.long
def test_no_acknowledged_change_is_lost_or_made_twice(cluster, clients):
    acknowledged = {"python": [], "asyncio": [], "cli": []}

    def keys(name):
        """Yields a new key each time, and notes it once the writer comes back for the next."""
        for number in itertools.count():
            if loops.stopped.wait(0.05):
                return
            began = time.monotonic()
            yield f"{name}{number}"
            acknowledged[name].append((f"{name}{number}", began, time.monotonic()))

    def write(client):
        for key in keys("python"):
            client.config_set(f"app/keys/{key}", 1, reason=key)

    async def write_in_asyncio(client):
        for key in keys("asyncio"):
            await client.config_set(f"app/keys/{key}", 1, reason=key)

    def write_by_cli():
        for key in keys("cli"):
            cluster.cli("config", "set", f"app/keys/{key}", 1, "--reason", key)

    def all_wrote_after(moment):
        return all(rows and rows[-1][2] > moment for rows in acknowledged.values())

    with running_loops() as loops:
        loops.futures["python"] = beside(write, clients.python())
        loops.futures["asyncio"] = clients.in_asyncio(write_in_asyncio)
        loops.futures["cli"] = beside(write_by_cli)
        for *_, survivors in cuts(cluster, 30):
            cluster.master_among(survivors)
            now = time.monotonic()
            loops.wait_for("all writers go on", lambda now=now: all_wrote_after(now))
    assert outcomes(loops.futures) == dict.fromkeys(acknowledged)
    expected = {key: 1 for rows in acknowledged.values() for key, *_ in rows}
    assert cluster.client.config_get("app/keys") == expected

    # A second job for a key would change no value, so only the history can show it.
    def jobs_by_key():
        records = cluster.client.history(name="config_set")
        jobs = collections.Counter(record["reason"] for record in records)
        return jobs.keys() >= expected.keys() and jobs

    assert wait_for("all records", jobs_by_key, pause=1) == expected
    for name, rows in acknowledged.items():
        longest = max(ended - began for _, began, ended in rows)
        print(f"{name}: {len(rows)} changes, each made once; the longest took {longest:.1f} s")


@pytest.mark.bench
def test_pause_of_connected_clients(cluster, clients):
    calls, values, revisions = [], {}, {}

    def write(client):
        for number in itertools.count():
            if loops.stopped.wait(0.02):
                return
            began = time.monotonic()
            client.config_set("app/counter", number)
            calls.append((began, time.monotonic()))

    def watch(client):
        value = None
        while not loops.stopped.is_set():
            value = client.config_watch("app/cut", value)
            values[value] = time.monotonic()

    def follow(process):
        for line in process.stdout:
            revisions[json.loads(line)["revision"]] = time.monotonic()
        return process.stderr.read()

    def measure(number, before, after, survivors):
        master = cluster.master_among(survivors)
        revision = clients.python(master).config_set("app/cut", number).revision
        ends = {"new master's first change": time.monotonic()}
        looks = {
            "Python, calls in a loop": lambda: next((e for b, e in calls if b > after), None),
            "Python, config_watch": lambda: values.get(number),
            "Rust, tiebeam follow": lambda: revisions.get(revision),
        }
        ends |= {name: loops.wait_for(name, look) for name, look in looks.items()}
        return {name: end - before for name, end in ends.items()}

    with running_loops() as loops:
        process = clients.process("-j", "follow", "--all", "--kinds", "config")
        loops.futures["follow"] = beside(follow, process)
        loops.futures["write"] = beside(write, clients.python())
        loops.futures["watch"] = beside(watch, clients.python())
        cluster.client.config_set("app/cut", -1)
        loops.wait_for("all are connected", lambda: calls and values and revisions)
        rounds = [measure(number, *cut) for number, cut in enumerate(cuts(cluster, 20))]
    print(f"\nSeconds after each of {len(rounds)} power cuts of the master")
    for name in rounds[0]:
        pauses = [each[name] for each in rounds]
        summary = f"median {statistics.median(pauses):5.1f}  maximum {max(pauses):5.1f}"
        print(f"{name:26} {summary}  all: {' '.join(f'{pause:.1f}' for pause in pauses)}")
