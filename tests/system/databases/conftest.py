"""Fixtures for the tests of databases."""

import contextlib

import pytest

from lab.cluster import need, wait_for
from lab.databases import NEWEST, conda_postgres, open_site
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


@pytest.fixture(scope="module", params=["Debian", pytest.param(NEWEST, marks=pytest.mark.long)])
def site_of_each_version(request, tmp_path_factory):
    """As `site`, with Debian's PostgreSQL, and in the long tier with the newest of conda-forge."""

    def use_version(site, _):
        site.use_programs(programs or [site.programs])

    with contextlib.ExitStack() as stack:
        programs = request.param == NEWEST and stack.enter_context(conda_postgres(NEWEST))
        yield stack.enter_context(open_site(tmp_path_factory.mktemp("c"), prepare=use_version))


@pytest.fixture
def create(site):
    """`create(name, …)` makes a database on the file's site, which goes with the test."""
    databases = []

    def create(*arguments, **options):
        databases.append(site.create(*arguments, **options))
        return databases[-1]

    yield create
    site.start_nodes()
    wait_for("all nodes are online", lambda: "offline" not in site.problems())
    for database in databases:
        database.remove()
