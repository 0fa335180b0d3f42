"""Many clients change one path."""

import itertools
import math
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime

import pytest
from tiebeam import JobResult

from lab.cluster import PATIENCE, QUICK_ELECTIONS, wait_for
from lab.team import issue_permits
from lab.watchers import metrics
from limits.load import BATCH, Rpc
from values.path_log import ABSENT, check_log

CLIENTS = 16
# Most are plain, so that runs of plain changes meet each of the other kinds.
KINDS = ["number", "string"] * 5 + ["same", "same", "expect", "map", "delete", "start"]
_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = make_module_cluster(3, settings=QUICK_ELECTIONS)
    issue_permits(cluster)
    return cluster


def test_a_change_takes_one_entry(make_cluster):
    cluster, each = make_cluster(), 15

    def write(number, client):
        return [client.config_set("app/shared", [number, step]).revision for step in range(each)]

    def entries():
        return metrics(cluster, cluster.nodes[0])["applied_index"]

    clients, before = [cluster.connect() for _ in range(CLIENTS)], entries()
    with ThreadPoolExecutor(CLIENTS) as pool:
        revisions = set().union(*pool.map(write, range(CLIENTS), clients))
    used = entries() - before
    print(f"{len(revisions)} changes took {used:.0f} entries")
    assert len(revisions) == CLIENTS * each
    # On a slow machine, each change is archived by an entry of its own. A queued job takes four.
    assert used <= 2.1 * len(revisions)


# Each step costs a round of calls from every client, because all but one meet a conflict.
@pytest.mark.parametrize(
    ("kills", "clients"), [(1, 4), pytest.param(20, CLIENTS, marks=pytest.mark.long)]
)
def test_a_counter_loses_no_step_when_masters_die(cluster, kills, clients):
    path, steps, conflicts, stop = f"app/counter{kills}", [], [], threading.Event()
    cluster.client.config_set(path, 0)

    def count(client):
        while not stop.is_set():
            [last] = client.exec("config_log", {"path": path, "limit": 1}, volatile=True).output
            value = client.config_get(path, volatile=True) + 1
            result = client.config_set(
                path, value, expect_revision=last["revision"], check=False, timeout=PATIENCE
            )
            assert result.name in ("OK", "CONFLICT"), result
            (steps if result.ok else conflicts).append((result.revision, value))

    def wait_for_steps():
        goal = len(steps) + 10
        wait_for("more steps", lambda: len(steps) >= goal or any(one.done() for one in counters))

    with ThreadPoolExecutor(clients) as pool:
        counters = [pool.submit(count, cluster.connect()) for _ in range(clients)]
        try:
            wait_for_steps()
            for _ in range(kills):
                master = cluster.master()
                master.kill9()
                wait_for_steps()
                master.start()
        finally:
            stop.set()
        for counter in counters:
            counter.result(PATIENCE)
    total = cluster.client.config_get(path)
    print(f"{kills} kills, {len(steps)} steps, {len(conflicts)} conflicts, counter at {total}")
    assert [value for _, value in sorted(steps)] == list(range(1, total + 1))


@dataclass
class Write:
    job: str
    params: dict
    began: float
    ended: float = math.inf
    answer: JobResult | None = None

    def end(self, answer):
        self.ended, self.answer = time.monotonic(), answer
        return self


def new_write(kind, path, client):
    number, params = next(_numbers), {"path": path}
    if kind == "delete":
        return Write("config_delete", params, time.monotonic())
    if kind == "expect":
        params["expect_revision"] = client.values([path])["paths"][path]["revision"]
    value = {"string": f"v{number}", "same": "same", "map": {"key": number}}.get(kind, number)
    return Write("config_set", params | {"value": value}, time.monotonic())


def run_write(kind, path, client):
    write = new_write(kind, path, client)
    if kind != "start":
        return write.end(client.exec(write.job, write.params, check=False, timeout=PATIENCE))
    job = client.start(write.job, write.params)
    assert client.wait(job, PATIENCE)
    return write.end(client.result(job))


def run_batch(cluster, path, kinds):
    """These reach the master closer together than the calls of Python's threads can."""
    rpc = Rpc(cluster)
    rpc.url = cluster.master().url
    writes = [new_write(kind, path, cluster.client) for kind in kinds]
    with rpc.connect() as connection:
        calls = [(write.job, {"params": write.params}) for write in writes]
        replies = rpc.batch("job_exec", calls, connection)
    answers = [JobResult.from_wire(reply.get("result", reply)) for reply in replies]
    return list(map(Write.end, writes, answers))


def check_writes(cluster, path, writes):
    values = check_log(cluster, path, [write.answer for write in writes])
    made = {write.answer.revision: write for write in writes if write.answer.revision}
    assert sorted(made) == list(values), "the log has a change that nobody was told of"
    pairs = list(itertools.pairwise(values))
    # A value came after its call began, and went before the next one's was answered.
    until = {earlier: made[later].ended for earlier, later in pairs}
    for earlier, later in pairs:
        expected = 0 if values[earlier] == ABSENT else earlier
        assert made[later].params.get("expect_revision", expected) == expected, made[later]
    began = itertools.accumulate((made[revision].began for revision in values), max)
    for revision, latest in zip(values, began, strict=True):
        assert latest < made[revision].ended, f"{revision} follows a change that was called later"
    for write in writes:
        answer, value = write.answer, write.params.get("value", ABSENT)
        if answer.revision:
            assert answer.ok and values[answer.revision] == value, write
        elif "expect_revision" in write.params:
            assert answer.name == "CONFLICT", write
        else:
            assert not answer.output and (answer.ok or value == ABSENT), write
            assert any(
                made[revision].began < write.ended and write.began < until.get(revision, math.inf)
                for revision in values
                if values[revision] == value
            ), f"{write} has changed nothing, but the path had another value"
    earlier, last = pairs[-1]
    assert cluster.client.config_get(path) == values[last]
    cluster.output("config_undo", revision=last)
    assert cluster.client.config_get(path, default=ABSENT) == values[earlier]
    print(f"{len(writes)} calls made {len(values)} revisions")


def test_the_changes_of_a_batch_have_their_true_old_values(cluster):
    path = "app/batch"
    writes = [run_write("number", path, cluster.client)]
    writes += run_batch(cluster, path, itertools.islice(itertools.cycle(KINDS), BATCH))
    writes += run_batch(cluster, path, ["number", "same", "same", "string"] * 5)
    check_writes(cluster, path, writes)


@pytest.mark.parametrize("kills", [1, pytest.param(10, marks=pytest.mark.long)])
def test_changes_have_their_true_old_values_when_masters_die(cluster, kills):
    path, each = f"app/mixed{kills}", 9
    clients = [cluster.connect() for _ in KINDS]
    writes = [run_write("number", path, cluster.client)]

    def repeat(kind, client):
        for _ in range(each):
            writes.append(run_write(kind, path, client))

    for _ in range(kills):
        master, goal = cluster.master(), len(writes) + each * len(KINDS) // 3
        with ThreadPoolExecutor(len(KINDS)) as pool:
            ends = pool.map(repeat, KINDS, clients, timeout=3 * PATIENCE)
            wait_for("a third of the calls", lambda goal=goal: len(writes) >= goal, pause=0.002)
            master.kill9()
            list(ends)
        master.start()
    # So the undo meets a plain change that had others just before it.
    writes += run_batch(cluster, path, ["number"] * CLIENTS)
    check_writes(cluster, path, writes)


@pytest.mark.parametrize("user", ["admin", "bob"])
def test_overwrites_are_planned_while_an_earlier_one_awaits_its_majority(cluster, user):
    cluster.client.config_set("app/web/port", 0)
    clients = [cluster.connect(user) for _ in range(4)]

    def count_planned_early():
        # On a busy machine, the pause of an earlier attempt may have caused an election.
        master = cluster.master()
        followers = [node for node in cluster.nodes if node is not master]
        for client in clients:
            client.config_get("app/web/port")
        with ThreadPoolExecutor(len(clients)) as pool:
            for node in followers:
                node.pause()
            calls = [pool.submit(it.config_set, "app/web/port", next(_numbers)) for it in clients]
            time.sleep(0.3)
            resumed = datetime.now(UTC)
            for node in followers:
                node.resume()
            stages = [cluster.client.info(call.result().job_id)["stages"] for call in calls]
        return sum(datetime.fromisoformat(it["finished"]) < resumed for it in stages)

    wait_for("overwrites that share a round", lambda: count_planned_early() == len(clients))
