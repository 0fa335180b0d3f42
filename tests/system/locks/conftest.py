import pytest

from locks.holders import locker, new_name


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(3)


@pytest.fixture(scope="module")
def shop(cluster):
    with locker(cluster) as person:
        yield person


@pytest.fixture
def name():
    """A lock that no other test has."""
    return new_name()
