"""Random issuers, keys, trusts, claims and times: a JWT logs in exactly if all of them fit."""

import collections
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from lab.seeds import dice
from sign_on.logins import rpc
from teams.company import add_group, issue
from workloads.issuers import Key, audience, key_set

# Two clusters of Kubernetes share one `iss`.
URLS = {"east": "https://k8s.invalid", "west": "https://k8s.invalid", "git": "https://git.invalid"}
USERS = ["ci", "shop.cart"]
VALUES = {"sub": ["a", "b"], "project_id": [20, "20", 200], "/kubernetes.io/namespace": ["x", "y"]}
# Seconds from now until `exp` and `nbf`, and whether they fit.
TIMES = [(600, 0, True)] * 6 + [(80_000, 30, True), (-5, -600, False), (90_000, 0, False)]
TIMES += [(None, 0, False), (600, 300, False)]


def matches(wanted, claims):
    return all(str(claims[name]) in map(str, values) for name, values in wanted.items())


class World:
    def __init__(self, cluster):
        self.cluster, self.dice, self.met = cluster, dice(), collections.Counter()
        self.keys, self.team_claims, self.old_keys = {}, {}, [Key()]
        self.trusts = {user: [] for user in USERS}
        add_group(cluster, "shop")
        issue(cluster, "group:shop", "team", "owner", paths=["app/shop"])
        cluster.output("user_create", username="ci", group="exaadm", password="")
        cluster.output("user_create", username="shop.cart", team="shop")
        self.stored = {it: cluster.output("token_create", username=it, name="t") for it in USERS}
        for name in URLS:
            self.set_issuer(name)

    def some_claims(self, *needed):
        names = {*needed, self.dice.choice(list(VALUES))}
        return {it: self.dice.sample(VALUES[it], self.dice.randint(1, 2)) for it in sorted(names)}

    def set_issuer(self, name=None):
        name = name or self.dice.choice(list(URLS))
        # A new key may have the id of another issuer's.
        self.keys[name] = [Key(self.dice.choice(["1", "2"])), *self.keys.get(name, [])[:1]]
        self.old_keys.append(self.keys[name][0])
        self.team_claims[name] = self.some_claims() if self.dice.random() < 0.8 else None
        teams = self.team_claims[name] and {"shop": self.team_claims[name]}
        keys = key_set(*self.keys[name])
        self.cluster.output("user_issuer_set", name=name, issuer=URLS[name], keys=keys, teams=teams)

    def remove_issuer(self):
        name = self.dice.choice(list(URLS))
        self.cluster.output("user_issuer_remove", name=name)
        self.trusts = {
            user: [it for it in own if it[0] != name] for user, own in self.trusts.items()
        }
        self.set_issuer(name)

    def set_trusts(self):
        user = self.dice.choice(USERS)
        trusts = [(self.dice.choice(list(URLS)), self.some_claims("sub")) for _ in range(4)]
        trusts = [it for it in trusts if user == "ci" or self.team_claims[it[0]]]
        given = [{"issuer": name} | claims for name, claims in trusts]
        self.cluster.output("user_modify", username=user, trusts=given)
        self.trusts[user] = trusts

    def new_token(self):
        """Returns a token, its user, and the first rule that refuses it."""
        choice, now = self.dice.choice, time.time()
        user, name = choice(USERS), choice(list(URLS))
        key = choice([*self.keys[name] * 4, choice(self.old_keys)])
        own = audience(self.cluster, user)
        both = [audience(self.cluster, it) for it in USERS]
        aud = choice([*[own] * 7, [own, "vault"], both, f"tiebeam:elsewhere:{user}", "vault"])
        (end, begin, is_in_time), claims = choice(TIMES), {it: choice(VALUES[it]) for it in VALUES}
        body = {"iss": URLS[name], "aud": aud, "iat": now, "nbf": now + begin}
        body |= {"sub": claims["sub"], "project_id": claims["project_id"]}
        body |= {"kubernetes.io": {"namespace": claims["/kubernetes.io/namespace"]}}
        body |= {} if end is None else {"exp": now + end}
        signer = next((it for it in URLS if key in self.keys[it] and URLS[it] == URLS[name]), None)
        team = self.team_claims.get(signer)
        rules = {
            "signature": signer,
            "audience": aud in (own, [own, "vault"]),
            "time": is_in_time,
            "trust": any(
                it == signer and matches(wanted, claims) for it, wanted in self.trusts[user]
            ),
            "team": user == "ci" or team and matches(team, claims),
        }
        return (
            key.sign(body),
            user,
            next((rule for rule, holds in rules.items() if not holds), None),
        )

    def call(self, token, job, **params):
        options = {"params": params, "dry_run": job != "user_list"}
        answer = rpc(
            self.cluster, "job_exec", job, options, headers={"authorization": f"Bearer {token}"}
        )
        return answer.status_code, answer.status_code == 200 and answer.json().get("error", {}).get(
            "code"
        )

    def check(self, case):
        token, user, broken = case
        self.met[broken] += 1
        assert self.call(token, "user_list")[0] == (401 if broken else 200), (broken, token)
        if not broken:
            for job, params in [
                ("token_create", {"name": "x"}),
                ("group_create", {"groupname": "x"}),
            ]:
                assert self.call(token, job, **params) == self.call(
                    self.stored[user]["token"], job, **params
                )


@pytest.mark.parametrize("rounds", [8, pytest.param(60, marks=pytest.mark.long)])
def test_a_token_logs_in_exactly_if_all_rules_hold(cluster, rounds):
    world = World(cluster)
    for _ in range(rounds):
        changes = [world.set_trusts, world.set_issuer, world.remove_issuer]
        for change in world.dice.choices(changes, [8, 3, 1], k=4):
            change()
        # A refusal is delayed.
        with ThreadPoolExecutor(30) as pool:
            list(pool.map(world.check, [world.new_token() for _ in range(30)]))
    print(world.met)
    assert {None, "signature", "audience", "time", "trust"} <= set(world.met)
    assert rounds < 60 or world.met["team"]
