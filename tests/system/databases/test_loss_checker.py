"""The loss checker: random faults on real processes under writers, and the time without writes.

TIEBEAM_SEEDS lists the seeds of the long run, "1 2 3 4" by default.
"""

import contextlib
import os
import random
import signal
import statistics
import time
from collections import Counter

import psycopg
import pytest

from lab.cluster import QUICK_ELECTIONS, wait_for
from lab.databases import Writers, send
from lab.long_queries import UNLIMITED_DELAY, LongQueries
from lab.seeds import SEED
from lab.small_disks import disks_of, leave_free

FAULTS = {
    "kill the node": lambda db, node: db.site.kill_node(node),
    "kill PostgreSQL": lambda db, node: send(db.processes(node), signal.SIGKILL),
    "kill the postmaster": lambda db, node: send(db.processes(node)[:1], signal.SIGKILL),
    "kill the daemon": lambda db, node: node.running and node.kill9(),
    "kill the agent": lambda db, node: send(db.processes(node, "agent"), signal.SIGKILL),
    "pause the node": lambda db, node: db.site.signal_node(node, signal.SIGSTOP),
    "pause PostgreSQL": lambda db, node: send(db.processes(node), signal.SIGSTOP),
    "pause the daemon": lambda db, node: node.running and node.pause(),
    "cut both ways": lambda db, node: db.site.network.isolate(node),
    "cut incoming": lambda db, node: db.site.network.isolate(node, outgoing=False),
    "cut outgoing": lambda db, node: db.site.network.isolate(node, incoming=False),
}

# These let commits skip the standbys until the agent has reverted them.
OVERRIDES = {
    "no standby names": "synchronous_standby_names = ''",
    "asynchronous commits": "synchronous_commit = off",
}
ON_PRIMARY = {
    "change the password": "alter role tiebeam password 'another'",
    "forbid logins": "alter role tiebeam nologin",
    "drop postgres": "drop database postgres with (force)",
    "end the senders": "select pg_terminate_backend(pid) from pg_stat_replication",
}
ON_STANDBY = {
    "promote": "select pg_promote(false)",
    "detach": "alter system set primary_conninfo = ''; select pg_reload_conf()",
    "delay replay": "alter system set recovery_min_apply_delay = '1h'; select pg_reload_conf()",
    "pause replay": "select pg_wal_replay_pause()",
}


class Administrator:
    """Acts as a superuser, and notes the time from each override to its repair."""

    def __init__(self, database, dice):
        self.database = database
        self.dice = dice
        self.windows = []

    def act(self):
        primary, *standbys = self.database.wait_complete()
        name = self.dice.choice([*OVERRIDES, *OVERRIDES, *ON_PRIMARY, *ON_STANDBY, "promote"])
        if name in OVERRIDES:
            self.override(primary, OVERRIDES[name])
        elif name in ON_PRIMARY:
            self.database.superuser(ON_PRIMARY[name], primary)
        else:
            self.database.superuser(ON_STANDBY[name], self.dice.choice(standbys))
        return name

    def override(self, primary, setting):
        def repairs():
            lines = self.database.agent_log(primary).splitlines()
            return [line for line in lines if "reverted ALTER SYSTEM of synchronous" in line]

        name = setting.split()[0]
        known = len(repairs())
        change = f"select extract(epoch from now()); alter system set {setting};"
        with self.database.connect(primary) as session:
            began = self.database.superuser(f"{change} select pg_reload_conf()", primary)
            wait_for("the repair", lambda: repairs()[known:], pause=0.01)
            show = f"show {name}"
            wait_for("a reload", lambda: session.execute(show).fetchone()[0] not in ("", "off"))
        # Commits wait again only once the checkpointer has reloaded, too.
        self.database.superuser("checkpoint", primary)
        ended = time.monotonic()
        self.windows.append((float(began.split()[0]) + ended - time.time(), ended))

    def exposed(self, writers):
        """The acknowledged numbers whose commit overlaps the time of an override."""
        return {
            number
            for number, (began, ended) in writers.times_by_number.items()
            if any(began <= until and since <= ended for since, until in self.windows)
        }


def heal(site):
    site.network.heal()
    for node in site.nodes:
        site.signal_node(node, signal.SIGCONT)
        node.paused = False
    site.start_nodes()


def check_losses(site, seed, count):
    print(f"seed {seed}")
    dice = random.Random(seed)
    database = site.create(params=UNLIMITED_DELAY)
    administrator = Administrator(database, dice)
    done, actions = Counter(), Counter()

    def inject(node):
        name = dice.choice(list(FAULTS))
        print(f"{time.strftime('%T', time.gmtime())} {name}: {node.name}")
        FAULTS[name](database, node)
        done[name] += 1

    with (
        Writers(database, pinned=site.nodes) as writers,
        LongQueries(database, site.nodes) as queries,
    ):
        while done.total() + actions.total() < count:
            primary = database.primary()
            if 2 * actions.total() <= done.total():
                actions[name := administrator.act()] += 1
                print(f"{time.strftime('%T', time.gmtime())} {name}")
                time.sleep(dice.choice([0, 0.3, 2]))
            inject(primary if dice.random() < 0.75 else dice.choice(site.nodes))
            if dice.random() < 0.35:
                # An election begins at once after a crash, and after 3 s of silence otherwise.
                time.sleep(dice.choice([0, 1, 3]) + dice.uniform(0.05, 0.5))
                inject(dice.choice(site.nodes))
            time.sleep(dice.uniform(0.5, 7))
            heal(site)
            writers.wait_for_commit()
            if dice.random() < 0.7:
                database.wait_complete()
        database.wait_complete()
    lost, exposed = writers.lost(), administrator.exposed(writers)
    timeline = database.instance(database.primary())["timeline"]
    windows = [round(until - since, 3) for since, until in administrator.windows]
    print(f"seed {seed}: {done.total()} faults, {timeline - 2} elections, {dict(done)}")
    print(f"seed {seed}: {actions.total()} actions of a superuser, {dict(actions)}")
    print(f"seed {seed}: {queries.started} long queries; seconds until a repair: {windows}")
    print(
        f"seed {seed}: {len(writers.acknowledged)} commits acknowledged, {len(lost)} lost; "
        f"{len(exposed)} before a repair, {len(lost & exposed)} of those lost"
    )
    assert not lost - exposed


def test_no_acknowledged_commit_is_lost_in_a_few_faults(make_site):
    check_losses(make_site(settings=QUICK_ELECTIONS, cuts=True), SEED, count=5)


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("seed", os.environ.get("TIEBEAM_SEEDS", "1 2 3 4").split())
def test_no_acknowledged_commit_is_lost_in_25_faults(make_site, seed):
    check_losses(make_site(settings=QUICK_ELECTIONS, cuts=True), int(seed), count=25)


@pytest.mark.long
def test_the_checker_finds_a_loss_with_redundancy_1_and_force(make_site):
    site = make_site(cuts=True)
    database = site.create(redundancy=1)
    old = database.primary()
    with Writers(database) as writers:
        site.network.isolate(old)
        writers.wait_for_commit()
        site.kill_node(old)
        database.wait("the outage is known", lambda info: f"{old.name} is offline" in info["info"])
        assert database.exec("db_failover").name == "DECLINED"
        database.exec("db_failover", force=True).check()
        heal(site)
        writers.wait_for_commit()
    lost = writers.lost()
    print(f"{len(writers.acknowledged)} commits acknowledged, {len(lost)} lost")
    assert lost


@pytest.mark.long
def test_no_commit_is_lost_with_a_full_standby_ended_writers_and_a_failover(make_site):
    site = make_site(prepare=disks_of(2048))
    database = site.create(nodes=site.nodes[:2], strict=True)
    old, new = database.wait_complete()

    def fill_standby():
        leave_free(site.disk(new), 0)
        database.switch_wal(node=old)
        return not database.titled(new, "walreceiver")

    with Writers(database, pinned=[old, new]) as writers:
        wait_for("some commits", lambda: len(writers.acknowledged) > 500)
        with contextlib.closing(database.connect()) as session:
            session.execute("begin; insert into numbers values (1)")
            wait_for("the standby takes no WAL", fill_standby, pause=1)
            # This is more than the standby can make room for.
            database.switch_wal(10, old)
            wait_for("commits wait for it", lambda: database.titled(old, "waiting for"))

            def fill_primary():
                # An idle transaction would be spared.
                with contextlib.suppress(psycopg.OperationalError):
                    session.execute("select 1")
                    leave_free(site.disk(old), 64)
                    session.execute("select pg_sleep(1)")
                return session.closed

            wait_for("the busy transaction is ended", fill_primary)
            with pytest.raises(psycopg.OperationalError):
                session.execute("commit")
        database.wait_for_repair("ended the sessions that were writing")
        visible = database.numbers(old)
        site.kill_node(old)
        for node in (old, new):
            leave_free(site.disk(node), 1024)
        database.wait("the standby wins", lambda info: info["primary"] == new.name)
        site.start_nodes()
        writers.wait_for_commit()
    lost = writers.lost()
    print(f"{len(writers.acknowledged)} commits acknowledged, {len(lost)} lost")
    assert not lost
    # A cancelled commit would have been visible, although no standby had it.
    assert visible <= database.numbers()


def own_memory_bytes(pid):
    """The pages that no other process shares."""
    with open(f"/proc/{pid}/smaps_rollup") as lines:
        return sum(int(line.split()[1]) << 10 for line in lines if line.startswith("Private_"))


def test_an_agent_with_its_psql_needs_under_10_mb(make_site):
    site = make_site()
    database = site.create()
    database.exec("db_failover").check()
    for node in database.wait_complete():
        [agent] = database.processes(node, "agent")
        with open(f"/proc/{agent}/task/{agent}/children") as listing:
            helpers = set(map(int, listing.read().split())) - {database.postmaster(node)}
        sizes = [own_memory_bytes(pid) for pid in (agent, *helpers)]
        print(f"{node.name}: agent and psql have {[round(size / 1e6, 1) for size in sizes]} MB")
        assert sum(sizes) < 10e6


@pytest.mark.bench
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("victim", ["PostgreSQL", "node", "node and master", "node under queries"])
def test_time_without_writes(make_site, victim):
    """A benchmark: it prints the time from each of 30 kills to the next acknowledged commit."""
    site = make_site(settings=QUICK_ELECTIONS)
    database = site.create(params=UNLIMITED_DELAY)
    gaps = []
    queries = LongQueries(database, site.nodes) if "queries" in victim else None
    with Writers(database) as writers, queries or contextlib.nullcontext():
        for _ in range(30):
            primary, *standbys = database.wait_complete()
            master = primary if victim == "node and master" else standbys[0]
            if site.cluster.master() is not master:
                change = {"nids": [master.id]}
                wait_for("a new master", lambda c=change: site.cluster.exec("master_change", c).ok)
                database.wait_complete()
            time.sleep(1)
            for standby in standbys if queries else ():
                queries.wait_until_blocked(standby)
            pids = database.processes(primary)
            killed = time.monotonic()
            site.kill_node(primary) if "node" in victim else send(pids, signal.SIGKILL)
            gaps.append(writers.wait_for_commit() - killed)
            site.start_nodes()
    median, longest = statistics.median(gaps), max(gaps)
    print(f"{victim} killed: median {median:.2f} s, longest {longest:.2f} s of {len(gaps)}")
    assert not writers.lost()
