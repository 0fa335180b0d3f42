"""`config import` of a file that is too large for one call."""

import contextlib
import json
import os
import pty
import re
import subprocess

import pytest

from lab.cluster import PATIENCE, program, wait_for
from lab.folders import files_with
from lab.records import wait_for_record
from limits.bulk import MIB, PASSWORDS, differences, exported, shop
from teams.company import Team, issue
from values.vault import new_path, revision, shell_of

QUESTION = "[y/N]"


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture(scope="module")
def file(cluster):
    file = cluster.folder / "shop.json"
    file.write_text(json.dumps(shop()))
    return file


@pytest.fixture
def path():
    return new_path()


@contextlib.contextmanager
def running(shell, line, log):
    """Yields the process and its keyboard. Both outputs go to `log`."""
    keyboard, stdin = pty.openpty()
    with log.open("w") as output:
        streams = {"stdin": stdin, "stdout": output, "stderr": output}
        argv = [program("tiebeam"), *line.split()]
        process = subprocess.Popen(argv, env=shell.variables, **streams)
    try:
        yield process, keyboard
    finally:
        process.kill()
        process.wait(PATIENCE)
        os.close(keyboard)
        os.close(stdin)


def announced(said):
    return int(re.search(r"makes up to (\d+) revisions", said)[1])


def test_one_preview_has_all_pieces_and_a_no_changes_nothing(cluster, file, path):
    before = revision(cluster)
    said = shell_of(cluster)(f"config import {file} --path {path} --secret", status=1, typed="n\n")
    preview, *answers = said.split(QUESTION)
    assert len(answers) == 1 and revision(cluster) == before
    parts = ["gate1", "catalog 44", "page 0", "route 19", "max-idle"]
    assert [part for part in parts if part not in preview] == []
    assert [word for word in PASSWORDS.values() if word in said] == []


@pytest.mark.long
def test_a_yes_imports_up_to_a_value_that_has_changed_since_the_preview(
    cluster, file, path, tmp_path
):
    log, line = tmp_path / "log", f"config import {file} --path {path} --secret"
    with running(shell_of(cluster), line, log) as (process, keyboard):
        wait_for("the question", lambda: QUESTION in log.read_text())
        cluster.client.config_set(f"{path}/web/licence", "newer")
        os.write(keyboard, b"y\n")
        status = process.wait(3 * PATIENCE)
    [_, said] = log.read_text().split(QUESTION)
    assert status != 0 and "was changed after the preview" in said, said
    done, count = re.search(r"(\d+) of (\d+) pieces are imported", said).groups()
    assert int(done) == int(count) - 1
    assert cluster.client.config_get(f"{path}/web") == {"licence": "newer"}


@pytest.mark.long
def test_a_dry_run_prints_the_whole_diff_and_saves_no_plan(cluster, file, path):
    before = revision(cluster)
    ended = cluster.cli("config", "import", file, "--path", path, "--secret", "--dry-run", "-j")
    assert len(json.loads(ended.stdout)) >= announced(ended.stderr)
    assert len(ended.stdout) > 9 * MIB and "no plan is saved" in ended.stderr
    assert revision(cluster) == before


@pytest.mark.long
def test_what_cannot_end_well_is_refused_before_the_first_piece(cluster, file, path):
    team, shell = Team(cluster), shell_of(cluster)
    before, line = revision(cluster), f"config import {file} --path {path} --yes"
    for flag in ("--confirm-within 5m", "--not-before 2099-01-01T00:00:00Z"):
        assert f"{flag.split()[0]} needs one revision" in shell(f"{line} {flag}", status=2)
    assert f"{path}/web/db/password" in shell(f"{line} --secret={path}/access/password", status=2)
    assert f"{path}/typo" in shell(f"{line} --secret --secret={path}/typo", status=2)
    assert "permit" in team.dana.shell(f"{line} --secret", status=3)
    assert revision(cluster) == before


def test_named_secrets_may_lie_in_different_pieces(cluster, file, path):
    hidden, before = ["access/host", "web/licence"], revision(cluster)
    secret, plain = (",".join(f"{path}/{key}" for key in keys) for keys in (hidden, PASSWORDS))
    flags = [f"--secret={secret}", f"--plain={plain}", "--yes", "-j"]
    ended = cluster.cli("config", "import", file, "--path", path, *flags)
    revisions = list(range(before + 1, revision(cluster) + 1))
    assert json.loads(ended.stdout) == {"revisions": revisions}
    assert len(revisions) == announced(ended.stderr)
    for key in hidden:
        assert list(cluster.client.config_get(f"{path}/{key}")) == ["secret"]
    for key, word in PASSWORDS.items():
        assert cluster.client.config_get(f"{path}/{key}") == word
    assert not differences(exported(cluster, path), shop())


@pytest.mark.long
def test_a_repeat_continues_after_a_refusal_and_after_a_kill(make_cluster, file, tmp_path):
    cluster = make_cluster()
    team = Team(cluster, reveal=True, bytes_max=2 * MIB)
    shell, line = team.dana.shell, f"config import {file} --path {team.path} --secret --yes"
    said = shell(line, status=1)
    done, count = map(int, re.search(r"(\d+) of (\d+) pieces are imported", said).groups())
    assert 0 < done < count and "bytes_max" in said and "the same command continues" in said

    issue(cluster, team.holder, "team", paths=[team.path], reveal=True)
    before, log = revision(cluster), tmp_path / "log"
    with running(shell, line, log):
        wait_for("a piece", lambda: f"revision {before + 1}\n" in log.read_text(), pause=0.02)
    assert announced(log.read_text()) == count - done
    shell(line)
    assert revision(cluster) == before + count - done
    assert not differences(exported(cluster, team.path), shop())
    wait_for_record(cluster, cluster.client.config_set("app/end", 1).job_id)
    assert not [it for word in PASSWORDS.values() for it in files_with(cluster.nodes[0], word)]
