"""What another version of a plug-in means for calls that were made before it."""

import re
import uuid

import pytest
import tiebeam

from lab.approvals import in_hours
from lab.plugins import install, open_cluster, write_plugin
from lab.shop import Gate, wait_at_gate

SCRIPT = 'echo at the gate; flock --shared 3 3<"$1"'
GATE, KEEP = {"name": "gate"}, {"name": "keep", "default": "7"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with open_cluster(tmp_path_factory.mktemp("c"), 1) as cluster:
        yield cluster


@pytest.fixture
def gate(cluster):
    gate = Gate(cluster.exchange)
    yield gate
    gate.open()


def job_with(*params):
    job = {"kind": "act", "once": True, "locks": ["tables"], "groups": ["exausers", "exaadm"]}
    run = ["go", f"{{{params[0]['name']}}}"]
    return job | {"script": SCRIPT, "run": run, "params": params, "timeout_s": 900}


UPDATES = {
    "default": lambda at, name: install(at, name, "2", go=job_with(GATE, KEEP | {"default": "9"})),
    "renamed": lambda at, name: install(at, name, "2", go=job_with({"name": "door"}, KEEP)),
    "removed": lambda at, name: at.output("plugin_remove", plugin_name=name),
}


@pytest.mark.parametrize("update", UPDATES)
def test_a_repeated_call_is_told_of_its_first_job(cluster, gate, update):
    def refusal(client):
        with pytest.raises(tiebeam.RpcError) as refused:
            client.start(f"{update}_go", gate.params, request_id=key)
        return f"{refused.value.message} {refused.value.hint}"

    install(cluster, update, go=job_with(GATE, KEEP))
    owner, key = cluster.user(f"{update}-owner", "exausers"), str(uuid.uuid4())
    first = wait_at_gate(cluster, owner.start(f"{update}_go", gate.params, request_id=key))
    UPDATES[update](cluster, update)
    while_running = refusal(owner)
    gate.open()
    cluster.result(first).check()
    for text in (while_running, refusal(owner)):
        assert f"has already started job {first}" in text and "new request_id" not in text

    other = cluster.user(f"{update}-other", "exausers")
    if update == "default":
        assert (
            cluster.result(other.start("default_go", gate.params, request_id=key)).job_id != first
        )
    else:
        assert not re.search(r"\d+\.\d+|already started", refusal(other))


def test_a_new_user_of_the_same_name_is_not_told_of_the_job(cluster, gate):
    install(cluster, "heir", go=job_with(GATE))
    gate.open()
    key = str(uuid.uuid4())
    first = cluster.user("leaver", "exausers").exec("heir_go", gate.params, request_id=key).job_id
    cluster.output("user_delete", username="leaver")
    with pytest.raises(tiebeam.InvalidParameter) as refused:
        cluster.user("leaver", "exausers").start("heir_go", {"door": "x"}, request_id=key)
    assert first not in f"{refused.value.message} {refused.value.hint}"


def jobs_named_in(warnings):
    return set(re.findall(r"(\d+\.\d+) \(\w+_go\)", str(warnings)))


@pytest.mark.parametrize("verb", ["add", "remove"])
def test_a_change_names_the_jobs_that_will_not_run(cluster, gate, verb):
    name, client = f"to{verb}", cluster.client
    install(cluster, f"{name}other", go=job_with(GATE))
    install(cluster, name, go=job_with(GATE))
    running = wait_at_gate(cluster, client.start(f"{name}_go", gate.params))
    waiting = client.start(f"{name}_go", gate.params)
    deferred = client.start(f"{name}_go", gate.params, not_before=in_hours(1))
    foreign = client.start(f"{name}other_go", gate.params, not_before=in_hours(1))

    assert not jobs_named_in(cluster.cli("plugin", "add", cluster.folder / name).stderr)

    target = write_plugin(cluster.folder, name, "2", go=job_with(GATE)) if verb == "add" else name
    for flags in (["--dry-run"], []):
        assert jobs_named_in(cluster.cli("plugin", verb, target, *flags).stderr) == {
            waiting,
            deferred,
        }
    gate.open()
    assert [cluster.result(job).name for job in (running, waiting)] == ["OK", "CONFLICT"]
    cluster.cli("cancel", deferred, foreign)


def test_other_code_with_the_same_version_keeps_the_replaced_archive(cluster):
    good, bad = ({"script": f"echo {word}"} for word in ("good", "bad"))
    for _ in range(2):
        assert "go back" not in install(cluster, "wiki", say=good).stderr
    way_back = re.search("tiebeam (plugin_add .*)", install(cluster, "wiki", say=bad).stderr)[1]
    assert "bad" in cluster.cli("wiki_say").stdout
    cluster.cli(*way_back.split())
    assert "good" in cluster.cli("wiki_say").stdout
    assert len(cluster.output("file_list", path="plugins/wiki-")) == 2
