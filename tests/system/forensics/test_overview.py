"""The daemon's records and scans give the answers that the scripts of the jobs' crate hold."""

import json
import os
import time

import pytest

from forensics.commands import offline, save_bundle, script
from lab import databases
from lab.answers import ask, assert_names, missing, wait_for_answer
from lab.cluster import lacking, wait_for
from lab.records import wait_for_record
from lab.templates import Template, open_cluster
from limits.load import now


@pytest.fixture(scope="module")
def cluster():
    if os.geteuid():
        lacking("root, who runs templates")
    with open_cluster(3) as cluster:
        cluster.client.login()
        yield cluster


@pytest.fixture(scope="module")
def bob(cluster):
    return cluster.user("bob", "exaadm")


@pytest.fixture(scope="module")
def eve(cluster):
    return cluster.user("eve", "exausers")


def said(client, about=None, lines=None, **period):
    answers = ask(client, about, **period)["answers"]
    print(f"what-happened {about or ''}", *answers, sep="\n  ")
    return "\n".join(answers[:lines])


def said_by_bundle(bundle, *arguments):
    printed = offline(bundle, "what-happened", *arguments, "-j", "--from", bundle).stdout
    return "\n".join(json.loads(printed)["answers"])


def assert_sees_nothing(eve, subjects, **period):
    for about in subjects:
        answer = ask(eve, about, **period)
        assert [row for row in answer["rows"] if row["who"] != "eve"] == [], answer
        assert len(answer["answers"]) == 1, answer
        limit = "You see only your own and your team's jobs."
        assert answer["answers"][0].startswith(limit), answer


def roll_out(template, change):
    template.wait(change).check()
    wait_for_record(template.cluster, template.row()["last"]["job"])
    return change.job_id


def test_a_dry_run_is_no_earlier_success_in_a_cluster_or_a_bundle(cluster, bob, tmp_path):
    flag = cluster.folder / "broken"
    sometimes = script('test ! -e "$0"', str(flag))
    worked = bob.exec("command_run", sometimes).job_id
    flag.touch()
    cases = []
    for call, truth in [(script("exit 1"), "never worked"), (sometimes, worked)]:
        plan = wait_for_record(cluster, bob.exec("command_run", call, dry_run=True).job_id)
        failed = wait_for_record(cluster, bob.exec("command_run", call, check=False).job_id)
        cases.append((failed, truth, plan))
    save_bundle(cluster, tmp_path / "bundle")
    for failed, truth, plan in cases:
        for text in (said(cluster.client, failed), said_by_bundle(tmp_path / "bundle", failed)):
            assert missing(text, truth, plan) == [plan], text


# The index of the history has a job under its end, and is searched with a margin of a minute.
@pytest.mark.parametrize("later_s", [0, pytest.param(65, marks=pytest.mark.long)])
def test_a_job_that_ends_after_the_period_is_named(cluster, bob, eve, tmp_path, later_s):
    begun = cluster.folder / f"begun-{later_s}"
    job = bob.start(
        "command_run", script('touch "$0"; while test -e "$0"; do sleep 0.2; done', str(begun))
    )
    wait_for("the command", begun.exists)
    period = {"since": now(), "until": now()}
    time.sleep(later_s)
    begun.unlink()
    wait_for_record(cluster, cluster.result(job).check().job_id)
    save_bundle(cluster, tmp_path / "bundle")
    flags = [f"--{name}={moment}" for name, moment in period.items()]
    for about in ([], ["n11"], ["bob"]):
        from_bundle = said_by_bundle(tmp_path / "bundle", *about, *flags)
        for text in (said(cluster.client, *about, **period), from_bundle):
            assert missing(text, job, "Nothing happened") == ["Nothing happened"], text
    assert missing(said(cluster.client, "n12", **period), job)
    assert_sees_nothing(eve, [None, "node:11", "user:bob"], **period)


def test_a_template_names_the_node_that_has_left_it(cluster, bob, eve):
    for node in cluster.nodes:
        cluster.output("node_label", nid=node.id, set={"role": "web"})
    template = Template(cluster, "banner")
    template.install(nodes="role=web")
    cause = roll_out(template, bob.exec("node_label", {"nid": 13, "set": {"role": "db"}}))
    later = roll_out(template, template.change("two"))
    assert template.texts() == ["two", "two", "one"]
    assert_names(said(cluster.client, "banner", 3), "n13", cause)
    assert_names(said(cluster.client, "banner"), later)
    assert_sees_nothing(eve, ["template:banner"])


def test_the_cluster_names_a_rewritten_file_a_failure_and_a_new_master(cluster, bob, eve):
    template = Template(cluster, "motd")
    roll_out(template, template.set())
    since = now()
    cause = roll_out(template, bob.config_set("app/motd", "two"))
    harmless = cluster.client.config_set("app/wiki", 1).job_id
    failed = bob.exec("command_run", script("exit 3"), check=False).job_id
    old = cluster.master()
    new = next(node for node in cluster.nodes if node is not old)
    handover = wait_for_record(cluster, bob.exec("master_change", {"nids": [new.id]}).job_id)
    wait_for("the election", lambda: "handed over" in str(ask(cluster.client, since=since)["rows"]))
    text = said(cluster.client, since=since)
    assert_names(text, cause, "motd", failed)
    assert text.index(f"job {harmless}") > max(text.index(f"job {it}") for it in (cause, failed))
    assert any(not missing(line, new.name, "master") for line in text.splitlines()), text
    assert_names(said(cluster.client, old.name, 3, since=since), new.name, handover)
    assert_sees_nothing(eve, [None, f"node:{old.id}", f"node:{new.id}"], since=since)


@pytest.mark.long
def test_a_suspended_standby_comes_before_an_older_switchover(tmp_path_factory):
    with databases.open_site(tmp_path_factory.mktemp("c"), 2) as site:
        cluster, database = site.cluster, site.create_empty()
        bob, dba = cluster.user("bob", "exaadm"), cluster.user("dba", "exadbadm")
        old, _ = database.wait_complete()
        database.exec("db_switchover").check()
        database.wait_complete()
        suspension = {"db_name": "shop", "node_list": [old.id]}
        cause = bob.exec("db_suspend_nodes", suspension, reason="disk swap").job_id
        wait_for_record(cluster, cause)
        wait_for_answer(cluster.client, "shop", "problem now")
        assert_names(said(cluster.client, "database:shop", 3), "bob", cause)
        assert_names(said(cluster.client), cause)
        for about in ("database:shop", None):
            assert missing(str(ask(dba, about)), "bob|disk swap|db_suspend_nodes")
