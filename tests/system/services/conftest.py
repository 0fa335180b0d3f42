import contextlib
import itertools

import pytest

from lab.templates import Template
from lab.turns import Fleet

_numbers = itertools.count()


@pytest.fixture
def site(cluster):
    """A template that is not set yet."""
    yield Template(cluster, f"t{next(_numbers)}")
    for node in cluster.nodes:
        if not node.running:
            node.start()
    for row in cluster.output("template_list"):
        cluster.output("template_remove", name=row["name"])


@pytest.fixture
def make_fleet(tmp_path):
    """`make_fleet(service, count, batch=…)` starts watchers that share a template."""
    with contextlib.ExitStack() as stack:

        def make(service, count, **keys):
            return Fleet(stack, service, tmp_path / f"fleet{next(_numbers)}", count, **keys)

        yield make
