"""One node for the tests of a file, which each test finds empty."""

import pytest

from as_code.pipeline import Pipeline, secrets_of_every_section
from lab.receiver import Receiver


@pytest.fixture(scope="module")
def receiver():
    with Receiver() as server:
        yield server


@pytest.fixture
def secrets(receiver):
    return secrets_of_every_section(receiver)


@pytest.fixture(scope="module")
def shared_pipeline(receiver, make_module_cluster):
    return Pipeline(make_module_cluster())


@pytest.fixture
def pipeline(shared_pipeline):
    return shared_pipeline.reset()


@pytest.fixture
def cluster(pipeline):
    return pipeline.cluster
