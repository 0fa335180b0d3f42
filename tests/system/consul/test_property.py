"""Random calls agree with a sorted map, beside native changes, undos, elections and restores."""

import collections
import json
from urllib.parse import quote

import pytest

from consul.agents import administrator
from lab.cluster import wait_for
from lab.restore import back_up
from lab.seeds import dice
from values.vault import revision

pytestmark = pytest.mark.long
STEPS = 400
# The tree orders these names otherwise than the bytes of whole keys do.
NAMES = ["a", "a-", "ab", "~é"]
TEXTS = ["", "x", "y", "7", "07", "true"]
QUERIES = [("a", ""), ("a/a", ""), ("ab/a-/a", ""), ("", "recurse"), ("a", "recurse")]
QUERIES += [("a/", "recurse"), ("ab/a", "recurse"), ("a-/", "keys"), ("", "keys&separator=/")]


def random_key():
    return "/".join(dice().choices(NAMES, k=dice().choice([1, 2, 2, 2, 3])))


def random_prefix():
    key = random_key() + "/"
    return key[: dice().randint(1, len(key))]


def text_of(value):
    return value if isinstance(value, str) else json.dumps(value)


def content(answer, switches):
    if "keys" not in switches:
        return answer.pairs()
    return [] if answer.status == 404 else answer.json()


class Watcher:
    """Always has a blocking query under way, as a client's loop does."""

    def __init__(self, agent, key, switches):
        self.key, self.switches, self.call = key, switches, None
        self.target = f"{quote(key)}?{switches}"
        self._take(agent.get(self.target))
        self.connect(agent)

    def _take(self, answer):
        self.seen, self.index = content(answer, self.switches), answer.index

    def connect(self, agent):
        self.close()
        self.agent, self.call = (
            agent,
            agent.send("GET", f"{self.target}&index={self.index}&wait=5m"),
        )

    def follow(self, expected):
        """A missed wake-up exceeds the call's patience."""
        while self.seen != expected:
            seen, index = self.seen, self.index
            self._take(self.call.answer())
            assert self.index > index or (self.index, self.seen) == (index, seen), self.target
            assert self.seen in (seen, expected), self.target
            self.connect(self.agent)

    def close(self):
        if self.call:
            self.call.http.close()


class Run:
    def __init__(self, cluster, tiebeamd):
        self.cluster, self.tiebeamd = cluster, tiebeamd
        self.model, self.changes, self.counts = {}, [], collections.Counter()
        self.token = administrator(cluster, cluster.nodes[0])
        self.watchers = [Watcher(self.agent(), *query) for query in QUERIES]
        self.last_reads = {}
        self.backup = None

    def agent(self):
        return self.token.at(dice().choice(self.cluster.nodes))

    def expected(self, key, switches):
        keys = sorted((it for it in self.model if it.startswith(key)), key=str.encode)
        if "separator" in switches:
            keys = [key + "".join(it[len(key) :].partition("/")[:2]) for it in keys]
        if "keys" in switches:
            return list(dict.fromkeys(keys))
        return [(it, text_of(self.model[it]) or None) for it in keys if switches or it == key]

    def some_key(self):
        is_old = self.model and dice().random() < 0.5
        return dice().choice(sorted(self.model)) if is_old else random_key()

    def condition(self, key):
        """A query, and whether it holds."""
        index = self.agent().get(quote(key)).index if key in self.model else 0
        cas = dice().choice([None, None, index, index, 0, index + 1])
        return ("", True) if cas is None else (f"?cas={cas}", cas == index)

    def put(self):
        key, text = self.some_key(), dice().choice(TEXTS)
        query, holds = self.condition(key)
        is_number = isinstance(self.model.get(key), int)
        clashes = any(it.startswith(f"{key}/") or key.startswith(f"{it}/") for it in self.model)
        is_wrong = clashes or (is_number and text != "7")
        answer = self.agent().call("PUT", quote(key) + query, text)
        if is_wrong and answer.status == 400:
            return "refused"
        assert answer.json() is holds and not (holds and is_wrong), (key, query, text)
        if holds:
            self.model[key] = int(text) if is_number else text
        return holds

    def delete(self):
        query, holds = self.condition(key := self.some_key())
        holds = holds or key not in self.model
        assert self.agent().call("DELETE", quote(key) + query).json() is holds, (key, query)
        if holds:
            self.model.pop(key, None)
        return holds

    def delete_prefix(self):
        prefix = random_prefix()
        assert self.agent().call("DELETE", f"{quote(prefix)}?recurse").json() is True
        self.model = {key: it for key, it in self.model.items() if not key.startswith(prefix)}

    def put_folder(self):
        assert self.agent().call("PUT", f"{quote(random_key())}/").status in (200, 400)

    def set_natively(self):
        key, value = random_key(), dice().choice([1, 2, "z", {}, {"a": 3, "ab": "z"}])
        path = "app/" + key.replace("~", "~0")
        if not self.cluster.exec("config_set", path=path, value=value).ok:
            assert any(key.startswith(f"{it}/") for it in self.model), key
            return False
        kept = (it for it in self.model if it != key and not it.startswith(f"{key}/"))
        self.model = {it: self.model[it] for it in kept if not key.startswith(f"{it}/")}
        is_map = isinstance(value, dict)
        self.model |= (
            {f"{key}/{name}": it for name, it in value.items()} if is_map else {key: value}
        )
        return True

    def undo(self):
        if not self.changes:
            return None
        number, before, after = dice().choice(self.changes[-3:])
        if not self.cluster.exec("config_undo", revision=number).ok:
            return False
        self.model = {
            key: it for key, it in self.model.items() if key in before or key not in after
        }
        self.model |= {key: it for key, it in before.items() if after.get(key) != it}
        return True

    def elect(self):
        (dead := self.cluster.master()).kill9()
        self.cluster.master()
        dead.start()
        self._reconnect()

    def restore(self):
        """Makes a backup, or restores the last one."""
        if not self.backup:
            self.backup = back_up(self.cluster, self.tiebeamd), dict(self.model)
            return False
        (restore, self.model), self.backup = self.backup, None
        restore()
        (self.cluster.folder / "backup.tar").unlink()
        self.changes.clear()
        self.token = administrator(self.cluster, self.cluster.nodes[0])
        self._reconnect()
        return True

    def _reconnect(self):
        for agent in map(self.token.at, self.cluster.nodes):
            wait_for("an answer", lambda agent=agent: agent.get("a").status in (200, 404))
        for watcher in self.watchers:
            watcher.connect(self.agent())

    def step(self, act):
        before = dict(self.model)
        outcome = act()
        print(act.__name__, outcome, self.model)
        self.counts[act.__name__, outcome] += 1
        if self.model != before and act != self.restore:
            self.changes.append((revision(self.cluster), before, dict(self.model)))
        others = [(self.some_key(), ""), (random_prefix(), dice().choice(QUERIES[3:])[1])]
        for query in [("", "recurse"), *others]:
            answer = self.agent().get(f"{quote(query[0])}?{query[1]}")
            assert (seen := content(answer, query[1])) == self.expected(*query), query
            old, index = self.last_reads.get(query, (None, 0))
            assert seen == old or answer.index > index, query
            self.last_reads[query] = seen, answer.index
        for watcher in self.watchers:
            watcher.follow(self.expected(watcher.key, watcher.switches))


@pytest.mark.parametrize(("size", "fault"), [(3, "elect"), (1, "restore")])
def test_calls_agree_with_a_sorted_map(make_cluster, tiebeamd, size, fault):
    run = Run(make_cluster(size), tiebeamd)
    acts = {run.put: 10, run.delete: 3, run.delete_prefix: 1, run.put_folder: 1}
    acts |= {run.set_natively: 3, run.undo: 3}
    try:
        for number, act in enumerate(dice().choices(list(acts), list(acts.values()), k=STEPS)):
            run.step(act)
            if number % 80 == 40:
                run.step(getattr(run, fault))
    finally:
        for watcher in run.watchers:
            watcher.close()
    print(run.counts)
    both = {(act, outcome) for act in ("put", "delete", "undo") for outcome in (True, False)}
    assert both | {("put", "refused"), ("set_natively", True)} <= set(run.counts)
