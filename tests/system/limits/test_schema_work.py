"""Schemas and values whose check would exhaust the master's stack, time or memory."""

import json
import re
import resource
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from lab.records import wait_for_record

MEMORY_CAP = 2 << 30
LEAF = "zqxwrongleafjvk"
DOUBLING = {"type": "object", "allOf": [{"properties": {"a": {"$ref": "#"}}}] * 2}


def capped(cluster):
    """A check without a bound must end the node, and not the machine."""
    resource.prlimit(cluster.nodes[0].process.pid, resource.RLIMIT_DATA, (MEMORY_CAP, MEMORY_CAP))
    return cluster


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = capped(make_module_cluster())
    cluster.output("config_schema_set", path="app/tree", schema=DOUBLING)
    return cluster


def chain(length, width):
    """A schema in which each definition refers to the next one `width` times."""
    links = {f"d{at}": {"allOf": [{"$ref": f"#/$defs/d{at + 1}"}] * width} for at in range(length)}
    return {"$ref": "#/$defs/d0", "$defs": links | {f"d{length}": {"type": "integer"}}}


def tree(depth, leaf):
    return {"a": tree(depth - 1, leaf)} if depth else leaf


def condition(depth, leaf):
    return {"op": "all", "args": ["up", condition(depth - 1, leaf)]} if depth else leaf


def peak_megabytes(node):
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) * 1024 / 1e6


@pytest.mark.parametrize(("length", "width", "limit"), [(1200, 1, 64), (30, 2, 1_000_000)])
def test_a_schema_past_a_limit_is_refused(cluster, length, width, limit):
    cluster.output("config_schema_set", path="app/chain", schema=chain(5, width))
    before = cluster.client.config_get("schemas")
    result = cluster.exec("config_schema_set", path="app/chain", schema=chain(length, width))
    assert f"more than {limit} subschemas" in result.description
    assert cluster.client.config_get("schemas") == before


def test_a_small_value_of_a_recursive_schema_gets_its_verdict(cluster):
    cluster.output("config_set", path="app/tree", value=tree(5, {}))
    result = cluster.exec("config_set", path="app/tree", value=tree(5, 1))
    assert "app/tree/a/a/a/a/a: does not pass its schema" in result.description


@pytest.mark.parametrize("way", ["direct", "deferred", "definition"])
def test_a_value_that_takes_too_many_steps_is_declined_and_not_recorded(cluster, way):
    value = tree(28, LEAF)
    if way == "definition":
        job = cluster.start("cluster_apply", definition={"values": {"app/tree": value}})
    else:
        soon = (datetime.now(UTC) + timedelta(seconds=1)).isoformat()
        options = {"not_before": soon} if way == "deferred" else {}
        job = cluster.client.start("config_set", {"path": "app/tree", "value": value}, **options)
    result = cluster.result(job)
    assert result.name == "DECLINED" and "steps" in result.description, result.description
    assert LEAF not in cluster.cli("file", wait_for_record(cluster, job)).stdout
    assert LEAF not in json.dumps(cluster.client.config_get("app", default={}))


def test_a_wrong_leaf_below_ten_choices_is_declined_within_50_mb(make_cluster):
    cluster = capped(make_cluster())
    term = {"$ref": "#/$defs/term"}
    call = {"type": "object", "required": ["op", "args"]}
    calls = [
        call | {"properties": {"op": {"const": name}, "args": {"type": "array", "items": term}}}
        for name in ("all", "any", "none", "same", "less", "more", "among", "sum")
    ]
    schema = term | {"$defs": {"term": {"oneOf": [{"type": "string"}, *calls]}}}
    cluster.output("config_schema_set", path="app/rule", schema=schema)
    cluster.output("config_set", path="app/rule", value=condition(10, "down"))
    node = cluster.nodes[0]
    # This resets the peak, which the hashing of the password has raised.
    Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")
    before = peak_megabytes(node)
    result = cluster.exec("config_set", path="app/rule", value=condition(10, 0))
    growth = peak_megabytes(node) - before
    print(f"VmHWM grew by {growth:.1f} MB from {before:.1f} MB: {result.description}")
    assert result.name == "DECLINED" and "does not pass its schema" in result.description
    assert growth < 50
