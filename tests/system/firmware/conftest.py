"""The site that the tests of one file share."""

import pytest

from lab.site import open_site


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with open_site(tmp_path_factory.mktemp("s")) as site:
        yield site
