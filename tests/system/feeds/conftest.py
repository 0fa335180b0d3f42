"""One node for each file, and a feed `ops` for each test."""

import pytest

from lab.cluster import wait_for
from lab.receiver import Receiver


def _recorded(cluster, job_id):
    """A job is answered before its record is final, so the next one could get a lower number."""

    def look():
        rows = cluster.client.history(limit=5)
        return any(row.get("job") == job_id and row.get("index") for row in rows)

    wait_for(f"the record of {job_id}", look, pause=0.03)
    return job_id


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
        return _recorded(
            cluster, cluster.exec("feed_set", form, name=name, **fields).check().job_id
        )

    yield set_feed
    for row in cluster.output("feed_list"):
        # A record that became final later would be the first message of the next test's feed.
        _recorded(cluster, cluster.exec("feed_remove", name=row["name"]).check().job_id)


@pytest.fixture
def change(cluster):
    """Changes the configuration, and returns the job's id."""

    def run(client=cluster.client, **options):
        result = client.exec("config_set", {"path": "app/x", "value": 1}, **options)
        return _recorded(cluster, result.job_id)

    return run
