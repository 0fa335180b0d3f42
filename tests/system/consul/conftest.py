import pytest

from consul.agents import Tenant, real_consul


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(3)


@pytest.fixture
def admin(cluster):
    return cluster.client


@pytest.fixture
def shop(cluster):
    return Tenant(cluster)


@pytest.fixture(scope="module")
def real(tmp_path_factory):
    with real_consul(tmp_path_factory.mktemp("consul")) as (agent, _):
        yield agent
