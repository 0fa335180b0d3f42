import itertools

import pytest

from lab.buckets import add_bucket, file_settings

_numbers = itertools.count()


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(3, settings=file_settings)


@pytest.fixture
def bucket(cluster):
    """The name of a new private bucket with both logins."""
    name = f"b{next(_numbers)}"
    add_bucket(cluster, name)
    return name
