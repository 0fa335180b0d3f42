"""The CPU time of a large definition. `limits/test_scaling.py` compares two sizes.

tests/system/run as_code/test_speed.py -m bench -n 0 -s

TIEBEAM_OLDER names another `tiebeamd` for the definition without a name.
"""

import collections
import os
import resource
import statistics

import pytest
import yaml

from as_code.pipeline import Pipeline
from lab.cluster import Cluster, program
from limits.scaling_meter import Meter

pytestmark = pytest.mark.bench

DEVICES, SECONDS_MAX = 4000, 2
ROUNDS, NAMED_RATIO_MAX = 7, 1.5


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


def seconds_of_applies(folder, daemon, head):
    cluster = Cluster(folder)
    cluster.nodes[0].program = daemon
    params = {"definition": head | devices("a"), "prune": True}
    with cluster, Meter(cluster) as meter:
        meter("cluster_apply, the first", params)
        assert meter("cluster_apply, an equal one", params).revision is None
        params["definition"]["devices"]["r0n0"]["labels"]["rack"] = "b"
        assert len(meter("cluster_apply of one change", params).output["changes"]) == 1
    return {case: sample.seconds for case, sample in meter.samples.items()}


def test_a_name_costs_4000_devices_at_most_half_as_much_again(tmp_path_factory):
    own = program("tiebeamd")
    sides = [(os.environ.get("TIEBEAM_OLDER") or own, {}), (own, {"name": "site"})]
    samples = collections.defaultdict(lambda: ([], []))
    for turn in range(ROUNDS):
        for side in (turn % 2, 1 - turn % 2):
            measured = seconds_of_applies(tmp_path_factory.mktemp("c"), *sides[side])
            for case, seconds in measured.items():
                samples[case][side].append(seconds)
    medians = {case: [*map(statistics.median, both)] for case, both in samples.items()}
    print(f"\n{DEVICES} devices without and with a name, medians of {ROUNDS} rounds")
    for case, (unnamed, named) in medians.items():
        print(f"  {case:30}{unnamed:7.3f} s{named:7.3f} s{named / unnamed:6.2f} times")
    assert all(named <= NAMED_RATIO_MAX * unnamed for unnamed, named in medians.values())
