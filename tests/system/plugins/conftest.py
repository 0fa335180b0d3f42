import pytest

from lab.plugins import open_cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with open_cluster(tmp_path_factory.mktemp("c")) as cluster:
        yield cluster
