"""The same calls to a real Consul and to Tiebeam. `-n 0 -s` prints each difference."""

import json

import pytest

from consul.agents import HEADERS, Tenant, administrator, follower, with_policy

pytestmark = pytest.mark.long
TREE = "a key has a value or keys below it"
FOLDERS = "folder keys are not stored"
MISTAKE = "a wrong parameter gets 400"
ONLY_KEYS = "only keys are served"

# A method, a target and a body. After ` ! ` comes the reason for which the answers must differ.
# `#` is the key's present index.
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
PUT odd/lock?acquire=x 1 ! {ONLY_KEYS}
PUT odd/lock?release=x 1 ! {ONLY_KEYS}
GET /v1/catalog/services ! {ONLY_KEYS}
GET /v1/health/service/web ! {ONLY_KEYS}
PUT /v1/session/create ! {ONLY_KEYS}
PUT /v1/txn [] ! {ONLY_KEYS}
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
GET @/config/?keys&separator=/ ! Consul hides a folder whose own name its rule does not cover
GET @/config/web,default/?recurse
GET @/web-env:?keys&separator=/
GET @/bank/?recurse ! {SILENT}
GET @/bank/?keys ! {SILENT}
GET @/absent/?recurse ! {SILENT}
PUT @/web/most {"x" * (512 << 10)}
PUT @/web/more {"x" * (513 << 10)}
PUT @/web/quotes {'"' * 400_000}
"""


def outcome(agent, call):
    """All that a client can tell, apart from the numbers of indexes and the words of errors."""
    method, target, *body = call.split(" ", 2)
    if "#" in target:
        target = target.replace("#", str(agent.get(target.partition("?")[0]).index))
    answer = agent.call(method, target, "".join(body).encode(errors="surrogateescape"))
    if answer.status not in (200, 404):
        return str(answer.status)
    shown, kind = answer.text, ""
    if answer.status == 200 and (method != "GET" or "raw" not in target or "recurse" in target):
        content, kind = answer.json(), answer.headers.get_content_type()
        for entry in content if isinstance(content, list) else []:
            if isinstance(entry, dict):
                entry.update({name: entry[name] > 0 for name in ("CreateIndex", "ModifyIndex")})
        shown = json.dumps(content, sort_keys=True)
    headers = sum(name in answer.headers for name in HEADERS)
    return f"{answer.status} {shown!r} {kind} with {headers} headers"


def compare(real, ours, calls):
    surprises = []
    for line in calls.strip().splitlines():
        call, _, reason = line.partition(" ! ")
        theirs, own = outcome(real, call), outcome(ours, call)
        told = f"{call[:80]!a}: {reason or 'unexpected'}\n  Consul:  {theirs}\n  Tiebeam: {own}"
        if theirs != own:
            print(told)
        if (theirs != own) != bool(reason):
            surprises.append(told)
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
