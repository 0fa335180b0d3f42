"""The demo on a terminal: lists in a narrow window, times, names, and the Tab key."""

import contextlib
import json
import os
import pty
import re
import select
import subprocess
import termios
from datetime import datetime, timedelta

import pytest

from lab.cluster import PATIENCE, lacking, need, wait_for
from lab.demo import open_demo
from lab.neighbour import printed_by

SET_UP = [
    "token_create name: deployment-pipeline ttl_s: 86400",
    "schedule_add name: yearly-inventory cron: @yearly job: firmware_status",
    "user_create username: alice userid: 1001 group: exausers",
    "config set app/tab/port 80",
    "config set 'app/odd/two words' 1",
]
LIST_PARAMETERS = {"db_backup_list": "db_name: shop", "file_list": "path: site"}
OTHER_LISTS = ["history -n 100", "jobs", "status", "databases", "devices", "bucket ls"]
OTHER_LISTS += ["bucket ls site", "config log", "config blame app", "firmware_status"]
NAME = re.compile(r"[a-zA-Z][\w.-]*\w")
SHELLS = {
    "bash": (["--norc"], "source <(tiebeam completion bash)"),
    "zsh": (["-f"], "bindkey -e; autoload compinit; compinit -uD; . <(tiebeam completion zsh)"),
    "fish": (["--no-config"], "tiebeam completion fish | source"),
}


@pytest.fixture(scope="module")
def demo(tmp_path_factory):
    with open_demo(tmp_path_factory.mktemp("demo")) as demo:
        for line in SET_UP:
            piped(demo, line)
        yield demo


def piped(demo, line):
    return printed_by("sh", "-c", f"tiebeam {line}", env=demo.environment)


def seen(demo, line, columns=200, status=0, zone="UTC"):
    ended, printed = demo.run(f"stty cols {columns}; TZ={zone} tiebeam {line}")
    assert status in (ended, None), printed
    return printed


def lists(demo):
    jobs = [job for job in piped(demo, "jobs -o name").split() if job.endswith("_list")]
    # It prints what the machine's own systemd says.
    jobs.remove("service_list")
    return [f"{job} {LIST_PARAMETERS.get(job, '')}" for job in jobs] + OTHER_LISTS


def split_names(demo, line):
    """The demo lives, so only names that a wide window shows before and afterwards count."""
    before, narrow, after = (seen(demo, line, width, None) for width in (1000, 80, 1000))
    assert not narrow.startswith("error"), narrow
    # The terminal itself would break a longer line anywhere.
    rows = [row[at : at + 80] for row in narrow.splitlines() for at in range(0, len(row), 80)]
    names = set(NAME.findall(before)) & set(NAME.findall(after))
    # A word that is longer than a line must break somewhere, and so must a sentence in YAML.
    names -= set(NAME.findall(" ".join(re.findall(r"\S{65,}|description: .*", before))))
    return {name for name in names if not name.isupper() and name not in "\n".join(rows)}


@pytest.mark.long
def test_no_list_splits_a_name_at_80_columns(demo):
    assert {line: split for line in lists(demo) if (split := split_names(demo, line))} == {}


@pytest.mark.long
def test_only_a_table_that_does_not_fit_becomes_blocks(demo):
    narrow = seen(demo, "template list", 80)
    assert 2 < len(narrow.splitlines()) <= 10
    assert demo.environment["TIEBEAM_ETC"] + "/motd-{node}" in narrow
    assert len(seen(demo, "template list", 300).splitlines()) == 2


def test_times_are_local_on_a_terminal_and_exact_in_a_pipe(demo):
    (token,) = json.loads(piped(demo, "token list -j"))
    local = datetime.fromisoformat(token["expires"]) + timedelta(hours=9)
    assert f"{local:%Y-%m-%d %H:%M:%S} " in seen(demo, "token list", zone="JST-9")
    assert not re.search(r"\.\d{6}Z", seen(demo, "template list"))
    for form in ["yaml", "json", "csv"]:
        assert token["expires"] in seen(demo, f"token list -o {form}", zone="JST-9")
    assert token["expires"] in piped(demo, "token list")
    assert token["expires"] in piped(demo, "token list -o table")


def test_a_stored_time_is_shown_as_it_was_set(demo):
    time = "2026-01-02T03:04:05.678901Z"
    piped(demo, f"""config set app/times '[{{name: a, at: "{time}"}}]'""")
    assert time in seen(demo, "config get app/times", zone="JST-9")


def test_a_patch_is_a_diff_on_a_terminal(demo):
    printed = seen(demo, "user modify username: alice login_enabled: false")
    assert re.search(r"users/alice/login_enabled.*true.*false", printed, re.S), printed
    assert "op:" not in printed
    assert "op: replace" in piped(demo, "user modify username: alice login_enabled: true")


def test_a_rollout_names_its_nodes(demo):
    printed = seen(demo, "template apply name: motd")
    assert re.findall(r"^ *(n?1[123]) ", printed, re.M) == ["n11", "n12", "n13"], printed
    assert piped(demo, "template apply -o name name: motd").split() == ["11", "12", "13"]


@pytest.mark.parametrize(
    ("line", "status"), [("config get app/none", 1), ("user_info username: [", 2)]
)
def test_an_error_has_no_line_with_its_name(demo, line, status):
    assert not re.search(r"^ *name ", seen(demo, line, status=status), re.M)


def test_show_lists_the_children_of_any_job(demo):
    need_database(demo)
    parent = piped(demo, "history --name db_create -o name").split()[0]
    assert re.search(r"^ +1\d\.\d+ db_set .*ok", seen(demo, f"show {parent}"), re.M)


def need_database(demo):
    if "shop" not in piped(demo, "databases"):
        lacking("PostgreSQL")


def test_a_stopped_database_is_called_stopped(demo):
    need_database(demo)
    piped(demo, "db_stop db_name: shop")
    wait_for("the state that scripts know", lambda: "\tsetup\t" in piped(demo, "databases"))
    assert re.search(r"shop +stopped", seen(demo, "databases"))


@contextlib.contextmanager
def keyboard_of(demo, name):
    """An interactive shell with its line editor, which splits and quotes words in its own way."""
    options, load = SHELLS[name]
    keys, terminal = pty.openpty()
    termios.tcsetwinsize(terminal, (50, 500))
    streams = dict.fromkeys(["stdin", "stdout", "stderr"], terminal)
    argv = [need("setsid"), "--ctty", need(name), *options, "-i"]
    shell = subprocess.Popen(argv, env=demo.environment, cwd=demo.folder, **streams)
    os.close(terminal)

    def enter(typed):
        os.write(keys, f"{typed}\r".encode())
        printed = ""
        while "<end>" not in printed:
            assert select.select([keys], [], [], PATIENCE)[0], printed
            printed += os.read(keys, 65536).decode(errors="replace")
        return re.findall(r"<([^<>%]*)>", printed)[:-1]

    try:
        enter(f"{load}; printf '<%s>' end")
        # Ctrl-A and Ctrl-E make the completed line print its words.
        yield lambda line: enter(f"tiebeam {line}\t\x01printf '<%s>' \x05 end")[1:]
    finally:
        shell.kill()
        shell.wait(PATIENCE)
        os.close(keys)


@pytest.fixture(scope="module", params=SHELLS)
def tab(demo, request):
    with keyboard_of(demo, request.param) as tab:
        yield tab


@pytest.mark.parametrize(
    ("line", "word"),
    [
        ("user_cr", "user_create"),
        ("plan config_me", "config_merge"),
        ("exec user_cr", "user_create"),
        ("user cr", "create"),
        ("user create usern", "username:"),
        ("user_info username: al", "alice"),
        ("user info al", "alice"),
        ("schedule_pause name: y", "yearly-inventory"),
        ("user_modify username: alice login_enabled: f", "false"),
        ("device_power to: cy", "cycle"),
        ("config get app/tab/", "app/tab/port"),
        ("config get app/ta\t", "app/tab/port"),
        # A name that would need quotes is not offered.
        ("config get app/odd/t", "app/odd/t"),
        ("config_get path: app/tab/p", "app/tab/port"),
        ("--url {TIEBEAM_URL} user_cr", "user_create"),
        ("--url={TIEBEAM_URL} user_info username: al", "alice"),
        ("whoa", "whoami"),
        ("config bla", "blame"),
        ("history --outc", "--outcome"),
        ("config import dev.l", "dev.log"),
    ],
)
def test_tab_completes(demo, tab, line, word):
    line = line.format(**demo.environment)
    assert tab(line) == [*line.split()[:-1], word]


def test_tab_completes_a_database(demo, tab):
    need_database(demo)
    assert tab("db_info db_name: ") == ["db_info", "db_name:", "shop"]


@pytest.mark.parametrize(
    "tab", ["bash", "zsh", pytest.param("fish", marks=pytest.mark.long)], indirect=True
)
def test_tab_asks_the_cluster_that_the_line_names(tab):
    assert tab("--socket ./none user_info username: al")[-1] == "al"
    assert tab("--socket ./none whoa")[-1] == "whoami"


def test_bash_adds_the_space_after_a_colon(demo):
    with keyboard_of(demo, "bash") as tab:
        assert tab("schedule_pause name:") == ["schedule_pause", "name:", "yearly-inventory"]
