"""The history of a cluster that has lost two of its three voters for good.

The tests follow one course of events: the survivor runs, is stopped, and is recovered.
"""

import json
import shutil
from types import SimpleNamespace

import pytest

from forensics.commands import (
    ALLOW_SHELL,
    copy_folder,
    jobs_in,
    offline,
    online,
    parse_lines,
    problems,
    run,
    save_bundle,
    save_checkpoint,
    script,
    verify,
)
from lab.answers import missing
from lab.cluster import program
from lab.records import wait_for_record
from limits.load import now

OUTPUT = "No space left on device"


@pytest.fixture(scope="module")
def wreck(make_module_cluster):
    """Only `survivor` is left. The job `last` came after the checkpoint in `known`."""
    cluster = make_module_cluster(3, settings=ALLOW_SHELL)
    known, survivor = cluster.folder / "known.json", cluster.master()
    cluster.exec("command_run", script("printf 'No %s left on device' space; exit 1"))
    signed = save_checkpoint(cluster, known)["checkpoint"]
    last = cluster.client.config_set("app/port", 8080, reason="ticket 4711").job_id
    wait_for_record(cluster, last)
    for node in cluster.nodes:
        if node is not survivor:
            node.kill9()
    survivor.wait_no_master()
    return SimpleNamespace(
        cluster=cluster, survivor=survivor, known=known, signed=signed, last=last
    )


@pytest.fixture(scope="module")
def stopped_data(wreck):
    """Stops the survivor, and returns a copy of its data."""
    assert wreck.survivor.stop() == 0
    copy = wreck.cluster.folder / "stopped"
    shutil.copytree(wreck.survivor.data, copy, ignore=shutil.ignore_patterns("*.sock", "spare*"))
    return copy


def check_rescued(wreck, text, path):
    """The bundle verifies, is signed as far as it can be, and has the last job."""
    path.write_bytes(text.encode())
    assert wreck.last in jobs_in(parse_lines(text))
    said = verify(path, wreck.known).stderr
    assert f"signed up to record {wreck.signed['index']} " in said
    assert "later records are not signed" in said
    assert "ticket 4711" in offline(path, "what-happened", "app/port", "--from", path).stdout


@pytest.mark.long
def test_a_node_without_a_master_gives_no_all_clear(wreck):
    for about in ([], [wreck.survivor.name]):
        said = online(wreck.cluster, "what-happened", *about, "--since", now(), "--retry-for", "1")
        assert "This node has no record" in said.stdout
        assert missing(said.stdout, "nothing happened|had no outage"), said.stdout


def test_a_bundle_needs_no_quorum(wreck, tmp_path):
    ended = online(wreck.cluster, "history", "export", "--bundle", "--retry-for", "1")
    assert "warning" in ended.stderr and "not signed" in ended.stderr
    check_rescued(wreck, ended.stdout, tmp_path / "bundle")
    assert online(wreck.cluster, "history", "checkpoint", "--retry-for", "0", status=4).stdout == ""


def contents(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.parametrize("log", ["intact", "deleted"])
def test_a_stopped_node_exports_a_bundle(wreck, stopped_data, log, tmp_path):
    data = shutil.copytree(stopped_data, tmp_path / "data")
    if log == "deleted":
        shutil.rmtree(data / "log")
    before = contents(data)
    for flags in ([], ["--no-output"]):
        text = run([program("tiebeamd"), "export", "--data", data, *flags]).stdout
        assert (OUTPUT in text) == (not flags)
        check_rescued(wreck, text, tmp_path / "bundle")
    assert contents(data) == before


def test_trust_ends_at_a_recovery_and_begins_again_with_a_new_checkpoint(
    wreck, stopped_data, tmp_path
):
    cluster, survivor = wreck.cluster, wreck.survivor
    run([program("tiebeamd"), "recover", "--data", survivor.data, "--only-voter", "--cluster=test"])
    survivor.start()
    signed = save_checkpoint(cluster, tmp_path / "new.json")
    assert signed["checkpoint"]["incarnation"] == 2
    assert list(signed["checkpoint"]["voters"]) == list(signed["signatures"]) == [str(survivor.id)]
    folder = copy_folder(survivor, tmp_path / "jobs", signed)
    save_bundle(cluster, tmp_path / "bundle")
    for path in (folder, tmp_path / "bundle"):
        (problem,) = problems(path, wreck.known)
        assert f"trust ends at record {wreck.signed['index']}" in problem["what"]
        assert "incarnation 2" in problem["what"]
        report = json.loads(verify(path, tmp_path / "new.json", "-j").stdout)
        assert report["signed_to"] >= signed["checkpoint"]["index"]
