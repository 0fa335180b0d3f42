"""A terminal shows a change by line and by item. A pipe keeps one line for each path."""

import json
import os
import re
import shlex
from pathlib import Path

import pytest

from lab.cluster import lacking
from lab.records import wait_for_record
from lab.shell import Shell
from lab.templates import open_cluster

OLD = "".join(f"limit_{number} 20m;\n" for number in range(1, 33))
NEW = OLD.replace("limit_16 20m", "limit_16 2m")
HUNK = """\
@@ -13,7 +13,7 @@
  limit_13 20m;
  limit_14 20m;
  limit_15 20m;
- limit_16 20m;
+ limit_16 2m;
  limit_17 20m;
  limit_18 20m;
  limit_19 20m;
"""
SET_TEXT = "config_set path: app/text value: '\"{< new.conf}\"'"
PREVIEWS_OF_TEXT = [f"plan {SET_TEXT}", f"{SET_TEXT} --dry-run"]
PREVIEWS_OF_TEMPLATE = [
    ("template set template.yaml --dry-run", 0),
    ("cluster diff site.yaml", 7),
    ("cluster apply site.yaml --dry-run", 0),
]


@pytest.fixture(scope="module")
def cluster():
    with open_cluster(1) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def file(cluster, tmp_path, monkeypatch):
    """The template's file. The cluster has the old text, and the working directory the new one."""
    path = str(cluster.nodes[0].folder / "etc/web.conf")
    change = cluster.exec("template_set", name="web", files={path: {"text": OLD}}).check()
    cluster.output("template_wait", job_id=change.job_id)
    cluster.client.config_set("app/text", OLD)
    template = {"files": {path: {"source": "new.conf"}}}
    monkeypatch.chdir(tmp_path)
    Path("new.conf").write_text(NEW)
    Path("template.yaml").write_text(json.dumps({"name": "web"} | template))
    Path("site.yaml").write_text(json.dumps({"templates": {"web": template}}))
    return path


@pytest.fixture
def terminal(cluster):
    return Shell(cluster.cli_environment(), terminal=True)


@pytest.fixture
def pipe(cluster):
    return Shell(cluster.cli_environment())


def by_line(heading, indent=""):
    lines = [f"~ {heading}:", *(f"  {line}" for line in HUNK.splitlines())]
    return "".join(f"{indent}{line}\n" for line in lines)


def on_one_line(path):
    return f"~ {path}: {OLD} → {NEW}".replace("\n", r"\n") + "\n"


def assert_only_the_hunk(printed, heading):
    assert by_line(heading) in printed, printed
    assert "limit_12" not in printed
    assert "limit_20" not in printed


def diff_of(cluster, terminal, old, new):
    cluster.client.config_set("app/value", old)
    cluster.client.config_set("app/value", new)
    return terminal("config diff")


@pytest.mark.parametrize("line", PREVIEWS_OF_TEXT)
def test_a_preview_shows_the_changed_line(terminal, pipe, line):
    assert_only_the_hunk(terminal(line), "app/text")
    assert_only_the_hunk(pipe(f"--output table {line}"), "app/text")


@pytest.mark.parametrize(("line", "status"), PREVIEWS_OF_TEMPLATE)
def test_a_preview_of_a_template_names_the_real_file(terminal, pipe, file, line, status):
    for printed in [terminal(line, status), pipe(f"{line} -o table", status)]:
        assert_only_the_hunk(printed, f"{file} (template web)")
        assert "~1" not in printed


@pytest.mark.parametrize("line", ["template set template.yaml", "cluster apply site.yaml"])
def test_a_change_of_a_template_shows_the_changed_line(terminal, file, line):
    assert_only_the_hunk(terminal(f"{line} --wait", typed="y\n"), f"{file} (template web)")
    assert Path(file).read_text() == NEW


def test_a_change_reads_the_same_from_its_plan_to_its_record(cluster, terminal, pipe):
    plan = re.search(r"tiebeam apply (\S+)", terminal(f"plan {SET_TEXT}"))[1]
    assert_only_the_hunk(terminal(f"apply {plan}"), "app/text")
    assert terminal("config diff") == pipe("config diff -o table") == by_line("app/text")
    (change,) = cluster.output("config_log", limit=1)
    for job in [plan, change["job"]]:
        printed = terminal(f"show {wait_for_record(cluster, job)}")
        assert printed.count(by_line("app/text", indent="  ")) == 1, printed
        assert "limit_16 20m" not in printed.replace(by_line("app/text", indent="  "), "")


def test_an_undo_shows_the_changed_line_before_it_asks(cluster, terminal):
    cluster.client.config_set("app/text", NEW)
    change = cluster.client.config_set("app/text", OLD)
    printed = terminal(f"config undo {change.job_id}", typed="y\n")
    assert_only_the_hunk(printed[: printed.index("[y/N]")], "app/text")
    assert cluster.client.config_get("app/text") == NEW


def test_a_long_list_shows_the_changed_item(cluster, terminal):
    hosts = [f"web-{number}" for number in range(40)]
    printed = diff_of(cluster, terminal, hosts, hosts[:20] + hosts[21:])
    assert re.findall(r"web-\d+", printed) == hosts[17:24]
    assert re.findall(r"^  ([-+]) .*(web-\d+)", printed, re.M) == [("-", "web-20")]


def test_a_short_value_stays_on_one_line(cluster, terminal):
    assert diff_of(cluster, terminal, [1, 2], [1, 3]) == "~ app/value: [1,2] → [1,3]\n"


@pytest.mark.parametrize(
    ("old", "new", "shown"),
    [
        ("a\nb\n", "a\nb", "no newline at the end"),
        ("a\nb\n", "a\nb\r\n", r"+ b\u{d}"),
        ("a\nb\n", "a\n\x1b[2Jb\n", "[2Jb"),
        ("port: 1\n", {"port": 1}, "port"),
    ],
)
def test_a_change_that_is_hard_to_see_is_shown(cluster, terminal, old, new, shown):
    assert shown in diff_of(cluster, terminal, old, new)
    assert b"\x1b[2J" not in terminal.printed


def test_a_secret_has_no_lines(cluster, terminal):
    cluster.output("config_schema_set", path="app/key", schema={"secret": True})
    cluster.client.config_set("app/key", OLD)
    line = SET_TEXT.replace("app/text", "app/key")
    for printed in map(terminal, [f"plan {line}", line, "config diff"]):
        assert "app/key" in printed
        assert "limit_" not in printed


def test_a_pipe_gets_one_line_for_each_path(cluster, pipe, file):
    text = on_one_line("app/text")
    template = on_one_line(f"templates/web/files/{file.replace('/', '~1')}/text")
    for line in PREVIEWS_OF_TEXT:
        assert text in pipe(line)
    for line, status in PREVIEWS_OF_TEMPLATE:
        assert pipe(line, status).startswith(template)
    assert cluster.cli("config", "set", "app/text", json.dumps(NEW)).stdout == text
    assert pipe("config diff") == text
    assert pipe("template set template.yaml --wait").startswith(template)


def test_a_pipe_gets_the_output_of_a_job_as_rows_with_tabs(pipe):
    (row,) = pipe(f"--output table {SET_TEXT}").splitlines()
    assert "app/text" in row.split("\t")


@pytest.mark.long
@pytest.mark.released
def test_a_pipe_gets_the_bytes_that_the_released_client_prints(cluster, monkeypatch):
    older = os.environ.get("TIEBEAM_OLDER") or lacking("TIEBEAM_OLDER")
    job = cluster.client.config_set("app/text", NEW).job_id
    wait_for_record(cluster, job)
    cluster.client.config_set("app/text", OLD)
    lines = PREVIEWS_OF_TEXT + [line for line, _ in PREVIEWS_OF_TEMPLATE]
    lines += ["config diff", "config log", f"show {job}", f"result {job}", "help token_create"]

    def printed():
        ended = {line: cluster.cli(*shlex.split(line), check=False) for line in lines}
        assert all(it.stdout for it in ended.values()), ended
        return {line: (it.returncode, it.stdout) for line, it in ended.items()}

    now = printed()
    monkeypatch.setenv("TIEBEAM_BIN_DIR", older)
    assert now == printed()
