"""A follower of this build under a master of release 6808c253, which lacks `values`."""

import pytest

from lab.cluster import Cluster, wait_for
from lab.watchers import Service
from upgrade.steps import upgrade

pytestmark = [pytest.mark.long, pytest.mark.released, pytest.mark.older_release]


def test_a_new_follower_answers_the_route_for_values(level_21, tmp_path):
    cluster = Cluster(tmp_path, 2)
    master, follower = cluster.nodes
    master.program = follower.program = level_21
    with cluster, Service(cluster) as service:
        service.set(1)
        upgrade(cluster, follower)
        cluster.output("master_change", nids=[master.id])
        service.set(2)
        wait_for("the new value", lambda: service.get(service.path, follower).json() == 2)
