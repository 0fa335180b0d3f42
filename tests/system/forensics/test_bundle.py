"""A support bundle answers without a cluster as the cluster does."""

import json
import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest
import tiebeam

from forensics.commands import (
    ALLOW_SHELL,
    export,
    jobs_in,
    offline,
    online,
    parse_lines,
    save_bundle,
    save_checkpoint,
    script,
    verify,
)
from lab.cluster import wait_for
from lab.records import wait_for_access_records, wait_for_record
from limits.load import now

OUTPUT = "No space left on device"
# Each question has words that its answer must contain, so that two empty answers do not pass.
# Questions about nodes or everything have an end, because logins and events go on after the bundle.
# They have a start too, because the answer names it, and a bundle has another default.
QUESTIONS = {
    "what-happened app/web/port": "8080",
    "what-happened app/web": "ticket 4711",
    "what-happened app/web/tls": "alice",
    "what-happened app/gone": "bob",
    "what-happened app/web/never": "no change",
    "what-happened app/web/port --until {middle}": "80",
    "what-happened {change}": "ticket 4711",
    "what-happened {failure}": OUTPUT,
    "what-happened {cancelled}": "bob",
    "what-happened alice": "app/web",
    "what-happened bob": "cancelled",
    "what-happened eve": "denied",
    "what-happened carl": "has left",
    "what-happened alice --since {middle} --limit 2": "left out",
    "what-happened n11 --since {start} --until {end}": "n11",
    "what-happened n12 --since {start} --until {end}": "1 command failed",
    "what-happened {restarted} --since {start} --until {end}": "started",
    "what-happened --since {start} --until {end}": OUTPUT,
    "what-happened --since {middle} --until {end}": "ticket 4711",
    "history --all --by alice": "ticket 4711",
    "history --all --by bob -j": "config_delete",
    "history --text space": OUTPUT,
    "history --text größe -j": "excerpt",
    "history --where username=carl": "user_delete",
    "history --path app/web/port --limit 1": "ticket 4711",
    "history --outcome failed --node 12": "command_run",
    "history --count user,outcome --until {end}": "alice\tfailed\t1",
    "history --count hour --path app/web -j": "count",
}


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(3, settings=ALLOW_SHELL)


@pytest.fixture(scope="module")
def public_folder():
    """Commands may run as another user, who cannot enter pytest's folders."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


@pytest.fixture(scope="module")
def story(cluster, public_folder):
    """Lets a morning happen, and returns the jobs, times and names that the questions use."""
    alice, bob = cluster.user("alice", "exaadm"), cluster.user("bob", "exaadm")
    cluster.user("carl", "exaadm").config_set("app/gone", "größe")
    alice.config_set("app/web", {"port": 80, "tls": False})
    # The same command goes well once and fails later.
    flag = public_folder / "full"
    deploy = script('test ! -e "$0" || { cat "$0"; exit 1; }', str(flag), node=12)
    alice.exec("command_run", deploy)
    story = {"start": "2020-01-01T00:00:00Z", "middle": now()}
    story["change"] = alice.config_set("app/web/port", 8080, reason="ticket 4711").job_id
    alice.config_set("app/web/tls", True)
    bob.config_delete("app/gone")
    flag.write_text(OUTPUT + "\n")
    flag.chmod(0o644)
    story["failure"] = alice.exec("command_run", deploy, check=False).job_id
    story["cancelled"] = alice.start("command_run", script("sleep 300"))
    wait_for("the command", cluster.nodes[0].shims)
    bob.cancel(story["cancelled"])
    cluster.result(story["cancelled"])
    with pytest.raises(tiebeam.Forbidden):
        cluster.user("eve", "exausers").config_set("app/web/port", 1)

    master = cluster.master()
    node = next(node for node in reversed(cluster.nodes) if node is not master)
    story["restarted"], since = node.name, now()
    node.restart()
    ask = ["what-happened", node.name, "--since", since]
    wait_for("the start", lambda: "started" in online(cluster, *ask).stdout)
    last = cluster.client.exec("user_delete", {"username": "carl"}, reason="has left").job_id
    wait_for_record(cluster, last)
    return story | {"end": now()}


@pytest.fixture(scope="module")
def case(cluster, story):
    """A bundle, and the cluster's answers at its time."""
    path, known = cluster.folder / "case.jsonl", cluster.folder / "known.json"
    # A late record of repeated logins has the time of the first, which may lie before the end.
    wait_for_access_records(cluster)
    save_checkpoint(cluster, known)
    said = {one: online(cluster, *one.format(**story).split()).stdout for one in QUESTIONS}
    return SimpleNamespace(path=path, known=known, lines=save_bundle(cluster, path), said=said)


def from_bundle(path, *arguments, status=0):
    return offline(path, *arguments, "--from", path, status=status)


@pytest.mark.parametrize("question", QUESTIONS)
def test_a_bundle_answers_as_the_cluster_does(case, story, question):
    assert QUESTIONS[question] in case.said[question]
    ended = from_bundle(case.path, *question.format(**story).split(), "--known", case.known)
    said = ended.stdout.replace("the bundle's period", "the last hour")
    assert said.replace(" in the bundle ", " ") == case.said[question]
    assert f"records 1 to {case.lines[0]['to']}, from " in ended.stderr


def test_show_prints_the_record_of_a_bundle(cluster, case, story):
    for job in (story["change"], story["failure"], story["cancelled"]):
        shown = json.loads(from_bundle(case.path, "show", job, "-j").stdout)
        (record,) = (one["record"] for one in case.lines if job in jobs_in([one]))
        assert shown == record
        assert shown.items() <= json.loads(online(cluster, "show", job, "-j").stdout).items()
    assert "no job 11.99999" in from_bundle(case.path, "show", "11.99999", status=1).stderr


def test_a_bundle_has_every_record_up_to_a_new_checkpoint(cluster, case):
    header, *records, last = case.lines
    expected = {"type": "bundle", "format": 1, "from": 1, "to": len(records)}
    expected["cluster"] = cluster.output("cluster_info")["id"]
    expected["nodes"] = {str(node.id): node.name for node in cluster.nodes}
    assert expected.items() <= header.items()
    assert [line["index"] for line in records] == list(range(1, header["to"] + 1))
    assert last["type"] == "checkpoints"
    report = json.loads(verify(case.path, case.known, "-j").stdout)
    assert report["signed_to"] == last["checkpoints"][-1]["checkpoint"]["index"] == header["to"]


def test_a_bundle_without_outputs_keeps_the_digests(cluster, case, story, tmp_path):
    path = tmp_path / "bare.jsonl"
    ended = online(cluster, "history", "export", "--bundle", "--no-output")
    path.write_bytes(ended.stdout.encode())
    assert "parameters" in ended.stderr
    for bundle, has_output in [(case.path, True), (path, False)]:
        assert (OUTPUT in from_bundle(bundle, "show", story["failure"]).stdout) == has_output
    assert "outputs are left out" in verify(path, case.known).stderr
    digests = [line["digest"] for line in case.lines[1:-1]]
    assert [line["digest"] for line in parse_lines(ended.stdout)[1 : 1 + len(digests)]] == digests
    question = "what-happened app/web/port"
    assert from_bundle(path, *question.split()).stdout == case.said[question]
    assert (
        json.loads(from_bundle(path, "show", story["failure"], "-j").stdout)["outcome"] == "failed"
    )


def test_a_bundle_without_outputs_has_none_that_a_read_quoted(cluster, case):
    assert OUTPUT in case.said["what-happened {failure}"]
    lines = export(cluster, "--bundle", "--no-output")
    assert {line["record"]["name"] for line in lines if OUTPUT in json.dumps(line)} == set()


def test_a_period_is_widened_to_the_checkpoints_around_it(cluster, case, tmp_path):
    def change(value):
        return wait_for_record(cluster, cluster.client.config_set("app/widened", value).job_id)

    earlier = change("earlier")
    opening = save_checkpoint(cluster, tmp_path / "opening.json")["checkpoint"]
    inside = [change("before")]
    since = now()
    inside.append(change("within"))
    until = now()
    # A record of repeated reads comes late, but its time may lie within the period.
    wait_for_access_records(cluster, "period-witness")
    inside.append(change("after"))
    closing = save_checkpoint(cluster, tmp_path / "closing.json")["checkpoint"]
    later = change("later")

    path = tmp_path / "period.jsonl"
    header, *_ = save_bundle(cluster, path, "--since", since, "--until", until)
    assert (header["from"], header["to"]) == (opening["index"] + 1, closing["index"])
    assert header["previous"] == opening["link"]
    for known in (case.known, tmp_path / "opening.json", tmp_path / "closing.json"):
        assert json.loads(verify(path, known, "-j").stdout)["signed_to"] == closing["index"]
    ended = from_bundle(path, "what-happened", "app/widened", "-j")
    assert [row["job"] for row in json.loads(ended.stdout)["rows"]] == inside
    assert f"records {header['from']} to {header['to']}, from " in ended.stderr

    jobs = jobs_in(save_bundle(cluster, path, "--since", since))
    assert earlier not in jobs and {*inside, later} <= set(jobs)
    jobs = jobs_in(save_bundle(cluster, path, "--until", until))
    assert later not in jobs and {*inside, earlier} <= set(jobs)


@pytest.mark.parametrize("damage", ["cut", "edit"])
def test_a_damaged_bundle_gives_no_answer(case, story, damage, tmp_path):
    lines = case.path.read_bytes().splitlines(keepends=True)
    at = next(at for at, line in enumerate(lines) if b"ticket 4711" in line)
    if damage == "edit":
        lines[at] = lines[at].replace(b'"user":"alice"', b'"user":"bob"')
    else:
        del lines[at + 1 :]
    path = tmp_path / "damaged.jsonl"
    path.write_bytes(b"".join(lines))
    for command in ("what-happened app/web", "history", "history --count user", "show {change}"):
        ended = from_bundle(path, *command.format(**story).split(), status=1)
        assert ended.stdout == ""
        assert f"{path}:{at + 1}: " in ended.stderr and damage in ended.stderr.split(str(path))[1]


def test_a_plain_export_is_no_bundle(cluster, tmp_path):
    path = tmp_path / "export.jsonl"
    path.write_bytes(online(cluster, "history", "export").stdout.encode())
    assert "--bundle" in from_bundle(path, "what-happened", status=1).stderr
