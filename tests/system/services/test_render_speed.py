"""Many processes of `tiebeam render --watch` on one cluster.

TIEBEAM_RENDERERS is their number, 200 by default.
"""

import contextlib
import os
import re
import signal
import statistics
import time
from pathlib import Path

import pytest
import tiebeam

from lab.cluster import PASSWORD, QUICK_ELECTIONS, wait_for
from lab.render import Server, mark_secret
from lab.watchers import Service, wait_for_watchers


@contextlib.contextmanager
def open_fleet(service, folder, count, *flags):
    """Yields the watcher of each server."""
    service.set("first")
    fleet = {}
    with contextlib.ExitStack() as stack:
        for number in range(count):
            (folder / str(number)).mkdir()
            server = Server(service, folder / str(number))
            server.write_template(reload=["true"])
            fleet[server] = stack.enter_context(server.watch(*flags))
            fleet[server].wait_for_log("changed:")
        yield fleet


def change(service, fleet, value):
    """Returns the times at which the files were renamed into place."""
    steps = next(iter(fleet.values())).log().count("changed:")
    service.set(value)
    for server, watcher in fleet.items():
        watcher.wait_for_log("changed:", steps + 1)
        assert server.text() == value
    return [server.file.stat().st_ctime for server in fleet]


def private_megabytes(watcher):
    sizes = Path(f"/proc/{watcher.process.pid}/smaps_rollup").read_text()
    return sum(map(int, re.findall(r"^Private_\w+: +(\d+)", sizes, re.M))) * 1024 / 1e6


@pytest.mark.long
def test_splay_spreads_the_reloads(make_cluster, tmp_path):
    service = Service(make_cluster())
    with open_fleet(service, tmp_path, 12, "--splay", "10s") as fleet:
        times = change(service, fleet, "second")
    # Twelve random times lie that close once in five million runs.
    assert max(times) - min(times) > 2


@pytest.mark.bench
@pytest.mark.timeout(1800)
def test_a_change_reaches_many_servers(make_cluster, tmp_path):
    count = int(os.environ.get("TIEBEAM_RENDERERS", "200"))
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    service = Service(cluster, reveal=True)
    with open_fleet(service, tmp_path, count) as fleet:
        for event in ("a change", "the master's death and a change", "a new secret"):
            if "secret" in event:
                mark_secret(cluster, service.path)
                change(service, fleet, "the first secret")
            seconds = []
            for number in range(5):
                wait_for_watchers(cluster, count)
                master, began = cluster.master(), time.time()
                if "death" in event:
                    master.kill9()
                times = change(service, fleet, f"{event} {number}")
                seconds.append(round(max(times) - began, 2))
                if not master.running:
                    master.start()
            print(f"seconds from {event} to all {count} files: {sorted(seconds)}")
        wait_for_watchers(cluster, count)
        cluster.master().pause()
        began = time.time()
        # The writer must not wait for the frozen node itself.
        login = {"user": "admin", "password": PASSWORD, "ca": cluster.ca_file}
        with tiebeam.Client(cluster.master().url, **login) as cluster.client:
            last = max(change(service, fleet, "frozen"))
        print(f"seconds from the master's freeze and a change: {last - began:.2f}")
        sizes = sorted(map(private_megabytes, fleet.values()))
        print(f"private memory: median {sizes[count // 2]:.1f} MB, at most {sizes[-1]:.1f} MB")


def cpu_ms(cluster):
    """Reads the daemons' CPU clocks, whose ids are those of `clock_getcpuclockid`."""
    return 1000 * sum(time.clock_gettime(~node.process.pid << 3 | 2) for node in cluster.nodes)


def reconfigure(fleet, **keys):
    for member in fleet.members:
        steps = member.watcher.log().count("unchanged:")
        member.configure(**keys)
        member.watcher.process.send_signal(signal.SIGHUP)
        member.watcher.wait_for_log("unchanged:", steps + 1)
    fleet.wait_until_current()
    time.sleep(2)


def time_a_change(fleet, value):
    """The seconds until the last file, and the nodes' CPU time until all have reported."""
    cluster = fleet.service.cluster
    began, cpu_before = time.time(), cpu_ms(cluster)
    fleet.service.set(value)
    for member in fleet.members:
        member.watcher.wait_until(value, lambda member=member: member.text() == value)
    time.sleep(2)
    cpu = cpu_ms(cluster) - cpu_before
    fleet.wait_until_current()
    return max(member.file.stat().st_ctime for member in fleet.members) - began, cpu


@pytest.mark.bench
@pytest.mark.timeout(1800)
def test_many_servers_take_turns(make_cluster, make_fleet):
    count = int(os.environ.get("TIEBEAM_RENDERERS", "200"))
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    fleet = make_fleet(Service(cluster), count)
    fleet.service.set("bad")
    wait_for("a failure", lambda: any(row["held_up_by"] for row in fleet.rows().values()))
    time.sleep(5)
    time_a_change(fleet, "good")
    bad, good = len(fleet.loaded("bad")), len(fleet.loaded("good"))
    print(f"of {count}: a bad value reached {bad}, a good one {good}")

    rounds = {"25%": [], "100%": []}
    for number in range(5):
        for batch, figures in rounds.items():
            reconfigure(fleet, reload=["true"], verify=["true"], batch=batch)
            figures.append(time_a_change(fleet, f"{batch} {number}"))
    medians = []
    for batch, figures in rounds.items():
        seconds, cpu = map(sorted, zip(*figures, strict=True))
        medians.append((statistics.median(seconds), statistics.median(cpu)))
        print(f"batch {batch}: seconds {[round(it, 2) for it in seconds]}")
        print(f"batch {batch}: the nodes' CPU ms {[round(it) for it in cpu]}")
    (seconds, cpu), (plain_seconds, plain_cpu) = medians
    print(f"median seconds: {seconds:.2f} with turns, {plain_seconds:.2f} without")
    print(f"median CPU ms: {cpu:.0f} with turns, {plain_cpu:.0f} without: {cpu / plain_cpu:.2f}")

    reconfigure(fleet, batch=1, work="sleep 0.02")
    fleet.journal.write_text("")
    began = time.monotonic()
    fleet.service.set("single")
    wait_for("a third", lambda: len(fleet.loaded("single")) > count / 3, 600)
    cluster.master().kill9()
    wait_for("all", lambda: len(fleet.loaded("single")) == count, 600)
    seconds, most = time.monotonic() - began, fleet.most_at_once()
    print(f"batch 1, with the master's death: {seconds:.1f} s, at most {most} at once")
    assert (bad, good, most) == (1, count, 1)
