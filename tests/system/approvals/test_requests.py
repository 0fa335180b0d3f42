"""Requests, rejections, their messages, and the commands that ask and wait."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
import tiebeam

from lab.approvals import (
    REFUSAL,
    Rule,
    ask,
    asked_in,
    assert_refused,
    call_as_root,
    grant,
    in_hours,
    listed,
    new_value,
    plan,
    plan_in,
    reject,
    shell_of,
    state_of,
)
from lab.cluster import PASSWORD, PATIENCE, QUICK_ELECTIONS, wait_for
from lab.records import wait_for_record

WEEK_S = 7 * 86_400


@pytest.fixture
def shell(cluster, rule):
    return shell_of(cluster)


@pytest.fixture
def definition(tmp_path):
    """A file that sets a new path to 443, and that path."""
    file, path = tmp_path / "site.yaml", new_value()["path"]
    file.write_text(json.dumps({"values": {path: 443}}))
    return file, path


def test_no_list_or_message_has_a_secret_or_a_plan_of_a_stranger(rule, admin):
    bob = rule.user("bob", "leads")
    with rule.feed() as receiver:
        planned = plan(admin, "user_passwd", {"username": "bob", "password": PASSWORD * 2})
        message = receiver.about(ask(admin, planned).job_id)
    assert PASSWORD not in str([message, listed(rule.lea)[planned]])
    own = plan(bob, "token_create", {"name": "own"})
    ask(bob, own)
    assert list(listed(bob)) == [own]
    reject(rule.lea, ended := plan(admin, "config_set", new_value()), reason="private")
    for call in ask, reject, grant:
        for hidden in planned, ended:
            with pytest.raises(tiebeam.UnknownJobId) as refusal:
                call(bob, hidden)
            assert "private" not in refusal.value.hint
    rule.run("user_delete", username="bob")
    assert not listed(rule.user("bob", "exausers"))


def test_a_chat_gets_the_request_and_the_rejection(rule, admin):
    with rule.feed(**{"as": "slack"}) as chat:
        ask(admin, planned := plan(admin, "config_set", new_value(), reason="CHG <!channel>"))
        reject(rule.lea, planned, reason="wrong port")
        wait_for("the rejection", lambda: "wrong port" in str(chat.taken()))
        asked, rejected = (str(it) for it in chat.taken() if f"jobs/{planned}" in str(it))
    assert f"approval of plan {planned}, config_set by admin: CHG" in asked
    assert "<!channel>" not in asked and "lea has rejected" in rejected


def test_a_job_that_skips_the_rule_says_so(cluster, rule, admin, shell):
    rule.run("schedule_add", name="nightly", cron="@yearly", job="node_list")
    assert_refused(admin, "schedule_pause", {"name": "nightly"})
    with rule.feed() as receiver, rule.free_jobs("schedule_pause"):
        by_root = call_as_root(cluster.master(), "job_exec", "config_set", {"params": new_value()})
        jobs = {
            "root on a node": by_root["result"]["result_jobid"],
            "approvals.free_jobs": admin.exec("schedule_pause", {"name": "nightly"}).job_id,
        }
        assert_refused(admin, "schedule_resume", {"name": "nightly"})
        assert_refused(admin, "user_modify", {"username": "lea", "login_enabled": False})
        with rule.free_permit("config_set", paths=["app/prod"]) as permit:
            jobs[f"permit {permit}"] = admin.exec("config_set", new_value()).job_id
        for why, job in jobs.items():
            assert receiver.about(job)["data"]["exempt"] == why
            assert f"no approval, by {why}" in shell(f"show {job}")
            assert "without an approval" in shell(f"what-happened {job}")


def test_a_plan_tells_what_became_of_it(cluster, rule, admin, shell):
    value = new_value()
    planned = wait_for_record(cluster, plan(admin, "config_set", value, reason="CHG 812"))

    def assert_told(state, words):
        assert state_of(admin, planned) == state
        assert words in shell(f"show {planned}")
        assert words in " ".join(shell(f"what-happened {planned}").split())

    ask(admin, planned)
    assert_told("waiting", "waits for an approval")
    grant(rule.lea, planned)
    assert_told("approved", "approved by lea, and waits for admin")
    job = wait_for_record(cluster, admin.exec("config_set", plan=planned).job_id)
    assert_told("applied", f"used by job {job}")
    assert "CHG 812" in shell(f"config log {value['path']}")
    with pytest.raises(tiebeam.UnknownJobId):
        reject(rule.lea, planned)

    planned = wait_for_record(cluster, plan(admin, "config_set", new_value()))
    reject(admin, planned, reason="replaced")
    assert_told("rejected", "rejected by admin: replaced")


def test_the_reason_of_an_apply_replaces_that_of_its_plan(rule, admin):
    planned = rule.approved("config_set", new_value(), reason="planned")
    job = admin.exec("config_set", plan=planned, reason="applied").job_id
    assert admin.info(job)["reason"] == "applied"


def test_a_request_lasts_up_to_a_week(rule, admin, shell):
    planned = plan(admin, "config_set", new_value())
    latest = datetime.now(UTC) + timedelta(seconds=WEEK_S + PATIENCE)
    with pytest.raises(tiebeam.InvalidParameter):
        ask(admin, planned, ttl_s=WEEK_S + 1)
    for ttl_s in WEEK_S, WEEK_S, 1:
        shell(f"approval request {planned} ttl_s: {ttl_s}")
    assert datetime.fromisoformat(listed(admin)[planned]["expires"]) < latest
    grant(rule.lea, planned)
    assert_refused(admin, "config_set", plan=planned, not_before=in_hours(169))
    admin.cancel(admin.start("config_set", plan=planned, not_before=in_hours(160)))


@pytest.mark.parametrize(
    "line",
    [
        "config set app/prod/map '{port: 443}'",
        "config set app/prod/json 1 -j",
        "user create gina --userid 4000 --group exausers",
        "cluster apply FILE",
        "cluster apply FILE -j",
    ],
)
def test_a_dry_run_names_the_next_step_and_asks_nobody(admin, shell, definition, line):
    printed = shell(f"{line.replace('FILE', str(definition[0]))} --dry-run")
    assert f"tiebeam approval request {plan_in(printed)}" in printed
    assert state_of(admin, plan_in(printed)) == "open"


@pytest.mark.parametrize("key", ["port", "value"])
def test_a_planned_map_is_the_value(rule, admin, shell, key):
    planned = plan_in(shell(f"plan config set app/prod/map '{{{key}: 1}}'"))
    assert state_of(admin, planned) == "waiting"
    grant(rule.lea, planned)
    shell(f"apply {planned}")
    assert admin.config_get("app/prod/map") == {key: 1}


def test_a_free_plan_asks_nobody(admin, shell):
    planned = plan_in(shell("plan config set app/test/free 1"))
    assert admin.info(planned)["open_plan"]["free"] and planned not in listed(admin)
    shell(f"apply {planned} --wait-for-approval 1h")


@pytest.mark.parametrize(
    ("line", "after"),
    [
        ("import {file} --path {path}", {"port": 3}),
        ("edit {path}", {"port": 3}),
        ("delete {path}/port", {}),
        ("undo {second}", {"port": 1}),
        ("rollback {first}", {"port": 1}),
    ],
)
def test_a_yes_makes_the_request_and_a_no_does_not(rule, admin, shell, tmp_path, line, after):
    path, file = new_value()["path"], tmp_path / "new.yaml"
    file.write_text("port: 3\n")
    first, second = (rule.run("config_set", path=path, value={"port": it}) for it in (1, 2))
    line = line.format(path=path, file=file, first=first.revision, second=second.revision)
    editor = {"EDITOR": "/bin/sed -i s/2$/3/", "TMPDIR": str(tmp_path)}
    shell(f"config {line} --reason {path}", 1, typed="n\n", **editor)
    printed = shell(f"config {line} --reason {path}", 3, typed="y\n", **editor)
    [planned] = (it for it, row in listed(rule.lea).items() if row["reason"] == path)
    assert REFUSAL in printed and plan_in(printed) == planned
    wait_for_record(rule.cluster, planned)
    # The previews of an undo and a rollback have no new value, and have always been recorded.
    if not line.startswith(("undo", "rollback")):
        plans = [it["job"] for it in admin.job_history(user="admin") if it.get("mode") == "dry_run"]
        assert plans[:2] == [planned, second.plan["plan"]]
    grant(rule.lea, planned)
    shell(f"apply {planned}")
    assert admin.config_get(path) == after


@pytest.mark.parametrize("line", ["edit app/shop", "import {file} --path app/shop"])
def test_the_same_command_applies_a_plan_with_a_secret(cluster, rule, shell, tmp_path, line):
    rule.run("config_schema_set", path="app/shop", schema={"properties": {"key": {"secret": True}}})
    rule.run("config_set", path="app/shop", value={"key": "first-secret", "port": 2})
    file = tmp_path / "shop.yaml"
    file.write_text(json.dumps(cluster.client.config_get("app/shop") | {"port": 3}))
    editor = {"EDITOR": "/bin/sed -i /port/s/2$/3/", "TMPDIR": str(tmp_path)}
    line = f"config {line.format(file=file)}"
    grant(rule.lea, asked_in(shell(line, 3, typed="y\n", **editor)))
    other = rule.approved("config_set", new_value())
    shell(line, typed="y\n", **editor)
    assert state_of(cluster.client, other) == "approved"
    assert cluster.client.config_get("app/shop/port") == 3


@pytest.mark.parametrize(("decide", "status"), [(grant, 0), (reject, 1)])
def test_a_pipeline_waits_for_the_decision(cluster, rule, definition, decide, status):
    file, path = definition
    line = f"cluster apply {file} --yes --reason {path} --wait-for-approval 2h"

    def requests():
        return [it for it, row in listed(rule.lea).items() if row["reason"] == path]

    with ThreadPoolExecutor() as pool:
        pipeline = pool.submit(cluster.cli, *line.split(), check=False)
        [planned] = wait_for("the request", requests)
        decide(rule.lea, planned, reason="decided")
    assert pipeline.result().returncode == status
    assert ("rejected by lea: decided" in pipeline.result().stderr) == (decide is reject)
    assert cluster.exec("config_get", path=path).ok == (decide is grant)


def test_only_the_flag_makes_an_apply_wait(rule, admin, shell):
    planned = plan(admin, "config_set", new_value())
    shell(f"apply {planned}", 3)
    shell(f"apply {planned} --wait", 3)
    shell(f"apply {planned} --wait-for-approval 1s", 5)
    assert state_of(admin, planned) == "waiting"
    grant(rule.lea, planned)
    shell(f"apply {planned} --wait-for-approval 1s")


def test_approve_warns_of_a_stale_plan(cluster, rule, admin):
    value, lea = new_value(), shell_of(cluster, "lea")
    rule.run("config_set", value, value=2)
    planned = plan(admin, "config_set", value)
    rule.run("config_set", new_value())
    assert "stale" not in lea(f"approve {planned}", 1, typed="n\n")
    rule.run("config_set", value, value=3)
    assert f"stale: {value['path']}" in lea(f"approve {planned}", 1, typed="n\n")


def test_the_list_names_what_makes_a_request_stale(rule, admin):
    planned = plan(admin, "config_set", value := new_value())
    ask(admin, planned)
    rule.run("config_set", new_value())
    assert listed(rule.lea)[planned]["stale"] is None
    rule.run("config_set", value, value=3)
    assert listed(rule.lea)[planned]["stale"] == value["path"]


def test_approve_is_short_for_one_change_in_a_long_definition(cluster, rule, admin):
    values = {f"app/many/s{at}": {"port": at} for at in range(101)}
    rule.run("cluster_apply", definition={"values": values})
    values["app/many/s7"] = {"port": 443}
    planned = plan(admin, "cluster_apply", {"definition": {"values": values}})
    shown = shell_of(cluster, "lea")(f"approve {planned} --yes")
    assert "7 → 443" in shown and len(shown.splitlines()) < 30, shown


def test_a_rejection_or_an_apply_wins_through_a_death_of_the_master(make_cluster):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    rule, admin = Rule(cluster).turn_on(), cluster.client

    def wins(delay_s, call, *arguments, **options):
        time.sleep(delay_s)
        try:
            return call(*arguments, **options).ok
        except (tiebeam.Forbidden, tiebeam.Conflict, tiebeam.UnknownJobId, tiebeam.JobFailed):
            return False
        except tiebeam.AnswerLost as lost:
            # The client cannot tell from a refused retry what the first attempt did.
            assert isinstance(lost.__cause__, tiebeam.RpcError), lost
            return False

    for _ in range(3):
        values = [new_value() for _ in range(12)]
        plans = [rule.approved("config_set", value) for value in values]
        master, applies, rejections = cluster.master(), [], []
        with ThreadPoolExecutor(2 * len(plans)) as pool:
            # The pairs start before, during and after the death.
            for at, planned in enumerate(plans):
                applies.append(pool.submit(wins, at / 50, admin.exec, "config_set", plan=planned))
                rejections.append(pool.submit(wins, at / 50, reject, rule.lea, planned))
            applies[2].result(PATIENCE)
            master.kill9()
            unanswered = sum(not it.done() for it in applies + rejections)
        for value, planned, apply, rejection in zip(
            values, plans, applies, rejections, strict=True
        ):
            assert apply.result() != rejection.result(), planned
            assert state_of(admin, planned) == ("applied" if apply.result() else "rejected")
            assert cluster.exec("config_get", path=value["path"]).ok == apply.result()
        applied, rejected = (sum(it.result() for it in side) for side in (applies, rejections))
        print(f"{unanswered} calls unanswered at the kill; {applied} applied, {rejected} rejected")
        master.start()
