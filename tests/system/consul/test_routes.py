"""Each rule of the routes for keys, at a follower. In a row, `@` is the caller's own key."""

import json
import time

import pytest
import tiebeam

from consul.agents import HEADERS, Tenant, administrator, follower
from lab.approvals import Rule
from lab.cluster import QUICK_ELECTIONS, wait_for
from lab.folders import files_with
from lab.records import wait_for_access_records, wait_for_record
from lab.restore import back_up
from lab.watchers import wait_for_watchers
from limits.bulk import VALUES_MAX, fill_up
from values.vault import mark, new_password, revision

pytestmark = pytest.mark.long
# Longer than a call's patience, so that its end cannot pass for a wake-up.
WAIT = "wait=5m"


def shown(agent, method, target, answer):
    """A refusal's status, `None` for 404, or else the content, with entries as pairs."""
    if method == "GET" and answer.status in (200, 404):
        assert all(name in answer.headers for name in HEADERS), (target, answer.headers.items())
    if answer.status == 404:
        return answer.text or None
    if answer.status != 200:
        is_line = len(answer.text.strip().splitlines()) == 1
        is_plain = answer.headers.get_content_type() == "text/plain"
        return answer.status if is_line and is_plain else answer
    if "?raw" in target:
        return answer.text
    content = answer.json() if method != "GET" or "keys" in target else answer.pairs()
    return without_root(agent, content)


def without_root(agent, content):
    return json.loads(json.dumps(content).replace(agent.root, "@"))


def check(agent, *rows):
    """A row has a call with its body, and what `shown` must give."""
    wrong = []
    for call, expected in rows:
        method, target, *body = call.split(" ", 2)
        answer = agent.call(method, target, "".join(body).encode(errors="surrogateescape"))
        if (got := shown(agent, method, target, answer)) != expected:
            wrong.append(f"{call[:80]!a}: {got!r} in place of {expected!r}. {answer.text[:200]}")
    assert not wrong, "\n".join(wrong)


def refusal(agent, call, status):
    answer = agent.call(*call.split(" ", 2))
    assert answer.status == status, answer
    return answer.text


def test_a_key_is_a_path_below_app(admin, shop):
    check(
        shop,
        ("PUT @%2Fdb%2Fhost db1", True),
        ("PUT /v1/kv//@/a~1b x", True),
        ("PUT @/a+b%20%25%C3%A9 80", True),
        ("GET /v1/kv//@/db/host", [["@/db/host", "db1"]]),
        ("GET @?keys", ["@/a+b %é", "@/a~1b", "@/db/host"]),
    )
    assert admin.config_get(shop.path) == {"db": {"host": "db1"}, "a~1b": "x", "a+b %é": "80"}


def test_a_read_gives_text_or_compact_json(admin, shop):
    tree = {"text": "a\nb", "empty": "", "null": None, "on": True, "list": [1, {"a": "b"}]}
    admin.config_set(shop.path, tree | {"half": 0.5, "map": {"a": 1}})
    check(
        shop,
        ("GET @/text", [["@/text", "a\nb"]]),
        ("GET @/text?raw=false", "a\nb"),
        ("GET @/empty", [["@/empty", None]]),
        ("GET @/null", [["@/null", None]]),
        ("GET @/null?raw", ""),
        ("GET @/on?raw", "true"),
        ("GET @/half?raw", "0.5"),
        ("GET @/list?raw", '[1,{"a":"b"}]'),
        ("GET @/list/0", None),
        ("GET @/map", None),
    )
    index = (answer := shop.get("@/map/a")).index
    fields = {"Flags": 0, "LockIndex": 0, "CreateIndex": index, "ModifyIndex": index}
    assert answer.json() == [{"Key": f"{shop.root}/map/a", "Value": "MQ=="} | fields]


def test_a_write_takes_the_type_of_the_schema_or_the_old_value(cluster, admin, shop):
    admin.config_set(shop.path, {"number": 1, "on": True, "list": [], "null": None})
    schema = {"properties": {"port": {"type": "integer"}, "name": {"type": "string"}}}
    cluster.output("config_schema_set", path=shop.path, schema=schema)
    wrong = ["port x", "port 080", "port 80\n", "port 8.5", "number 1.10", "number 1e3", "number "]
    wrong += ["number true", "on True", "on 1", "list [1, 2]", "list {}", "list a"]
    check(shop, *((f"PUT @/{it}", 400) for it in wrong))
    typed = {"port": 80, "number": -2.5, "on": False, "list": [1, "a"]}
    texts = {"name": "7", "new": "true", "null": "7", "json": '{"a": 1}'}
    written = {key: json.dumps(it, separators=",:") for key, it in typed.items()} | texts
    for key, text in written.items():
        check(shop, (f"PUT @/{key} {text}", True), (f"GET @/{key}?raw", text))
    assert admin.config_get(shop.path) == typed | texts


def test_a_prefix_may_end_inside_a_name(admin, shop):
    admin.config_set(shop.path, {"a": {"b": "1", "c": {"d": "2"}}, "a-b": "3", "ab": "4", "b": "5"})
    check(
        shop,
        ("GET @/a?recurse", [["@/a-b", "3"], ["@/a/b", "1"], ["@/a/c/d", "2"], ["@/ab", "4"]]),
        ("GET @/a?keys&separator=/", ["@/a-b", "@/a/", "@/ab"]),
        ("GET @/a/?keys&separator=/", ["@/a/b", "@/a/c/"]),
        ("GET @/a/?keys&seperator=/", ["@/a/b", "@/a/c/"]),
        ("GET @/c?recurse", None),
        ("GET @/b/?keys", None),
        ("DELETE @/a/?recurse", True),
        ("GET @?keys", ["@/a-b", "@/ab", "@/b"]),
        ("DELETE @/a?recurse=false", True),
        ("GET @?keys", ["@/b"]),
    )


def test_folder_keys_and_empty_maps_are_invisible(cluster, admin, shop):
    admin.config_set(shop.path, {"db": {"pool": {"size": "8"}}})
    before = revision(cluster)
    check(shop, ("PUT @/dir/", True), ("PUT @/db/", True), ("DELETE @/db", True))
    assert revision(cluster) == before
    check(shop, ("GET @/dir/", None), ("DELETE @/db/pool/size", True), ("GET @?keys", None))
    assert admin.config_get(shop.path) == {"db": {"pool": {}}}
    check(shop, ("PUT @/db?cas=0 x", True), ("GET @?recurse", [["@/db", "x"]]))


def test_a_reason_comes_from_a_parameter_or_a_header(admin, shop):
    shop.put("@/a?reason=ticket%201", "1")
    shop.call("DELETE", "@/a", None, {"X-Consul-Token": shop.token, "Tiebeam-Reason": "ticket 2"})
    log = {(it["user"], it["reason"]) for it in admin.config_log(f"{shop.path}/a")}
    assert log == {(shop.name, "ticket 1"), (shop.name, "ticket 2")}


def test_every_node_names_itself_and_the_members(cluster, shop):
    for node in cluster.nodes:
        own = shop.at(node).get("/v1/agent/self").json()["Config"]
        assert (own["NodeName"], own["Datacenter"]) == (node.name, "dc1")
        assert shop.at(node).get("/v1/status/leader").json() == cluster.master().address
    assert sorted(shop.get("/v1/status/peers").json()) == sorted(it.address for it in cluster.nodes)


def test_the_datacenter_has_the_name_of_its_setting(make_cluster):
    cluster = make_cluster()
    agent = administrator(cluster, cluster.nodes[0])
    assert "consul.datacenter" in refusal(agent, "PUT @/port?dc=eu1 80", 400)
    cluster.output("general_settings", changes={"consul": {"datacenter": "eu1"}})
    assert agent.get("/v1/agent/self").json()["Config"]["Datacenter"] == "eu1"
    check(agent, ("PUT @/port?dc=eu1 80", True), ("GET @/port?raw", "80"), ("GET @?dc=dc1", 400))
    with pytest.raises(tiebeam.RpcError, match="letters, digits"):
        cluster.output("general_settings", changes={"consul": {"datacenter": ""}})


def test_an_index_is_a_revision(admin, shop):
    port = admin.config_set(f"{shop.path}/web/port", "80").revision
    host = admin.config_set(f"{shop.path}/web/host", "a").revision
    db = admin.config_set(f"{shop.path}/db", "b").revision
    indexes = {"web/port": port, "web/?recurse": host, "web/absent": host, "absent/a": db}
    assert {target: shop.get(f"@/{target}").index for target in indexes} == indexes
    check(
        shop,
        (f"PUT @/web/port?cas={host} 1", False),
        ("PUT @/web/port?cas=0 1", False),
        (f"PUT @/web/absent?cas={host} 1", False),
        (f"DELETE @/web/port?cas={host}", False),
        (f"DELETE @/web/port?cas={port}", True),
        (f"PUT @/web/host?cas={host} c", True),
    )
    assert shop.get("@/web/?recurse").index == shop.get("@/web/port").index == db + 2


def test_a_query_sleeps_until_its_own_answer_differs(cluster, admin, shop):
    admin.config_set(shop.path, {"web": {"port": "80"}, "db": "a"})
    port, old = [["@/web/port", "80"]], shop.get("@/web/port").index
    check(
        shop,
        (f"GET @/web/port?index={old - 1}&{WAIT}", port),
        (f"GET @/web/port?index={old + 1000}&{WAIT}", port),
        (f"GET @/web/port?index={old}&wait=10ms", port),
        (f"GET @/web/port?index={old}&wait=0m0.01234567890123456s", port),
    )
    targets = ["@/web/port?", "@/we?recurse&", "@/web/new?"]
    key, prefix, absent = (shop.send("GET", f"{it}index={old}&{WAIT}") for it in targets)
    wait_for_watchers(cluster, 3)
    shop.put("@/db", "b")
    shop.put("@/well", "c")
    assert without_root(shop, prefix.answer().pairs()) == [*port, ["@/well", "c"]]
    shop.put("@/web/port", "81")
    assert without_root(shop, key.answer().pairs()) == [["@/web/port", "81"]]
    shop.put("@/web/new", "d")
    assert without_root(shop, absent.answer().pairs()) == [["@/web/new", "d"]]


def test_a_restore_raises_every_index(make_cluster, tiebeamd):
    cluster = make_cluster()
    before = administrator(cluster, cluster.nodes[0])
    assert before.get("absent").index >= 1
    before.put("@/port", "80")
    saved, restore = before.get("@/port").index, back_up(cluster, tiebeamd)
    before.put("@/port", "81")
    lost = before.get("@/port").index
    restore()
    check(
        after := administrator(cluster, cluster.nodes[0]),
        (f"GET @/port?index={lost}&{WAIT}", [["@/port", "80"]]),
        (f"PUT @/port?cas={saved} 1", False),
    )
    first = after.get("@/absent").index
    assert lost < after.get("@/port").json()[0]["ModifyIndex"] == first
    check(after, (f"PUT @/port?cas={first} 82", True))
    restore()
    again = administrator(cluster, cluster.nodes[0])
    assert first + 1 < (second := again.get("@/port").index) < 2**53
    check(
        again,
        (f"GET @/port?index={first + 1}&{WAIT}", [["@/port", "80"]]),
        (f"PUT @/port?cas={first} 1", False),
        (f"PUT @/port?cas={second} 83", True),
    )


def test_a_node_without_a_majority_answers_only_stale_reads(make_cluster):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    shop, alone = Tenant(cluster, reveal=True), follower(cluster)
    mark(cluster, f"{shop.path}/pw")
    cluster.client.config_set(shop.path, {"port": "80", "pw": (password := new_password())})
    asked, fresh = time.monotonic(), shop.at(alone).get("@/port?stale").headers
    assert (fresh["X-Consul-KnownLeader"], fresh["X-Consul-LastContact"]) == ("true", "0")
    for node in cluster.nodes:
        if node is not alone:
            node.kill9()
    killed = time.monotonic()
    alone.wait_no_master()
    check(
        shop := shop.at(alone),
        ("GET @/port", 500),
        ("GET @/absent?consistent", 500),
        ("PUT @/port 81", 500),
        ("DELETE @/port", 500),
        ("GET @/port?stale", [["@/port", "80"]]),
        ("GET @/absent?stale", None),
    )
    least_s, stale = time.monotonic() - killed, shop.get("@/port?stale").headers
    assert stale["X-Consul-KnownLeader"] == "false"
    assert least_s <= int(stale["X-Consul-LastContact"]) / 1000 <= time.monotonic() - asked
    secret = shop.get("@/pw?raw&stale")
    assert secret.status in (403, 500) and password not in secret.text


def test_each_call_needs_its_right_to_each_path(cluster, admin, shop):
    admin.config_set(shop.path, {"a": {"key": "1"}, "ab": {"key": "2"}})
    reader = Tenant(cluster, paths=[shop.path], may=["config_get"])
    writer = Tenant(cluster, paths=[shop.path], may=["config_set"])
    narrow = Tenant(cluster, paths=[f"{shop.path}/a"])
    reader.root = writer.root = narrow.root = shop.root
    check(reader, ("GET @/a/key?raw", "1"), ("PUT @/a/key 1", 403), ("DELETE @/a/absent", 403))
    check(writer, ("PUT @/a/key 1", True), ("GET @/a/key", 403), ("DELETE @/a/key", 403))
    check(
        narrow,
        ("GET @/a?recurse", [["@/a/key", "1"]]),
        ("GET @/a?keys&separator=/", ["@/a/"]),
        *((f"GET {it}", 403) for it in ("@/ab/key", "@/absent", "@/ab/?keys", "@/b?recurse")),
        ("DELETE @/a?recurse", 403),
        ("GET @/a/key?raw", "1"),
        ("DELETE @/a/?recurse", True),
    )
    assert shop.pairs() == {f"{shop.root}/ab/key": "2"}
    check(reader, ("PUT @/ab/key?cas=0 1", 403), ("PUT @/dir/", 403))


def two_teams(cluster, shop):
    """A reader of `config/shop`, `config/application` and `shop/port`, beside a bank's keys."""
    mark(cluster, f"{shop.path}/config/bank/pw")
    config = {"shop": {"a": "1"}, "application": {"b": "2"}, "bank": {"pw": new_password()}}
    config["shop,bank"] = {"c": "3"}
    cluster.client.config_set(shop.path, {"config": config, "shop": {"port": "80", "rate": "4"}})
    paths = [f"{shop.path}/{it}" for it in ("config/shop", "config/application", "shop/port")]
    reader = Tenant(cluster, paths=paths, may=["config_get"])
    reader.root = shop.root
    return reader


def test_a_listing_above_permits_has_only_their_keys(cluster, shop):
    reader = two_teams(cluster, shop)
    own = [["@/config/application/b", "2"], ["@/config/shop/a", "1"], ["@/shop/port", "80"]]
    assert len(shop.get("@/?keys").json()) == 6
    check(
        reader,
        *((f"GET {it}?recurse", own) for it in ("", "@", "@/")),
        ("GET @/con?recurse", own[:2]),
        ("GET @/config/shop?recurse", own[1:2]),
        ("GET @/config/?keys&separator=/", ["@/config/application/", "@/config/shop/"]),
        ("GET @/shop/?keys", ["@/shop/port"]),
        ("GET @/config/shop,default/?recurse", None),
        ("GET @/config/shop-env:?keys&separator=/", None),
        *((f"GET @/config/{it}?recurse", 403) for it in ("shop,bank/", "shop,", "bank/", "web/")),
        *((f"GET @/config/{it}", 403) for it in ("shop,default", "shop,default/below/?keys")),
    )
    assert json.loads(reader.consul("kv export"))[0]["key"] == f"{shop.root}/config/application/b"
    assert reader.consul("kv get -keys") == f"{shop.root}/\n"


def test_only_own_changes_end_a_watch_of_the_root(cluster, admin, shop):
    reader = two_teams(cluster, shop)
    index = reader.get("?recurse").index
    shop.put("@/shop/rate", "5")
    root = reader.send("GET", f"?recurse&index={index}&{WAIT}")
    beside = "@/config/shop,default/?recurse"
    empty = reader.send("GET", f"{beside}&index={reader.get(beside).index}&{WAIT}")
    wait_for_watchers(cluster, 2)
    shop.put("@/config/bank/rate", "6")
    assert reader.get("?recurse").index == index
    deleted = admin.config_delete(f"{shop.path}/shop/port").revision
    answer = root.answer()
    assert (answer.index, len(answer.pairs())) == (deleted, 2)
    shop.put("@/config/shop,default/a", "7")
    assert empty.answer().status == 403


def test_a_waiting_query_ends_with_its_right(cluster, shop):
    shop.put("@/port", "80")
    call = shop.send("GET", f"@/port?index={shop.get('@/port').index}&{WAIT}")
    wait_for_watchers(cluster, 1)
    cluster.output("permit_revoke", permit=shop.permit)
    assert call.answer().status == 403


def test_the_token_has_three_places_and_is_kept_nowhere(cluster, admin, shop):
    def statuses(token):
        places = [("", {"X-Consul-Token": token}), (f"?token={token}", {})]
        places += [("", {"Authorization": f"Bearer {token}"})]
        return {
            (key, shop.call(method, key + query, "1", headers).status)
            for query, headers in places
            for method, key in [("PUT", "@/a"), ("GET", "@/a"), ("DELETE", "@/a"), ("PUT", "b")]
        }

    assert statuses(shop.token) == {("@/a", 200), ("b", 403)}
    assert statuses("") == statuses(wrong := shop.token[:-4] + "0000") == {("@/a", 403), ("b", 403)}
    assert shop.call("GET", "@/a", headers={}).status == 403
    for target in (f"@/a?token={shop.token}&index=x", f"/v1/txn?token={shop.token}"):
        assert shop.token not in shop.call("GET", target, headers={}).text
    wait_for_access_records(cluster, "witness1")
    records = str(list(admin.history()))
    assert shop.name in records and wrong[-24:-4] not in records
    assert not [file for node in cluster.nodes for file in files_with(node, wrong[-24:-4])]


def test_a_read_with_a_secret_is_clear_or_refused(cluster, admin, shop):
    mark(cluster, f"{shop.path}/db/pw")
    admin.config_set(f"{shop.path}/db/host", "db1")
    shop.put("@/db/pw", password := new_password())
    for target in ("@/db/pw", "@/db/pw?raw", "@?recurse", "@/db/p?recurse&stale"):
        text = refusal(shop, f"GET {target}", 403)
        assert f"{shop.root}/db/pw" in text and password not in text and "sha256" not in text
    check(shop, ("GET @?keys", ["@/db/host", "@/db/pw"]), ("GET @/db/host?raw", "db1"))
    (trusted := Tenant(cluster, paths=[shop.path], reveal=True)).root = shop.root
    check(trusted, ("GET @/db/?recurse", [["@/db/host", "db1"], ["@/db/pw", password]]))
    # The node now has this listing in memory, with the secret.
    assert password not in refusal(shop, "GET @/db/?recurse", 403)
    assert not [file for node in cluster.nodes for file in files_with(node, password)]


def test_polls_leave_one_record_for_each_version_of_a_secret(cluster, admin):
    shop = Tenant(cluster, reveal=True)
    mark(cluster, f"{shop.path}/pw")
    for password in (new_password(), new_password()):
        admin.config_set(f"{shop.path}/pw", password)
        for number in range(3):
            change = admin.config_set(f"{shop.path}/port", number)
            assert shop.pairs()[f"{shop.root}/pw"] == password
            shop.get("@/port")
    wait_for_record(cluster, change.job_id)

    def audits():
        return [it.get("audit") for it in admin.history(user=shop.name)]

    wait_for("both records", lambda: audits().count("secret_read") >= 2)
    wait_for_access_records(cluster, "witness2")
    assert [it for it in audits() if it != "login"] == ["secret_read"] * 2


def test_a_refusal_is_one_line_and_changes_nothing(cluster, admin, shop):
    admin.config_set(shop.path, {"db": {"host": "db1"}})
    before, password = revision(cluster), new_password()
    writes = ["db x", "db?cas=0 x", "db/host/below x", "dir/ x", "a//b x", "$sealed x", "a \udcff"]
    writes += ["%FF x", "a?flags=1 x", "a?cas=x x", "a?dc=dc2 x", f"password {password}"]
    reads = ["index=x", "index=-1", "index=1&wait=x", "dc=dc2", "ns=other", "partition=other"]
    writes += ["a?acquire=x x", "a?release=x x"]
    routes = ["GET /v1/catalog/services", "GET /v1/health/service/a", "GET /v1/other"]
    check(
        shop,
        *((f"PUT @/{it}", 400) for it in writes),
        *((f"GET @/db/host?{it}", 400) for it in reads),
        *((it, 501) for it in routes),
        ("PUT @/large " + "x" * (513 << 10), 413),
        ("GET @/db/host?raw&dc=dc1&ns=default&partition=default", "db1"),
    )
    check(administrator(cluster, follower(cluster)), ("DELETE ?recurse", 400), ("PUT  x", 400))
    assert admin.config_log("app", limit=1)[0]["revision"] == before
    assert not [file for node in cluster.nodes for file in files_with(node, password)]


@pytest.mark.parametrize("text", ["x" * (512 << 10), '"\n' * 200_000], ids=["most", "escaped"])
def test_the_limit_counts_the_bytes_of_a_text(cluster, shop, text):
    shop.put("@/text", text)
    shop.put("@/text", "short")
    cluster.output("config_undo", revision=revision(cluster))
    assert shop.get("@/text?raw").text == text
    check(shop, ("DELETE @/text", True))


def test_a_full_configuration_refuses_more(make_cluster):
    cluster = make_cluster(2)
    shop = Tenant(cluster)
    check(shop, ("PUT @/a 1", True), ("PUT @/b 2", True))
    fill_up(cluster, VALUES_MAX - 1)
    check(shop, ("PUT @/last 3", True), ("PUT @/more 4", 413), ("DELETE @?recurse", True))


def test_a_refusal_names_the_route_or_the_change_in_its_way(admin, shop):
    assert "GET /v1/catalog/services:" in refusal(shop, "GET /v1/catalog/services?dc=dc1", 501)
    shop.put("@/port", "80")
    change = {"path": f"{shop.path}/port", "value": "81"}
    job = admin.exec("config_set", change, confirm_within_s=600).job_id
    assert all(job in refusal(shop, it, 409) for it in ("PUT @/port 82", "DELETE @/port"))
    check(shop, ("PUT @/host a", True), ("GET @/port?raw", "81"))
    admin.exec("config_confirm", {"job_id": job})


def test_a_freeze_and_the_rule_of_two_persons_apply(make_cluster):
    cluster = make_cluster(2)
    shop = Tenant(cluster)
    shop.put("@/port", "80")
    writes = ["PUT @/port 81", "DELETE @/port", "DELETE @?recurse"]
    freeze = {"name": "sale", "paths": [shop.path], "for_s": 600}
    cluster.client.exec("cluster_freeze_add", freeze, reason="winter")
    assert all("sale" in refusal(shop, call, 403) for call in writes)
    cluster.output("cluster_freeze_remove", name="sale")
    Rule(cluster).turn_on()
    assert all("tiebeam plan" in refusal(shop, call, 403) for call in writes)
    check(shop, ("GET @/port?raw", "80"))
