"""What each everyday command costs in a large cluster, beside a small one with the same subjects.

A cost is the CPU time of the node and the client together. `-k` picks rows, as in `-k history`.
TIEBEAM_EVERYDAY_SCALE multiplies the sizes of the large cluster, and is 1 by default.
TIEBEAM_EVERYDAY_ROUNDS is the number of calls for each median, 7 by default. Slow rows get 3.
"""

import json
import os
import time

import pytest

from limits.everyday import ROWS, add_neighbours
from limits.everyday_meter import Site, Table, measure
from limits.load import wait_idle

pytestmark = [pytest.mark.bench, pytest.mark.timeout(1800)]
SCALE = float(os.environ.get("TIEBEAM_EVERYDAY_SCALE", 1))
ROUNDS = int(os.environ.get("TIEBEAM_EVERYDAY_ROUNDS", 7))


@pytest.fixture(scope="module")
def sites(make_module_cluster):
    begun = time.monotonic()
    small, large = (Site(make_module_cluster()) for _ in range(2))
    add_neighbours(large.cluster, SCALE)
    size = len(json.dumps(large.cluster.client.config_get(volatile=True), separators=",:"))
    wait_idle(large.cluster.master())
    took = time.monotonic() - begun
    print(
        f"\n{size / 1e6:.1f} MB of configuration and {large.revision()} revisions in {took:.0f} s"
    )
    return small, large


@pytest.fixture(scope="module")
def table():
    table = Table()
    yield table
    print(f"\n{table}")


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.name)
def test_a_command(sites, table, row):
    table.add(row.name, measure(*sites, row, ROUNDS))
