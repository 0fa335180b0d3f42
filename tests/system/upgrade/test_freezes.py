"""A schedule of the last release freezes the same paths after the upgrade."""

import pytest

from lab.cluster import Cluster, wait_for
from upgrade.steps import level, start_upgraded

pytestmark = [pytest.mark.long, pytest.mark.released]
BASE, PROD = "app/shop/base", "app/shop/prod"


def test_only_a_new_schedule_freezes_the_defaults_too(older, tmp_path):
    def schedule(name):
        params = {"name": name, "paths": [PROD], "for_s": 600}
        every_second = {"cron": "* * * * * *", "job": "cluster_freeze_add", "params": params}
        cluster.output("schedule_add", every_second, name=name)

    def frozen(name):
        def look():
            return cluster.client.config_get(f"freezes/{name}/paths", default=None)

        return wait_for(f"the freeze {name}", look)

    cluster = Cluster(tmp_path, 1)
    [node] = cluster.nodes
    node.program = older
    with cluster:
        cluster.client.config_set("app/shop", {"base": {"a": 1}, "prod": {"a": 2}})
        files = {"/etc/never.conf": {"text": "text"}}
        cluster.output("template_set", name="shop", files=files, reads=[BASE, PROD], auto=False)
        schedule("old")
        frozen("old")
        old_level = level(cluster)
        node.stop()
        start_upgraded(node)
        wait_for("the next level", lambda: level(cluster) > old_level)
        schedule("new")
        cluster.output("cluster_freeze_remove", name="old")
        assert (frozen("old"), frozen("new")) == ([PROD], [PROD, BASE])
