"""The master's clock is set between the end of a change and its archiving."""

import time
from datetime import UTC, datetime

import pytest

from lab.cluster import wait_for
from lab.records import wait_for_record


def stamp(seconds):
    return datetime.fromtimestamp(seconds, UTC).isoformat()


@pytest.mark.parametrize("step_s", [3600, pytest.param(-3600, marks=pytest.mark.long)])
def test_a_change_before_a_step_stays_in_its_period(make_cluster, days_ahead, tmp_path, step_s):
    cluster = make_cluster()
    [master] = cluster.nodes
    clock = tmp_path / "clock"

    def set_clock(ahead_s):
        (tmp_path / "new").write_text(f"+{7200 + ahead_s}\n")
        (tmp_path / "new").rename(clock)

    def rows(**period):
        return cluster.output("what_happened", period)["rows"]

    slow = cluster.add_learner()
    set_clock(0)
    master.environment |= days_ahead(0) | {"FAKETIME_TIMESTAMP_FILE": clock, "FAKETIME_NO_CACHE": 1}
    del master.environment["FAKETIME"]
    master.restart()
    cluster.output("node_wait_ready", nids=[slow.id])
    cluster.output("general_settings", changes={"jobs": {"commit_wait_ms": 10_000}})
    # A change is archived only when the wait for this node has ended.
    slow.pause()
    since = time.time() + 7200 - 5
    job = cluster.client.start("config_set", {"path": "app/a", "value": 1})
    wait_for("the change", lambda: cluster.exec("config_get", path="app/a").ok)
    period = {"since": stamp(since), "until": stamp(time.time() + 7200 + 5)}
    set_clock(step_s)
    wait_for("the step", lambda: "clock_step" in str(rows(since=stamp(0))))
    assert [row["what"] for row in rows(**period)].count("config_set") == 1
    slow.resume()
    wait_for_record(cluster, job)
    assert [row["what"] for row in rows(**period)].count("config_set") == 1
