"""The same calls to a real Consul and to Tiebeam. `-n 0 -s` prints each difference."""

import collections
import copy
import json
import re
import secrets

import pytest

from consul.agents import HEADERS, Tenant, administrator, follower, step, with_policy
from lab.seeds import dice

pytestmark = pytest.mark.long
TREE = "a key has a value or keys below it"
FOLDERS = "folder keys are not stored"
MISTAKE = "a wrong parameter gets 400"
NO_SERVICES = "there are no services"
NO_UUID = "an id that is no UUID is that of an ended session"
NO_ROUTE = "a wrong method is an unknown route"
DELAY_FIRST = "Consul looks at lock delays before sessions and earlier steps"
SAME_VALUE = "a write of the same value raises the index"
NO_PREFIX = "only a key below a lock prefix has a holder"
NO_AGENT = "no agent or health check ends a session"

# A method, a target and a body. After ` ! ` comes the reason for which the answers must differ.
# `#` is the key's present index, and `$0` the first session that the calls have made.
CALLS = f"""
GET @/port
GET @/port?raw
GET @?recurse
GET @/?keys
GET ?keys
PUT @/port 8080
PUT @/port?cas=0 1
PUT @/port?cas=999999 1
PUT @/port?cas=# 8443
PUT @/port?flags=0&dc=dc1 8443
PUT @/new?cas=999999 1
PUT @/new?cas=0 1
PUT @/empty
PUT @/db/host db1
PUT @/db/pool/size 8
PUT @/db-old {{"a": [1, 2]}}
PUT @%2Fdb%2Fname grüß dich
PUT @/a%20b+c~1%25%3F x
PUT @ping/cart 3
GET @/port
GET @/port?raw
GET @/port?raw=false
GET @/port?stale
GET @/port?consistent
GET @/port?index=1&wait=5m
GET @/port?index=#&wait=50ms
GET @/port?index=0
GET @/port?recurse
GET @/port?keys
GET @/port/?recurse
GET @/port/below
GET @/empty
GET @/empty?raw
GET @/db
GET @/db/
GET @/db-old?raw
GET @%2Fdb%2Fname
GET @?recurse
GET @/?recurse=false
GET @/?recurse&raw
GET @/d?recurse
GET @/db/?recurse&separator=/
GET ?recurse
GET ?keys&separator=/
GET @?keys
GET @?keys&separator=/
GET @/?keys&separator=/
GET @/?keys&separator=
GET @/db?keys&separator=/
GET @/?keys&separator=o
GET @/?keys&recurse
GET @/absent/?keys
GET @/port?index=x
GET @/port?index=1&wait=x
PUT @/port?cas=x 1 ! {MISTAKE}
PUT @/port?flags=x 1 ! {MISTAKE}
PUT /v1/kv/ x
GET /v1/kv/
DELETE /v1/kv/
DELETE @/absent
DELETE @/absent?cas=5
DELETE @/absent?recurse
DELETE @/db
DELETE @/db/
DELETE @/port?cas=0
DELETE @/port?cas=999999
DELETE @/port?cas=#
GET @?keys
DELETE @/db/?recurse
GET @?keys
PUT @/db?cas=0 now a value
GET @/db?raw
DELETE @?recurse
GET ?recurse
PUT odd/leaf 1
PUT odd/leaf/below 1 ! {TREE}
PUT odd 1 ! {TREE}
PUT odd/folder/
GET odd/folder/ ! {FOLDERS}
PUT odd/full/ 1 ! {FOLDERS}
PUT odd/a%2F%2Fb 1 ! a name is not empty
PUT odd/$sealed 1 ! a name is reserved
GET /v1/kv//odd/leaf ! nothing redirects
PUT odd/bytes \udcff ! a value is UTF-8
PUT odd/flagged?flags=7 1 ! flags are 0
PUT odd/password correct-horse-battery
GET odd/password?raw
PUT odd/token none
PUT odd/token correct-horse-battery ! a likely secret replaces no value in clear
GET odd/leaf?dc=dc2 ! {MISTAKE}
GET odd/leaf?index=999999&wait=50ms
PUT /v1/session/create {{"TTL": "1h"}}
PUT odd/lock?acquire=$0 1 ! {NO_PREFIX}
PUT odd/lock?release=$0 1 ! {NO_PREFIX}
PUT /v1/session/destroy/$0
GET /v1/catalog/services ! {NO_SERVICES}
GET /v1/health/service/web ! {NO_SERVICES}
DELETE ?recurse ! a delete needs a prefix
"""

SILENT = "a prefix without a permit is refused"
# The caller may write below `@/web` and `@/config/web`. Others have `@/bank` and `@/config/bank`.
CALLS_WITH_ACLS = f"""
PUT @/web/port 80
PUT @/config/web/port 81
PUT @/bank/rate 2
DELETE @/bank/rate
DELETE @/?recurse
GET @/web/port
GET @/web/absent
GET @/bank/rate
GET @/bank/absent
GET ?recurse
GET ?keys
GET @?recurse
GET @/?recurse&stale
GET @/?recurse&index=#&wait=0.0512345678901234s
GET @/w?recurse
GET @/web/?keys&seperator=/
GET @/config/?recurse
GET @/config/?keys
GET @/config/?keys&separator=/
GET @/config/web,default/?recurse
GET @/web-env:?keys&separator=/
GET @/bank/?recurse ! {SILENT}
GET @/bank/?keys ! {SILENT}
GET @/absent/?recurse ! {SILENT}
PUT @/web/most {"x" * (512 << 10)}
PUT @/web/more {"x" * (513 << 10)}
PUT @/web/quotes {'"' * 400_000}
"""


def txn(*steps):
    return f"PUT /v1/txn {json.dumps(steps)}"


CREATE = "PUT /v1/session/create"
# `@` lies below a lock prefix. A call that only Consul accepts comes after all uses of `$`.
CALLS_ON_LOCKS = f"""
{CREATE} {{"TTL": "3600s", "Name": "report"}}
{CREATE} {{"ttl": "3600s", "lockdelay": "0.001s", "behavior": "delete", "checks": []}}
{CREATE} {{"Checks": [], "LockDelay": 5}}
{CREATE} {{"TTL": "3600s", "LockDelay": 2000000000, "Checks": ["serfHealth"]}}
{CREATE} {{"TTL": "1h"}}
{CREATE} {{"TTL": "3600s", "LockDelay": "2m"}}
GET /v1/session/info/$0
GET /v1/session/info/$1
GET /v1/session/info/$2
GET /v1/session/info/$3
GET /v1/session/info/$4 ! a TTL is answered in seconds
GET /v1/session/info/$5 ! a lock delay is answered as the 60 s that both apply
GET /v1/session/info/$99
GET /v1/session/info/x ! {NO_UUID}
GET /v1/session/info/
GET /v1/session/node/absent
PUT /v1/session/renew/$0
PUT /v1/session/renew/$2
PUT /v1/session/renew/$99
PUT /v1/session/renew/x ! {NO_UUID}
PUT /v1/session/renew/
PUT /v1/session/destroy/$99
PUT /v1/session/destroy/x ! {NO_UUID}
PUT /v1/session/destroy/
GET /v1/session/create ! {NO_ROUTE}
GET /v1/txn ! {NO_ROUTE}
{CREATE} {{"TTL": "9s"}}
{CREATE} {{"TTL": "25h"}}
{CREATE} {{"TTL": "soon"}} ! every wrong TTL has the same words
{CREATE} {{"TTL": 15}}
{CREATE} {{"TTL": "10s", "LockDelay": "x"}}
{CREATE} {{"TTL": "10s", "Behavior": "keep"}} ! {MISTAKE}
{CREATE} {{"TTL": "10s", "Checks": ["web"]}} ! {NO_AGENT}
{CREATE} [
PUT @/a?acquire=$99 x
PUT @/a?release=$99 x
PUT @/a?acquire=x x ! {NO_UUID}
PUT @/a?release=x x
PUT @/a?acquire= x ! {NO_UUID}
PUT @/a?release= x ! {NO_UUID}
PUT @/a?acquire=$0&release=$0 x
PUT @/a?acquire=$0&cas=0 x
PUT @/a?acquire=$0&flags={2**64 - 1} \udcff\0
GET @/a
GET @/a?raw
GET @/a?index=#&wait=50ms
PUT @/a/ folder
PUT @/a/$sealed below
PUT @/a%2F%2Fb empty name ! a name is not empty
GET @?recurse
GET @/?keys&separator=/
GET @/a/
DELETE @/a/
DELETE @/?recurse&cas=1
DELETE @/?recurse
PUT @/most {"x" * (512 << 10)}
PUT @/more {"x" * ((512 << 10) + 1)}
DELETE @/most
{txn()}
{txn(step("get-tree", "@/"))}
{txn(step("get-or-empty", "@/a"))} ! Consul 1.7 lacks this verb
PUT @/a 1
{txn(step("set", "@/a", "1"), step("check-index", "@/a", Index="#@/a"))} ! {SAME_VALUE}
{txn(step("check-session", "@/a", Session=""))} ! {NO_UUID}
{txn(step("lock", "@/a", "1", Session=""))}
{txn(step("swap", "@/a"))} ! {MISTAKE}
{txn(step("set", "", "1"))} ! {MISTAKE}
{txn(step("set", "@/a", Value="?"))}
{txn(step("set", "@/a", "x" * (513 << 10)))}
{txn(step("set", "@/a", "x" * (512 << 10)))} ! the limit counts raw bytes
{txn(*[step("delete", "@/a")] * 64)}
{txn(*[step("delete", "@/a")] * 128)} ! Consul 1.7 takes only 64 steps
{txn(*[step("delete", "@/a")] * 129)}
{txn(step("set", "@/a", "1"), step("set", "mixed/a", "1"))} ! lock keys and values do not mix
{txn({"Node": {"Verb": "get", "Node": {"Node": "c0"}}})} ! {NO_SERVICES}
{CREATE} {{"TTL": "10s", "Node": "web1"}} ! a node is only a label
{CREATE} ! {NO_AGENT}
{CREATE} {{"Checks": ["serfHealth"]}} ! {NO_AGENT}
"""
NO_SESSION = "00000000-0000-4000-8000-000000000000"
# Patroni and Terraform act on these words of a refusal.
KNOWN_WORDS = re.compile("^invalid session|^Invalid Session TTL|too large")
LEFT_OUT = ["What", "Node", "Checks", "NodeChecks", "ServiceChecks"]
# Consul has these in the answer to a transaction that only reads. Its clients take the headers.
LEFT_OUT += ["ConsistencyLevel", "Index", "KnownLeader", "LastContact"]


class Side:
    """One of the two servers, with the sessions that the calls have made there."""

    def __init__(self, agent):
        self.agent, self.sessions = agent, []

    def _session(self, match):
        return (self.sessions[int(match[1]) :] or [NO_SESSION])[0]

    def _index(self, match):
        return str((self.agent.entry(match[1]) or {}).get("ModifyIndex", 0))

    def _comparable(self, content):
        if isinstance(content, list):
            return [self._comparable(it) for it in content]
        if not isinstance(content, dict):
            return f"${self.sessions.index(content)}" if content in self.sessions else content
        flags = {it: bool(content[it]) for it in ("CreateIndex", "ModifyIndex") if it in content}
        return {
            key: self._comparable(it) for key, it in content.items() if key not in LEFT_OUT
        } | flags

    def call(self, call):
        call = re.sub(r'"#([^"]*)"', self._index, re.sub(r"\$(\d+)", self._session, call))
        method, target, *body = call.split(" ", 2)
        if "#" in target:
            read = target.replace("#", "0") if method == "GET" else target.partition("?")[0]
            target = target.replace("#", str(self.agent.get(read).index))
        body = "".join(body).replace("@", self.agent.root).encode(errors="surrogateescape")
        answer = self.agent.call(method, target, body)
        if call.startswith(CREATE) and answer.status == 200:
            self.sessions.append(answer.json()["ID"])
        return answer

    def outcome(self, call):
        """All that a client can tell, apart from ids, indexes, nodes and the words of errors."""
        answer, is_read = self.call(call), call.startswith("GET")
        if answer.status not in (200, 409) and not (is_read and answer.status == 404):
            return " ".join([str(answer.status), *KNOWN_WORDS.findall(answer.text)])
        shown, kind = ascii(answer.text), ""
        if answer.status != 404 and (not is_read or "raw" not in call or "recurse" in call):
            shown = json.dumps(self._comparable(json.loads(answer.text)), sort_keys=True)
            kind = f" {answer.headers.get_content_type()}"
        headers = f" with {sum(name in answer.headers for name in HEADERS)} headers"
        return f"{answer.status} {shown}{kind}{headers if is_read else ''}"


def told(call, reason, theirs, own):
    return f"{call[:600]!a}: {reason or 'unexpected'}\n  Consul:  {theirs}\n  Tiebeam: {own}"


def compare(real, ours, calls):
    surprises, sides = [], (Side(real), Side(ours))
    for line in calls.strip().splitlines():
        call, _, reason = line.partition(" ! ")
        theirs, own = (side.outcome(call) for side in sides)
        if theirs != own:
            print(told(call, reason, theirs[:400], own[:400]))
        if (theirs != own) != bool(reason):
            surprises.append(told(call, reason, theirs[:400], own[:400]))
    assert not surprises, "\n".join(surprises)


def test_only_the_documented_differences_remain(cluster, real):
    compare(real, administrator(cluster, follower(cluster)), CALLS)


def test_a_token_with_few_rights_sees_the_same(cluster, real, shop):
    own = [f"{shop.root}/web", f"{shop.root}/config/web"]
    ours, theirs = Tenant(cluster, paths=[f"app/{it}" for it in own]), with_policy(real, own)
    ours.root = theirs.root = shop.root
    for agent in (real, shop):
        for key in ("bank/rate", "config/bank/rate"):
            agent.put(f"{shop.root}/{key}", "1")
    compare(theirs, ours, CALLS_WITH_ACLS)


def with_new_root(prefix, *agents):
    root = f"{prefix}shop{secrets.token_hex(4)}"
    for agent in (agents := [copy.copy(it) for it in agents]):
        agent.root = root
    return agents


def test_sessions_and_lock_keys_differ_only_as_documented(cluster, real):
    ours = administrator(cluster, follower(cluster))
    compare(*with_new_root("locks/", real, ours), CALLS_ON_LOCKS)


SEQUENCES = 20
# A sequence ends long before a lock delay does.
CALLS_IN_SEQUENCE = 40
VALUE_KEYS = ["@/a", "@/ab", "@/b/c", "@/b/d"]
LOCK_KEYS = ["@/a", "@/a/", "@/a/.lock", "@/b"]
PREFIXES = ["@/", "@/a", "@/a/", "@/b/"]
VALUE_VERBS = ["set", "set", "set", "cas", "cas", "get", "get-tree", "delete"]
VALUE_VERBS += ["delete-cas", "delete-tree", "check-index", "check-not-exists"]
LOCK_VERBS = [*VALUE_VERBS, *["lock"] * 6, "unlock", "unlock", "check-session"]
PLAIN_CALLS = {
    "set": "PUT {Key}?flags={Flags} {text}",
    "cas": "PUT {Key}?flags={Flags}&cas={index} {text}",
    "lock": "PUT {Key}?flags={Flags}&acquire={Session} {text}",
    "unlock": "PUT {Key}?flags={Flags}&release={Session} {text}",
    "get": "GET {Key}",
    "get-tree": "GET {Key}?recurse",
    "delete": "DELETE {Key}",
    "delete-cas": "DELETE {Key}?cas={index}",
    "delete-tree": "DELETE {Key}?recurse",
}


def random_step(sessions):
    """The step's text, and the step. It is for lock keys if there are sessions."""
    pick = dice().choice
    verb = pick(LOCK_VERBS if sessions else VALUE_VERBS)
    key = pick(PREFIXES if "tree" in verb else LOCK_KEYS if sessions else VALUE_KEYS)
    text, fields = "", {}
    if verb in ("set", "cas", "lock", "unlock"):
        text = pick(["", "x", "y", "7"])
        fields["Flags"] = pick([0, 0, 2**64 - 1]) if sessions else 0
    if "cas" in verb or verb == "check-index":
        fields["Index"] = pick([0, 10**9, f"#{key}", f"#{key}"])
    if "lock" in verb or verb == "check-session":
        fields["Session"] = f"${pick(range(sessions)[-3:])}"
    return text, step(verb, key, text or None, **fields)


def random_calls(has_locks):
    pick, sessions = dice().choice, 0
    for _ in range(CALLS_IN_SEQUENCE):
        kind = pick(["plain"] * 5 + ["txn"] * 4 + ["session"] * 2 * has_locks)
        route = pick(["create", "create", "destroy", "destroy", "renew", "info"])
        if has_locks and (sessions < 2 or (kind, route) == ("session", "create")):
            terms = {"LockDelay": pick(["0s", "0s", "60s"]), "Behavior": pick(["", "delete"])}
            sessions += 1
            yield f"{CREATE} {json.dumps(terms | {'TTL': '3600s'})}"
        elif kind == "session":
            method = "GET" if route == "info" else "PUT"
            yield f"{method} /v1/session/{route}/${pick(range(sessions)[-3:])}"
        else:
            text, first = random_step(sessions)
            fields = first["KV"]
            if kind == "plain" and fields["Verb"] in PLAIN_CALLS:
                index = str(fields.get("Index")).removesuffix(fields["Key"])
                yield PLAIN_CALLS[fields["Verb"]].format(text=text, index=index, **fields)
            else:
                yield txn(first, *(random_step(sessions)[1] for _ in range(dice().randrange(4))))


def has_lock_delay(agent, key):
    return "lock delay" in agent.txn(step("lock", key, Session=NO_SESSION)).text


def reason_in_txn(real, steps, theirs, own):
    their_failures, own_failures = (re.findall(r'"OpIndex": (\d+)', it) for it in (theirs, own))
    if not own_failures:
        has_delete = any("delete" in it["Verb"] for it in steps)
        is_same = has_delete and own.replace('Index": false', 'Index": true') == theirs
        return "a value that a later step deletes has the index 0" if is_same else None
    their_first, own_first = int([*their_failures, len(steps)][0]), int(*own_failures)
    if their_first == own_first:
        return "only the first failed step is named" if len(their_failures) > 1 else None
    if their_first < own_first:
        return None
    delayed = (it for it in steps[their_first:][:1] if it["Verb"] == "lock")
    if any(has_lock_delay(real, it["Key"]) for it in delayed):
        return DELAY_FIRST
    written = [f"#{it['Key']}" for it in steps[:own_first] if "Flags" in it]
    return SAME_VALUE if steps[own_first].get("Index") in written else None


def reason_for(real, call, theirs, own):
    _, target, *body = call.split(" ", 2)
    if target == "/v1/txn":
        return reason_in_txn(real, [it["KV"] for it in json.loads(*body)], theirs, own)
    if "acquire" in target and (theirs[:9], own) == ("200 false", "500 invalid session"):
        return DELAY_FIRST if has_lock_delay(real, target.partition("?")[0]) else None
    return None


@pytest.fixture
def both(cluster, real):
    ours = administrator(cluster, follower(cluster))
    with real.on_one_connection() as theirs, ours.on_one_connection() as own:
        yield theirs, own


@pytest.mark.parametrize("prefix", ["locks/", ""], ids=["lock keys", "values"])
def test_generated_calls_get_the_same_answers_and_leave_the_same_keys(both, prefix):
    counts, surprises = collections.Counter(), []
    for _ in range(SEQUENCES):
        sides, past = [Side(agent) for agent in with_new_root(prefix, *both)], []
        for call in random_calls(has_locks=bool(prefix)):
            theirs, own = (side.outcome(call) for side in sides)
            their_keys, own_keys = (side.outcome("GET @/?recurse") for side in sides)
            past.append(call)
            if (theirs, their_keys) == (own, own_keys):
                counts[f"the same, with status {own[:3]}"] += 1
                continue
            reason = reason_for(sides[0].agent, call, theirs, own)
            text = told(call, reason, theirs, own)
            if their_keys != own_keys:
                text += "\n" + told("GET @/?recurse", "afterwards", their_keys, own_keys)
            if not reason:
                surprises.append("\n".join([*past, text]))
            if not reason or not counts[reason]:
                print(text)
            counts[reason or "unexpected"] += 1
            if their_keys != own_keys:
                break
    print(*(f"{count:5} {what}" for what, count in counts.most_common()), sep="\n")
    assert not surprises, min(surprises, key=len)
