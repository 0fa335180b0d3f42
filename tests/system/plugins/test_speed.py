"""What a plug-in's job costs beyond `command_run`.

tests/system/run plugins/test_speed.py -m bench -n 0 -s
"""

import statistics
import time

import pytest

from lab.cluster import QUICK_ELECTIONS
from lab.plugins import install, open_cluster

pytestmark = pytest.mark.bench


@pytest.fixture
def cluster(tmp_path_factory):
    with open_cluster(tmp_path_factory.mktemp("c"), settings=QUICK_ELECTIONS) as cluster:
        yield cluster


def test_a_job_that_does_nothing(cluster):
    install(cluster, "idle", run={"kind": "act", "script": "true"})
    calls = {"idle_run": {}, "command_run": {"argv": ["/bin/sh", "-c", "true"], "user": "nobody"}}
    times = {job: [] for job in calls}
    for _ in range(200):
        for job, params in calls.items():
            began = time.monotonic()
            assert len(cluster.output(job, params)) == 3
            times[job].append(time.monotonic() - began)
    plugin, command = (statistics.median(each) * 1000 for each in times.values())
    print(f"median of 200 on three nodes: plug-in {plugin:.1f} ms, command_run {command:.1f} ms")
