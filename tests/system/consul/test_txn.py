"""Transactions on values and on lock keys, at a follower. `@` is the caller's own key."""

import base64
import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from consul.agents import Locker, Tenant, decoded, step
from consul.test_routes import check, refusal
from lab.approvals import Rule
from lab.folders import files_with
from values.vault import mark, new_password, revealed, revision

long = pytest.mark.long
MOST = 512 << 10


@pytest.fixture(params=[Tenant, Locker], ids=["values", "lock keys"])
def either(request, cluster):
    return request.param(cluster)


def results(agent, *steps):
    content = agent.txn(*steps).json()
    assert not content["Errors"]
    return [decoded(it["KV"]) for it in content["Results"] or []]


def texts(agent, *steps):
    found = results(agent, *steps)
    return [(it["Key"].replace(agent.root, "@"), it["Value"].decode()) for it in found]


def failed_step(agent, *steps):
    answer = agent.txn(*steps)
    assert answer.status == 409, answer
    content = json.loads(answer.text)
    [error] = content["Errors"]
    assert error["What"] and not content["Results"]
    return error["OpIndex"]


def refused(agent, status, *steps):
    answer = agent.txn(*steps)
    assert answer.status == status, answer
    return answer.text


def stored(agent):
    return {key.removeprefix(f"{agent.root}/"): text for key, text in agent.pairs().items()}


def test_a_transaction_on_values_is_one_revision_with_an_undo(cluster, admin, shop):
    old = {"port": 80, "db": {"host": "db1", "pool": "8"}}
    before = admin.config_set(shop.path, old).revision
    change = [step("delete-tree", "@/db/"), step("set", "@/db/host", "db2")]
    assert failed_step(shop, *change, step("cas", "@/port", "81", Index=before + 1)) == 2
    written = results(shop, *change, step("cas", "@/port", "81", Index=before))
    assert [it["ModifyIndex"] for it in written] == [before + 1] * 2
    assert admin.config_get(shop.path) == {"port": 81, "db": {"host": "db2"}}
    log = admin.config_log(shop.path)
    [(user, job)] = {(it["user"], it["job"]) for it in log if it["revision"] > before}
    assert (user, revision(cluster)) == (shop.name, before + 1)
    cluster.cli("config", "undo", job, "--yes")
    assert admin.config_get(shop.path) == old


@long
def test_each_step_sees_the_earlier_ones(either):
    either.put("@/a", "old")
    assert texts(
        either,
        step("get", "@/a"),
        step("set", "@/a", "1"),
        step("get", "@/a"),
        step("delete", "@/a"),
        step("check-not-exists", "@/a"),
        step("get-or-empty", "@/a"),
        step("cas", "@/a", "2", Index=0),
        step("set", "@/b", "3"),
        step("set", "@/b", "4"),
        step("set", "@/c", "5"),
        step("delete", "@/c"),
        step("get-tree", "@/"),
    ) == [
        *[("@/a", "old"), ("@/a", ""), ("@/a", "1"), ("@/a", ""), ("@/a", "")],
        *[("@/b", ""), ("@/b", ""), ("@/c", ""), ("@/a", "2"), ("@/b", "4")],
    ]
    assert stored(either) == {"a": "2", "b": "4"}


@long
@pytest.mark.parametrize(
    ("steps", "after"),
    [
        ("delete-tree db/, set db/host", {"db/host": "new", "dbx": "old"}),
        ("set db/name, delete-tree db/", {"dbx": "old"}),
        ("set db/name, delete-tree db, set db/pool/min", {"db/pool/min": "new"}),
        ("delete-tree db/, set db", {"db": "new", "dbx": "old"}),
        ("delete-tree db/p, delete-tree db/, delete dbx, set dbx/a", {"dbx/a": "new"}),
        ("delete db/host, delete db/pool/size, set db", {"db": "new", "dbx": "old"}),
        ("delete-tree db, set db/a, delete db/a, set db", {"db": "new"}),
        ("delete-tree db, set db, delete db, set db/a", {"db/a": "new"}),
        ("delete db, delete dbx/a, delete-tree dbx/, delete-tree db/", {"dbx": "old"}),
        ("delete-tree , set a", {"a": "new"}),
    ],
)
def test_deletes_and_sets_may_overlap(either, steps, after):
    results(either, *(step("set", f"@/{it}", "old") for it in ("db/host", "db/pool/size", "dbx")))
    steps = (it.split(" ") for it in steps.split(", "))
    results(either, *(step(verb, f"@/{key}", "new") for verb, key in steps))
    assert stored(either) == after


@long
def test_a_failed_condition_names_its_step_and_changes_nothing(either):
    either.put("@/a", "1")
    index = either.get("@/a").index
    for condition in [
        step("cas", "@/a", "2", Index=0),
        step("cas", "@/a", "2", Index=index - 1),
        step("cas", "@/absent", "2", Index=index),
        step("delete-cas", "@/a", Index=index - 1),
        step("check-index", "@/a", Index=index - 1),
        step("check-index", "@/absent", Index=0),
        step("check-not-exists", "@/a"),
        step("check-not-exists", "@/b"),
        step("get", "@/absent"),
    ]:
        steps = [step("set", "@/b", "2"), condition, step("delete", "@/a")]
        assert failed_step(either, *steps) == 1, condition
    assert (stored(either), either.get("@/a").index) == ({"a": "1"}, index)


@long
def test_the_index_of_a_result_serves_the_next_cas(either):
    index = 0
    # Terraform also writes a state that has not changed.
    for text in ("1", "2", "2", "3"):
        writes = [step("cas", "@/a", text, Index=index), step("set", "@/b", "same")]
        written = results(either, *writes)
        index = written[0]["ModifyIndex"]
        assert [it["ModifyIndex"] for it in written] == [either.get(f"@/{k}").index for k in "ab"]
    assert results(either, step("check-index", "@/a", Index=index))[0]["ModifyIndex"] == index
    assert results(either, step("delete-cas", "@/a", Index=index)) == []
    assert stored(either) == {"b": "same"}


@long
def test_counters_on_all_nodes_lose_no_update(cluster, either):
    results(either, step("set", "@/a", "0"), step("set", "@/b", "0"))

    def count(node):
        agent, done = either.at(node), 0
        while done < 10:
            a, b = results(agent, step("get", "@/a"), step("get", "@/b"))
            assert a["Value"] == b["Value"]
            text = str(int(a["Value"]) + 1)
            writes = [step("set", "@/b", text), step("cas", "@/a", text, Index=a["ModifyIndex"])]
            answer = agent.txn(*writes)
            assert answer.status in (200, 409), answer
            done += answer.status == 200

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(count, cluster.nodes * 2))
    assert stored(either) == {"a": "60", "b": "60"}


@long
def test_the_limits_count_steps_and_raw_bytes(either):
    most = [step("set", f"@/{number}", "x") for number in range(128)]
    refused(either, 413, *most, step("set", "@/more", "x"))
    assert "too large" in refused(either, 413, most[0], step("set", "@/a", "x" * (MOST + 1)))
    assert stored(either) == {}
    assert len(results(either, *most)) == 128
    results(either, step("delete-tree", "@/"), step("set", "@/a", "x" * MOST))
    assert texts(either, step("get-tree", "@/")) == [("@/a", "x" * MOST)]
    results(either, step("delete", "@/a"))


@long
def test_a_wrong_step_is_refused_with_all_others(either):
    first = step("set", "@/a", "1")
    wrong = [step("swap", "@/b"), step("set", "@/b", Value="?"), step("cas", "@/b", Index=-1)]
    for second in [*wrong, step("set", "", "1"), {"KV": {"Key": "@/b"}}, 7]:
        refused(either, 400, first, second)
    refused(either, 501, first, {"Node": {"Verb": "get", "Node": {"Node": "web1"}}})
    check(either, *((f"PUT /v1/txn {body}", 400) for body in ("", "{}", "[")))
    assert stored(either) == {} and results(either) == []
    assert results(either, {"kv": {"verb": "set", "key": "@/a", "value": "MQ=="}})


@long
def test_each_step_needs_the_right_to_its_key(cluster, either):
    other = type(either)(cluster)
    other.put("@/a", "1")
    index = other.get("@/a").index
    verbs = "set cas get get-or-empty get-tree delete delete-cas delete-tree check-index"
    for verb in [*verbs.split(), "check-not-exists"]:
        for key in (f"{other.root}/a", f"{other.root}/absent"):
            refused(either, 403, step("set", "@/a", "2"), step(verb, key, "2", Index=index))
    assert (stored(either), stored(other)) == ({}, {"a": "1"})


@long
def test_values_and_lock_keys_do_not_mix(cluster, shop):
    locks = f"locks/{shop.root}"
    cluster.output("permit_issue", to=shop.name, may=["lock"], paths=[f"app/{locks}"])
    value, key = step("set", "@/a", "1"), step("set", "locks/@/a", "1")
    assert "not both" in refused(shop, 400, value, key)
    assert "not both" in refused(shop, 400, key, step("get-or-empty", "@/a"))
    for verb in ("lock", "unlock", "check-session"):
        assert "locks.prefixes" in refused(shop, 400, step(verb, "@/a", Session=shop.session()))
    assert shop.pairs() == shop.pairs(f"{locks}/") == {}


@long
def test_a_session_takes_several_keys_or_none(cluster):
    shop = Locker(cluster)
    one, two = shop.session(), shop.session()

    def each(verb, keys, session):
        return [step(verb, f"@/{key}", b"\xff", Session=session, Flags=2**64 - 1) for key in keys]

    taken = results(shop, *each("lock", "ab", one))
    assert {(it["Session"], it["LockIndex"], it["Flags"]) for it in taken} == {(one, 1, 2**64 - 1)}
    assert failed_step(shop, *each("lock", "cb", two)) == 1
    assert failed_step(shop, *each("unlock", "ac", one)) == 1
    assert failed_step(shop, step("set", "@/c", "x"), *each("check-session", "a", two)) == 1
    assert (shop.holder("@/a"), shop.entry("@/c")) == (one, None)

    hand_over = [*each("unlock", "a", one), *each("lock", "a", two), step("get", "@/a")]
    *_, last = results(shop, *each("check-session", "b", one), *hand_over)
    assert (last["Session"], last["LockIndex"], last["Value"]) == (two, 2, b"\xff")
    check(shop, (f"PUT /v1/session/destroy/{one}", True))
    assert failed_step(shop, *each("lock", "b", one)) == 0
    assert (shop.holder("@/a"), shop.holder("@/b")) == (two, None)


@long
def test_the_rules_of_single_values_hold_for_each_step(cluster, admin, shop):
    admin.config_set(shop.path, old := {"db": {"host": "db1"}, "on": True})
    before = revision(cluster)
    for wrong in [
        step("set", "@/db", "x"),
        step("set", "@/db/host/below", "x"),
        step("set", "@/new/below", "x"),
        step("set", "@/dir/", "x"),
        step("set", "@/a//b", "x"),
        step("set", "@/$sealed", "x"),
        step("set", "@/a", b"\xff"),
        step("set", "@/a", "x", Flags=1),
        step("set", "@/on", "yes"),
    ]:
        refused(shop, 400, step("set", "@/new", "x"), wrong)
    results(shop, step("set", "@/dir/", ""), step("get", "@/on"), step("delete", "@/absent"))
    assert (admin.config_get(shop.path), revision(cluster)) == (old, before)


@long
def test_a_schema_types_the_texts_and_judges_only_the_outcome(cluster, admin, shop):
    kinds = {"port": {"type": "integer", "minimum": 1024}, "name": {"type": "string"}}
    schema = {"properties": kinds, "required": ["port", "name"]}
    cluster.output("config_schema_set", path=shop.path, schema=schema)
    port, name = step("set", "@/port", "8080"), step("set", "@/name", "7")
    assert "name" in refused(shop, 400, port)
    assert "at least 1024" in refused(shop, 400, name, step("set", "@/port", "80"))
    refused(shop, 400, name, step("set", "@/port", "08080"))
    results(shop, step("set", "@/port", "80"), port, name)
    assert admin.config_get(shop.path) == {"port": 8080, "name": "7"}

    admin.config_set(f"{shop.path}/more", {"on": True, "list": [1], "half": 0.5})
    more = {"on": "false", "list": '[1,"a"]', "half": "2.5", "new": "true"}
    results(shop, *(step("set", f"@/more/{key}", text) for key, text in more.items()))
    typed = {"on": False, "list": [1, "a"], "half": 2.5, "new": "true"}
    assert admin.config_get(f"{shop.path}/more") == typed
    results(shop, step("delete-tree", "@/"), name, step("set", "@/port", "8443"))
    assert admin.config_get(shop.path) == {"port": 8443, "name": "7"}


@long
def test_a_new_secret_is_encrypted_unless_a_reader_would_lose_it(cluster, admin, shop):
    assert "--secret" in refused(shop, 400, step("set", "@/password", new_password()))
    shop = Tenant(cluster, reveal=True)
    mark(cluster, f"{shop.path}/marked")
    passwords = {key: new_password() for key in ("marked", "password", "db/token")}
    writes = [step("set", f"@/{key}", text) for key, text in passwords.items()]
    results(shop, step("set", "@/host", "db1"), *writes)
    for key, password in passwords.items():
        assert revealed(cluster, f"{shop.path}/{key}") == password
        assert password not in str(admin.config_get(shop.path))
        for word in (password, base64.b64encode(password.encode()).decode()):
            assert not [file for node in cluster.nodes for file in files_with(node, word)]


@long
def test_a_secret_is_read_only_with_reveal(cluster, admin, shop):
    mark(cluster, f"{shop.path}/pw")
    index = admin.config_set(shop.path, {"pw": (password := new_password())}).revision
    (trusted := Tenant(cluster, paths=[shop.path], reveal=True)).root = shop.root
    for read in (step("get", "@/pw"), step("get-or-empty", "@/pw"), step("get-tree", "@/")):
        text = refused(shop, 403, step("set", "@/a", "1"), read)
        assert password not in text and "sha256" not in text
        assert texts(trusted, read) == [("@/pw", password)]
    check(shop, ("GET @?keys", ["@/pw"]))
    assert texts(shop, step("check-index", "@/pw", Index=index)) == [("@/pw", "")]
    results(shop, step("cas", "@/pw", password := new_password(), Index=index))
    assert revealed(cluster, f"{shop.path}/pw") == password


@long
def test_a_freeze_and_the_rule_of_two_persons_stop_writes_of_values(make_cluster):
    cluster = make_cluster(2)
    shop, locker = Tenant(cluster), Locker(cluster)
    shop.put("@/web/port", "80")
    writes = [step("set", "@/a", "1"), step("set", "@/web/port", "81")]
    freeze = {"name": "sale", "paths": [f"{shop.path}/web"], "for_s": 600}
    cluster.client.exec("cluster_freeze_add", freeze, reason="winter")
    assert "sale" in refused(shop, 403, *writes)
    assert "sale" in refused(shop, 403, step("delete-tree", "@/"))
    cluster.output("cluster_freeze_remove", name="sale")
    Rule(cluster).turn_on()
    assert "tiebeam plan" in refused(shop, 403, *writes)
    assert results(locker, *writes)
    assert texts(shop, step("get-tree", "@/")) == [("@/web/port", "80")]


@long
def test_a_transaction_has_a_reason(admin, shop):
    body = json.dumps([step("set", f"{shop.root}/a", "1")])
    refusal(shop, f"PUT /v1/txn?reason=ticket%201 {body}", 200)
    assert admin.config_log(f"{shop.path}/a")[0]["reason"] == "ticket 1"


def test_a_write_tells_nothing_of_another_teams_keys(cluster, admin, shop):
    admin.config_set(shop.path, {"db": {"host": "db1"}})
    stranger = Tenant(cluster)
    steps = [("set", "db"), ("set", "db/host/x"), ("set", "db/"), ("delete-tree", "db/host/")]
    for verb, key in [*steps, ("set", "absent"), ("delete", "absent")]:
        refused(stranger, 403, step(verb, f"{shop.root}/{key}"))


@long
def test_a_key_that_is_deleted_and_set_keeps_its_type(admin, shop):
    admin.config_set(shop.path, {"web": {"port": 80, "name": "7"}})
    rewrite = [step("set", "@/web/port", "81"), step("set", "@/web/name", "8")]
    results(shop, step("delete-tree", "@/web/"), *rewrite)
    assert admin.config_get(shop.path) == {"web": {"port": 81, "name": "8"}}


@long
def test_a_huge_key_is_refused(either):
    refused(either, 400, step("get-tree", "@/" + "a/" * 1_000_000))
