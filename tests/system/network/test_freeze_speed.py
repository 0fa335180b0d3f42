"""How long clients with the product's timeouts pause when their master freezes.

TIEBEAM_FREEZES is the number of freezes, 10 by default.
"""

import collections
import os
import statistics
import time

import pytest

from lab.cluster import QUICK_ELECTIONS
from lab.watchers import wait_asleep
from network.calls import SHORT_KINDS, Calls, admin_token_file, route_to
from network.clients import outcomes
from network.nodes import COMMANDS
from network.short_calls import ShortCalls

pytestmark = pytest.mark.bench
FREEZES = int(os.environ.get("TIEBEAM_FREEZES", 10))


def test_the_pause_after_a_freeze_of_the_master(make_cluster, tmp_path):
    """Each freeze comes soon after the polls have begun, which is the worst time for them."""
    cluster = make_cluster(3, settings=COMMANDS | QUICK_ELECTIONS)
    token, pauses = admin_token_file(cluster), collections.defaultdict(list)
    for _ in range(FREEZES):
        master = cluster.master()
        followers = [node for node in cluster.nodes if node is not master]
        urls = [node.url for node in [master, *followers]]
        wait_asleep(cluster, 0)
        with (
            Calls(cluster, tmp_path, followers[0]) as calls,
            ShortCalls(cluster, tmp_path, token) as short_calls,
        ):
            calls.start({"direct": route_to(urls, cluster.ca_file, token)})
            assert cluster.master() is master
            master.pause()
            frozen_at = time.monotonic()
            begun = short_calls.begin()
            pauses["the next master's change"].append(calls.release(cluster.master()) - frozen_at)
            # Each short call of `tiebeam` is a new process, and so no connected client.
            keys = [key for key in calls.cells if key[1] == "Python" or key[0] not in SHORT_KINDS]
            calls.await_ends(keys)
            for key in keys:
                cell = calls.cells[key]
                is_ok = cell.call.done() and not cell.call.exception()
                pause_s = cell.ended_at - frozen_at if is_ok else float("inf")
                pauses[", ".join(key[:2])].append(pause_s)
            for name, end in outcomes(begun).items():
                pauses[name].append(end - frozen_at if isinstance(end, float) else float("inf"))
        master.resume()
        cluster.output("node_wait_ready", nids="all")
    print("\nSeconds from SIGSTOP to the right answer (inf: none came):")
    for name, seconds in pauses.items():
        each = " ".join(f"{one:4.1f}" for one in seconds)
        print(f"{name:27} median {statistics.median(seconds):4.1f}   each {each}")
    assert max(map(max, pauses.values())) < float("inf")
