"""Fixtures for the tests of faults between nodes, and between them and their clients."""

import contextlib

import pytest

from network.clients import Clients
from network.nodes import open_cluster, repair


@pytest.fixture(scope="module")
def settings():
    """The settings of the file's nodes. A file overrides this fixture."""
    return {}


@pytest.fixture(scope="module")
def _shared():
    with contextlib.ExitStack() as stack:
        yield stack, []


@pytest.fixture
def cluster(request, tmp_path_factory, settings, _shared):
    """Three voters with a `network`. The next test gets them too, unless this one spoils them."""
    stack, kept = _shared
    if not kept:
        kept.append(stack.enter_context(open_cluster(tmp_path_factory.mktemp("c"), 3, settings)))
    failures = request.session.testsfailed
    yield kept[0]
    if request.session.testsfailed > failures or kept[0].is_spoilt:
        kept.clear()
        stack.close()
    else:
        repair(kept[0])


@pytest.fixture
def clients(cluster, tmp_path):
    with Clients(cluster, tmp_path) as clients:
        yield clients
