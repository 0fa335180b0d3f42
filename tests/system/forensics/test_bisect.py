"""`tiebeam config bisect` finds the first revision that a program rejects."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

from forensics.commands import online
from lab.records import wait_for_record
from limits.load import now

CHANGES = 14
FIRST_BAD = 9
SECRET = "hunter2-hunter2-hunter2"
# The judge notes what it was given, and then runs the test's own lines with `$port` set.
JUDGE = """
file=$TIEBEAM_BISECT_FILE
cp "$file" "$0/$TIEBEAM_BISECT_REVISION.yaml"
echo "$TIEBEAM_BISECT_REVISION $(stat -c %a "$file") $file" >>"$0/runs"
port=$(grep -o 'port: [0-9]*' "$file" | cut -c7-)
"""
REJECT_HIGH_PORTS = f'test "$port" -lt {FIRST_BAD}'


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture(scope="module")
def changes(cluster):
    """Change N sets `app/web/port` to N. Changes of another path lie between them."""
    alice = cluster.user("alice", "exaadm")
    schema = {"properties": {"password": {"secret": True}}}
    cluster.output("config_schema_set", path="app/web", schema=schema)
    cluster.client.config_set("app/web/password", SECRET)
    changes = []
    for port in range(CHANGES + 1):
        made = alice.config_set("app/web/port", port, reason=f"ticket {port}")
        changes.append(SimpleNamespace(revision=made.revision, job=made.job_id, later=now()))
        last = cluster.client.config_set("app/other", port).job_id
    wait_for_record(cluster, last)
    return changes


@pytest.fixture
def bisect(cluster, changes, tmp_path):
    """Runs a search. The result has the judge's `runs`, each as [revision, mode, file]."""

    def bisect(verdict, *flags, good=changes[0].revision, status=0):
        runs = tmp_path / "runs"
        runs.write_text("")
        command = ["config", "bisect", "--good", good, "--path", "app/web", *flags]
        ended = online(
            cluster, *command, "--", "/bin/sh", "-c", JUDGE + verdict, tmp_path, status=status
        )
        ended.runs = [line.split(maxsplit=2) for line in runs.read_text().splitlines()]
        ended.revisions = [int(revision) for revision, _, _ in ended.runs]
        assert not any(Path(file).exists() for _, _, file in ended.runs)
        return ended

    return bisect


def test_the_first_bad_revision_is_named_and_the_cluster_stays_as_it_is(cluster, changes, bisect):
    revision = cluster.output("cluster_info")["revision"]
    ended = bisect(f"echo checking; {REJECT_HIGH_PORTS}")
    bad = changes[FIRST_BAD]
    first, second = ended.stdout.splitlines()
    assert first == (
        f"{CHANGES} changes, {len(ended.runs)} runs. "
        f"The first bad revision is {bad.revision}: alice, {bad.job}, ticket {FIRST_BAD}"
    )
    assert second == f"Take it back: tiebeam config undo {bad.job}"
    assert ended.stderr.count("checking") == len(ended.runs) <= 6
    assert set(ended.revisions[:2]) == {changes[0].revision, changes[-1].revision}
    assert set(ended.revisions) <= {change.revision for change in changes}
    assert cluster.output("cluster_info")["revision"] == revision


@pytest.mark.parametrize(("port", "bad_status"), [(1, 1), (2, 2), (7, 124), (CHANGES, 1)])
def test_json_names_the_change(changes, bisect, port, bad_status):
    ended = bisect(f'test "$port" -lt {port} || exit {bad_status}', "-j")
    answer = json.loads(ended.stdout)
    assert changes[port - 1].later < answer.pop("time") < changes[port].later
    assert answer == {
        "revision": changes[port].revision,
        "job": changes[port].job,
        "user": "alice",
        "reason": f"ticket {port}",
        "change": [{"op": "replace", "path": "app/web/port", "old": port - 1, "value": port}],
        "runs": len(ended.runs),
    }


def test_the_file_is_private_and_has_the_revision_without_its_secrets(changes, bisect, tmp_path):
    ended = bisect(REJECT_HIGH_PORTS)
    ports = {change.revision: port for port, change in enumerate(changes)}
    assert {mode for _, mode, _ in ended.runs} == {"600"}
    for revision in ended.revisions:
        text = (tmp_path / f"{revision}.yaml").read_text()
        given = yaml.safe_load(text)
        assert SECRET not in text and given.pop("password")["secret"].startswith("sha256:")
        assert given == {"port": ports[revision]}


def test_the_ends_may_be_times(changes, bisect):
    ended = bisect(REJECT_HIGH_PORTS, "--bad", changes[11].later, good=changes[4].later)
    assert ended.stdout.startswith("7 changes")
    assert f"is {changes[FIRST_BAD].revision}: " in ended.stdout
    assert set(ended.revisions[:2]) == {changes[4].revision, changes[11].revision}


def test_skips_away_from_the_first_bad_revision_do_no_harm(changes, bisect):
    ended = bisect(f"case $port in [1-7]|1[0-3]) exit 125;; esac; {REJECT_HIGH_PORTS}", "-j")
    assert json.loads(ended.stdout)["revision"] == changes[FIRST_BAD].revision
    assert len(set(ended.revisions)) == len(ended.revisions)


def test_skips_around_the_first_bad_revision_leave_candidates(changes, bisect):
    verdict = f"case $port in 8|9) exit 125;; esac; {REJECT_HIGH_PORTS}"
    expected = [change.revision for change in changes[8:11]]
    _, *listed = bisect(verdict, status=1).stdout.splitlines()
    assert [int(line.split(":")[0]) for line in listed] == expected
    answer = json.loads(bisect(verdict, "-j", status=1).stdout)
    assert [one["revision"] for one in answer["candidates"]] == expected


def test_ends_that_are_not_what_they_are_called_are_refused(changes, bisect):
    early, late = changes[FIRST_BAD - 1].revision, changes[FIRST_BAD].revision
    ended = bisect(REJECT_HIGH_PORTS, "--bad", early, status=1)
    assert f"revision {early} is not bad" in ended.stderr and len(ended.runs) <= 2
    ended = bisect(REJECT_HIGH_PORTS, good=late, status=1)
    assert f"revision {late} is not good" in ended.stderr and len(ended.runs) <= 2
    ended = bisect(REJECT_HIGH_PORTS, good=changes[-1].revision, status=1)
    assert "nothing was changed" in ended.stderr and ended.runs == []


@pytest.mark.parametrize("end", ["exit 126", "exit 255", "kill -KILL $$"])
def test_any_other_end_of_the_program_stops_the_search(bisect, end):
    ended = bisect(f"case $port in 0) exit 0;; {CHANGES}) exit 1;; esac; {end}", status=2)
    assert len(ended.runs) == 3 and ended.stdout == ""
    assert f"revision {ended.revisions[-1]} " in ended.stderr


def test_the_program_runs_without_a_shell(cluster, changes, tmp_path):
    line = f"touch {tmp_path}/ran"
    ended = online(cluster, "config", "bisect", "--good", changes[0].revision, "--", line, status=2)
    assert line in ended.stderr and not (tmp_path / "ran").exists()


def test_an_end_that_is_neither_a_revision_nor_a_time_is_refused(bisect):
    assert "--good" in bisect("true", good="once", status=2).stderr
