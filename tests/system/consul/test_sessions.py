"""Sessions and lock keys, at a follower. In a row, `@` is the caller's own lock key."""

import base64
import contextlib
import json
import subprocess
import sys
import time
from pathlib import Path

import pytest

from consul.agents import Locker, Tenant, administrator, consul_program, follower, losses
from consul.test_routes import WAIT, check, refusal
from lab.cluster import PATIENCE, QUICK_ELECTIONS, program, wait_for
from lab.folders import files_with
from lab.neighbour import prepared, printed_by
from lab.watchers import wait_for_watchers
from values.vault import new_password, revision

long = pytest.mark.long
CREATE = "/v1/session/create"
SECOND = 10**9


@pytest.fixture
def shop(cluster):
    return Locker(cluster)


class Contender:
    """A program whose command begins when it has the lock, and lasts until `finish`."""

    def __init__(self, argv, environment, mark):
        self.mark, self.log = mark, mark.with_suffix(".log")
        argv = [*argv, "sh", "-c", f"touch {mark}; exec cat"]
        with self.log.open("wb") as log:
            streams = {"stdin": subprocess.PIPE, "stdout": log, "stderr": log}
            self.process = subprocess.Popen(argv, env=environment, **streams)

    def has_begun(self):
        assert self.process.poll() is None, self.log.read_text()
        return self.mark.exists()

    def wait_begun(self):
        wait_for(f"{self.mark.name} has the lock", self.has_begun)
        return self

    def finish(self):
        self.process.stdin.close()
        assert self.process.wait(PATIENCE) == 0, self.log.read_text()

    def close(self):
        with self.process:
            self.process.kill()


@pytest.fixture
def contend(tmp_path):
    with contextlib.ExitStack() as stack:

        def start(name, argv, environment):
            contender = Contender(argv, environment, tmp_path / name)
            return stack.enter_context(contextlib.closing(contender))

        yield start


def consul_lock(agent, *options):
    argv = [consul_program(), "lock", "-pass-stdin", "-shell=false", "-child-exit-code", *options]
    return [*argv, agent.root], agent.environment()


def info(agent, session):
    return agent.get(f"/v1/session/info/{session}").json()


def listed(agent, route="list"):
    return {it["ID"] for it in agent.get(f"/v1/session/{route}").json()}


def fields(agent, key, *names):
    entry = agent.entry(key)
    return entry and tuple(entry.get(name) for name in names)


def test_consul_lock_and_tiebeam_lock_wait_for_each_other(cluster, shop, contend):
    native = ["lock", shop.root.removeprefix("locks/")]
    first = contend("first", *consul_lock(shop)).wait_begun()
    refused = cluster.cli(*native, "--wait", 0, "--", "true", check=False)
    assert refused.returncode == 75 and f"{shop.name} on " in refused.stderr, refused
    second = contend("second", [program("tiebeam"), *native, "--"], cluster.cli_environment())
    assert "timeout" in shop.consul("lock -timeout=1ms @ true", status=1)
    assert not second.has_begun()
    first.finish()

    second.wait_begun()
    third = contend("third", *consul_lock(shop))
    assert "timeout" in shop.consul("lock -timeout=1ms @ true", status=1)
    assert not third.has_begun()
    second.finish()
    third.wait_begun().finish()
    assert shop.pairs() == {}


def test_no_file_has_the_value_of_a_lock_key(cluster, shop):
    session, passwords = shop.session(), [new_password() for _ in range(3)]
    check(
        shop,
        (f"PUT @/state {passwords[0]}", True),
        (f"PUT @/leader?acquire={session} {passwords[1]}", True),
        (f"PUT @/state?cas=0 {passwords[2]}", False),
    )
    for node in cluster.nodes:
        assert list(shop.at(node).pairs().values()) == [passwords[1], passwords[0]]
    words = passwords + [base64.b64encode(it.encode()).decode()[:28] for it in passwords]
    for node in cluster.nodes:
        assert files_with(node, f"{shop.root}/state"), "the search must reach the log"
        assert not [file for word in words for file in files_with(node, word)]


@long
def test_a_semaphore_admits_two_of_three(cluster, shop, contend):
    first, second = (contend(it, *consul_lock(shop, "-n=2")).wait_begun() for it in "ab")
    third = contend("c", *consul_lock(shop, "-n=2"))
    wait_for("three contenders", lambda: len(shop.pairs()) == 4)
    wait_for_watchers(cluster, 3)
    assert "limit conflict" in shop.consul("lock -n=3 @ true", status=1)
    native = cluster.cli("lock", shop.root.removeprefix("locks/"), "--", "true", check=False)
    assert native.returncode != 0 and "semaphore" in native.stderr, native
    assert not third.has_begun()
    first.finish()
    third.wait_begun().finish()
    second.finish()


@long
def test_a_holder_outlasts_a_master_and_ends_without_a_majority(make_cluster, contend):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    shop = Locker(cluster)
    [own] = (node for node in cluster.nodes if node.host == shop.host)
    holder = contend("holder", *consul_lock(shop, "-monitor-retry=0")).wait_begun()
    session = shop.holder("@/.lock")
    waiter = contend("waiter", *consul_lock(shop))
    wait_for_watchers(cluster, 2)
    (dead := cluster.master()).kill9()
    cluster.master()

    # Without its renewals, the holder's session would end before this one.
    witness = shop.session(TTL="16s")
    wait_for("the end of a longer TTL", lambda: not info(shop, witness), pause=0.5)
    assert shop.holder("@/.lock") == session
    assert holder.has_begun() and not waiter.has_begun()
    holder.finish()
    waiter.wait_begun()

    next(node for node in cluster.nodes if node not in (own, dead)).kill9()
    assert waiter.process.wait(PATIENCE) != 0 and "terminated" in waiter.log.read_text()


@long
def test_a_session_is_read_as_its_clients_write_it(cluster, shop):
    def terms(body):
        [session] = info(shop, shop.call("PUT", CREATE, json.dumps(body)).json()["ID"])
        return session["LockDelay"], session["Behavior"], session["TTL"]

    for body, expected in [
        ({"TTL": "15s"}, (15 * SECOND, "release", "15s")),
        ({"ttl": "15.0s", "lockdelay": "0.001s", "behavior": "delete"}, (10**6, "delete", "15s")),
        ({"TTL": "24h", "LockDelay": 0, "Checks": ["serfHealth"]}, (0, "release", "86400s")),
        ({"TTL": "1m30s", "LockDelay": 5}, (5 * SECOND, "release", "90s")),
        ({"TTL": "10s", "LockDelay": 2 * SECOND}, (2 * SECOND, "release", "10s")),
        ({"checks": [], "LockDelay": "2m"}, (60 * SECOND, "release", "")),
    ]:
        assert terms(body) == expected, body
    before = listed(shop)
    for body in ("", "{}", '{"Checks": ["serfHealth"]}', '{"TTL": "10s", "Checks": ["web"]}'):
        assert "TTL" in refusal(shop, f"PUT {CREATE} {body}", 400)
    for ttl in ("9s", "25h", "soon"):
        text = refusal(shop, f'PUT {CREATE} {{"TTL": "{ttl}"}}', 500)
        assert text.startswith("Invalid Session TTL")
    wrong = ["[", "7", '{"TTL": "10s", "Behavior": "keep"}', '{"TTL": "10s", "LockDelay": "x"}']
    check(shop, *((f"PUT {CREATE} {body}", 400) for body in wrong))
    assert listed(shop) == before
    assert shop.get("/v1/agent/self").json()["Config"]["SessionTTLMin"] == 10 * SECOND


@long
def test_a_session_is_listed_and_renewed_on_every_node_until_it_ends(cluster, shop):
    session, other = shop.session(Name="report", Node="web1"), shop.session(Node="web2")
    [entry] = info(shop, session)
    assert (entry["ID"], entry["Name"], entry["Node"]) == (session, "report", "web1")
    assert (listed(shop), listed(shop, "node/web2")) == ({session, other}, {other})
    index = shop.get("@?recurse").index
    for node in cluster.nodes:
        assert shop.at(node).call("PUT", f"/v1/session/renew/{session}").json() == [entry]
    assert shop.get("@?recurse").index == index

    check(shop, *[(f"PUT /v1/session/destroy/{session}", True)] * 2)
    assert (info(shop, session), listed(shop), listed(shop, "node/web1")) == ([], {other}, set())
    refusal(shop, f"PUT /v1/session/renew/{session}", 404)
    assert refusal(shop, f"PUT @/a?acquire={session} x", 500).startswith("invalid session")
    check(shop, (f"PUT @/a?release={session} x", False), ("GET @/a", None))


@long
def test_a_key_has_one_holder_whom_plain_writes_keep(cluster, shop):
    one, two, before = shop.session(), shop.session(), revision(cluster)
    for call, answer, after in [
        (f"PUT @/a?acquire={one} 1", True, (b"1", one, 1)),
        (f"PUT @/a?acquire={two} 2", False, (b"1", one, 1)),
        (f"PUT @/a?release={two} 3", False, (b"1", one, 1)),
        (f"PUT @/a?acquire={one} 4", True, (b"4", one, 1)),
        (f"PUT @/a?release={one} 5", True, (b"5", None, 1)),
        (f"PUT @/a?release={one} 6", False, (b"5", None, 1)),
        (f"PUT @/a?acquire={two} 7", True, (b"7", two, 2)),
        ("PUT @/a 8", True, (b"8", two, 0)),
        ("DELETE @/a", True, None),
        (f"PUT @/a?acquire={one} 9", True, (b"9", one, 1)),
        (f"PUT /v1/session/destroy/{two}", True, (b"9", one, 1)),
        (f"PUT /v1/session/destroy/{one}", True, (b"9", None, 1)),
    ]:
        check(shop, (call, answer))
        assert fields(shop, "@/a", "Value", "Session", "LockIndex") == after, call
    assert revision(cluster) == before


@long
def test_the_history_has_each_holder_with_its_fence_and_cause(cluster, shop):
    take = f"PUT @/a?acquire={(session := shop.session(Node='web1'))}"
    calls = [take, take, "PUT @/a x", f"PUT @/a?release={session}", take, "DELETE @/a", take]
    check(shop, *((it, True) for it in [*calls, f"PUT /v1/session/destroy/{session}"]))
    causes = ["released", f"deleted by {shop.name}", f"destroyed by {shop.name}"]
    wait_for("the last record", lambda: losses(cluster, shop) == causes)
    rows = [it for it in cluster.client.history(user=shop.name) if it["audit"] != "login"][::-1]
    assert [it["audit"] for it in rows] == ["lock_taken", "lock_freed"] * 3
    assert [it.get("reason") for it in rows[1::2]] == causes
    assert {(it["object"], it["host"]) for it in rows} == {(f"{shop.root}/a", "web1")}
    fences = [it["fence"] for it in rows]
    assert fences[::2] == fences[1::2] == sorted(set(fences))


@long
def test_an_index_serves_the_next_cas(shop):
    check(shop, ("PUT @/a?cas=0 1", True), ("PUT @/a?cas=0 2", False), ("PUT @/b 1", True))
    first = shop.get("@/a").index
    assert fields(shop, "@/a", "CreateIndex", "ModifyIndex") == (first, first)
    assert first < shop.get("@/b").index <= shop.get("@/?recurse").index <= shop.get("@/c").index
    check(shop, (f"PUT @/a?cas={first} 3", True), (f"PUT @/a?cas={first} 4", False))
    second = shop.get("@/a").index
    assert fields(shop, "@/a", "CreateIndex", "ModifyIndex", "Value") == (first, second, b"3")
    check(shop, (f"DELETE @/a?cas={first}", False), (f"DELETE @/a?cas={second}", True))
    check(shop, ("GET @?keys", ["@/b"]))


@long
def test_a_session_ends_after_twice_its_ttl_unless_it_is_renewed(cluster, shop):
    began = time.monotonic()
    sessions = {"renewed": shop.session(TTL="10s"), "lasting": shop.session(TTL="", Checks=[])}
    sessions |= {it: shop.session(TTL="10s", Behavior=it) for it in ("delete", "release")}
    check(shop, *((f"PUT @/{key}?acquire={it} x", True) for key, it in sessions.items()))
    ended = {}

    def have_ended():
        shop.call("PUT", f"/v1/session/renew/{sessions['renewed']}").json()
        for key in sessions:
            if not shop.holder(f"@/{key}"):
                ended.setdefault(key, time.monotonic() - began)
        return len(ended) >= 2

    watch = shop.send("GET", f"@/release?index={shop.get('@/release').index}&{WAIT}")
    wait_for("two sessions end", have_ended, pause=0.5)
    assert set(ended) == {"delete", "release"} and min(ended.values()) >= 20
    assert "Session" not in watch.answer().json()[0]
    check(shop, ("GET @/?keys", ["@/lasting", "@/release", "@/renewed"]))
    assert listed(shop) == {sessions["renewed"], sessions["lasting"]}
    refusal(shop, f"PUT /v1/session/renew/{sessions['release']}", 404)
    wait_for("both records", lambda: losses(cluster, shop) == ["expired"] * 2)


@long
def test_a_lock_delay_follows_the_end_of_a_session_but_no_release_or_delete(shop):
    slow, gone = shop.session(LockDelay="60s"), shop.session(LockDelay="60s", Behavior="delete")
    short, expiring = shop.session(LockDelay="2s"), shop.session(LockDelay="60s", TTL="10s")
    held = {"released": slow, "deleted": slow, "kept": slow, "gone": gone, "expired": expiring}
    heir = shop.session()
    check(
        shop,
        *((f"PUT @/{key}?acquire={it} x", True) for key, it in (held | {"short": short}).items()),
        (f"PUT @/released?release={slow} x", True),
        ("DELETE @/deleted", True),
        *((f"PUT /v1/session/destroy/{it}", True) for it in (slow, gone)),
        *((f"PUT @/{key}?acquire={heir} y", True) for key in ("released", "deleted")),
        *((f"PUT @/{key}?acquire={heir} y", False) for key in ("kept", "gone")),
        ("GET @/kept?raw", "x"),
        ("GET @/gone", None),
        ("PUT @/kept z", True),
    )
    began = time.monotonic()
    check(shop, (f"PUT /v1/session/destroy/{short}", True))
    wait_for("the delay's end", lambda: shop.call("PUT", f"@/short?acquire={heir}").json())
    assert time.monotonic() - began >= 2
    wait_for("the expiry", lambda: not shop.holder("@/expired"), pause=0.5)
    check(shop, (f"PUT @/expired?acquire={heir} y", False))


@long
def test_a_query_sleeps_until_its_own_answer_differs(cluster, shop):
    session = shop.session(Behavior="delete")
    shop.put("@/web/leader", "a")
    leader, old = [["@/web/leader", "a"]], shop.get("@/web/leader").index
    check(
        shop,
        (f"GET @/web/leader?index={old - 1}&{WAIT}", leader),
        (f"GET @/web/leader?index={old + 10**6}&{WAIT}", leader),
        (f"GET @/web/leader?index={old}&wait=10ms", leader),
    )

    def watch(*targets):
        calls = [shop.send("GET", f"{it}index={shop.get(it).index}&{WAIT}") for it in targets]
        wait_for_watchers(cluster, len(targets))
        return calls

    key, prefix, absent = watch("@/web/leader?", "@/we?recurse&", "@/web/new?")
    shop.put("@/db", "b")
    shop.put("@/well", "c")
    assert [text for _, text in prefix.answer().pairs()] == ["a", "c"]
    shop.put(f"@/web/leader?acquire={session}", "a")
    [entry] = (answer := key.answer()).json()
    assert entry["Session"] == session and old < entry["ModifyIndex"] == answer.index
    shop.put("@/web/new", "d")
    assert [text for _, text in absent.answer().pairs()] == ["d"]

    key, prefix = watch("@/web/leader?", "@/web/?keys&")
    check(shop, (f"PUT /v1/session/destroy/{session}", True))
    assert (ended := key.answer()).status == 404 and ended.index > answer.index
    assert prefix.answer().json() == [f"{shop.root}/web/new"]
    # A client that was between two queries must not sleep through the delete.
    check(shop, (f"GET @/web/leader?index={answer.index}&{WAIT}", None))


@long
def test_a_holder_that_loses_its_permit_loses_its_watch_and_renewals(cluster, shop):
    shop.put(f"@/a?acquire={(session := shop.session())}", "x")
    call = shop.send("GET", f"@/a?index={shop.get('@/a').index}&{WAIT}")
    wait_for_watchers(cluster, 1)
    cluster.output("permit_revoke", permit=shop.permit)
    assert call.answer().status == 403
    refusal(shop, f"PUT /v1/session/renew/{session}", 403)


@long
def test_a_team_reaches_no_key_or_session_of_another(cluster, shop):
    bank, session = Locker(cluster), shop.session()
    own, key = bank.session(), f"{shop.root}/a"
    shop.put(f"@/a?acquire={session}", "x")
    bank.put("@/a", "y")
    calls = [f"GET {key}", f"GET {key}bsent", f"GET {shop.root}/?recurse", f"PUT {key} z"]
    calls += [f"PUT {key}?acquire={own}", f"DELETE {key}", "DELETE locks/?recurse"]
    calls += [f"PUT {key}?release={session}", f"PUT @/a?acquire={session}"]
    calls += [f"PUT /v1/session/{verb}/{session}" for verb in ("renew", "destroy")]
    check(bank, *((it, 403) for it in calls), ("GET locks/?recurse", [["@/a", "y"]]))
    assert (listed(bank), info(bank, session)) == ({own}, [])
    assert fields(shop, "@/a", "Value", "Session") == (b"x", session)


@long
def test_whoever_may_lock_all_its_keys_may_destroy_a_session_but_not_use_it(cluster, shop):
    colleague, session = Locker(cluster, f"{shop.root}/a"), shop.session()
    destroy = f"PUT /v1/session/destroy/{session}"
    check(colleague, (destroy, 403))
    check(shop, *((f"PUT @/{key}?acquire={session}", True) for key in "ab"))
    check(colleague, (destroy, 403))
    check(shop, (f"PUT @/b?release={session}", True))
    assert listed(colleague) == {session}
    uses = [f"PUT /v1/session/renew/{session}", f"PUT @?release={session}"]
    check(colleague, *((it, 403) for it in [*uses, f"PUT @/c?acquire={session}"]), (destroy, True))
    assert not shop.holder("@/a")


@long
def test_the_rights_to_values_reach_lock_keys_only_to_read_with_reveal(cluster, shop):
    shop.put("@/state", "x")
    plain, trusted = (Tenant(cluster, paths=[shop.path], reveal=it) for it in (False, True))
    plain.root = trusted.root = shop.root
    writes = ["PUT @/state y", "DELETE @/state", f'PUT {CREATE} {{"TTL": "10s"}}']
    check(plain, *((it, 403) for it in [*writes, "GET @/state", "GET @/?recurse"]))
    check(trusted, *((it, 403) for it in writes), ("GET @/state?raw", "x"))


@long
def test_no_call_of_consul_takes_a_key_from_tiebeam_lock(cluster, shop, contend):
    argv = [program("tiebeam"), "lock", shop.root.removeprefix("locks/"), "--ttl", "10", "--"]
    holder = contend("holder", argv, cluster.cli_environment()).wait_begun()
    native, own = shop.holder("@/.lock"), shop.session()
    for call in ("PUT @/.lock x", "DELETE @/.lock", "DELETE @/?recurse"):
        assert "tiebeam lock break" in refusal(shop, call, 400)
    check(shop, (f"PUT @/.lock?acquire={own}", False), (f"PUT @/.lock?release={native}", 403))
    assert shop.holder("@/.lock") == native and holder.has_begun()
    check(shop, (f"PUT /v1/session/destroy/{native}", True))
    assert holder.process.wait(PATIENCE) == 76
    wait_for("the lock is free", lambda: not shop.holder("@/.lock"))


@long
def test_only_keys_below_a_prefix_are_lock_keys(make_cluster):
    cluster = make_cluster(2)
    agent = administrator(cluster, follower(cluster))
    session = agent.session()

    def set_prefixes(*prefixes):
        return cluster.exec("general_settings", changes={"locks": {"prefixes": prefixes}})

    assert "locks.prefixes" in refusal(agent, f"PUT service/a?acquire={session} x", 400)
    agent.put("web/port", "80")
    set_prefixes("locks/", "service/").check()
    check(
        agent,
        (f"PUT service/a?acquire={session} x", True),
        ("GET ?keys", ["web/port"]),
        ("GET service/?keys", ["service/a"]),
    )
    assert "has values" in set_prefixes("locks/", "service/", "web/").description
    assert "service/a" in set_prefixes("locks/").description
    assert (
        "locks.prefixes" in cluster.exec("config_set", path="app/service/b", value="x").description
    )

    freeze = {"name": "sale", "paths": ["app"], "for_s": 600}
    cluster.client.exec("cluster_freeze_add", freeze, reason="winter")
    check(agent, ("PUT web/port 81", 403), (f"PUT service/a?release={session} y", True))


@long
def test_a_lock_key_has_any_name_flags_and_bytes(shop):
    names = ["@", "@/", "@/a", "@/a/", "@/a/$sealed", "@/a/b", "@/a/b é"]
    for name in reversed(names):
        shop.put(name.replace(" é", "%20%C3%A9"), name[1:])
    check(shop, ("GET @?recurse", [[name, name[1:] or None] for name in names]))
    check(shop, ("GET @/?keys&separator=/", ["@/", "@/a", "@/a/"]))

    value = bytes(range(256))
    for flags in (2**64 - 1, 2**53 + 1, 0):
        shop.put(f"@/a?flags={flags}", value)
        assert fields(shop, "@/a", "Flags", "Value") == (flags, value)
    assert shop.get("@/a?raw").text.encode(errors="surrogateescape") == value
    check(shop, (f"PUT @/a?flags={2**64} x", 400), ("PUT @/a?flags=-1 x", 400))


@long
def test_a_full_store_refuses_large_values_but_elects_and_releases(shop):
    most, session = bytes(range(256)) * 2048, shop.session()
    answer = shop.call("PUT", "@/more", most + b"x")
    assert answer.status == 413 and "too large" in answer.text
    for number in range(7):
        shop.put(f"@/{number}", most)
    assert shop.entry("@/6")["Value"] == most
    shop.put("@/rest", most[:-2000])
    assert shop.call("PUT", "@/more", most[:5000]).status == 413
    check(
        shop,
        (f"PUT @/leader?acquire={session} {'x' * 4000}", True),
        (f"PUT @/leader?release={session}", True),
        ("DELETE @/0", True),
    )
    shop.put("@/more", most[:5000])
    check(shop, ("DELETE @/?recurse", True))


@long
def test_py_consul_elects_a_leader(shop):
    variables = shop.environment() | {"PYTHONPATH": str(prepared("consul") / "lib")}
    script = Path(__file__).with_name("with_py_consul_sessions.py")
    assert printed_by(sys.executable, script, shop.root, env=variables) == "done\n"
    assert shop.pairs() == {f"{shop.root}/leader": "nobody"}
