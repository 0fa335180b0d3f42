"""Fixtures for the tests of databases."""

import contextlib

import pytest

from lab.cluster import need
from lab.databases import open_site
from lab.s3 import open_bucket


@pytest.fixture
def make_site(tmp_path_factory):
    """`make_site(size, cuts=…, prepare=…)` starts a cluster with disks for this test."""
    with contextlib.ExitStack() as stack:

        def make(size=3, **options):
            return stack.enter_context(open_site(tmp_path_factory.mktemp("c"), size, **options))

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
