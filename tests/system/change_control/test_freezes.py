"""Change freezes on real nodes. The rule's own cases are in `daemon/jobs/src/tests/freezes.rs`."""

import contextlib
import itertools
import json
import re
import select
import signal
import ssl
import subprocess
import time
from datetime import UTC, datetime, timedelta
from statistics import median

import httpx
import pytest
import tiebeam

from lab import templates
from lab.approvals import Rule, asked_in, grant, in_hours
from lab.cluster import PASSWORD, PATIENCE, QUICK_ELECTIONS, program, wait_for
from lab.plugins import install, open_cluster
from lab.receiver import Receiver
from lab.records import wait_for_record
from lab.shell import Shell
from waiting.test_speed import cpu_ms

_numbers = itertools.count()


def freeze(cluster, name, **params):
    params = {"name": name, "for_s": 600} | params
    return cluster.client.exec("cluster_freeze_add", params, reason="winter sale")


def change(client, path, **options):
    params = {"path": path, "value": next(_numbers)}
    return client.exec("config_set", params, check=False, **options)


def test_a_weekend_although_the_master_dies(make_cluster, tmp_path):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    cluster.output("group_create", groupname="oncall", groupid=3400)
    for user, group in [("lea", "exaadm"), ("ci", "exaadm"), ("ann", "oncall")]:
        cluster.user(user, group)
    cluster.output("permit_issue", to="ann", may=["config_set", "config_undo"], paths=["app/shop"])
    cluster.client.config_set("app/shop", {"port": 80, "workers": 4})
    bad = wait_for_record(cluster, cluster.client.config_set("app/shop/workers", 1).job_id)
    (tmp_path / "shop.yaml").write_text(json.dumps({"values": {"app/shop/port": 443}}))

    def run(user, *words):
        done = cluster.cli(*words, user=user, check=False)
        print(f"{user}$ tiebeam {' '.join(words)}\n{done.stderr}{done.stdout}", end="")
        return done

    line = "cluster freeze add sale --for 3d --paths app/shop --group oncall --reason"
    assert run("lea", *line.split(), "winter sale").returncode == 0
    print("(the master is killed)")
    cluster.master().kill9()
    cluster.master()
    declined = run("ci", "cluster", "apply", str(tmp_path / "shop.yaml"), "--yes")
    expected = r'ended DECLINED: lea has frozen app/shop/port until .* UTC \(sale, "winter sale"\)'
    assert declined.returncode == 1 and re.search(expected, declined.stderr)
    revision = str(cluster.client.info(bad)["result"]["result_revision"])
    undone = run("ann", "config", "undo", revision, "--yes")
    assert "app/shop/workers is frozen (sale), but an undo passes" in undone.stderr
    assert run("ann", "config", "set", "app/shop/pool", "40").returncode == 1
    run("ann", "cluster", "freeze", "override", "sale", "--for", "1h", "--reason", "INC 77")
    passed = run("ann", "config", "set", "app/shop/pool", "40")
    assert re.search(r"this passes the freeze sale by the override \d+\.\d+", passed.stderr)
    assert cluster.client.config_get("app/shop") == {"port": 80, "workers": 4, "pool": 40}
    terminal = Shell(cluster.cli_environment("ann"), terminal=True)
    assert re.search(r"freeze +sale by lea until .*: winter sale", terminal("status"))
    wait_for_record(cluster, change(cluster.client, "app/other").job_id)
    story = run("lea", "what-happened", "freeze:sale").stdout
    assert all(word in story for word in ["lea added", "ann let ann pass", "ci ran cluster_apply"])
    assert run("lea", "cluster", "freeze", "remove", "sale").returncode == 0
    assert change(cluster.connect("ci"), "app/shop/port").name == "OK"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with open_cluster(tmp_path_factory.mktemp("c"), size=1) as cluster:
        yield cluster


@pytest.fixture
def name(cluster):
    """The name of a freeze, and of its path below `app`."""
    name = f"shop{next(_numbers)}"
    cluster.client.config_set(f"app/{name}/port", 80)
    return name


def test_who_may_list_and_override(cluster, name):
    stranger = cluster.user("stranger", "exausers")
    with pytest.raises(tiebeam.InvalidParameter, match="needs a reason"):
        cluster.output("cluster_freeze_add", name=name, paths=[f"app/{name}"], for_s=60)
    freeze(cluster, name, paths=[f"app/{name}"])
    [row] = [row for row in stranger.exec("cluster_freeze_list").output if row["name"] == name]
    assert (row["active"], row["reason"], "paths" in row) == (True, "winter sale", False)
    with pytest.raises(tiebeam.Forbidden, match="only administrators may override"):
        stranger.exec("cluster_freeze_override", {"name": name}, reason="why not")
    params = {"name": name, "username": "stranger"}
    cluster.client.exec("cluster_freeze_override", params, reason="a test")
    with pytest.raises(tiebeam.Forbidden):
        change(stranger, f"app/{name}/port")
    assert change(cluster.client, f"app/{name}/port").output["freeze"] == name


def test_a_freeze_is_a_metric_and_a_message_and_no_problem(make_cluster):
    cluster = make_cluster()
    cluster.client.config_set("app/shop/port", 80)
    tls = ssl.create_default_context(cafile=cluster.ca_file)
    options = {"verify": tls, "auth": ("admin", PASSWORD), "timeout": PATIENCE, "trust_env": False}
    with Receiver() as receiver:
        cluster.output("feed_set", name="chat", to=receiver.url)
        freeze(cluster, "sale", paths=["app/shop"])
        wait_for("the message", lambda: "winter sale" in str(receiver.taken()))
        assert cluster.output("cluster_info")["health"]["ok"]
    assert "\ntiebeam_freezes 1\n" in httpx.get(f"{cluster.nodes[0].url}/metrics", **options).text


def test_a_freeze_ends_by_itself_and_the_next_one_drops_it(cluster, name):
    freeze(cluster, name, paths=[f"app/{name}"], for_s=1)
    wait_for("its end", lambda: change(cluster.client, f"app/{name}/port").name == "OK")
    freeze(cluster, "next", paths=[f"app/{name}"])
    assert name not in cluster.client.config_get("freezes")


def test_the_plan_of_a_freeze_may_get_its_reason_later(cluster, name):
    params = {"name": name, "paths": [f"app/{name}"], "for_s": 600}
    planned = cluster.client.exec("cluster_freeze_add", params, dry_run=True)
    cluster.client.exec("cluster_freeze_add", plan=planned.job_id, reason="later")
    assert cluster.client.config_get(f"freezes/{name}/reason") == "later"


def test_a_plan_is_declined_and_not_stale(cluster, name):
    freeze(cluster, name, paths=[f"app/{name}"])
    planned = change(cluster.client, f"app/{name}/port", dry_run=True)
    assert planned.name == "OK" and "this job is declined" in str(planned.warnings)
    result = cluster.client.exec("config_set", plan=planned.job_id, check=False)
    assert (result.name, result.output["freeze"]) == ("DECLINED", name)


def test_an_approval_outlasts_the_freeze(make_cluster):
    cluster = make_cluster()
    cluster.client.config_set("app/shop/port", 80)
    rule = Rule(cluster).turn_on()
    freeze(cluster, "sale", paths=["app/shop/port"])
    planned = rule.approved("config_set", {"path": "app/shop", "value": {"port": 1}})
    with pytest.raises(tiebeam.Forbidden, match="admin has frozen app/shop/port") as caught:
        cluster.client.exec("config_set", plan=planned)
    assert caught.value.field != "plan"
    rule.run("config_set", path="app/mall", value=1)
    cluster.output("cluster_freeze_remove", name="sale")
    cluster.client.exec("config_set", plan=planned)


def test_deferred_jobs_and_schedules_are_declined_and_page_nobody(cluster, name):
    params = {"path": f"app/{name}/port", "value": 1}
    soon = datetime.now(UTC) + timedelta(seconds=5)
    deferred = cluster.client.start("config_set", params, not_before=soon)
    cluster.output("schedule_add", name=name, cron="@yearly", job="config_set", params=params)
    warnings = str(freeze(cluster, name, paths=[f"app/{name}"]).warnings)
    assert deferred in warnings and f"schedules: {name}" in warnings
    cluster.output("schedule_add", name=name, cron="* * * * * *", job="config_set", params=params)
    assert cluster.result(deferred).name == "DECLINED"
    runs = cluster.client.history(name="config_set", outcome="declined")
    assert any(run.get("reason") == f"schedule {name}" for run in runs)
    assert "schedule" not in str(cluster.output("cluster_info")["health"]["problems"])
    cluster.output("schedule_remove", name=name)
    assert cluster.client.config_get(f"app/{name}/port") == 80


@contextlib.contextmanager
def deferred_into_freeze(cluster, name, words):
    """Yields a running command and its job, once the command has warned of the freeze."""
    begins = (datetime.now(UTC) + timedelta(minutes=5)).isoformat()
    argv = [program("tiebeam"), *words.split(), "--not-before", begins]
    with subprocess.Popen(argv, env=cluster.cli_environment(), stderr=subprocess.PIPE) as command:
        try:
            printed = b""
            warning = rf"warning: job (\S+) begins during the freeze {name},"
            while not (found := re.search(warning, printed.decode())):
                assert select.select([command.stderr], [], [], PATIENCE)[0], printed
                assert (more := command.stderr.read1()), printed
                printed += more
            yield command, found[1]
        finally:
            command.kill()


@pytest.mark.parametrize(
    "words", ["config set {0} 1", "exec config_set path: {0} value: 1", "cluster apply {1} --yes"]
)
def test_a_command_that_waits_for_its_time_warns_of_a_freeze(cluster, name, words, tmp_path):
    # A dry run knows nothing of a freeze that has not begun.
    later = (datetime.now(UTC) + timedelta(minutes=4)).isoformat()
    freeze(cluster, name, paths=[f"app/{name}"], **{"from": later})
    path, definition = f"app/{name}/port", tmp_path / "shop.yaml"
    definition.write_text(json.dumps({"values": {path: 1}}))
    with deferred_into_freeze(cluster, name, words.format(path, definition)) as (command, job):
        cluster.client.cancel(job)
        assert command.wait(PATIENCE) == 1


def test_a_deferred_change_asks_for_its_approval_at_once_and_ctrl_c_names_its_job(make_cluster):
    cluster = make_cluster()
    cluster.client.config_set("app/shop", dict.fromkeys("ab", 1))
    rule = Rule(cluster).turn_on()
    freeze(cluster, "sale", paths=["app/shop"])
    for key in "ab":
        words = f"config delete app/shop/{key} --yes"
        refused = cluster.cli(*words.split(), "--not-before", in_hours(1), check=False)
        grant(rule.lea, asked_in(refused.stderr))
        with deferred_into_freeze(cluster, "sale", words) as (command, job):
            command.send_signal(signal.SIGINT)
            assert f"job {job} goes on" in command.communicate(timeout=PATIENCE)[1].decode()
            assert command.returncode == 130


def test_only_a_job_that_a_freeze_may_decline_is_warned_of_it(cluster, name):
    def is_warned(minutes, *words):
        begins = (datetime.now(UTC) + timedelta(minutes=minutes)).isoformat()
        done = cluster.cli("start", *words, "--not-before", begins)
        job = done.stdout.strip().strip("'\"")
        named = cluster.client.info(job)["waiting"].get("freeze") == name
        assert (f"the freeze {name} may" in cluster.cli("what-happened", job).stdout) == named
        cluster.client.cancel(job)
        assert (f"during the freeze {name}," in done.stderr) == named
        return named

    freeze(cluster, name, paths=[f"app/{name}"])
    frozen = ["config_set", f"app/{name}/port", "1"]
    assert is_warned(5, *frozen)
    assert not is_warned(15, *frozen)
    assert not is_warned(5, "config_set", f"app/{name}-neighbour", "1")
    assert not is_warned(5, "config_rollback", "--revision", "1", "--path", f"app/{name}")
    cluster.client.exec("cluster_freeze_override", {"name": name, "for_s": 240}, reason="INC 77")
    assert not is_warned(2, *frozen)
    assert is_warned(5, *frozen)


def test_a_job_that_has_begun_runs_to_its_end_although_the_master_dies(tmp_path):
    with open_cluster(tmp_path, settings=QUICK_ELECTIONS) as cluster:
        begun, release = cluster.exchange / "begun", cluster.exchange / "release"
        script = f"touch {begun}; until [ -e {release} ]; do sleep 0.1; done"
        job = {"kind": "act", "writes": [str(cluster.exchange)], "script": script}
        install(cluster, "shop", deploy=job)
        master = cluster.master()
        other = next(node for node in cluster.nodes if node is not master)
        running = cluster.start("shop_deploy", nodes=other.id)
        wait_for("its start", begun.exists)
        freeze(cluster, "sale", jobs=["shop_deploy"])
        master.kill9()
        cluster.master()
        release.touch()
        assert cluster.result(running).name == "OK"
        begun.unlink()
        assert cluster.exec("shop_deploy", nodes=other.id).name == "DECLINED"
        assert not begun.exists()


def test_a_revert_and_its_rollout_pass():
    with templates.open_cluster(1) as cluster:
        template = templates.Template(cluster, "web")
        template.install()
        risky = template.change("two", confirm_within_s=600)
        freeze(cluster, "sale", paths=["app/web", "templates"])
        template.wait_until_loaded("two")
        assert change(cluster.client, "app/web").name == "DECLINED"
        template.revert(risky).check()
        assert template.text() == "one"


@pytest.mark.bench
def test_a_change_beside_100_freezes(make_cluster):
    plain, frozen = make_cluster(), make_cluster()
    for number in range(100):
        for cluster in (plain, frozen):
            cluster.client.config_set(f"app/other{number}", 1)
        freeze(frozen, f"f{number}", paths=[f"app/other{number}"], for_s=3600)
    costs = {plain: [], frozen: []}
    for _ in range(11):
        for cluster, turns in costs.items():
            before = cpu_ms(cluster.nodes[0])
            for _ in range(400):
                change(cluster.client, "app/shop/port").check()
            # A node archives and indexes after it has answered.
            time.sleep(0.5)
            turns.append((cpu_ms(cluster.nodes[0]) - before) / 400)
    without, beside = (median(turns[1:]) for turns in costs.values())
    print(f"\nCPU: {beside:.2f} ms with freezes, {without:.2f} ms without: {beside / without:.2f}")
