"""Twenty workers take one lock 2,000 times, while masters and holders fail. `-s` prints counts.

The kernel is the referee: each command takes `flock` on one file without waiting, and writes its
fence there.
"""

import collections
import contextlib
import json
import queue
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from lab.cluster import PATIENCE, QUICK_ELECTIONS, need, program, wait_for
from lab.seeds import dice
from locks.holders import SHORTEST_TTL, locker, variables

pytestmark = pytest.mark.long
WORKERS, TURNS, KILLED_HOLDERS, FAULTS = 20, 2000, 4, 10
# An election on a busy machine must fit into half of it.
TTL = 20
OVERLAP = 99
BEGIN = 'echo "$TIEBEAM_FENCE" >> fences'
WORK = f"{BEGIN}; sleep 0.01; while [ -e gate ]; do touch gate.reached; sleep 0.1; done"
HANG = f"{BEGIN}; echo begun; sleep 900"


class Workers:
    def __init__(self, person, folder, doomed):
        self.folder, self.statuses, self.errors = folder, [], []
        self._options = {"env": variables(person), "cwd": folder, "stdin": subprocess.DEVNULL}
        self._turns, self._running = queue.SimpleQueue(), set()
        for turn in range(TURNS):
            self._turns.put(turn in doomed)
        (folder / "fences").touch()

    def __enter__(self):
        self._pool = ThreadPoolExecutor(WORKERS)
        self._tasks = [self._pool.submit(self._work) for _ in range(WORKERS)]
        return self

    def __exit__(self, *_):
        with contextlib.suppress(queue.Empty):
            while True:
                self._turns.get_nowait()
        while not all(task.done() for task in self._tasks):
            for process in list(self._running):
                process.kill()
            time.sleep(0.1)
        self._pool.shutdown()
        for task in self._tasks:
            task.result()

    def _work(self):
        with contextlib.suppress(queue.Empty):
            while True:
                self._take(is_doomed=self._turns.get_nowait())

    def _take(self, is_doomed):
        ttl, script = (SHORTEST_TTL, HANG) if is_doomed else (TTL, WORK)
        argv = [program("tiebeam"), "lock", "report", "--ttl", str(ttl), "--", need("flock")]
        argv += ["--nonblock", "--conflict-exit-code", str(OVERLAP), "fences", "sh", "-c", script]
        streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        with subprocess.Popen(argv, **streams, **self._options) as process:
            self._running.add(process)
            printed = process.stdout.readline()
            if printed == "begun\n":
                process.kill()
            elif process.wait() != 0:
                self.errors.append(f"status {process.returncode}: {printed}")
        self._running.remove(process)
        self.statuses.append(process.returncode)

    def reach(self, turns):
        """Waits until so many turns have ended, all of them well."""
        while (ended := len(self.statuses)) < min(turns, TURNS):
            wait_for("another turn", lambda: len(self.statuses) > ended, 2 * PATIENCE, 0.02)
            assert not self.errors

    @contextlib.contextmanager
    def one_holding(self):
        """Keeps one holder at work until a lock that nobody renews would have passed on."""
        gate, reached = self.folder / "gate", self.folder / "gate.reached"
        reached.unlink(missing_ok=True)
        gate.touch()
        wait_for("a holder", reached.exists)
        yield
        time.sleep(TTL + 1)
        gate.unlink()

    def fences(self):
        return list(map(int, (self.folder / "fences").read_text().split()))


def test_twenty_workers_through_elections_and_deaths(make_cluster, tmp_path):
    cluster, generator = make_cluster(3, settings=QUICK_ELECTIONS), dice()
    began, counts = time.monotonic(), collections.Counter()
    doomed = generator.sample(range(TURNS), KILLED_HOLDERS)
    with locker(cluster) as shop, Workers(shop, tmp_path, doomed) as workers:
        for number in range(FAULTS):
            workers.reach((number + generator.random()) * TURNS / (FAULTS + 1))
            master, is_killed, is_held = cluster.master(), number % 2 == 0, number in (2, 3)
            with workers.one_holding() if is_held else contextlib.nullcontext():
                master.kill9() if is_killed else master.pause()
                cluster.master()
            # The old master comes back in the middle of the new one's work.
            workers.reach(len(workers.statuses) + 5)
            master.start() if is_killed else master.resume()
            counts["masters killed" if is_killed else "masters paused"] += 1
            counts["holders that worked for a TTL after an election"] += is_held
        workers.reach(TURNS)
    fences, statuses = workers.fences(), collections.Counter(workers.statuses)
    counts["turns"], counts["holders killed"] = len(fences), statuses[-9]
    counts["overlaps"] = statuses[OVERLAP]
    counts["fences that did not rise"] = sum(map(int.__ge__, fences, fences[1:]))
    counts["locks lost by living holders"] = len(workers.errors)

    def causes():
        lines = (
            line for page in cluster.client.history_export() for line in page.lines.split("\n")
        )
        records = (json.loads(line)["record"] for line in lines if '"lock_freed"' in line)
        found = [record["reason"] for record in records]
        return len(found) >= TURNS and collections.Counter(found)

    freed = wait_for("the records", causes, pause=1)
    print(*(f"\n{count:5} {what}" for what, count in counts.items()), sep="")
    print(f"the history has {dict(freed)}, after {time.monotonic() - began:.0f} s")
    assert statuses == {0: TURNS - KILLED_HOLDERS, -9: KILLED_HOLDERS}
    assert len(fences) == TURNS and fences == sorted(set(fences))
    assert freed == {"released": TURNS - KILLED_HOLDERS, "expired": KILLED_HOLDERS}
