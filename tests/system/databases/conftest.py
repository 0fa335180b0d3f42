"""Fixtures for the tests of databases."""

import contextlib

import pytest

from lab.cluster import need
from lab.databases import open_site
from lab.s3 import open_bucket


@pytest.fixture
def make_site(tmp_path_factory):
    """`make_site(size, settings=…, cuts=…, prepare=…)` starts this test's cluster with disks."""
    with contextlib.ExitStack() as stack:

        def make(size=3, settings=None, cuts=False, prepare=None):
            def configure(site, site_stack):
                for node in site.nodes:
                    node.settings |= settings or {}
                if prepare:
                    prepare(site, site_stack)

            folder = tmp_path_factory.mktemp("c")
            return stack.enter_context(open_site(folder, size, cuts=cuts, prepare=configure))

        yield make


@pytest.fixture
def bucket(tmp_path):
    """An S3 server with TLS that takes backups."""
    need("pgbackrest")
    with open_bucket(tmp_path, writable=True) as bucket:
        yield bucket


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """Three nodes that the tests of one file share."""
    with open_site(tmp_path_factory.mktemp("c")) as site:
        yield site
