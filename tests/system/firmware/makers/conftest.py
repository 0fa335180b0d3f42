"""One site for each file, and an empty rack on it for each test."""

import contextlib

import pytest

from lab.rack import Rack
from lab.repository import Repository
from lab.site import open_site
from lab.vcenter import open_vcenter


@pytest.fixture(scope="module")
def trusted_repository(tmp_path_factory):
    with Repository(tmp_path_factory.mktemp("web")) as repository:
        yield repository


@pytest.fixture
def https(trusted_repository):
    trusted_repository.clear()
    return trusted_repository


@pytest.fixture
def http():
    with Repository() as repository:
        yield repository


class SharedSite(contextlib.ExitStack):
    site = None


@pytest.fixture(scope="module")
def shared():
    with SharedSite() as shared:
        yield shared


@pytest.fixture
def rack(shared, tmp_path_factory, trusted_repository):
    """A load reads every registered Dell, so a site that cannot be emptied is replaced."""
    if not shared.site:
        environment = {"SSL_CERT_FILE": trusted_repository.authority, "NO_PROXY": "*"}
        folder = tmp_path_factory.mktemp("s")
        shared.site = shared.enter_context(open_site(folder, environment=environment))
    rack = Rack(shared.site)
    is_empty = False
    try:
        yield rack
        is_empty = rack.clear()
    finally:
        if not is_empty:
            shared.site = None
            shared.close()


@pytest.fixture(scope="module")
def vcenter(tmp_path_factory):
    with open_vcenter(tmp_path_factory.mktemp("vc")) as vcenter:
        yield vcenter
