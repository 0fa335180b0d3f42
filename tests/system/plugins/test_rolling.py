"""A plug-in's job that goes node by node, and its schedule after the death of a node."""

import pytest

from lab.cluster import wait_for
from lab.plugins import install, open_cluster, write_plugin

FAILING = {"kind": "act", "script": "false"}
STOPPED = ["failed", "not_run", "not_run"]
ALL_FAILED = ["failed"] * 3


def results(result):
    return [node["result"] for node in result.output.values()]


def test_a_batch_stops_an_act_at_its_first_failure_but_no_read(cluster):
    install(cluster, "ship", deploy=FAILING, look={"script": "false"})
    assert results(cluster.exec("ship_deploy", batch=1)) == STOPPED
    assert results(cluster.exec("ship_deploy", batch=1, stop_after_failures=3)) == ALL_FAILED
    assert results(cluster.exec("ship_deploy")) == ALL_FAILED
    assert results(cluster.exec("ship_look", batch=1)) == ALL_FAILED


def test_a_batch_stops_a_command_at_its_first_failure(cluster):
    call = {"argv": ["/bin/sh", "-c", "false"], "user": "nobody"}
    assert results(cluster.exec("command_run", call, batch=1)) == STOPPED
    assert results(cluster.exec("command_run", call)) == ALL_FAILED


def test_a_job_declares_its_batch(cluster):
    install(cluster, "safe", one=FAILING | {"batch": 1}, half=FAILING | {"batch": "50%"})
    assert results(cluster.exec("safe_one")) == STOPPED
    assert results(cluster.exec("safe_half")) == ["failed", "failed", "not_run"]
    assert results(cluster.exec("safe_one", batch="100%")) == ALL_FAILED


@pytest.mark.parametrize(
    ("keys", "words"),
    [
        ({"batch": 0}, "give a number"),
        ({"batch": "101%"}, "give a number"),
        ({"batch": "many"}, "give a number"),
        ({"batch": 1, "once": True}, "one node"),
        ({"batch": 1, "kind": "modify"}, "one node"),
    ],
    ids=["zero", "share", "word", "once", "modify"],
)
def test_a_batch_that_cannot_apply_is_refused(cluster, tmp_path, keys, words):
    folder = write_plugin(tmp_path, "odd", job=FAILING | keys)
    ended = cluster.cli("plugin", "add", folder, check=False)
    line = (folder / "plugin.yaml").read_text().partition('"batch"')[0].count("\n") + 1
    assert ended.returncode == 2 and f"line {line}," in ended.stderr, ended.stderr
    assert words in ended.stderr
    assert "odd" not in cluster.output("plugin_list")


@pytest.mark.long
def test_a_schedule_without_locks_outlives_the_node_of_a_run(tmp_path):
    with open_cluster(tmp_path) as cluster:
        cluster.output("master_change", nids=12)
        logs = {name: cluster.exchange / name for name in ("free", "locked")}

        def job(name):
            # Only the first run lasts.
            script = f"echo >>{logs[name]}; [ $(wc -l <{logs[name]}) != 1 ] || sleep 600"
            return {
                "kind": "act",
                "once": True,
                "writes": [str(cluster.exchange)],
                "script": script,
            }

        install(cluster, "tidy", free=job("free") | {"locks": []}, locked=job("locked"))
        for name, log in logs.items():
            cluster.output("schedule_add", name=name, job=f"tidy_{name}", cron="*/2 * * * * *")
            wait_for(f"the first run of {name}", log.exists)
        cluster.node(11).close()

        def problem():
            problems = cluster.output("cluster_info")["health"]["problems"]
            return next((text for text in problems if "in doubt" in text), None)

        wait_for("two more runs", lambda: len(logs["free"].read_text()) > 2, limit=240)
        assert "locks: []" in wait_for("the problem", problem, pause=0.5)
        assert len(logs["locked"].read_text()) == 1
