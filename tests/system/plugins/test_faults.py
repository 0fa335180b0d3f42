"""Programs that misbehave, a master that dies, and what a program must not see or tell."""

import contextlib
import json
import secrets
from pathlib import Path

import pytest

from lab.cluster import wait_for
from lab.plugins import install, processes_of, run_folders

EAT = "#!/usr/bin/python3\nimport time\nheld = b'x' * (200 << 20)\ntime.sleep(600)\n"
# The declaration of each job, its node's result, and words of the error or warning.
MISBEHAVIOURS = {
    "forks": (
        {"script": "for n in $(seq 40); do sleep 600 & done; wait", "processes": 10},
        "failed",
        "`processes` is 10",
    ),
    "leaves": ({"script": "setsid sleep 600 >/dev/null 2>&1 &"}, "ok", "killed"),
    "floods": ({"script": "yes", "timeout_s": 2}, "timeout", "`timeout_s` is 2"),
    "hangs": ({"script": "trap '' TERM; sleep 600 & wait", "timeout_s": 1}, "timeout", "is 1"),
    "eats": ({"script": EAT, "memory_mib": 64}, "failed", "`memory_mib` is 64"),
    "dies": ({"script": "sleep 600 & echo half way; kill -KILL $$"}, "failed", "signal 9"),
    "fails": ({"script": "echo no space >/dev/stderr; exit 3"}, "failed", "no space"),
    "garbles": ({"script": "echo '{\"output\":' >$TIEBEAM_RESULT"}, "failed", "no JSON"),
    "merges": ({"script": "echo '{\"merge\": {}}' >$TIEBEAM_RESULT"}, "failed", "kind modify"),
    "overflows": ({"script": "head -c 1M /dev/zero >$TIEBEAM_RESULT"}, "failed", "64 KiB"),
    "lacks": ({"script": "#!/usr/bin/absent\n"}, "failed", "/usr/bin/absent"),
}


@pytest.fixture(scope="module")
def misbehaving(cluster):
    install(cluster, "bad", **{name: case[0] for name, case in MISBEHAVIOURS.items()})


@pytest.mark.parametrize("name", MISBEHAVIOURS)
def test_a_misbehaving_program_has_a_definite_end(cluster, misbehaving, name):
    _, result, words = MISBEHAVIOURS[name]
    ended = cluster.exec(f"bad_{name}", nodes=12)
    told = ended.output["12"].get("error") or " ".join(ended.warnings)
    left = processes_of(cluster)
    print(f"{name}: {ended.name}, {ended.output['12']['result']}, {told}; {len(left)} processes")
    assert (ended.output["12"]["result"], words in told, left) == (result, True, []), told
    assert len(ended.output["12"]["output"]) < 1 << 20
    wait_for("the run's folder is removed", lambda: not run_folders(cluster))


def test_a_killed_python_program_keeps_its_log(cluster):
    script = "#!/usr/bin/python3\nimport os\nprint('step one')\nos.kill(os.getpid(), 9)\n"
    install(cluster, "killed", run={"script": script})
    assert cluster.exec("killed_run", nodes=12).output["12"]["output"] == "step one\n"


def test_a_cancel_ends_the_whole_tree(cluster):
    install(cluster, "slow", run={"script": "setsid sleep 600 & sleep 600"})
    job = cluster.start("slow_run")
    wait_for("it runs on three nodes", lambda: len(processes_of(cluster)) >= 6)
    cluster.client.cancel(job)
    assert cluster.result(job).name == "CANCELLED"
    assert not processes_of(cluster)


def test_a_run_keeps_its_version_through_a_failover(cluster):
    runs, gate = cluster.exchange / "runs", cluster.exchange / "gate"

    def install_version(version):
        script = f"echo {version} >>{runs}; until [ -e {gate} ]; do sleep 0.1; done; cat late"
        (cluster.folder / "shop").mkdir(exist_ok=True)
        (cluster.folder / "shop/late").write_text(f"version {version}")
        job = {"kind": "act", "writes": [str(cluster.exchange)], "script": script}
        install(cluster, "shop", version, deploy=job)

    install_version("1")
    master = cluster.master()
    running = cluster.start("shop_deploy", batch=1)
    wait_for("it runs on the first node", runs.exists)
    waiting = cluster.start("shop_deploy")
    master.kill9()
    install_version("2")
    master.start()
    gate.touch()
    outputs = {node: one["output"] for node, one in cluster.result(running).check().output.items()}
    late = cluster.result(waiting)
    print(f"outputs: {outputs}; starts: {runs.read_text().split()}; waiting job: {late.name}")
    assert list(outputs.values()) == ["version 1"] * 3
    assert runs.read_text().split() == ["1"] * 3
    assert late.name == "CONFLICT"
    assert cluster.output("shop_deploy")["11"]["output"] == "version 2"


def test_a_change_survives_a_new_version_and_a_stale_plan(cluster):
    gate = cluster.exchange / "merge"
    script = f"""until [ -e {gate} ]; do sleep 0.1; done
        echo '{{"merge": {{"done": true}}}}' >$TIEBEAM_RESULT"""
    install(cluster, "late", set={"kind": "modify", "script": script})
    job = cluster.start("late_set")
    wait_for("it runs", lambda: processes_of(cluster))
    install(cluster, "late", "2", set={"kind": "modify", "script": "false"})
    cluster.output("config_schema_set", path="app/unrelated", schema={})
    gate.touch()
    cluster.result(job).check()
    assert cluster.client.config_get("app/late/done") is True


def test_forked_processes_share_their_memory(cluster):
    script = EAT.replace("time.sleep(600)", "import os\nos.fork()\nos.fork()\ntime.sleep(1)")
    install(cluster, "fork", run={"script": script, "memory_mib": 300, "once": True})
    cluster.output("fork_run")


def test_a_secret_is_merged_only_where_a_schema_marks_it(cluster):
    script = """#!/usr/bin/python3
import json, os, sys
params = json.load(sys.stdin)["params"]
print(json.dumps(params))
json.dump({"merge": params}, open(os.environ["TIEBEAM_RESULT"], "w"))"""
    params = [{"name": "token", "secret": True}]
    install(cluster, "vault", set={"kind": "modify", "script": script, "params": params})
    refused = cluster.exec("vault_set", token="pässword-🔑")
    assert "secret for app/vault/token" in refused.description
    cluster.output("config_schema_set", path="app/vault/token", schema={"secret": True})
    assert cluster.output("vault_set", token="pässword-🔑") == '{"token": "[secret]"}\n'
    assert list(cluster.client.config_get("app/vault/token")) == ["secret"]


def test_a_program_cannot_read_the_keys_even_as_root(cluster):
    node = cluster.nodes[0]
    key = next(path for path in (node.data / "keys").iterdir() if "key" in path.name)
    script = f"id -un; cat {key} /proc/1/root{key} | wc -c"
    install(cluster, "spy", keys={"script": script})
    for setting, user in [("spy:root", "root"), ("*", "nobody")]:
        node.settings["exec.plugins"] = setting
        node.restart()
        output = cluster.output("spy_keys", nodes=node.id)["11"]["output"]
        print(output)
        assert f"{key}: Permission denied" in output
        assert {user, "0"} <= set(output.split())


def visible_in_processes():
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            yield (process / "cmdline").read_bytes() + (process / "environ").read_bytes()


def test_a_secret_is_in_no_log_record_or_process_list(cluster):
    given, stored = secrets.token_hex(12), secrets.token_hex(12)
    seen, gate = cluster.exchange / "seen", cluster.exchange / "open"
    script = f"""cat >$HOME/call; cat $HOME/call; cp $HOME/call {seen}
        printf '{{"output": %s}}' "$(cat $HOME/call)" >$TIEBEAM_RESULT
        until [ -e {gate} ]; do sleep 0.1; done"""
    params = [{"name": "token", "about": "a token", "secret": True}]
    job = {"kind": "act", "writes": [str(cluster.exchange)], "script": script, "params": params}
    install(cluster, "leaky", tell=job)
    cluster.output("config_schema_set", path="app/leaky/key", schema={"secret": True})
    cluster.output("config_set", path="app/leaky/key", value=stored)
    job_id = cluster.start("leaky_tell", token=given, nodes=13)
    wait_for("the program has both", lambda: seen.exists() and stored in seen.read_text())
    assert given in seen.read_text()
    places = list(visible_in_processes())
    gate.touch()
    output = cluster.result(job_id).check().output["13"]["output"]
    assert (output["params"], output["config"]) == ({"token": "[secret]"}, {"key": "[secret]"})
    places.append(json.dumps(cluster.client.call("job_info", [job_id])).encode())
    places.append(cluster.cli("-j", "show", job_id).stdout.encode())
    for node in cluster.nodes:
        for path in [*node.folder.rglob("*"), *node.settings["files.folder"].rglob("*")]:
            with contextlib.suppress(OSError):
                places.append(path.read_bytes())
    hits = [place for place in places if given.encode() in place or stored.encode() in place]
    print(f"{output['params']}; {len(hits)} hits in {len(places)} processes, files and records")
    assert not hits


def test_a_command_of_nobody_writes_to_dev_stderr(cluster):
    argv = ["/bin/sh", "-ec", "echo one >/dev/stderr; echo two >/dev/stdout"]
    ended = cluster.output("command_run", argv=argv, user="nobody", nodes=11)
    assert ended["11"]["output"].split() == ["one", "two"]
