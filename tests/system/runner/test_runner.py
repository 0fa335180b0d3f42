"""The runner notices leftovers, reports failures, and lints files that nobody has listed."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from lab.cluster import PATIENCE, need
from lab.folders import CHECKOUT
from lab.neighbour import prepared, printed_by

RUNNER = CHECKOUT / "tests/runner"


def run(*argv, **options):
    return subprocess.run(argv, capture_output=True, text=True, timeout=3 * PATIENCE, **options)


@pytest.fixture
def report(tmp_path):
    """Runs a script as the group `one`, and returns the report's process."""
    environment = {"PATH": os.environ["PATH"], "TIEBEAM_NOT_RUN": os.devnull}
    environment["TIEBEAM_GRACE_SECONDS"] = "0.1"
    for name in ("TMPDIR", "TIEBEAM_DISK_TMPDIR"):
        environment[name] = tmp_path / name
        environment[name].mkdir()

    def report(script, wanted="one", **variables):
        options = {"cwd": tmp_path, "env": environment | variables}
        run(sys.executable, RUNNER / "supervise.py", ".", "one", "sh", "-c", script, **options)
        assert not list(tmp_path.glob("*TMPDIR/*"))
        return run(sys.executable, RUNNER / "report.py", ".", "1", wanted, **options)

    return report


def test_a_clean_group_passes(report):
    ended = report("echo 'test a::b ... ok <7.0s>'")
    assert ended.returncode == 0, ended
    assert "7 s  a::b" in ended.stdout and ended.stdout.endswith("\n1 passed, 0 failed\n")


@pytest.mark.parametrize(
    ("script", "options", "message"),
    [
        ("mkdir $TMPDIR/node", {}, "left a file or folder: node"),
        ("touch $TIEBEAM_DISK_TMPDIR/image", {}, "left a file or folder: image"),
        ("echo broken; exit 3", {}, "    broken\n  repeat: tests/run one\n"),
        ("sleep 600", {"TIEBEAM_GROUP_SECONDS": "1"}, "no end within 1 s"),
        ("true", {"wanted": "two"}, "not run: the groups two"),
        ("true", {"TIEBEAM_ONLY": "misspelt"}, "not run: misspelt"),
    ],
)
def test_a_run_fails_and_says_why(report, script, options, message):
    ended = report(script, **options)
    assert ended.returncode == 1 and message in ended.stdout, ended


def test_a_detached_process_fails_the_run_and_is_killed(report, tmp_path):
    detach = "setsid sleep 600 & echo $! > pid"
    ended = report(f"{detach}; until grep -qz '^sleep$' /proc/$!/cmdline; do sleep 0.1; done")
    assert ended.returncode == 1 and "left a process: " in ended.stdout, ended
    assert not Path("/proc", (tmp_path / "pid").read_text().strip()).exists()


def test_a_failed_rust_test_has_its_message_and_command(report, tmp_path):
    (tmp_path / "a.rs").write_text('#[test] fn good() {} #[test] fn bad() { panic!("no master") }')
    printed_by(need("rustc"), "--test", tmp_path / "a.rs", "-o", tmp_path / "a")
    printed = report("echo lost > $TMPDIR/node.log; ./a", TIEBEAM_SEED="7").stdout
    assert "    no master\n" in printed and printed.endswith("\n1 passed, 1 failed\n")
    assert "repeat: TIEBEAM_SEED=7 tests/run one -- bad\n" in printed
    assert (tmp_path / "one/node.log").read_text() == "lost\n"


def test_a_failed_python_test_has_its_message_and_command(report, tmp_path):
    (tmp_path / "test_a.py").write_text("def test_bad(): raise OSError('no master')")
    printed = report(f"'{sys.executable}' -m pytest --junit-xml=one.xml").stdout
    assert "OSError: no master\n  repeat: tests/run one -- test_a.py::test_bad\n" in printed


def test_too_little_space_names_what_is_needed(tmp_path):
    script = "source scratch.sh; TIEBEAM_DISK_TMPDIR=$0 open_scratch 999999"
    ended = run("bash", "-c", script, tmp_path, cwd=RUNNER)
    assert ended.returncode == 2 and f"need 999999 GiB in {tmp_path}" in ended.stderr


def test_lint_finds_new_files_of_each_language(tmp_path):
    need("shellcheck")
    prepared("npm")
    files = {
        "new/script": "#!/bin/sh\necho $1\n",
        "new/untyped.py": "def one():\n    return 1\n",
        "new/page.js": "missing();\n",
        "tests/test_unused.py": "import os\n",
    }
    exempt = {"etc/tour.sh": files["new/script"], "tests/test_a.py": files["new/untyped.py"]}
    printed_by(need("git"), "init", tmp_path)
    for name, text in (files | exempt).items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    ended = run(RUNNER / "lint", cwd=tmp_path)
    assert ended.returncode == 1
    assert ended.stdout.endswith("findings of: eslint mypy ruff shellcheck\n"), ended
    assert {name for name in files | exempt if name in ended.stdout} == set(files)
