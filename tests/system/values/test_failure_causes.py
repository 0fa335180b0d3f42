"""A failure names its cause in a field, and its record still verifies."""

import pytest
import tiebeam

from lab.records import wait_for_record
from values.vault import shell_of


def test_a_result_and_its_record_name_the_cause(make_cluster):
    cluster = make_cluster(1)
    admin, shell = cluster.client, shell_of(cluster)
    admin.config_set("app/db/password", "first", secret=True)
    admin.config_set("app/cold/host", "db1")
    shell("cluster freeze add sale --paths app/cold --for 1h --reason sale")
    results = {
        "absent": admin.exec("config_get", {"path": "app/none"}, check=False),
        "index_differs": admin.config_set("app/port", 1, expect_revision=1, check=False),
        "too_large": admin.config_set("app/text", "x" * 600_000, check=False),
        "frozen": admin.config_set("app/cold/port", 1, check=False),
    }
    for cause, result in results.items():
        assert result.cause == cause, result.description
        record = admin.info(wait_for_record(cluster, result.job_id))
        assert record["result"]["result_cause"] == cause
    with pytest.raises(tiebeam.InvalidParameter) as caught:
        admin.config_set("app/db", {})
    assert caught.value.cause == "removes_secret"
    shell(f"verify {cluster.nodes[0].data / 'jobs'}")
