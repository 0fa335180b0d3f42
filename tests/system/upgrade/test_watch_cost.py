"""A node's CPU time for a change that wakes 1,000 watchers, beside the last release."""

import contextlib
import time
from statistics import median

import pytest

from lab.watchers import POLL_S, Service, digests, wait_for_watchers
from limits.load import cpu_s
from upgrade.builds import old_and_new

pytestmark = pytest.mark.bench
WATCHERS, TURNS, CHANGES = 1000, 10, 3


class Site:
    def __init__(self, stack, build, folder):
        self.cluster = stack.enter_context(build.cluster(folder, 1))
        self.service = stack.enter_context(Service(self.cluster))
        self.service.set(-1)
        self.watchers = self.service.watch_many(WATCHERS, known="")
        for watcher in self.watchers:
            watcher.result()

    def cost_ms(self, method, values):
        """Each change counts with the watchers' next calls."""
        before = cpu_s(self.cluster.nodes[0])
        for value in values:
            first = self.watchers[0]
            if method == "values":
                known = digests(first.values().result())
                for watcher in self.watchers:
                    watcher.values(POLL_S, known=known)
            else:
                known = first.watch(known="").entry()["digest"]
                for watcher in self.watchers:
                    watcher.watch(known=known)
            time.sleep(0.1)
            wait_for_watchers(self.cluster, WATCHERS)
            self.service.set(value)
            assert all(str(value) in str(watcher.result()) for watcher in self.watchers)
        return 1000 * (cpu_s(self.cluster.nodes[0]) - before) / len(values)


@pytest.mark.parametrize("method", ["values", "events"])
def test_cpu_time_of_a_change_for_many_watchers(tmp_path_factory, tmp_path, method):
    with contextlib.ExitStack() as stack:
        builds = old_and_new("TIEBEAM_OLDER", tmp_path).values()
        costs = {Site(stack, build, tmp_path_factory.mktemp("c")): [] for build in builds}
        for turn in range(TURNS):
            values = [f"value-{turn}-{number}" for number in range(CHANGES)]
            for site in list(costs)[:: 1 if turn % 2 else -1]:
                costs[site].append(site.cost_ms(method, values))
    old, new = (turns[1:] for turns in costs.values())
    ratios = sorted(one / other for one, other in zip(new, old, strict=True))
    print(f"\n{method}: {median(new):.0f} ms of CPU time, {median(old):.0f} in the last release")
    print(f"  ratio {median(ratios):.2f}, from {ratios[0]:.2f} to {ratios[-1]:.2f}")
