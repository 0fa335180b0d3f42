"""The nodes' CPU time for a change of one key of 100 KB, by Consul's routes and by `values`.

Both kinds of watchers have a connection of HTTP/1.1 each, spread over three nodes, and one token.
"""

import asyncio
import base64
import json
import re
import statistics

import pytest

from consul.agents import Tenant
from consul.test_speed import Store
from lab.watchers import POLL_S, digests
from values.test_speed import Crowd, used_s

pytestmark = pytest.mark.bench
WATCHERS = 200
ROUNDS = 3
CHANGES = 10


class ByKeys(Store):
    async def put(self, path, text):
        await asyncio.to_thread(self.agent.put, "@/key0000", text)

    async def watch(self, connection):
        query = ""
        while True:
            head, body = await connection.call("GET", f"?recurse{query}")
            query = "&wait=5m&index=" + re.search(rb"(?i)x-consul-index: (\d+)", head)[1].decode()
            yield base64.b64decode(re.search(rb'"Value":"(.*?)"', body)[1])


class ByValues(ByKeys):
    async def watch(self, connection):
        query = {"paths": [self.agent.path]}
        while True:
            call = {"jsonrpc": "2.0", "id": 1, "method": "values", "params": [query, POLL_S]}
            _, body = await connection.post(json.dumps(call))
            query["known"] = digests(json.loads(body)["result"])
            yield body


async def cost_ms(store):
    crowd = Crowd(store, WATCHERS)
    await store.put("", "first")
    async with crowd.watching():
        before_s = used_s(store)
        for _ in range(CHANGES):
            await crowd.change()
        return 1000 * (used_s(store) - before_s) / CHANGES


@pytest.mark.parametrize("keys", [100, 2000])
def test_watchers_of_a_prefix_beside_those_of_values(make_cluster, keys):
    cluster = make_cluster(3)
    shop = Tenant(cluster)
    tree = {f"key{number:04}": "x" * (100_000 // keys - 7) for number in range(keys)}
    cluster.client.config_set(shop.path, tree)
    stores = ByKeys("keys", shop, cluster.nodes), ByValues("values", shop, cluster.nodes)
    rounds = [[asyncio.run(cost_ms(store)) for store in stores] for _ in range(ROUNDS)]
    by_keys, by_values = map(statistics.median, zip(*rounds, strict=True))
    size = len(shop.get("@/?recurse").text) // 1000
    print(f"{keys} keys, an answer of {size} KB: {by_keys:.0f} ms a change", end=", ")
    print(f"by values {by_values:.0f} ms, ratio {by_keys / by_values:.2f}")
