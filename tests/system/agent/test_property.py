"""Random reads, watches, writes, elections, outages and restarts of the agent."""

import collections
import itertools

import pytest

from agent.local import turn_on
from lab.cluster import wait_for
from lab.records import wait_for_record
from lab.seeds import dice

KEYS = ["shop/a", "shop/b", "shop/c"]


class World:
    def __init__(self, cluster, agent):
        self.cluster, self.agent, self.dice = cluster, agent.start(), dice()
        self.numbers, self.met = itertools.count(1), collections.Counter()
        # The values that each key may have, and the last answer that the agent has passed on.
        self.possible, self.passed = {key: {None} for key in KEYS}, {}
        self.written = {}

    @property
    def is_up(self):
        return sum(node.running for node in self.cluster.nodes) >= 2

    def check(self, key, answer):
        is_fresh = answer.headers["X-Consul-KnownLeader"] == "true"
        self.met[
            self.is_up, "fresh" if is_fresh else "500" if answer.status == 500 else "cached"
        ] += 1
        if self.is_up:
            value = dict(answer.pairs()).get(key)
            assert is_fresh and value in self.possible[key], answer
            self.possible[key], self.passed[key] = {value}, answer
        elif known := self.passed.get(key):
            assert not is_fresh and (answer.text, answer.index) == (known.text, known.index)
        else:
            assert answer.status == 500, answer

    def read(self):
        key = self.dice.choice(KEYS)
        self.check(key, self.agent.get(key))

    def write(self, key=None):
        key, value = key or self.dice.choice(KEYS), str(next(self.numbers))
        status = self.written[value] = self.agent.call("PUT", f"{key}?reason={value}", value).status
        assert status == (200 if self.is_up else 500)
        self.possible[key] = {value} if self.is_up else self.possible[key] | {value}

    def watch(self):
        if not self.passed:
            return
        key = self.dice.choice(list(self.passed))
        wait = "50s" if self.is_up else "200ms"
        if self.is_up:
            self.check(key, self.agent.get(key))
        watch = self.agent.send("GET", f"{key}?index={self.passed[key].index}&wait={wait}")
        if self.is_up:
            if all(node.running for node in self.cluster.nodes) and self.dice.random() < 0.5:
                self.cluster.master().kill9()
                self.settle()
            value = str(next(self.numbers))
            self.cluster.client.config_set(f"app/{key}", value)
            self.possible[key] = {value}
        self.check(key, watch.answer())

    def settle(self):
        """Waits until each running node knows the master, and the agent knows that."""
        self.cluster.master()
        for node in self.cluster.nodes:
            if node.running:
                node.wait_ready()
        wait_for("the agent", lambda: self.agent.get("shop/port?consistent").status == 200)

    def fail_or_recover(self):
        if self.is_up and self.dice.random() < 0.7:
            running = [node for node in self.cluster.nodes if node.running]
            for node in self.dice.sample(running, len(running) - self.dice.randrange(2)):
                node.kill9()
        else:
            turn_on(self.cluster)
            self.settle()

    def restart_agent(self):
        self.agent.start()


WEIGHTS = {World.read: 10, World.write: 4, World.watch: 4, World.restart_agent: 1}


@pytest.mark.timeout(900)
@pytest.mark.parametrize("cluster", [3], indirect=True)
@pytest.mark.parametrize("steps", [48, pytest.param(300, marks=pytest.mark.long)])
def test_a_caller_gets_a_nodes_answer_or_the_newest_one_that_was_passed_on(cluster, agent, steps):
    world = World(cluster, agent)
    for step in range(1, steps + 1):
        [action] = world.dice.choices(list(WEIGHTS), list(WEIGHTS.values()))
        action(world)
        if step % 8 == 0:
            world.fail_or_recover()
    turn_on(cluster)
    wait_for_record(cluster, cluster.client.config_set("app/last", 1).job_id)
    runs = collections.Counter(it.get("reason") for it in cluster.client.history(name="config_set"))
    for value, status in world.written.items():
        assert runs[value] in ({1} if status == 200 else {0, 1}), value
    print(world.met)
    assert steps < 300 or {(True, "fresh"), (False, "cached")} <= set(world.met)
