"""Measures the phases of a benchmark: their time, the nodes' memory, and a neighbour's wait."""

import contextlib
import time

from lab.bystander import bystander
from lab.cluster import PATIENCE
from limits.load import peak_mb, reset_peak, wait_idle

# The neighbour may miss this much of a stall.
PAUSE_S = 0.02
# The shortest that a lock may have.
TTL_S = 10


class Phases:
    """A table with a line for each phase, which is printed when the phase ends, even by a failure.

    A node's peak is the highest since the line before, so nothing between two phases is missed.
    """

    def __init__(self, cluster):
        self._cluster, self._nodes = cluster, list(cluster.nodes)
        self._lines, self._peaks = [], dict.fromkeys(self._nodes, 0)
        names = "".join(f"{node.name:>7}" for node in self._nodes) + f"{'new':>7}"
        self.head = f"{'':42}{'peak memory in MB':>28}\n{'':34}{'seconds':>8}{names}"
        self.head += "  a neighbour's small changes"

    @contextlib.contextmanager
    def __call__(self, name, neighbour=False):
        """Yields a list for a node that the phase creates.

        With `neighbour`, somebody makes small changes and holds a lock meanwhile. The phase then
        fails after an election, or if the lock is lost.
        """
        for node in self._nodes:
            # An earlier phase has failed for this.
            if not node.running:
                node.start()
        new, waits, seconds, outcome = [], {}, 0, " FAILED"
        try:
            with self._neighbour() if neighbour else contextlib.nullcontext({}) as waits:
                began = time.monotonic()
                try:
                    yield new
                finally:
                    seconds = time.monotonic() - began
            assert [node.name for node in self._nodes if not node.running] == []
            if neighbour:
                wait_idle(self._cluster.master(), PATIENCE)
            outcome = ""
        finally:
            self._add_line(name + outcome, seconds, new, waits.get("config_set", ""))

    @contextlib.contextmanager
    def _neighbour(self):
        def term():
            return self._cluster.output("cluster_info")["term"]

        before, holder = term(), self._cluster.connect()
        with (
            holder.lock(f"phase-{len(self._lines)}", ttl=TTL_S, wait=0),
            bystander(self._cluster, PAUSE_S) as waits,
        ):
            yield waits
        assert term() == before, "there was an election"

    def _add_line(self, name, seconds, new, wait):
        cells = ""
        for node in self._nodes + new:
            peak = peak_mb(node) if node.running else 0
            cells += f"{peak:7.0f}" if peak else f"{'ended':>7}"
            if peak and node in self._peaks:
                self._peaks[node] = max(self._peaks[node], peak)
                reset_peak(node)
        self._lines.append(f"{name:34}{seconds:8.2f}{cells:28}  {wait}".rstrip())
        print(f"\n{self._lines[-1]}", end=" ", flush=True)

    def __str__(self):
        peaks = "".join(f"{peak:7.0f}" for peak in self._peaks.values())
        return "\n".join([self.head, *self._lines, f"{'all phases':42}{peaks}"])
