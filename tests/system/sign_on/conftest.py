"""One directory for each file."""

import pytest

from lab.slapd import open_slapd


@pytest.fixture(scope="module")
def slapd(tmp_path_factory):
    with open_slapd(tmp_path_factory.mktemp("d")) as slapd:
        yield slapd
