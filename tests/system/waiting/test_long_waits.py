"""Queues that are long in jobs, in commands or in time."""

import json
from pathlib import Path

import pytest

from lab import templates
from lab.cluster import lacking, wait_for
from lab.shop import Gate, hold, open_shop, wait_at_gate
from lab.watchers import metrics

pytestmark = pytest.mark.long


def test_one_users_queue_stops_nobody_and_ends_with_one_command(cluster, gate):
    robert = cluster.user("robert", "exausers")
    holder = hold(cluster, gate, client=robert)
    jobs = [robert.start("shop_patch", gate.params) for _ in range(1100)]
    cluster.output("command_run", argv=["/bin/true"], nodes=[11], user="nobody")
    answers = cluster.cli("cancel", "--json", "--waiting-of", "robert", limit=600).stdout
    assert json.loads(answers) == dict.fromkeys(jobs, "cancelled")
    assert [lock["job"] for lock in cluster.output("lock_list")] == [holder]


def test_commands_wait_for_a_slot_and_a_rollout_passes_them():
    with templates.open_cluster(1) as cluster:
        template, gate = templates.Template(cluster, "motd"), Gate(cluster.folder)
        template.install()
        command = {"argv": templates.shell(f"exec flock --shared 3 3<{gate.path}"), "nodes": [11]}
        jobs = [
            cluster.start("command_run", command, user="root", timeout_s=900) for _ in range(290)
        ]
        node = cluster.nodes[0]
        wait_for("all slots are taken", lambda: len(node.shims()) == 256, limit=600)
        wait_for("the others wait", lambda: metrics(cluster, node)["waiting_commands"] == 34)
        last = next(job for job in reversed(jobs) if "waiting" in cluster.client.info(job))
        assert cluster.client.info(last)["waiting"].items() >= {("cause", "slot"), ("node", 11)}

        template.wait(template.change("two")).check()
        assert template.text(ending="loaded") == "two"
        late = cluster.user("robert", "exaadm").start("command_run", command | {"user": "root"})
        wait_for("it waits too", lambda: "waiting" in cluster.client.info(late))
        cluster.cli("cancel", "--waiting-of", "robert")
        assert cluster.result(late).name == "CANCELLED"
        assert not cluster.client.info(late)["commands"]
        gate.open()
        assert {cluster.result(job).name for job in jobs} == {"OK"}


def test_a_job_gets_its_whole_time_after_a_long_wait(tmp_path_factory):
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    folder = tmp_path_factory.mktemp("c")
    clock = folder / "clock"

    def set_clock(seconds):
        clock.with_suffix(".new").write_text(f"+{seconds}\n")
        clock.with_suffix(".new").replace(clock)

    set_clock(0)
    environment = {"LD_PRELOAD": library or lacking("libfaketime"), "NO_FAKE_STAT": 1}
    environment |= {"FAKETIME_TIMESTAMP_FILE": clock, "FAKETIME_CACHE_DURATION": 1}
    with open_shop(folder, environment=environment) as cluster:
        first, second = Gate(cluster.exchange), Gate(cluster.exchange)
        hold(cluster, first)
        # Its default deadline is an hour more than its `timeout_s`: 4,200 s.
        job = cluster.start("shop_patch", second.params)
        witnesses = [
            cluster.client.start("shop_patch", second.params, deadline_s=seconds)
            for seconds in (3900, 4250)
        ]
        set_clock(4000)
        assert cluster.result(witnesses[0]).name == "TIMEOUT"
        first.open()
        wait_at_gate(cluster, job)
        set_clock(4350)
        assert cluster.result(witnesses[1]).name == "TIMEOUT"
        second.open()
        cluster.result(job).check()
