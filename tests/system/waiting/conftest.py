import pytest

from lab.cluster import wait_for
from lab.shop import Gate, open_shop


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with open_shop(tmp_path_factory.mktemp("c")) as cluster:
        yield cluster


@pytest.fixture
def gate(cluster):
    gate = Gate(cluster.exchange)
    yield gate
    gate.open()
    wait_for("free locks", lambda: not cluster.output("lock_list"))
