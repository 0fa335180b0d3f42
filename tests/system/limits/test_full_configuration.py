"""What still works in a full configuration, and the size of one value."""

import itertools
from types import SimpleNamespace

import pytest

from lab.buckets import problems
from limits.bulk import MIB, VALUES_MAX, fill_up
from teams.company import Team
from values.vault import Vault, new_password, revealed, revision

HOSTS = [f"web{number}.example.org" for number in range(20)]
_numbers = itertools.count()


@pytest.fixture
def cluster(make_cluster):
    return make_cluster()


def add(cluster, value):
    return cluster.exec("config_set", path=f"app/junk/k{next(_numbers)}", value=value)


@pytest.fixture(scope="module")
def full(make_module_cluster):
    """`writer` may not read its own path."""
    cluster = make_module_cluster()
    teams = {
        "shop": Team(cluster, "shop"),
        "writer": Team(cluster, "writer", may=["config_set"]),
    }
    for team in teams.values():
        team.ci.config_set(team.path, {"port": 80, "text": "x" * 500})
    teams["shop"].ci.config_set("app/shop/pages", {"a": "x" * 5000, "b": "x" * 5000, "c": "x" * 99})
    fill_up(cluster)
    return SimpleNamespace(cluster=cluster, **teams)


def test_a_refusal_names_the_largest_path_that_the_caller_may_read(full):
    def refusal(client, path):
        refused = client.config_set(path, 1, check=False)
        assert refused.cause == "too_large"
        assert f"{VALUES_MAX + 1} values of {VALUES_MAX} allowed" in refused.description
        return refused.description

    assert "you may read is app/junk, with 5" in refusal(full.cluster.client, "app/shop/more")
    said = refusal(full.shop.dana, "app/shop/more")
    assert "you may read is app/shop/pages, with 10 KiB" in said and "junk" not in said
    assert "app/" not in refusal(full.writer.dana, "app/writer/more")


@pytest.mark.parametrize("case", ["administrator", "team"])
def test_cluster_diff_fails_as_the_apply_does(full, case):
    client, definition, words = {
        "administrator": (full.cluster.client, {"values": {"app/more": 1}}, "is app/junk"),
        "team": (full.shop.ci, full.shop.definition(more=1), "is app/shop/pages"),
    }[case]
    before = revision(full.cluster)
    diff, apply = (
        client.exec(job, {"definition": definition}, check=False)
        for job in ("cluster_diff", "cluster_apply")
    )
    assert (diff.name, diff.cause) == (apply.name, apply.cause)
    for refused in (diff, apply):
        assert words in refused.description
        assert case == "administrator" or "junk" not in refused.description
    assert revision(full.cluster) == before


def test_the_ways_back_work_and_a_new_value_does_not(cluster):
    client, vault = cluster.client, Vault(cluster)
    client.config_set("app/lists", dict.fromkeys(["undo", "rollback", "revert"], HOSTS))
    emptied = client.config_set("app/lists/undo", []).revision
    client.config_set("app/lists/rollback", [])
    risky = client.exec(
        "config_set", {"path": "app/lists/revert", "value": []}, confirm_within_s=600
    )
    fill_up(cluster)

    cluster.output("config_revert", job_id=risky.job_id)
    cluster.output("config_undo", revision=emptied)
    cluster.output("config_rollback", revision=emptied, path="app/lists/rollback")
    assert list(client.config_get("app/lists").values()) == [HOSTS] * 3
    cluster.user("ann", "exausers")

    # The configuration is above its limit now.
    for password in (new_password(), new_password() * 2):
        client.config_set(vault.secret, password)
        assert revealed(cluster, vault.secret) == password
    client.config_set(vault.path, client.config_get(vault.path) | {"host": "d"})
    assert revealed(cluster, vault.path) == {"host": "d", "pw": password}
    cluster.output("config_move", {"from": "app/lists/undo", "to": "app/lists/u"})
    refused = add(cluster, "x")
    assert (refused.name, "delete values" in refused.description) == ("FAILED", True)


@pytest.mark.long
def test_the_bytes_have_their_limit_too(cluster):
    for _ in range(134):
        last = add(cluster, "x" * 500_000).check()
    refused = add(cluster, "x" * 500_000)
    assert refused.cause == "too_large" and f"bytes of {64 * MIB} allowed" in refused.description
    assert "99 % of its 64 MiB" in problems(cluster, cluster.nodes[0])
    cluster.output("config_undo", revision=last.revision)
    add(cluster, "x" * 500_000).check()


def test_a_large_list_can_be_set_compared_and_undone(cluster):
    routes = [{"host": f"shop{number}.example.org", "to": "x" * 450} for number in range(1000)]
    first = cluster.client.config_set("app/gateway/routes", routes).revision
    second = cluster.client.config_set("app/gateway/routes", routes[1:]).revision
    assert cluster.output("config_diff", {"from": first})[0]["old"] == routes
    cluster.output("config_undo", revision=second)
    cluster.nodes[0].restart()
    assert cluster.client.config_get("app/gateway/routes") == routes

    refused = add(cluster, routes + routes[:100])
    assert "in a map" in refused.description
    assert "bucket" in refused.description
    started = cluster.cli("config", "env", "app/gateway", "--", "/bin/true", check=False)
    assert "app/gateway/routes has 4" in started.stderr
