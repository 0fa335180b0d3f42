"""The cluster that the tests of one file share, and a BMC for one test."""

import pytest

from lab.redfish import open_redfish


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def bmc(tmp_path):
    with open_redfish(tmp_path) as bmc:
        yield bmc
