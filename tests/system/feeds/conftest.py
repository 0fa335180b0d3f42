"""One node for each file, and a feed `ops` for each test."""

import pytest

from lab.receiver import Receiver
from lab.records import wait_for_record


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    settings = {"exec.enabled": True, "exec.allow": "/bin/sh", "log.level": "debug"}
    return make_module_cluster(settings=settings)


@pytest.fixture
def receiver():
    with Receiver() as receiver:
        yield receiver


@pytest.fixture
def feed(cluster):
    """`feed(form, to=…)` sets a feed and returns the job's id. `form` is the parameter `as`."""

    def set_feed(form=None, name="ops", **fields):
        form = {"as": form} if form else {}
        return wait_for_record(
            cluster, cluster.exec("feed_set", form, name=name, **fields).check().job_id
        )

    yield set_feed
    for row in cluster.output("feed_list"):
        # A record that became final later would be the first message of the next test's feed.
        wait_for_record(cluster, cluster.exec("feed_remove", name=row["name"]).check().job_id)


@pytest.fixture
def change(cluster):
    """Changes the configuration, and returns the job's id."""

    def run(client=cluster.client, **options):
        result = client.exec("config_set", {"path": "app/x", "value": 1}, **options)
        return wait_for_record(cluster, result.job_id)

    return run
