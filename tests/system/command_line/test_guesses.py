"""A guessed verb or name works, or its error leads to the right one."""

import json
import re

import pytest

from lab.records import wait_for_record
from lab.shell import Shell
from lab.templates import Template, open_cluster


@pytest.fixture(scope="module")
def cluster():
    with open_cluster(1) as cluster:
        cluster.user("alice", "exausers")
        cluster.user("ci", "exausers")
        cluster.output("device_set", devices="web-01", address=cluster.nodes[0].host)
        cluster.output("schedule_add", name="report", cron="@yearly", job="node_list")
        wait_for_record(cluster, Template(cluster, "motd").install().job_id)
        yield cluster


@pytest.fixture
def shell(cluster):
    return Shell(cluster.cli_environment(), terminal=True)


@pytest.fixture
def alice(cluster):
    return Shell(cluster.cli_environment("alice"), terminal=True)


@pytest.mark.parametrize(
    ("guess", "exact"),
    [
        ("template show motd", "config get templates/motd"),
        ("device info web-01", "config get devices/web-01"),
        ("schedule get report", "config get schedules/report"),
        ("user show alice", "user_info username: alice"),
        ("user get alice", "user_info username: alice"),
        ("config list", "config get"),
        ("config show app", "config get app"),
        ("version", "--version"),
    ],
)
def test_a_guessed_verb_prints_the_thing(shell, guess, exact):
    assert shell(guess) == shell(exact)


def test_an_entry_is_shown_only_to_who_may_read_it(alice):
    assert alice("template show motd", status=3) == alice("config get templates/motd", status=3)


def test_logs_prints_the_output_of_a_job(cluster, shell):
    job = cluster.exec("command_run", argv=["/bin/sh", "-c", "echo got $((6 * 7))"], user="root")
    assert "got 42" in shell(f"logs {job.job_id}")


@pytest.mark.parametrize(
    "line", ["user disable alice", "schedule run report", "template edit motd", "device ping"]
)
def test_an_unknown_verb_lists_the_jobs_of_its_noun(cluster, shell, line):
    printed = shell(line, status=2)
    jobs = [job for job in cluster.client.job_list() if job.startswith(f"{line.split()[0]}_")]
    assert f"there are {', '.join(jobs)}\n" in printed
    assert not re.search(r"^ *(field|name) ", printed, re.M)


def test_only_a_pipe_gets_the_field_as_a_line(cluster, shell):
    line = "user create bob userid: many group: exausers"
    printed = shell(line, status=2)
    assert "userid" in printed
    assert not re.search(r"^ *(field|name) ", printed, re.M)
    piped = Shell(cluster.cli_environment())(line, status=2)
    assert "\n  name invalid_parameter\n  field userid\n" in piped


def test_only_an_administrator_is_told_whose_token_it_is(cluster, shell, alice):
    cluster.output("token_create", name="nightly", username="ci")
    assert "`username: ci`" in shell("token revoke nightly", status=2)
    unknown = alice("token revoke unknown", status=2)
    assert alice("token revoke nightly", status=2) == unknown.replace("unknown", "nightly")


def test_a_token_is_named_with_its_user(cluster, shell, alice):
    for user in ["ci", "admin"]:
        cluster.output("token_create", name="pipeline", username=user)
    alice("token revoke ci/pipeline", status=3)
    shell("token revoke ci/pipeline username: admin", status=2)
    shell("token revoke ci/pipeline")
    tokens = cluster.output("token_list")
    assert [token["user"] for token in tokens if token["name"] == "pipeline"] == ["admin"]


def test_the_name_of_a_token_may_come_from_a_file(shell, tmp_path):
    (tmp_path / "name").write_text("filed")
    shell(f"token create name: '{{< {tmp_path}/name}}'")
    shell("token revoke filed")


@pytest.mark.parametrize("command", ["history", "history --count name", "history export"])
def test_the_history_takes_the_name_of_a_node(shell, command):
    assert "template_set" in shell(f"{command} --name template_set --node n11")
    printed = shell(f"{command} --node n13", status=2)
    assert "there is no node n13" in printed
    assert "n11" in printed


@pytest.mark.parametrize(
    ("words", "warning"),
    [
        ("--by alcie", "there is no user alcie now; did you mean alice?"),
        ("--by alic --count name", "did you mean alice?"),
        ("--name user_creat", "did you mean user_create?"),
        ("--device web-1", "did you mean web-01?"),
        ("--node 13", "there is no node 13"),
    ],
)
def test_a_filter_with_an_unknown_name_warns(cluster, words, warning):
    ended = cluster.cli("history", "-j", *words.split())
    assert json.loads(ended.stdout) == []
    assert warning in ended.stderr


def test_a_filter_with_known_names_does_not_warn(shell, alice):
    for caller in [shell, alice]:
        printed = caller("history --by alice --name user_delete --device web-01 --node n11")
        assert "warning" not in printed


def test_a_warning_names_no_device_to_who_may_not_list_them(alice):
    assert "web-01" not in alice("history --device web-1")
