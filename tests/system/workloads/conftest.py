"""A cluster for each test, and a GitLab on loopback."""

import pytest

from workloads.issuers import Issuer


@pytest.fixture
def cluster(make_cluster):
    return make_cluster()


@pytest.fixture
def gitlab(tmp_path_factory):
    with Issuer(tmp_path_factory.mktemp("gitlab")) as issuer:
        yield issuer
