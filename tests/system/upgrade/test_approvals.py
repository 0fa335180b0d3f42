"""The two-person rule after an upgrade from 6808c253, and its cost beside release 9cf14916."""

import contextlib
import statistics

import pytest

from lab.approvals import Rule, ask, assert_refused, new_value, plan, reject
from lab.cluster import Cluster, program, wait_for
from limits.scaling_meter import Meter

PAIRS, CHANGES = 16, 500
# Student's t for 95 % and 15 degrees of freedom.
T = 2.13


@pytest.mark.long
@pytest.mark.released
@pytest.mark.older_release
def test_an_upgrade_frees_nothing_and_keeps_the_plans(level_21, tmp_path):
    cluster = Cluster(tmp_path, 2)
    first, last = cluster.nodes
    first.program = last.program = level_21
    permit = {"to": "admin", "may": ["config_set"], "paths": ["app"]}
    with cluster:
        rule, admin = Rule(cluster), cluster.client
        rule.turn_on(free_jobs=["permit_issue"])
        admin.exec("permit_issue", permit)
        kept, mistaken = (rule.approved("config_set", new_value()) for _ in range(2))
        unapproved = plan(admin, "config_set", new_value())
        first.program = last.program = program("tiebeamd")
        first.restart()
        cluster.output("node_wait_ready", nids="all")
        last.restart()
        wait_for("the new level", lambda: cluster.output("cluster_info")["feature_level"] > 21)
        assert_refused(admin, "config_set", new_value())
        assert_refused(admin, "permit_issue", permit | {"free": True})
        ask(admin, unapproved)
        reject(rule.lea, mistaken)
        assert_refused(admin, "config_set", plan=mistaken)
        admin.exec("config_set", plan=kept)


def seconds_per_change(programs, tmp_path_factory):
    """Starts a node of each program. They take turns after each change."""
    with contextlib.ExitStack() as stack:
        meters = []
        for each in programs:
            cluster = Cluster(tmp_path_factory.mktemp("c"))
            cluster.nodes[0].program = each
            meters.append(stack.enter_context(Meter(stack.enter_context(cluster))))

        def seconds_after(values):
            for value in values:
                for meter in meters:
                    meter.admin.config_set("app/port", value)
            return [sum(meter.seconds_at_rest().values()) for meter in meters]

        before, after = seconds_after(range(-100, 0)), seconds_after(range(CHANGES))
        return [(end - start) / CHANGES for start, end in zip(before, after, strict=True)]


@pytest.mark.bench
def test_without_the_rule_a_change_costs_at_most_2_percent_more(level_20, tmp_path_factory):
    """Both programs must have the same profile. Two processes of one program differ too, so
    each pair is new."""
    programs, percents = [level_20, program("tiebeamd")], []
    for order in [1, -1] * (PAIRS // 2):
        old, new = seconds_per_change(programs[::order], tmp_path_factory)[::order]
        percents.append(100 * (new / old - 1))
        print(f"older {old * 1e6:.1f} µs, new {new * 1e6:.1f} µs: {percents[-1]:+.1f} %")
    mean, margin = statistics.mean(percents), T * statistics.stdev(percents) / PAIRS**0.5
    print(f"the daemon's CPU time for a change: {mean:+.1f} % ± {margin:.1f} (95 %)")
    assert mean <= 2
