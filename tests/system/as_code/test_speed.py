"""The CPU time of a large definition. `limits/test_scaling.py` compares two sizes.

tests/system/run as_code/test_speed.py -m bench -n 0 -s
"""

import resource

import pytest
import yaml

from as_code.pipeline import Pipeline
from limits.scaling_meter import Meter

pytestmark = pytest.mark.bench

DEVICES, SECONDS_MAX = 4000, 2


def devices(rack):
    def entry(at):
        return {"profile": "r750", "groups": ["compute"], "labels": {"rack": f"{rack}{at // 40}"}}

    profile = {"address": "{name}.invalid", "ssh": {"user": "ops"}}
    listed = {f"r{at // 40}n{at}": entry(at) for at in range(DEVICES)}
    return {"profiles": {"r750": profile}, "devices": listed}


def test_4000_devices_apply_within_two_seconds(make_cluster):
    cluster = make_cluster()
    pipeline = Pipeline(cluster)
    with Meter(cluster) as meter:
        meter("cluster_apply of new devices", {"definition": devices("a")})
        meter("cluster_apply of equal devices", {"definition": devices("a")})
        meter("cluster_diff of changed devices", {"definition": devices("b")})
        meter("cluster_apply of changed devices", {"definition": devices("b")})
        meter("cluster_export", {})
        meter("cluster_apply that prunes all", {"definition": {"devices": {}}, "prune": True})
        seconds = {case: sample.seconds for case, sample in meter.samples.items()}
        pipeline.write({"a.yaml": yaml.safe_dump(devices("a"))})
        daemon = -sum(meter.seconds_at_rest().values())
        client = -sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        pipeline.apply()
        daemon += sum(meter.seconds_at_rest().values())
        client += sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    seconds["tiebeam cluster apply: its plan, its job and itself"] = daemon + client
    print(f"\n{DEVICES} devices, each with an entry; the command itself took {client:.2f} s")
    for case, each in seconds.items():
        print(f"  {case:54}{each:6.2f} s")
    assert len(pipeline.export()["devices"]) == DEVICES
    assert max(seconds.values()) < SECONDS_MAX
