import itertools

import pytest

from lab.templates import Template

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
