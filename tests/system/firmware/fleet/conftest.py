"""A site for each file, and a fleet on it for each test."""

import contextlib
import getpass

import pytest

from lab.fleet import Fleet
from lab.site import open_site


@pytest.fixture(scope="module")
def site_options():
    return {}


@pytest.fixture(scope="module")
def site(tmp_path_factory, site_options):
    programs = {"exec.enabled": True, "exec.allow": "/bin/sh", "exec.users": getpass.getuser()}
    with open_site(tmp_path_factory.mktemp("s"), settings=programs, **site_options) as site:
        yield site


@pytest.fixture(scope="module")
def cluster(site):
    return site.cluster


@pytest.fixture
def fleet(site):
    with contextlib.closing(Fleet(site)) as fleet:
        yield fleet
