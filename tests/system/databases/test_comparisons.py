"""Benchmarks beside other ways to run PostgreSQL: failover time, and throughput.

The first needs Patroni, etcd and tini. On Debian:

    apt install etcd-server python3-venv tini
    /usr/bin/python3 -m venv /opt/patroni
    /opt/patroni/bin/pip install 'patroni[etcd3,psycopg2-binary]'
    TIEBEAM_PATRONI=/opt/patroni/bin/patroni \\
        tests/system/run databases/test_comparisons.py -m bench -n 0 -s

Under root both run as the user `postgres`, who must be able to read them and Patroni's Python.

TIEBEAM_PATRONI and TIEBEAM_ETCD name the programs, which are otherwise taken from PATH.
TIEBEAM_KILLS is the number of kills for each system and fault, 30 by default.
TIEBEAM_PGBENCH_PAIRS and TIEBEAM_PGBENCH_SECONDS are the number of pairs of pgbench runs and the
length of one run, 20 and 3 by default.
"""

import contextlib
import itertools
import os
import re
import signal
import statistics
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, as_completed
from typing import NamedTuple

import psycopg
import pytest

from lab import patroni
from lab.cluster import PASSWORD, PATIENCE, QUICK_ELECTIONS, wait_for
from lab.databases import Writers, open_site, postgres_programs, send, shared_folder
from lab.neighbour import printed_by
from lab.replication import open_replication
from lab.seeds import dice

VICTIMS = ["PostgreSQL", "node"]
# The timers, and the number of clusters that share the kills. More would saturate two cores.
PATRONI_SETUPS = {
    "Patroni, default timers": ({}, 2),
    "Patroni, shortest timers": (patroni.SHORTEST_TIMERS, 1),
}
PGBENCH_CLIENTS = 4
PGBENCH_SCALE = 10


class Contender(NamedTuple):
    system: str
    database: object
    site: object
    victims: list
    loop_seconds: int


class Outage(NamedTuple):
    system: str
    victim: str
    seconds: float
    acknowledged: int
    lost: int


class Backoff:
    """A database whose clients pause after a failed login, for 2 % of the outage so far.

    Logins at the standbys would otherwise take a core during each long outage.
    """

    def __init__(self, database):
        self._database = database
        self._first_failure = None

    def __getattr__(self, name):
        return getattr(self._database, name)

    def connect(self, node, **options):
        try:
            return self._database.connect(node, **options)
        except psycopg.OperationalError:
            self._first_failure = self._first_failure or time.monotonic()
            time.sleep(0.02 * (time.monotonic() - self._first_failure))
            raise


def measure_outage(contender, victim):
    system, database, site, _, loop_seconds = contender
    # Kills must not lock to the phase of Patroni's loop.
    time.sleep(dice().uniform(0, loop_seconds))
    primary = database.wait_complete()[0]
    # Writers run only around the kill, so that the clusters leave each other the CPU.
    with Writers(Backoff(database)) as writers:
        time.sleep(1)
        clock = time.strftime("%T", time.gmtime())
        if victim == "node":
            site.kill_node(primary)
        else:
            assert send(database.processes(primary), signal.SIGKILL)
        writers.wait_for_commit()
    site.start_nodes()
    ends = sorted(ended for _, ended in writers.times)
    seconds = max(later - earlier for earlier, later in itertools.pairwise(ends))
    print(f"{clock} {system}: {victim} {primary.name} killed, {seconds:.2f} s", flush=True)
    database.wait_complete()
    return Outage(system, victim, seconds, len(writers.acknowledged), len(writers.lost()))


def measure_concurrently(contenders):
    stop = threading.Event()

    def measure(contender):
        # In strict turns two nodes swap roles, and Tiebeam's master would never die with its node.
        victims = dice().sample(contender.victims, len(contender.victims))
        return [measure_outage(contender, victim) for victim in victims if not stop.is_set()]

    with ThreadPoolExecutor(len(contenders)) as pool:
        try:
            runs = [pool.submit(measure, contender) for contender in contenders]
            return [outage for run in as_completed(runs) for outage in run.result()]
        finally:
            stop.set()


def print_outages(outages):
    print("\n| killed | system | kills | median | longest | commits acknowledged | lost |")
    print("|---|---|---|---|---|---|---|")
    for victim, system in itertools.product(VICTIMS, ["Tiebeam", *PATRONI_SETUPS]):
        own = [one for one in outages if (one.victim, one.system) == (victim, system)]
        seconds = [one.seconds for one in own]
        cells = [f"the primary's {victim}", system, len(own)]
        cells += [f"{statistics.median(seconds):.1f} s", f"{max(seconds):.1f} s"]
        cells += [sum(one.acknowledged for one in own), sum(one.lost for one in own)]
        print("|", " | ".join(map(str, cells)), "|")


def use_quick_elections(site, _):
    for node in site.nodes:
        node.settings |= QUICK_ELECTIONS


def postgres_version():
    return printed_by(postgres_programs() / "postgres", "--version").strip()


@pytest.mark.bench
@pytest.mark.timeout(3600)
def test_failover_beside_patroni():
    """Prints the longest time between two acknowledged commits around each kill.

    With its default timers, Patroni restarts a crashed PostgreSQL on the same node.
    A killed node may also be Tiebeam's master or etcd's leader.
    """
    print("", postgres_version(), *patroni.versions(), sep="\n")
    kills = int(os.environ.get("TIEBEAM_KILLS", "30"))
    default_loop = patroni.DEFAULT_LOOP_SECONDS
    with contextlib.ExitStack() as stack:
        contenders = []
        for system, (timers, count) in PATRONI_SETUPS.items():
            for at in range(count):
                cluster = stack.enter_context(patroni.open_patroni(timers))
                victims = VICTIMS * len(range(at, kills, count))
                loop_seconds = timers.get("loop_wait", default_loop)
                contenders.append(Contender(system, cluster, cluster, victims, loop_seconds))
        for contender in contenders:
            contender.database.create_table()
        # The daemons' data is in memory, as etcd's is.
        folder = stack.enter_context(shared_folder(in_memory=True))
        site = stack.enter_context(open_site(folder, prepare=use_quick_elections))
        contenders.append(Contender("Tiebeam", site.create(), site, VICTIMS * kills, default_loop))
        outages = measure_concurrently(contenders)
    print_outages(outages)
    assert not any(outage.lost for outage in outages if outage.system == "Tiebeam")


def pgbench(uri, *arguments, seconds=0):
    argv = [postgres_programs() / "pgbench", *arguments, uri]
    environment = {"PGPASSWORD": PASSWORD}
    return printed_by(*argv, env=environment, timeout=PATIENCE + seconds)


def transactions_per_second(uri, seconds):
    options = ["--no-vacuum", f"--client={PGBENCH_CLIENTS}", f"--time={seconds}"]
    return float(re.search(r"^tps = (\S+)", pgbench(uri, *options, seconds=seconds), re.M)[1])


def pause(find_processes):
    """Stops processes, and those that they start meanwhile. Returns their ids."""
    stopped = set()

    def are_all_stopped():
        new = send(set(find_processes()) - stopped, signal.SIGSTOP)
        stopped.update(new)
        return not new

    wait_for("all processes stop", are_all_stopped, pause=0)
    return stopped


class Side(NamedTuple):
    uri: str
    processes: Callable
    wait_complete: Callable


def measure_pairs(ours, theirs, pairs, seconds):
    """The rates of both sides in the order ABBA. The side that is not measured is stopped."""
    rates = {ours: [], theirs: []}
    turns = itertools.islice(itertools.cycle([ours, theirs, theirs, ours]), 2 * pairs)
    for side, runs in itertools.groupby(turns):
        stopped = pause((theirs if side is ours else ours).processes)
        try:
            # The first run after a pause pays for reconnections and overdue timers.
            side.wait_complete()
            transactions_per_second(side.uri, 3)
            side.wait_complete()
            rates[side] += [transactions_per_second(side.uri, seconds) for _ in runs]
        finally:
            send(stopped, signal.SIGCONT)
    return rates[ours], rates[theirs]


def print_rates(our_rates, their_rates):
    ratios = [ours / theirs for ours, theirs in zip(our_rates, their_rates, strict=True)]
    print(f"\n| {len(ratios)} pairs | lowest | quartile 1 | median | quartile 3 | highest |")
    print("|---|---|---|---|---|---|")
    rows = [("Tiebeam, tps", our_rates, 0), ("by hand, tps", their_rates, 0), ("ratio", ratios, 3)]
    for name, values, digits in rows:
        figures = [min(values), *statistics.quantiles(values, method="inclusive"), max(values)]
        print(f"| {name} |", " | ".join(f"{figure:.{digits}f}" for figure in figures), "|")


@pytest.mark.bench
@pytest.mark.timeout(1800)
def test_pgbench_beside_replication_by_hand(make_site):
    """Prints Tiebeam's throughput in pgbench's TPC-B, relative to PostgreSQL alone."""
    pairs = int(os.environ.get("TIEBEAM_PGBENCH_PAIRS", "20"))
    seconds = int(os.environ.get("TIEBEAM_PGBENCH_SECONDS", "3"))
    site = make_site(settings=QUICK_ELECTIONS)
    database = site.create(mem_size="1 GiB")
    names = ["shared_buffers", "effective_cache_size", "wal_keep_size"]
    parameters = {name: database.sql(f"show {name}")[0][0] for name in names}

    def tiebeam_processes():
        return [pid for node in site.nodes for pid in site.signal_node(node, 0)]

    with open_replication(parameters) as replication:
        ours = Side(database.uri, tiebeam_processes, database.wait_complete)
        theirs = Side(replication.uri, replication.processes, replication.wait_complete)
        for side in (ours, theirs):
            side.wait_complete()
            pgbench(side.uri, "--initialize", f"--scale={PGBENCH_SCALE}")
        events_before = len(database.events())
        our_rates, their_rates = measure_pairs(ours, theirs, pairs, seconds)
        database.wait_complete()
    print("", postgres_version(), f"{PGBENCH_CLIENTS} clients, scale {PGBENCH_SCALE}", sep="\n")
    print_rates(our_rates, their_rates)
    # An election would have changed what is measured.
    assert database.events()[events_before:] == []
