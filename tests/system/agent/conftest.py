"""A cluster for each test, with an agent that has not started."""

import pytest

from agent.local import LocalAgent, old_consul


@pytest.fixture
def cluster(make_cluster, request):
    cluster = make_cluster(getattr(request, "param", 1))
    cluster.client.config_set("app/shop/port", 8443)
    return cluster


@pytest.fixture
def agent(cluster, tmp_path_factory):
    with LocalAgent(cluster, tmp_path_factory.mktemp("agent")) as agent:
        yield agent


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    with old_consul(tmp_path_factory.mktemp("consul")) as old:
        yield old
