"""A parameter's name without a value, as a script's empty variable leaves it."""

import json

import pytest

from lab.plugins import install, open_cluster
from lab.shell import Shell

QUESTION = "[y/N]"
COMMAND = "exec command_run argv: [/bin/true]"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with open_cluster(tmp_path_factory.mktemp("c"), 1) as cluster:
        install(cluster, "site", look={"script": "echo seen"})
        yield cluster


@pytest.fixture
def terminal(cluster):
    return Shell(cluster.cli_environment(), terminal=True)


def revision(cluster):
    return cluster.client.config_set("app/mark", 1).revision


@pytest.mark.parametrize("words", ["argv: [/bin/true] nodes:", "nodes: argv: [/bin/true]"])
def test_a_script_gets_a_warning_and_its_former_output(cluster, words):
    meant = cluster.cli(*COMMAND.split(), "nodes:", "null")
    blank = cluster.cli("exec", "command_run", *words.split())
    assert "warning" not in meant.stderr
    assert "warning: `nodes` has no value" in blank.stderr and "`nodes: null`" in blank.stderr
    assert blank.stdout == meant.stdout and QUESTION not in blank.stderr


@pytest.mark.parametrize(
    ("text", "warns"),
    [
        ("{argv: [/bin/true], nodes: }", True),
        ("{argv: [/bin/true, ~/x], nodes: }", True),
        ("argv: [/bin/true, ~/x]\nnodes:\n", True),
        ("{argv: [/bin/true], nodes: ~}", False),
        ("{argv: [/bin/true], nodes: null}", False),
    ],
    ids=["blank", "beside a tilde", "in lines beside a tilde", "tilde", "null"],
)
def test_a_document_gets_the_warning_too(cluster, text, warns):
    ended = cluster.cli("exec", "command_run", text)
    assert ("`nodes` has no value" in ended.stderr) == warns, ended.stderr


def test_a_rollback_warns_of_its_path(cluster):
    before = revision(cluster)
    cluster.client.config_set("app/later", 1)
    ended = cluster.cli("exec", "config_rollback", "revision:", before, "path:")
    assert "warning: `path` has no value" in ended.stderr
    assert "later" not in cluster.client.config_get("app")


def test_the_removal_of_a_schema_is_warned_of(cluster):
    cluster.output("config_schema_set", path="app/port", schema={"type": "integer"})
    ended = cluster.cli("exec", "config_schema_set", "path:", "app/port", "schema:")
    assert "warning: `schema` has no value" in ended.stderr
    cluster.client.config_set("app/port", "no number")


def test_the_parameters_of_a_schedule_are_warned_of(cluster):
    words = ["name:", "yearly", "cron:", "@yearly", "job:", "command_run", "params:"]
    ended = cluster.cli("start", "schedule_add", *words, "{argv: [/bin/true], nodes: }")
    assert "`nodes` in `params` has no value" in ended.stderr
    cluster.result(ended.stdout.strip()).check()


@pytest.mark.parametrize("answer", ["n\n", "\n"], ids=["no", "enter"])
def test_a_terminal_asks_and_a_refusal_starts_no_job(cluster, terminal, answer):
    def jobs():
        return {record["job"] for record in cluster.client.history(name="command_run")}

    before = jobs()
    printed = terminal(f"{COMMAND} nodes:", status=1, typed=answer)
    assert printed.index("`nodes` has no value") < printed.index(QUESTION)
    assert "no job was started" in printed
    assert jobs() == before


def test_a_yes_runs_the_job(terminal):
    printed = terminal(f"--json {COMMAND} nodes:", typed="y\n")
    assert QUESTION in terminal.printed.decode()
    assert json.loads(printed[printed.index("{") :])["11"]["result"] == "ok"


@pytest.mark.parametrize(
    "line",
    ["exec site_look nodes:", "exec config_schema_set --dry-run path: app/other schema:"],
    ids=["read", "dry run"],
)
def test_what_changes_nothing_only_warns(terminal, line):
    terminal(line, typed="n\n")
    assert b"has no value" in terminal.printed and QUESTION.encode() not in terminal.printed


def test_nobody_is_asked_without_a_keyboard_or_without_a_screen(cluster, terminal):
    assert "has no value" in terminal(f"{COMMAND} nodes:")
    assert "has no value" in Shell(cluster.cli_environment())(f"{COMMAND} nodes:", typed="n\n")
