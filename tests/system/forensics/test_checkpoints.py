"""Signed checkpoints: their form, who signs them, and how trust passes on."""

import base64
import json
import re
from pathlib import Path

import pytest

from forensics import evidence
from forensics.commands import (
    ALLOW_SHELL,
    copy_folder,
    export,
    online,
    problems,
    run,
    save_bundle,
    save_checkpoint,
    script,
    verify,
)
from lab.cluster import Node, need, wait_for
from lab.records import wait_for_record
from lab.releases import daemon_of, last_release_and

VOTERS = ["11", "12", "13"]


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = make_module_cluster(3, settings=ALLOW_SHELL)
    cluster.client.config_set(
        "app/shop", {"é": 0.5, "😀": 1e21, "\uffee": 'a"\\\n'}, reason="Größe"
    )
    cluster.exec("command_run", script("echo no space; exit 1"))
    return cluster


@pytest.fixture
def known(tmp_path):
    return tmp_path / "known.json"


def test_the_independent_verifier_computes_the_vectors_of_the_manual():
    manual = (Path(__file__).parents[3] / "daemon/docs/evidence.md").read_text()
    vectors = json.loads(re.search(r"## Test vectors.*?```json(.*?)```", manual, re.S)[1])
    links = [vectors["previous"]]
    for vector in vectors["records"]:
        assert evidence.digest_of(vector["record"]) == vector["digest"]
        links.append(evidence.second_link(links[-1], vector["digest"]))
        assert links[-1] == vector["link"]
    evidence.check_checkpoints([vectors["records"][-1]["record"]], links)


def test_the_independent_verifier_accepts_each_folder_and_a_bundle(cluster, known, tmp_path):
    signed = save_checkpoint(cluster, known)
    for node in cluster.nodes:
        assert signed in evidence.check_folder(copy_folder(node, tmp_path / node.name, signed))
    for flags in ([], ["--no-output"]):
        assert evidence.check_bundle(save_bundle(cluster, tmp_path / "bundle", *flags))

    checkpoint = signed["checkpoint"]
    node, signature = next(iter(signed["signatures"].items()))
    key = checkpoint["voters"][node]
    assert not evidence.openssl_accepts(checkpoint | {"index": 1}, key, signature)


def test_a_checkpoint_names_the_cluster_and_the_keys_of_its_voters(cluster, known):
    job = wait_for_record(cluster, cluster.client.config_set("app/signed", 1).job_id)
    signed = save_checkpoint(cluster, known)
    checkpoint = signed["checkpoint"]
    assert known.read_text().count("\n") == 1 and set(signed) == {"checkpoint", "signatures"}
    assert checkpoint["cluster"] == cluster.output("cluster_info")["id"]
    numbers = ("incarnation", "computed_from", "floor", "reads_from")
    assert [checkpoint[name] for name in numbers] == [1, 1, 1, 1]
    for node in cluster.nodes:
        argv = [need("openssl"), "x509", "-in", node.data / "keys/node.crt", "-noout", "-pubkey"]
        certified = "".join(run(argv).stdout.splitlines()[1:-1])
        assert bytes.fromhex(checkpoint["voters"][str(node.id)]) == base64.b64decode(certified)

    lines = export(cluster)
    (covered,) = (line["index"] for line in lines if line["record"].get("job") == job)
    assert covered <= checkpoint["index"]
    events = [line["record"] for line in lines if line["record"].get("event") == "checkpoint"]
    assert {name: events[-1][name] for name in signed} == signed
    assert "checkpoint" not in online(cluster, "what-happened").stdout


def test_verify_says_how_far_a_folder_is_signed_and_whose_keys_it_used(cluster, known, tmp_path):
    signed = save_checkpoint(cluster, known)
    index, signers = signed["checkpoint"]["index"], ", ".join(signed["signatures"])
    folder = copy_folder(cluster.nodes[2], tmp_path / "jobs", signed)
    trusted, alone = verify(folder, known), verify(folder)
    assert trusted.stdout == alone.stdout and trusted.stdout.endswith("\nverified\n")
    for said in (trusted.stderr, alone.stderr):
        assert re.search(rf"signed up to record {index} at .* by nodes {signers}; \d+ later", said)
    assert "--known" in alone.stderr and "--known" not in trusted.stderr
    assert json.loads(verify(folder, known, "-j").stdout)["signed_to"] == index

    (folder / "checkpoints.jsonl").unlink()
    assert "not signed" in verify(folder).stderr
    assert json.loads(verify(folder, None, "-j").stdout)["signed_to"] is None
    assert json.loads(verify(folder, known, "-j").stdout)["signed_to"] == index


def test_a_known_checkpoint_of_another_cluster_is_named(cluster, make_cluster, known, tmp_path):
    folder = copy_folder(cluster.nodes[0], tmp_path / "jobs", save_checkpoint(cluster, known))
    save_bundle(cluster, tmp_path / "bundle")
    other = save_checkpoint(make_cluster(), known)["checkpoint"]["cluster"]
    for path in (folder, tmp_path / "bundle"):
        (problem,) = problems(path, known)
        assert f"of another cluster: {other}" in problem["what"]


@pytest.mark.parametrize("content", ["", "{}", "december\n"])
def test_a_file_without_a_checkpoint_is_not_taken_as_known(cluster, known, content):
    known.write_text(content)
    ended = verify(cluster.nodes[0].data / "jobs", known, status=None)
    assert ended.returncode != 0 and str(known) in ended.stderr
    assert "verified" not in ended.stdout


def test_an_offline_voter_stays_among_the_voters(cluster, known, tmp_path):
    before = save_checkpoint(cluster, known)
    master = cluster.master()
    absent = next(node for node in cluster.nodes if node is not master)
    assert absent.stop() == 0
    try:
        signed = save_checkpoint(cluster, tmp_path / "later.json")
    finally:
        absent.start()
    assert list(signed["checkpoint"]["voters"]) == VOTERS
    assert signed["checkpoint"]["voters"] == before["checkpoint"]["voters"]
    assert set(signed["signatures"]) == set(VOTERS) - {str(absent.id)}
    folder = copy_folder(absent, tmp_path / "jobs", signed)
    assert (
        json.loads(verify(folder, known, "-j").stdout)["signed_to"] == signed["checkpoint"]["index"]
    )


@pytest.mark.long
def test_all_voters_are_replaced_without_a_loss_of_trust(make_cluster, known, tmp_path):
    cluster = make_cluster(3)
    first = save_checkpoint(cluster, known)
    for old in list(cluster.nodes):
        # One of them is replaced because it has died.
        if old.id == 12:
            old.kill9()
        cluster.output("node_remove", nid=old.id)
        old.close()
        new = Node(cluster.folder, old.id + 3)
        cluster.nodes.append(new)
        cluster.join(new)
        cluster.client = cluster.connect()
        wait_for(f"{new.name} votes", lambda new=new: new.id in cluster.voters())

    last = save_checkpoint(cluster, tmp_path / "last.json")
    assert list(first["checkpoint"]["voters"]) == VOTERS
    assert list(last["checkpoint"]["voters"]) == ["14", "15", "16"]
    folder = copy_folder(cluster.nodes[-1], tmp_path / "jobs", last)
    evidence.check_folder(folder)
    save_bundle(cluster, tmp_path / "whole")
    # This one has none of the records of the changes, so its last line must carry the trust.
    header, *_ = save_bundle(cluster, tmp_path / "end", "--since", last["checkpoint"]["time"])
    assert header["from"] > last["checkpoint"]["index"] - 10 > first["checkpoint"]["index"]
    for path in (folder, tmp_path / "whole", tmp_path / "end"):
        signed_to = json.loads(verify(path, known, "-j").stdout)["signed_to"]
        assert signed_to >= last["checkpoint"]["index"]


@pytest.mark.long
@pytest.mark.released
@pytest.mark.parametrize(
    "release",
    last_release_and(
        "TIEBEAM_C3DD9765",
        "TIEBEAM_F9A292D6",
        "TIEBEAM_6808C253",
        "TIEBEAM_9CF14916",
        "TIEBEAM_DD872D7",
        "TIEBEAM_C5C898C",
    ),
)
def test_the_released_verify_accepts_a_folder_with_checkpoints(cluster, known, tmp_path, release):
    older = daemon_of(release).with_name("tiebeam")
    folder = copy_folder(cluster.nodes[0], tmp_path / "jobs", save_checkpoint(cluster, known))
    printed = run([older, "verify", folder]).stdout
    assert printed.endswith("\nverified\n") and printed == verify(folder).stdout
    # Release c5c898c knows no checkpoints, so only a later one can check their signatures.
    if release != "TIEBEAM_C5C898C":
        printed = run([older, "verify", folder, "--known", known]).stdout
        assert printed == verify(folder, known).stdout
