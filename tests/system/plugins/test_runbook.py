"""The example in `etc/plugins/runbook`, through failures, deaths and cancels."""

import os
import re
import signal
import time

import pytest
import tiebeam

from lab.cluster import wait_for
from lab.plugins import processes_of
from lab.records import wait_for_record
from lab.runbook import open_web

WEB1 = ["web1 drain", "web1 upgrade 2.10", "web1 verify", "web1 enable"]
WEB2 = ["web2 drain", "web2 upgrade 2.10", "web2 verify", "web2 enable"]
WEB2_UNDONE = [*WEB2[:3], "web2 downgrade", "web2 enable"]


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    with open_web(tmp_path_factory.mktemp("c"), 1) as web:
        yield web


@pytest.fixture
def web(installed):
    installed.reset()
    return installed


def signal_program(web, number):
    (pid,) = processes_of(web.cluster)
    os.kill(pid, number)


def locks(web, name):
    return [lock for lock in web.cluster.output("lock_list") if lock.get("name") == name]


def test_a_colleague_resumes_a_failed_run(web):
    cluster = web.cluster
    with web.failing("web2 verify"):
        failed = web.run(web.ann)
    assert (failed.ok, web.steps()) == (False, WEB1 + WEB2_UNDONE), failed
    name = re.search(r"give `resume: (\S+)`", failed.description)[1]

    other = web.run(web.kim, resume=name, version="3")
    assert "conflict" in other.description.lower()
    assert "the parameters of its first start" in other.description
    resumed = web.run(web.kim, resume=name).check()
    assert web.steps() == WEB1 + WEB2_UNDONE + WEB2
    assert resumed.output.startswith(f"run {name}\n")

    last = wait_for_record(cluster, re.findall(r"job ([\d.]+)", resumed.output)[-1])
    with pytest.raises(tiebeam.UnknownJobId):
        web.kim.info(last)
    reason = f"run {name}, web2, attempt 2, enable, for kim"
    assert reason in cluster.cli("-j", "what-happened", "web2").stdout


@pytest.mark.parametrize(
    ("name", "words"),
    [("11.57", "a run's name"), ("11.1-{now}", "no step"), ("11.1-{old}", "older than 23 hours")],
)
def test_a_bad_resume_fails_before_any_step(web, name, words):
    now = int(time.time())
    result = web.run(web.kim, resume=name.format(now=now, old=now - 23 * 3600 - 60))
    assert (result.ok, web.steps()) == (False, [])
    assert words in result.description


@pytest.mark.long
def test_a_refused_step_says_what_is_left_and_can_be_resumed(web):
    refused = web.run(web.ann, version="-rc1")
    assert (refused.ok, web.steps()) == (False, WEB1[:1])
    assert "nothing is undone after the step 'web1, attempt 1, drain'" in refused.description
    web.run(web.kim, resume=web.name_of(refused.job_id)).check()
    assert web.steps() == WEB1 + WEB2


@pytest.mark.long
def test_a_resume_completes_an_interrupted_undo(web):
    with web.failing("web2 verify"), web.held_at("web2 downgrade") as job:
        signal_program(web, signal.SIGKILL)
        assert not web.cluster.result(job).ok
    web.run(web.kim, resume=web.name_of(job)).check()
    assert web.steps() == WEB1 + WEB2_UNDONE + WEB2


@pytest.mark.long
def test_a_step_that_outlives_its_timeout_is_not_undone(web, request):
    web.define("verify", timeout_s=15)
    request.addfinalizer(lambda: web.define("verify"))
    with web.held_at("web1 verify") as job:
        assert not web.cluster.result(job).ok
        assert not web.run(web.kim, resume=web.name_of(job)).ok
    assert web.steps() == WEB1[:3]


@pytest.mark.long
def test_an_indeterminate_step_is_neither_undone_nor_repeated(web):
    cluster = web.cluster
    with web.held_at(WEB1[1]) as job:
        (step,) = locks(web, "device_run")
        cluster.node(11).close()
        cluster.node(11).start()
        assert [cluster.result(it).name for it in (job, step["job"])] == ["INDETERMINATE"] * 2
    for lock in cluster.output("lock_list"):
        if lock["state"] == "in_doubt":
            cluster.output("lock_release", job_id=lock["job"], reason="a power cut")
    resumed = web.run(web.kim, resume=web.name_of(job))
    assert "new run" in resumed.description
    assert web.steps() == WEB1[:2]


def master_is_killed(web, node_id=12):
    cluster = web.cluster
    cluster.output("master_change", nids=[node_id])
    with web.held_at(WEB1[1]) as job:
        cluster.node(node_id).kill9()
        cluster.master()
        cluster.node(node_id).start()
    cluster.result(job).check()
    assert web.steps() == WEB1 + WEB2


def daemon_beside_the_program_is_killed(web):
    master_is_killed(web, 11)


def program_is_killed(web):
    with web.held_at(WEB1[0]) as job:
        signal_program(web, signal.SIGKILL)
        assert "signal 9" in web.cluster.result(job).description
        resumed = web.start(web.ann, resume=web.name_of(job))
    web.cluster.result(resumed).check()
    assert web.steps() == WEB1 + WEB2


def step_fails_and_a_colleague_goes_on(web):
    with web.failing("web2 verify"):
        failed = web.run(web.ann)
    assert not failed.ok
    web.run(web.kim, resume=web.name_of(failed.job_id)).check()
    assert web.steps() == WEB1 + WEB2_UNDONE + WEB2


def two_people_start_it(web):
    with web.held_at(WEB1[1]) as first:
        second = web.start(web.kim)
        wait_for("both ask for the lock", lambda: len(locks(web, "web_upgrade")) == 2)
        states = {lock["job"]: lock["state"] for lock in locks(web, "web_upgrade")}
        assert states == {first: "running", second: "waiting"}
    for job in first, second:
        web.cluster.result(job).check()
    assert web.steps() == (WEB1 + WEB2) * 2


def cancel_runs_no_undo(web):
    with web.failing(WEB1[1]):
        with web.held_at(WEB1[1]) as job:
            web.ann.cancel(job)
            assert web.cluster.result(job).name == "CANCELLED"
            assert not processes_of(web.cluster)
            (step,) = locks(web, "device_run")
        with pytest.raises(tiebeam.Failed):
            web.cluster.result(step["job"]).check()
    wait_for_record(web.cluster, step["job"])
    assert web.step_job(job)["job"] == step["job"]
    assert web.steps() == WEB1[:2]


def node_dies(web):
    cluster = web.cluster
    # It dies between two steps, because it may also be the node that runs a step's ssh.
    with web.held_at(WEB1[1]) as job:
        signal_program(web, signal.SIGSTOP)
        (step,) = locks(web, "device_run")
    cluster.result(step["job"]).check()
    cluster.node(11).close()
    wait_for("it is offline", lambda: cluster.output("node_state")["11"] == "offline")
    assert not web.ann.finished(job)
    web.ann.cancel(job)
    assert cluster.result(job).name == "INDETERMINATE"
    cluster.output("lock_release", job_id=job, reason="the node is dead")
    web.run(web.kim, resume=web.name_of(job)).check()
    assert web.steps() == WEB1 + WEB2


@pytest.mark.long
def test_the_table_of_events(tmp_path_factory):
    with open_web(tmp_path_factory.mktemp("c"), 3) as web:
        for event in (
            master_is_killed,
            daemon_beside_the_program_is_killed,
            program_is_killed,
            step_fails_and_a_colleague_goes_on,
            two_people_start_it,
            cancel_runs_no_undo,
            node_dies,
        ):
            web.cluster.output("node_wait_ready", nids="all")
            web.reset()
            event(web)
            print(f"{event.__name__}: {len(web.steps())} steps")
