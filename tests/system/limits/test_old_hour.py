"""Prints what a question about an early hour costs as the history grows. Only answers are asserted.

    tests/system/run limits/test_old_hour.py -m bench -n 0 -s

TIEBEAM_HISTORY_JOBS lists the numbers of later jobs at which it asks: "100000,1000000" by default.
"""

import os
import statistics
import time

import pytest

from lab.cluster import Cluster
from lab.folders import disk_folder
from limits.load import make_changes, now, peak_mb, reset_peak, wait_idle

SIZES = sorted(map(int, os.environ.get("TIEBEAM_HISTORY_JOBS", "100000,1000000").split(",")))
RECORDS_READ_MAX = 200_000
# The first changes, logins and the node's own events are records, too.
OTHER_RECORDS_MAX = 1000
CUT_SHORT = "This answer looks back only to"
# The deadline leaves room for a machine that does 50 jobs a second.
pytestmark = [pytest.mark.bench, pytest.mark.timeout(900 + SIZES[-1] // 50)]


@pytest.fixture
def cluster():
    with disk_folder() as folder, Cluster(folder) as cluster:
        yield cluster


def ask(cluster, what, size, **question):
    """Asks five times, prints a row of the table, and returns the answer."""
    node, times = cluster.nodes[0], []
    wait_idle(node)
    resident = reset_peak(node)
    for _ in range(5):
        began = time.monotonic()
        answer = cluster.output("what_happened", question)
        times.append(time.monotonic() - began)
    spread = f"{statistics.median(times) * 1000:,.0f} ms | {max(times) * 1000:,.0f} ms"
    memory = f"{resident:.0f} MB | {peak_mb(node) - resident:.1f} MB"
    print(f"| {what} | {size:,} | {spread} | {memory} |", flush=True)
    return answer


def changes_in(answer):
    return [row["job"] for row in answer["rows"] if row["kind"] == "change"]


def test_an_early_hour_is_found_behind_many_later_jobs(cluster):
    cluster.client.login()
    since = now()
    early = [cluster.client.config_set(f"app/early/k{at}", at).job_id for at in range(100)]
    # The pauses keep both sides apart from the noted time, however the node rounds it.
    time.sleep(1)
    until = now()
    time.sleep(1)

    print("\n| what_happened | later jobs | median | longest | resident | peak above that |")
    print("|---|---|---|---|---|---|")
    for made, size in zip([0, *SIZES], SIZES, strict=False):
        make_changes(cluster, range(made, size))

        hour = ask(cluster, "the early hour", size, until=until)
        assert changes_in(hour) == early and hour["left_out"] == 0
        assert CUT_SHORT not in " ".join(hour["answers"])

        path = ask(cluster, "a path that was set once", size, about="app/early/k0")
        assert changes_in(path) == early[:1]
        assert CUT_SHORT not in " ".join(path["answers"])

        said = " ".join(ask(cluster, "everything", size, since=since)["answers"])
        if size >= RECORDS_READ_MAX:
            assert CUT_SHORT in said
        elif size < RECORDS_READ_MAX - OTHER_RECORDS_MAX:
            assert CUT_SHORT not in said and f"{size + len(early)} changes" in said
