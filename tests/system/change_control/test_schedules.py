"""Schedules on real nodes."""

import itertools
import subprocess
from collections import Counter
from datetime import datetime

import pytest
import tiebeam

from lab.browser import COMMANDS
from lab.cluster import QUICK_ELECTIONS, Node, program, wait_for

EACH_SECOND = "* * * * * *"


def test_no_second_has_two_runs_while_two_masters_die(make_cluster, tmp_path):
    cluster = make_cluster(3, settings=COMMANDS | QUICK_ELECTIONS)
    trace = tmp_path / "trace"
    trace.touch()
    command = {"argv": ["/bin/sh", "-c", f"echo >>{trace}"], "nodes": 13}
    cluster.output("schedule_add", name="tick", cron=EACH_SECOND, job="command_run", params=command)

    def wait_for_more_runs():
        wanted = len(trace.read_text()) + 4
        wait_for("more runs", lambda: len(trace.read_text()) >= wanted)

    for _ in range(2):
        wait_for_more_runs()
        master = cluster.master()
        master.kill9()
        cluster.master()
        master.start()
    wait_for_more_runs()
    cluster.output("schedule_pause", name="tick")

    def runs():
        return list(cluster.client.history(name="command_run"))

    wait_for("the last end", lambda: all(one.get("outcome") for one in runs()))
    records = [cluster.client.info(one["job"]) for one in runs()]
    due_times = Counter(record["scheduling"]["not_before"] for record in records)
    terms = {record["scheduling"]["term"] for record in records}
    outcomes = Counter(record["outcome"] for record in records)
    ran = len(trace.read_text())
    print(f"{len(due_times)} due times, {len(records)} jobs {dict(outcomes)}, {len(terms)} masters")
    print(f"the command ran {ran} times")
    assert set(due_times.values()) == {1} and len(terms) >= 3
    assert outcomes["ok"] <= ran <= outcomes["ok"] + outcomes["indeterminate"]
    assert {(record["mode"], record["user"]) for record in records} == {("scheduled", "admin")}


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(settings=COMMANDS)


def test_a_failed_run_is_a_problem_and_its_secret_stays_sealed(cluster, tmp_path):
    def problems():
        return " ".join(cluster.output("cluster_info")["health"]["problems"])

    secret, copy, fixed = "canary-of-a-schedule", tmp_path / "stdin", tmp_path / "fixed"
    command = {"argv": ["/bin/sh", "-c", f"cat >>{copy}; test -e {fixed}"], "stdin": secret}
    cluster.output("schedule_add", name="bad", cron=EACH_SECOND, job="command_run", params=command)
    wait_for("the problem", lambda: "schedule did not end ok" in problems())
    fixed.touch()
    wait_for("its end", lambda: "schedule" not in problems())
    [listed] = cluster.output("schedule_list")
    cluster.output("schedule_remove", name="bad")
    assert listed["params"]["stdin"] == {"secret": "withheld"}
    assert copy.read_text().startswith(secret)
    for folder in ("log", "config", "history"):
        for file in (cluster.nodes[0].data / folder).rglob("*"):
            assert not file.is_file() or secret.encode() not in file.read_bytes(), file


def test_one_can_schedule_only_what_one_may_run(cluster):
    plain = cluster.user("plain", "exausers")
    schedule = {"name": "own", "cron": "@yearly", "job": "config_get"}
    with pytest.raises(tiebeam.Forbidden, match="config_get"):
        plain.exec("schedule_add", schedule)
    own_password = {"username": "plain", "password": "a-new-password"}
    plain.exec("schedule_add", schedule | {"job": "user_passwd", "params": own_password})
    plain.exec("schedule_remove", {"name": "own"})


@pytest.mark.parametrize("zone", ["Mars/Olympus", "../../etc/passwd", "Etc/Unknown", ""])
def test_an_unknown_zone_fails_the_job(cluster, zone):
    result = cluster.exec("schedule_add", name="z", cron="@daily", job="db_list", zone=zone)
    assert result.name == "FAILED" and "knows no time zone" in result.description
    assert result.revision is None


@pytest.mark.long
def test_a_restore_pauses_schedules_drops_plans_and_keeps_unconfirmed_changes(
    make_cluster, tmp_path
):
    cluster = make_cluster()
    cluster.output("schedule_add", name="nightly", cron="@daily", job="db_list")
    saved = cluster.client.exec("config_set", {"path": "app/a", "value": 1}, dry_run=True).job_id
    change = cluster.client.config_set("app/b", 1, confirm_within_s=3600).job_id
    [old] = cluster.nodes
    assert old.stop() == 0
    backup, passphrase = tmp_path / "backup.tar", ["--passphrase-file", cluster.password_file]
    argv = [program("tiebeamd"), "backup", "--data", old.data, "--to", backup, *passphrase]
    subprocess.run(argv, check=True)
    new = Node(tmp_path, 21)
    cluster.nodes = [new]
    new.create("restore", "--from", backup, *passphrase)
    new.start()
    client = cluster.connect()
    assert [row["paused"] for row in client.exec("schedule_list").output] == [True]
    with pytest.raises(tiebeam.UnknownJobId):
        client.exec("config_set", plan=saved)
    client.exec("config_revert", {"job_id": change})
    assert client.config_get("app/b", default=None) is None


@pytest.mark.parametrize("cron", ["* * 2 25-31 3 +0", "0 2 * 3 0L", "0 2 * 3 0#5", "0 0 1W * *"])
def test_extensions_of_crontab_are_refused(cluster, cron):
    with pytest.raises(tiebeam.InvalidParameter, match="not supported"):
        cluster.exec("schedule_times", cron=cron, zone="Europe/Berlin")


@pytest.mark.parametrize(("day", "hours"), [("03-27", [3, 2, 2]), ("10-30", [2, 1, 2])])
def test_a_step_of_hours_follows_the_local_clock(cluster, day, hours):
    pattern = {"cron": "0 */2 * * *", "zone": "Europe/Berlin"}
    times = cluster.output("schedule_times", pattern, after=f"2027-{day}T21:30:00Z")
    pairs = itertools.pairwise(map(datetime.fromisoformat, times[:4]))
    assert [(later - earlier).seconds / 3600 for earlier, later in pairs] == hours


def test_patterns_of_other_schedulers(make_cluster):
    cluster = make_cluster()
    quartz = cluster.exec("schedule_add", name="s", cron="0 0 12 ? * 2-6", job="node_list")
    assert not quartz.ok and "MON-FRI" in quartz.description
    for cron, words, first in [
        ("0 0 1-7 * 0", "both day and weekday", "02T00:00:00"),
        ("0 0 12 * * 1-5", None, "01T12:00:00"),
        ("0 0 12 ? * MON-FRI", None, "01T12:00:00"),
        ("30 2 * * * *", None, "01T00:02:30"),
        ("17 *\t* * *", None, "01T00:17:00"),
        ("0/15 * * * *", None, "01T00:15:00"),
        ("5/15 * * * *", None, "01T00:05:00"),
    ]:
        tried = cluster.exec("schedule_times", cron=cron, after="2027-01-01T00:00:00Z").check()
        added = cluster.exec("schedule_add", name="s", cron=cron, job="node_list").check()
        assert tried.output[0].startswith(f"2027-01-{first}"), cron
        assert tried.warnings == added.warnings
        assert [words in warning for warning in added.warnings] == [True] * bool(words)
        assert len(set(added.output["times"])) == 3
        assert added.output["times"][0] == added.output["next"]
        cluster.output("schedule_remove", name="s")
