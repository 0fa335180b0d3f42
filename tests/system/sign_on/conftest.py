"""`slapd` is one directory for each file, and `directory` one for a single test."""

import pytest

from lab.slapd import open_slapd


@pytest.fixture(scope="module")
def slapd(tmp_path_factory):
    with open_slapd(tmp_path_factory.mktemp("d")) as slapd:
        yield slapd


@pytest.fixture
def directory(tmp_path):
    with open_slapd(tmp_path) as slapd:
        yield slapd
