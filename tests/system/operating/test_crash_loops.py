"""Work that kills each master in turn, and safe mode as the way back."""

import contextlib
import getpass
import json
import re
import resource
import shlex
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
import tiebeam

from lab.cluster import PATIENCE, QUICK_ELECTIONS, wait_for
from lab.folders import CHECKOUT
from lab.pages import JOB_ID
from lab.receiver import Receiver
from lab.slapd import open_slapd

SETTINGS = QUICK_ELECTIONS | {"exec.enabled": True, "exec.allow": "/bin/sh"}
SETTINGS |= {"exec.users": getpass.getuser()}
IN_PLAN = {"TIEBEAM_CRASH_AT": "plan.config_merge"}
BY_OVERFLOW = {"TIEBEAM_CRASH_BY": "overflow"}
MERGE = {"path": "app/fatal", "value": {"a": 1}}
TICK = {"name": "tick", "cron": "* * * * * *", "job": "config_set"}
TICK |= {"params": {"path": "app/tick", "value": 1}}
SAFE_MODE = "safe_mode: true\n"
CRASHED = "the daemon crashed"


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.fixture(autouse=True)
def _no_core_files():
    limits = resource.getrlimit(resource.RLIMIT_CORE)
    resource.setrlimit(resource.RLIMIT_CORE, (0, limits[1]))
    yield
    resource.setrlimit(resource.RLIMIT_CORE, limits)


@contextlib.contextmanager
def supervised(cluster):
    """Restarts the nodes that die, as systemd does. Yields the list of the signals that did it."""
    deaths, done = [], threading.Event()

    def supervise():
        while not done.wait(0.05):
            for node in cluster.nodes:
                if not node.running:
                    deaths.append(-node.process.returncode)
                    node.start(wait=False)

    with ThreadPoolExecutor() as pool:
        supervisor = pool.submit(supervise)
        try:
            yield deaths
        finally:
            done.set()
            supervisor.result(PATIENCE)


def problems(cluster):
    info = cluster.output("cluster_info")
    return "\n".join(sum(info["node_problems"].values(), info["health"]["problems"]))


def wait_for_problem(cluster, words):
    wait_for(f"a problem with {words!r}", lambda: words in problems(cluster))


def defer(cluster, job, params, seconds=2):
    due = datetime.now(UTC) + timedelta(seconds=seconds)
    return cluster.client.start(job, params, not_before=due.isoformat())


def waiting_command(folder, name):
    """A command that adds a line to the file `name`, and then waits for the file `go`."""
    script = f"echo >> {folder}/{name}; until [ -e {folder}/go ]; do sleep 0.2; done"
    return {"argv": ["/bin/sh", "-c", script], "nodes": 11}


def restart_in_safe_mode(cluster):
    for node in cluster.nodes:
        with (node.data / "tiebeamd.yaml").open("a") as file:
            file.write(SAFE_MODE)
        node.stop()
    for node in cluster.nodes:
        node.start(wait=False)
    for node in cluster.nodes:
        node.wait_ready()
    wait_for_problem(cluster, "safe mode")


def leave_safe_mode(cluster):
    for node in cluster.nodes:
        file = node.data / "tiebeamd.yaml"
        file.write_text(file.read_text().replace(SAFE_MODE, ""))
        node.process.send_signal(signal.SIGHUP)
    wait_for("the end of safe mode", lambda: "safe mode" not in problems(cluster))


@pytest.mark.parametrize(
    ("size", "death"), [(3, "SIGABRT"), long(3, "SIGKILL"), long(1, "SIGABRT"), long(1, "SIGKILL")]
)
def test_a_stored_job_ends_after_it_has_killed_three_masters(make_cluster, tmp_path, size, death):
    environment = IN_PLAN | (BY_OVERFLOW if death == "SIGABRT" else {})
    cluster = make_cluster(size, settings=SETTINGS, environment=environment)
    bystander = cluster.start("command_run", waiting_command(tmp_path, "starts"))
    wait_for("the command", (tmp_path / "starts").exists)
    with supervised(cluster) as deaths:
        result = cluster.result(job := defer(cluster, "config_merge", MERGE))
        assert result.name == "FAILED"
        assert "3 masters died while they planned this job" in result.description
        wait_for_problem(cluster, f"job {job} was ended")
        (tmp_path / "go").touch()
        cluster.result(bystander).check()
        cluster.output("config_set", MERGE, expect_revision=0)
    assert deaths == [signal.Signals[death]] * 3
    assert (tmp_path / "starts").read_text() == "\n"
    assert f"job {bystander} " not in problems(cluster)


@pytest.mark.long
def test_a_long_job_and_its_callers_survive_ten_kills_of_the_master(make_cluster, tmp_path):
    cluster = make_cluster(3, settings=SETTINGS)
    python, shell = (waiting_command(tmp_path, name) for name in ("python", "shell"))
    line = ["exec", "command_run", "argv:", json.dumps(shell["argv"]), "nodes:", 11]
    starts = [tmp_path / "python", tmp_path / "shell"]
    with ThreadPoolExecutor() as pool:
        callers = [
            pool.submit(cluster.connect().exec, "command_run", python, timeout=3 * PATIENCE),
            pool.submit(cluster.cli, *line, limit=3 * PATIENCE),
        ]
        try:
            wait_for("the commands", lambda: all(file.exists() for file in starts))
            for number in range(10):
                master = cluster.master()
                master.kill9()
                master.start()
                cluster.output("config_set", path="app/kills", value=number)
                # The callers must have the time to reach each master.
                time.sleep(2)
        finally:
            (tmp_path / "go").touch()
        for caller in callers:
            caller.result(PATIENCE)
    assert [file.read_text() for file in starts] == ["\n", "\n"]
    wait_for("no problem", lambda: not problems(cluster))


def test_an_abort_is_a_problem_until_a_restart_and_a_kill_is_none(make_cluster):
    cluster = make_cluster()
    node = cluster.nodes[0]
    node.kill9()
    node.start()
    assert CRASHED not in problems(cluster)
    node.process.send_signal(signal.SIGABRT)
    assert node.process.wait(PATIENCE) == -signal.SIGABRT
    node.start()
    assert CRASHED in problems(cluster)
    node.restart()
    assert CRASHED not in problems(cluster)


@pytest.mark.long
@pytest.mark.parametrize("end", ["restart", "next day"])
def test_the_problems_of_a_crash_loop_end(make_cluster, days_ahead, tmp_path, end):
    clock = tmp_path / "clock"
    clock.write_text("+0")
    faked = days_ahead(0) | {"FAKETIME_TIMESTAMP_FILE": clock, "FAKETIME_CACHE_DURATION": 1}
    del faked["FAKETIME"]
    cluster = make_cluster(environment=IN_PLAN | BY_OVERFLOW | faked)
    with supervised(cluster):
        cluster.result(defer(cluster, "config_merge", MERGE))
    wait_for_problem(cluster, "was ended")
    wait_for_problem(cluster, CRASHED)
    if end == "restart":
        cluster.nodes[0].restart()
    else:
        clock.write_text("+25h")
    wait_for("their end", lambda: not re.search(f"was ended|{CRASHED}", problems(cluster)))


@pytest.mark.parametrize("size", [1, long(3)])
@pytest.mark.parametrize("caller", ["python", "shell"])
def test_a_client_gives_up_a_call_that_has_killed_five_masters(make_cluster, caller, size):
    cluster = make_cluster(size, settings=SETTINGS, environment=IN_PLAN)
    with supervised(cluster) as deaths:
        if caller == "python":
            with pytest.raises(tiebeam.AnswerLost) as lost:
                cluster.exec("config_merge", MERGE)
            assert lost.value.request_id
        else:
            line = f"--retry-for {PATIENCE}s config_merge path: app/fatal value: '{{a: 1}}'"
            ended = cluster.cli(*shlex.split(line), check=False)
            assert ended.returncode == 6 and "answer was lost" in ended.stderr, ended.stderr
        cluster.output("config_set", MERGE, expect_revision=0)
    assert len(deaths) == 5


@pytest.mark.parametrize("size", [1, long(3)])
def test_the_manual_ends_the_deaths_that_a_schedule_causes(make_cluster, size):
    page = (CHECKOUT / "daemon/docs/troubleshooting.md").read_text()
    section = page.split("\n## Masters die in turn\n")[1].split("\n## ")[0]
    assert f"echo '{SAFE_MODE.strip()}' >>" in section
    environment = BY_OVERFLOW | {"TIEBEAM_CRASH_AT": "controller.cron"}
    cluster = make_cluster(size, settings=SETTINGS, environment=environment)
    job = defer(cluster, "config_merge", MERGE, seconds=3600)
    with supervised(cluster) as deaths:
        # The first run may be due before the answer has left.
        with contextlib.suppress(tiebeam.AnswerLost):
            cluster.start("schedule_add", TICK, name="nightly")
        wait_for("three deaths", lambda: len(deaths) >= 3)
    restart_in_safe_mode(cluster)
    shown = ""
    for line in re.findall(r"^ *tiebeam (.*)", section, re.M):
        if line.startswith("cancel"):
            assert job in JOB_ID.findall(shown) and "nightly" in shown, "no step shows the cause"
        shown += cluster.cli(*shlex.split(JOB_ID.sub(job, line))).stdout
    assert cluster.result(job).name == "CANCELLED"
    leave_safe_mode(cluster)
    cluster.result(defer(cluster, "config_merge", MERGE)).check()
    assert all(node.running for node in cluster.nodes)


def test_safe_mode_holds_stored_work_until_a_reload(make_cluster, tmp_path):
    cluster = make_cluster(settings=SETTINGS, environment=IN_PLAN)
    earlier = cluster.start("command_run", waiting_command(tmp_path, "starts"))
    wait_for("the command", (tmp_path / "starts").exists)
    restart_in_safe_mode(cluster)
    (tmp_path / "go").touch()
    with Receiver() as receiver:
        cluster.output("feed_set", name="ops", to=receiver.url)
        cluster.output("schedule_add", TICK)
        fatal = defer(cluster, "config_merge", MERGE)
        deferred = defer(cluster, "config_set", {"path": "app/deferred", "value": 1})
        change = cluster.client.config_set("app/unconfirmed", 1, confirm_within_s=1)
        # A new call runs, and all of the above becomes due meanwhile.
        cluster.output("command_run", argv=["/bin/sh", "-c", "sleep 3"])
        assert not any(map(cluster.client.finished, [earlier, fatal, deferred]))
        assert cluster.client.config_get("app") == {"unconfirmed": 1}
        assert not receiver.posts
        cluster.cli("cancel", fatal)
        assert cluster.result(fatal).name == "CANCELLED"
        leave_safe_mode(cluster)
        cluster.result(earlier).check()
        resumed = {"deferred": 1, "tick": 1}
        wait_for("the held changes", lambda: cluster.client.config_get("app") == resumed)
        receiver.about(change.job_id)
    assert (tmp_path / "starts").read_text() == "\n"


@pytest.mark.long
def test_safe_mode_cancels_a_begun_job_without_its_function(make_cluster):
    cluster = make_cluster(environment=IN_PLAN)
    node = cluster.nodes[0]
    job = defer(cluster, "config_merge", MERGE)
    node.process.wait(PATIENCE)
    node.environment["TIEBEAMD_SAFE_MODE"] = "true"
    node.start()
    cluster.cli("cancel", job)
    assert cluster.result(job).name == "CANCELLED"
    cluster.output("config_set", MERGE, expect_revision=0)


@pytest.mark.long
def test_safe_mode_makes_no_ldap_check(make_cluster, tmp_path):
    cluster = make_cluster()
    with open_slapd(tmp_path) as slapd:
        cluster.output("user_ldap_set", slapd.settings(recheck_s=5))
        cluster.connect(slapd.person("staff"), slapd.password).login()
        restart_in_safe_mode(cluster)
        searches = slapd.log.read_text().count("SRCH")
        # A check becomes due meanwhile.
        time.sleep(7)
        assert slapd.log.read_text().count("SRCH") == searches
        leave_safe_mode(cluster)
        wait_for("a check", lambda: slapd.log.read_text().count("SRCH") > searches)
