"""The merge of several paths, by the table that the Rust code passes too."""

import json
from pathlib import Path

import pytest

from tiebeam._follow import _overlay

CASES = json.loads((Path(__file__).parents[3] / "proto/src/layers_cases.json").read_text())


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_layers_merge_as_the_table_says(case):
    merged = None
    for number, masked in enumerate(case["layers"]):
        plain = case.get("revealed", case["layers"])[number]
        merged = _overlay(merged, masked, plain, keeps_null=number == 0)
    assert merged == case["merged"]
