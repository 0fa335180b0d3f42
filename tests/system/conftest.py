"""Fixtures for all system tests."""

import contextlib

import pytest

from lab.cluster import Cluster
from lab.folders import clear


@pytest.fixture(scope="module", autouse=True)
def _delete_data_of_passed_file(request, tmp_path_factory):
    folder = tmp_path_factory.getbasetemp()
    older = [entry.name for entry in folder.iterdir()]
    failures = request.session.testsfailed
    yield
    if request.session.testsfailed == failures:
        clear(folder, keep=older)


def _clusters(tmp_path_factory):
    with contextlib.ExitStack() as stack:

        def make(size=1, **options):
            return stack.enter_context(Cluster(tmp_path_factory.mktemp("c"), size, **options))

        yield make


@pytest.fixture
def make_cluster(tmp_path_factory):
    """`make_cluster(size, settings=…, environment=…)` starts a cluster for this test."""
    yield from _clusters(tmp_path_factory)


@pytest.fixture(scope="module")
def make_module_cluster(tmp_path_factory):
    """As `make_cluster`, for a cluster that the tests of one file share."""
    yield from _clusters(tmp_path_factory)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    """Shows the end of every node's log beside a failure."""
    report = yield
    if report.failed:
        for cluster in Cluster.live:
            report.sections += [(f"log of {node.name}", node.log_tail()) for node in cluster.nodes]
    return report
