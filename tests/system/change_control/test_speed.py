"""Prints how late runs and reverts start, and what idle schedules cost.

tests/system/run change_control/test_speed.py -m bench -n 0 -s
"""

import statistics
import time
from datetime import datetime

import pytest

from lab.cluster import QUICK_ELECTIONS, wait_for
from lab.records import wait_for_record
from limits.load import cpu_s, wait_idle

pytestmark = pytest.mark.bench
IDLE_S = 30


def seconds_between(earlier, later):
    return (datetime.fromisoformat(later) - datetime.fromisoformat(earlier)).total_seconds()


def report(what, delays):
    median, longest = statistics.median(delays), max(delays)
    print(f"\n{len(delays)} {what}: median {median:.3f} s late, longest {longest:.3f} s")


def test_the_delay_of_runs_and_reverts(make_cluster):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    client = cluster.client
    client.config_set("app/late", {})
    cluster.output("schedule_add", name="tick", cron="* * * * * *", job="db_list")
    due = {}
    for number in range(30):
        change = client.config_set(f"app/late/{number}", 1, confirm_within_s=2)
        due[change.job_id] = change.confirm_by
        time.sleep(0.93)
    wait_for("the reverts", lambda: client.config_get("app/late") == {})
    cluster.output("schedule_remove", name="tick")

    def delays(job, due_time):
        jobs = [one["job"] for one in client.history(name=job)]
        records = [client.info(wait_for_record(cluster, one)) for one in jobs]
        assert {record["outcome"] for record in records} == {"ok"}
        return [seconds_between(due_time(one), one["stages"]["executed"]) for one in records]

    report("runs", delays("db_list", lambda run: run["scheduling"]["not_before"]))
    report("reverts", delays("config_revert", lambda revert: due[revert["parameters"]["job_id"]]))


def test_the_cost_of_a_thousand_idle_schedules(make_cluster):
    clusters = {0: make_cluster(), 1000: make_cluster()}
    clusters[1000].client.login()
    for number in range(1000):
        schedule = {"cron": f"{number % 60} 3 29 2 *", "zone": "Europe/Berlin", "job": "db_list"}
        clusters[1000].output("schedule_add", schedule, name=f"s{number}")
    nodes = {count: cluster.nodes[0] for count, cluster in clusters.items()}
    for node in nodes.values():
        wait_idle(node)
    before = {count: cpu_s(node) for count, node in nodes.items()}
    time.sleep(IDLE_S)
    for count, node in nodes.items():
        share = 100 * (cpu_s(node) - before[count]) / IDLE_S
        print(f"\n{count} schedules: the idle daemon takes {share:.2f} % of a core")
    assert len(clusters[1000].output("schedule_list")) == 1000
