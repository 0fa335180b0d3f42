"""One of five nodes dies at each step of a rollout, and under a schedule."""

import contextlib
import fcntl
import os
import time

import pytest

from lab.cluster import wait_for
from lab.templates import HELD_TIMEOUT_S, holding, open_cluster, shell

# The command that is held while node 13 dies, the node on which it runs, and the rollout's outcome.
STEPS = {
    "rendering": (None, 13, "OK"),
    "rendering_a_bad_value": (None, 13, "FAILED"),
    "before_its_turn": ("check", 11, "OK"),
    "check": ("check", 13, "INDETERMINATE"),
    "reload": ("reload", 13, "INDETERMINATE"),
    "verify": ("verify", 13, "INDETERMINATE"),
    "after_its_turn": ("check", 14, "OK"),
    "before_its_restore": ("verify", 14, "FAILED"),
}
QUICK = [("rendering_a_bad_value", 11), ("reload", 11)]
CASES = [
    pytest.param(step, master, marks=[] if (step, master) in QUICK else pytest.mark.long)
    for step in STEPS
    for master in (11, 13)
]


@pytest.fixture(scope="module")
def cluster():
    with open_cluster(5) as cluster:
        yield cluster


def gated_commands(site):
    def gated(name, script):
        gate = f"{site.base}.{name}"
        return shell(f"while [ -e {gate} ]; do touch {site.base}.held; sleep 0.05; done; {script}")

    return {
        "check": gated("check", "true"),
        "reload": gated("reload", f"cp {site.base}.conf {site.base}.loaded"),
        "verify": gated("verify", f"[ {{node}} != n14 ] || ! grep bad {site.base}.conf"),
        "timeout_s": HELD_TIMEOUT_S,
    }


@contextlib.contextmanager
def held_rollout(site, command, node, value):
    """Changes the value, and yields the id of its rollout while that waits at the step."""
    with contextlib.ExitStack() as stack:
        if command:
            stack.enter_context(holding(site.path(node, command)))
            is_held = site.path(node, "held").exists
        else:
            record = os.open(site.cluster.node(node).data / "templates" / site.name, os.O_RDONLY)
            stack.callback(os.close, record)
            fcntl.flock(record, fcntl.LOCK_EX)
            is_held = site.cluster.node(node).shims
        site.change(value)
        wait_for("the step", is_held)
        yield next(iter(site.cluster.client.history(name="template_apply", limit=1)))["job"]


@pytest.mark.long
@pytest.mark.parametrize(("step", "master"), CASES)
def test_a_later_value_reaches_the_others(site, cluster, step, master):
    command, node, outcome = STEPS[step]
    victim = cluster.node(13)
    site.install(**gated_commands(site))
    cluster.output("master_change", nids=master)
    with held_rollout(site, command, node, "bad" if outcome == "FAILED" else "two") as job:
        victim.kill9()
        victim.kill_commands()
        killed = time.monotonic()
    site.change("later")
    site.wait_until_loaded("later")
    print(f"{step}, master {master}: the later value took {time.monotonic() - killed:.1f} s")
    assert cluster.result(job).name == outcome
    victim.start()
    site.wait_until_loaded("later")


def test_a_node_that_was_left_out_catches_up(site, cluster):
    site.install(**gated_commands(site))
    with held_rollout(site, "check", 11, "two") as job:
        cluster.node(13).kill9()
    assert cluster.result(job).check().output["13"] == {"result": "not_run"}
    cluster.node(13).start()
    site.wait_until_loaded("two")


@pytest.mark.long
def test_a_revert_passes_a_node_that_dies_in_its_step(site, cluster):
    site.install(**gated_commands(site))
    site.wait(site.change("two")).check()
    with held_rollout(site, "check", 13, "one"):
        cluster.node(13).kill9()
        cluster.node(13).kill_commands()
    site.wait_until_loaded("one")
    cluster.node(13).start()
    site.wait_until_loaded("one")


def test_a_schedule_goes_on_and_a_direct_call_waits(site, cluster):
    cluster.node(13).kill9()
    cluster.output("node_wait_offline", nids=13)
    params = {"argv": shell("true"), "nodes": [11, 13]}
    direct = cluster.start("command_run", params)
    cluster.output("schedule_add", name="s", cron="*/2 * * * * *", job="command_run", params=params)

    def ended_runs():
        return list(cluster.client.history(name="command_run", outcome="failed"))

    wait_for("three runs", lambda: len(ended_runs()) >= 3)
    cluster.output("schedule_remove", name="s")
    output = cluster.result(ended_runs()[0]["job"]).output
    assert [node["result"] for node in output.values()] == ["ok", "not_run"]
    cluster.node(13).start()
    cluster.result(direct).check()


@pytest.mark.long
def test_a_schedule_goes_on_after_a_death_in_its_command(site, cluster):
    begun = site.path(13, "begun")
    params = {"argv": shell(f"touch {begun}; sleep 200"), "nodes": 13}
    cluster.output("schedule_add", name="s", cron="*/2 * * * * *", job="command_run", params=params)
    wait_for("the command", begun.exists)
    cluster.node(13).kill9()
    cluster.node(13).kill_commands()
    wait_for("a later run", lambda: "failed" in str(cluster.output("schedule_list")))
    cluster.output("schedule_remove", name="s")
    assert list(cluster.client.history(name="command_run", outcome="indeterminate"))
