"""A parameter's name without a value, as a script's empty variable leaves it.

`values/test_typed_words.py` has the parameters of other jobs.
"""

import pytest

from lab.plugins import install, open_cluster
from lab.shell import Shell

REFUSAL = "`nodes` has no value"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with open_cluster(tmp_path_factory.mktemp("c"), 1) as cluster:
        install(cluster, "site", look={"script": "echo seen"})
        yield cluster


@pytest.mark.parametrize(
    ("text", "is_refused"),
    [
        ("{argv: [/bin/true], nodes: }", True),
        ("{argv: [/bin/true, ~/x], nodes: }", True),
        ("argv: [/bin/true, ~/x]\nnodes:\n", True),
        ("{argv: [/bin/true], nodes: ~}", False),
        ("{argv: [/bin/true], nodes: null}", False),
    ],
    ids=["blank", "beside a tilde", "in lines beside a tilde", "tilde", "null"],
)
def test_a_document_is_refused_unless_it_spells_its_null(cluster, text, is_refused):
    ended = cluster.cli("exec", "command_run", text, check=False)
    assert (REFUSAL in ended.stderr) == is_refused, ended.stderr
    assert ended.returncode == (2 if is_refused else 0)


@pytest.mark.parametrize(
    "line",
    [
        "exec command_run argv: [/bin/true] nodes:",
        "start command_run argv: [/bin/true] nodes:",
        "exec command_run --dry-run argv: [/bin/true] nodes:",
        "exec site_look nodes:",
    ],
    ids=["exec", "start", "dry run", "read"],
)
def test_a_terminal_gets_the_refusal_and_no_question(cluster, line):
    printed = Shell(cluster.cli_environment(), terminal=True)(line, status=2, typed="y\n")
    assert REFUSAL in printed and "`nodes: null`" in printed and "[y/N]" not in printed
