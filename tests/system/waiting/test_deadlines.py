"""A job's default deadline leaves its commands their own timeouts."""

from pathlib import Path

import pytest

from lab.cluster import Cluster, lacking, wait_for
from lab.nginx import allow_templates
from lab.shop import Gate
from lab.systemctl import UNIT, Systemctl
from lab.templates import shell

FOUR_HOURS = 14_400


@pytest.fixture
def cluster(tmp_path):
    """`pass_time(seconds)` returns when the master has enforced a deadline of that length."""
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    clock, ahead_s = tmp_path / "clock", 0
    clock.write_text("+0\n")
    environment = {"LD_PRELOAD": library or lacking("libfaketime"), "NO_FAKE_STAT": 1}
    # A cache would delay a step of the clock into the next request, and expire that request.
    environment |= {"FAKETIME_TIMESTAMP_FILE": clock, "FAKETIME_NO_CACHE": 1}
    cluster = Cluster(tmp_path, environment=environment)
    allow_templates(cluster.nodes[0])
    cluster.systemctl, cluster.gate = Systemctl(cluster.nodes[0]), Gate(tmp_path)
    script = f"echo at the gate; flock --shared 3 3<{cluster.gate.path}"
    cluster.dump = {"argv": shell(script), "timeout_s": FOUR_HOURS}

    def pass_time(seconds):
        nonlocal ahead_s
        witness = cluster.client.start("command_run", cluster.dump, deadline_s=seconds)
        wait_until_running(cluster, witness)
        ahead_s += seconds
        clock.with_suffix(".new").write_text(f"+{ahead_s}\n")
        clock.with_suffix(".new").replace(clock)
        # On a slow machine, the step also passes the time that a command gets for stopping.
        assert cluster.result(witness).name in ("TIMEOUT", "INDETERMINATE")

    cluster.pass_time = pass_time
    with cluster:
        yield cluster
        cluster.gate.open()


def wait_until_running(cluster, job):
    wait_for(f"{job} runs", lambda: "at the gate\\n" in str(cluster.client.info(job).get("live")))


def test_a_command_gets_its_four_hours_unless_a_deadline_is_given(cluster):
    fields = {"cron": "* * * * * *", "job": "command_run", "params": cluster.dump}
    cluster.output("schedule_add", fields, name="dump")

    def live_runs():
        """Leaves out the runs that were declined while the first one held the gate."""
        return [it for it in cluster.client.history(name="command_run") if not it.get("outcome")]

    scheduled = wait_for("a run", live_runs)
    cluster.output("schedule_pause", name="dump")
    jobs = [scheduled[-1]["job"], cluster.start("command_run", cluster.dump)]
    for job in jobs:
        wait_until_running(cluster, job)
    cluster.pass_time(4000)
    cluster.pass_time(9000)
    cluster.gate.open()
    assert [cluster.result(job).name for job in jobs] == ["OK", "OK"]


def test_a_service_gets_its_time_to_settle(cluster):
    job = cluster.start("service_restart", service=UNIT, batch=1, settle_s=3600, timeout_s=3600)

    def results():
        return [command.get("result") for command in cluster.client.info(job)["commands"]]

    wait_for("the restart", lambda: results() == ["ok", "ok"])
    # A longer step could time a command out. The pause may begin only after the first step.
    for _ in range(3):
        cluster.pass_time(2000)
    cluster.result(job).check()
    assert cluster.systemctl.verbs() == ["restart", "show", "show"]
