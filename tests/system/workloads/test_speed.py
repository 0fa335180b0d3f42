"""The nodes' CPU time for a read with a signed token, over that with an API token."""

import json
import statistics

import pytest

from consul.agents import Agent
from lab.cluster import PORT
from limits.load import cpu_s
from sign_on.test_id_tokens import RSA, jwk, signed
from workloads.issuers import claims_for

pytestmark = pytest.mark.bench
READS, ROUNDS = 3000, 7


def test_a_read_beside_one_with_an_api_token(make_cluster, gitlab):
    gitlab.set_up(cluster := make_cluster(3))
    keys = json.dumps({"keys": [jwk("rsa", RSA)]})
    cluster.output("user_issuer_set", name="gitlab", keys=keys)
    # GitLab's tokens have about 30 claims.
    more = {f"claim_{number}": "x" * 20 for number in range(22)}
    tokens = {
        "API token": cluster.output("token_create", username="ci", name="t")["token"],
        "JWT": signed(claims_for(cluster, gitlab.url, seconds=3600, **more)),
    }
    node, costs = cluster.master(), {name: [] for name in tokens}
    for _ in range(ROUNDS):
        for name, token in tokens.items():
            with Agent(node.host, PORT, cluster.ca_file, token).on_one_connection() as agent:
                before = sum(map(cpu_s, cluster.nodes))
                assert {agent.get("shop/port").status for _ in range(READS)} == {200}
                costs[name].append((sum(map(cpu_s, cluster.nodes)) - before) / READS)
    stored, jwt = map(statistics.median, costs.values())
    print(f"\nAPI token {stored * 1e6:.0f} µs, JWT {jwt * 1e6:.0f} µs, ratio {jwt / stored:.2f}")
