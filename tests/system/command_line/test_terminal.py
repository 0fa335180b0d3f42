"""The command line on a terminal: lists in a narrow window, times, names, and the Tab key."""

import contextlib
import functools
import json
import os
import pty
import re
import select
import subprocess
import termios
from datetime import datetime, timedelta

import pytest

from lab.cluster import PATIENCE, need, program, wait_for
from lab.databases import open_site
from lab.demo import open_demo
from lab.neighbour import printed_by
from lab.pages import Terminal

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


def terminal_of(cluster, folder):
    variables = {"PATH": f"{program('tiebeam').parent}:/usr/bin:/bin", "TERM": "dumb"}
    # The option `--url` takes only one address.
    variables["TIEBEAM_URL"] = cluster.nodes[0].url
    return Terminal(folder, cluster.cli_environment() | variables)


@pytest.fixture(scope="module")
def terminal(make_module_cluster, tmp_path_factory):
    """Its cluster has three nodes and a template, and costs much less than the demo."""
    folder = tmp_path_factory.mktemp("terminal")
    cluster = make_module_cluster(3, settings={"files.allow": folder})
    files = {f"{folder}/motd-{{node}}": {"text": "This is {{ node.name }}.\n"}}
    cluster.output("template_set", name="motd", files=files)
    (folder / "dev.log").touch()
    terminal = terminal_of(cluster, folder)
    for line in SET_UP:
        piped(terminal, line)
    return terminal


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    """A terminal whose cluster has one node, with the database `shop`."""
    folder = tmp_path_factory.mktemp("shop")
    with open_site(folder, size=1) as site:
        site.create_empty("shop", redundancy=1)
        yield terminal_of(site.cluster, folder)


@pytest.fixture(scope="module")
def demo(tmp_path_factory):
    with open_demo(tmp_path_factory.mktemp("demo")) as demo:
        for line in SET_UP:
            piped(demo, line)
        yield demo


def piped(terminal, line):
    return printed_by("sh", "-c", f"tiebeam {line}", env=terminal.environment)


def seen(terminal, line, columns=200, status=0, zone="UTC"):
    ended, printed = terminal.run(f"stty cols {columns}; TZ={zone} tiebeam {line}")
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


def test_times_are_local_on_a_terminal_and_exact_in_a_pipe(terminal):
    (token,) = json.loads(piped(terminal, "token list -j"))
    local = datetime.fromisoformat(token["expires"]) + timedelta(hours=9)
    assert f"{local:%Y-%m-%d %H:%M:%S} " in seen(terminal, "token list", zone="JST-9")
    assert not re.search(r"\.\d{6}Z", seen(terminal, "template list"))
    for form in ["yaml", "json", "csv"]:
        assert token["expires"] in seen(terminal, f"token list -o {form}", zone="JST-9")
    assert token["expires"] in piped(terminal, "token list")
    assert token["expires"] in piped(terminal, "token list -o table")


def test_a_stored_time_is_shown_as_it_was_set(terminal):
    time = "2026-01-02T03:04:05.678901Z"
    piped(terminal, f"""config set app/times '[{{name: a, at: "{time}"}}]'""")
    assert time in seen(terminal, "config get app/times", zone="JST-9")


def test_a_patch_is_a_diff_on_a_terminal(terminal):
    printed = seen(terminal, "user modify username: alice login_enabled: false")
    assert re.search(r"users/alice/login_enabled.*true.*false", printed, re.S), printed
    assert "op:" not in printed
    assert "op: replace" in piped(terminal, "user modify username: alice login_enabled: true")


def test_a_rollout_names_its_nodes(terminal):
    printed = seen(terminal, "template apply name: motd")
    assert re.findall(r"^ *(n?1[123]) ", printed, re.M) == ["n11", "n12", "n13"], printed
    assert piped(terminal, "template apply -o name name: motd").split() == ["11", "12", "13"]


@pytest.mark.parametrize(
    ("line", "status"), [("config get app/none", 1), ("user_info username: [", 2)]
)
def test_an_error_has_no_line_with_its_name(terminal, line, status):
    assert not re.search(r"^ *name ", seen(terminal, line, status=status), re.M)


@contextlib.contextmanager
def keyboard_of(terminal, name):
    """An interactive shell with its line editor, which splits and quotes words in its own way."""
    options, load = SHELLS[name]
    keys, screen = pty.openpty()
    termios.tcsetwinsize(screen, (50, 500))
    streams = dict.fromkeys(["stdin", "stdout", "stderr"], screen)
    argv = [need("setsid"), "--ctty", need(name), *options, "-i"]
    shell = subprocess.Popen(argv, env=terminal.environment, cwd=terminal.folder, **streams)
    os.close(screen)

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


@pytest.fixture(scope="module")
def tab(terminal):
    """`tab(shell, line)` returns the completed words. A shell starts at its first use."""
    with contextlib.ExitStack() as stack:
        keyboard = functools.cache(lambda shell: stack.enter_context(keyboard_of(terminal, shell)))
        yield lambda shell, line: keyboard(shell)(line)


# These depend on how a shell splits words, and on each branch of its script.
SCRIPT_CASES = [
    ("schedule_pause name: ", "yearly-inventory"),
    ("config get app/ta\t", "app/tab/port"),
    ("--url={TIEBEAM_URL} user_info username: al", "alice"),
    ("whoa", "whoami"),
    ("config import dev.l", "dev.log"),
]
# The program finds these words in the same way for every shell.
PROGRAM_CASES = [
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
    # A name that would need quotes is not offered.
    ("config get app/odd/t", "app/odd/t"),
    ("config_get path: app/tab/p", "app/tab/port"),
    ("--url {TIEBEAM_URL} user_cr", "user_create"),
    ("config bla", "blame"),
    ("history --outc", "--outcome"),
]
BASH_IN_THE_CORE = ["bash", *(pytest.param(it, marks=pytest.mark.long) for it in ("zsh", "fish"))]


def assert_completes(terminal, tab, shell, line, word):
    line = line.format(**terminal.environment)
    assert tab(shell, line) == [*line.split(" ")[:-1], word]


@pytest.mark.parametrize(("line", "word"), SCRIPT_CASES)
@pytest.mark.parametrize("shell", SHELLS)
def test_each_shell_completes(terminal, tab, shell, line, word):
    assert_completes(terminal, tab, shell, line, word)


@pytest.mark.parametrize(("line", "word"), PROGRAM_CASES)
@pytest.mark.parametrize("shell", BASH_IN_THE_CORE)
def test_tab_completes(terminal, tab, shell, line, word):
    assert_completes(terminal, tab, shell, line, word)


@pytest.mark.parametrize("shell", ["bash", "zsh", pytest.param("fish", marks=pytest.mark.long)])
def test_tab_asks_the_cluster_that_the_line_names(tab, shell):
    assert tab(shell, "--socket ./none user_info username: al")[-1] == "al"
    assert tab(shell, "--socket ./none whoa")[-1] == "whoami"


def test_bash_adds_the_space_after_a_colon(tab):
    assert tab("bash", "schedule_pause name:") == ["schedule_pause", "name:", "yearly-inventory"]


def test_show_lists_the_children_of_any_job(shop):
    parent = piped(shop, "history --name db_create -o name").split()[0]
    assert re.search(r"^ +1\d\.\d+ db_set .*ok", seen(shop, f"show {parent}"), re.M)


def test_a_stopped_database_is_called_stopped(shop):
    piped(shop, "db_stop db_name: shop")
    wait_for("the state that scripts know", lambda: "\tsetup\t" in piped(shop, "databases"))
    assert re.search(r"shop +stopped", seen(shop, "databases"))


@pytest.mark.parametrize("shell", BASH_IN_THE_CORE)
def test_tab_completes_a_database(shop, shell):
    with keyboard_of(shop, shell) as tab:
        assert tab("db_info db_name: ") == ["db_info", "db_name:", "shop"]
