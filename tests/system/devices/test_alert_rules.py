"""An alert with `rule` restarts a machine that hangs, and none that starts or is put aside."""

import os
import signal

import pytest
from bmc_simulator.tree import TASKS

from devices.alerting import RESET, RULE, Sender, ago, alert, hung_machine, open_site_with_rule
from lab.cluster import wait_for
from lab.slurm import open_slurm


@pytest.fixture(scope="module")
def slurm(tmp_path_factory):
    with open_slurm(tmp_path_factory.mktemp("slurm"), ["busy", "memtest", "silent"]) as slurm:
        yield slurm


@pytest.fixture(scope="module")
def site(tmp_path_factory, slurm):
    with open_site_with_rule(tmp_path_factory.mktemp("s"), environment=slurm.environment) as site:
        yield site


@pytest.fixture(scope="module")
def cluster(site):
    return site.cluster


def reboot_by_hand(bmc):
    """Returns the gate at which the self-test waits. A later boot does not wait."""
    self_test = bmc.gate("post")
    bmc.host.reboot()
    self_test.wait()
    bmc.gate("post").open()
    return self_test


def start_waiting_job(sender, bmc):
    row = sender.notify(alert(bmc.name))
    assert row["state"] == "started", row
    info = sender.cluster.client.info
    wait_for("the job waits", lambda: f"{bmc.name} waits" in str(info(row["job"])))
    return row["job"]


def test_an_alert_waits_for_the_devices_own_up_s(site, cluster):
    slow, quick = hung_machine(site), hung_machine(site, up_s=300)
    sender, since = Sender(cluster, "all"), ago(400)
    firing = [alert(slow.name, since=since), alert(quick.name, since=since)]
    young, old = sender.post("rule=10-hung", firing).json()
    assert (young["state"], old["state"]) == ("skipped", "started")
    assert "up_s" in young["why"]
    assert cluster.result(old["job"]).name == "OK"
    assert (slow.host.resets, quick.host.resets) == ([], RESET)
    cluster.output("device_set", devices=slow.name, up_s=300)
    assert (sender.outcome(firing[0]), slow.host.resets) == ("OK", RESET)


def test_a_machine_that_is_rebooted_by_hand_is_left_alone(site, cluster):
    slow, hung = hung_machine(site), hung_machine(site)
    sender, self_test = Sender(cluster, "all", uses=1), reboot_by_hand(slow)
    job = start_waiting_job(sender, slow)
    self_test.open()
    assert (cluster.result(job).name, slow.host.resets) == ("DECLINED", [])
    assert sender.outcome(alert(slow.name)) == "skipped"
    # The permit still has its one use.
    assert (sender.outcome(alert(hung.name)), hung.host.resets) == ("OK", RESET)


def test_a_slow_boot_after_the_self_test_has_until_the_next_notification(site, cluster):
    slow = hung_machine(site)
    slow.host.at_boot = []
    sender, self_test = Sender(cluster, slow.name, uses=1), reboot_by_hand(slow)
    job = start_waiting_job(sender, slow)
    self_test.open()
    assert (cluster.result(job).name, slow.host.resets) == ("DECLINED", [])
    slow.host.at_boot = [slow.service.listen]
    assert (sender.outcome(alert(slow.name)), slow.host.resets) == ("OK", RESET)


def test_a_machine_that_hangs_in_its_self_test_is_reset(site, cluster):
    stuck = hung_machine(site, up_s=3, ladder=["reset"])
    reboot_by_hand(stuck)
    Sender(cluster, stuck.name).outcome(alert(stuck.name))
    assert stuck.host.resets == RESET


@pytest.mark.parametrize(("recovers", "end"), [(True, ("DECLINED", [])), (False, ("OK", RESET))])
def test_the_rule_is_tested_again_after_a_wait_for_the_bmc(site, cluster, recovers, end):
    bmc = hung_machine(site)
    bmc.unreadable[TASKS] = 503
    job = start_waiting_job(Sender(cluster, bmc.name), bmc)
    if recovers:
        bmc.service.listen()
    bmc.unreadable.clear()
    assert (cluster.result(job).name, bmc.host.resets) == end


def test_a_job_that_fails_after_a_request_is_the_alerts_one_job(site, cluster):
    dead = hung_machine(site, up_s=1, ladder=["reset"])
    dead.host.at_boot = []
    sender = Sender(cluster, dead.name)
    assert sender.outcome(alert(dead.name)) == "FAILED"
    sender.outcome(alert(dead.name))
    assert (len(sender.jobs()), dead.host.resets) == (1, RESET)


@pytest.mark.parametrize("holder", ["sender", "another"])
def test_a_held_machine_is_skipped_until_its_release(site, cluster, holder):
    held, free, sender = hung_machine(site), hung_machine(site), Sender(cluster)
    client = sender.client() if holder == "sender" else cluster.client
    client.exec("device_hold", {"devices": held.name, "why": "on loan"}).check()
    spared, started = sender.post("rule=10-hung", [alert(held.name), alert(free.name)]).json()
    assert spared["state"] == "skipped" and "on loan" in spared["why"]
    assert cluster.result(started["job"]).name == "OK"
    assert (held.host.resets, free.host.resets) == ([], RESET)
    client.exec("device_release", {"devices": held.name}).check()
    assert (sender.outcome(alert(held.name)), held.host.resets) == ("OK", RESET)


def test_a_persons_reason_spares_a_machine_unless_the_rule_tests_it(site, cluster, slurm):
    memtest = hung_machine(site, "memtest", scheduler="slurm")
    silent = hung_machine(site, "silent", scheduler="slurm")
    slurm.drain("memtest", "memory test")
    slurm.down("silent", "Not responding")
    sender = Sender(cluster, "all")
    spared, started = sender.post("rule=10-hung", [alert("memtest"), alert("silent")]).json()
    assert spared["state"] == "skipped" and "memory test" in spared["why"]
    assert cluster.result(started["job"]).name == "OK"
    assert (memtest.host.resets, silent.host.resets) == ([], RESET)
    rule = RULE | {"when": RULE["when"] | {"reason": "~memory"}}
    cluster.output("device_define", {"what": "advice", "name": "05-memory", "as": rule})
    outcome = sender.outcome(alert("memtest"), "rule=05-memory")
    assert (outcome, memtest.host.resets) == ("OK", RESET)


def test_a_node_that_hangs_with_a_job_is_rebooted_once_slurm_has_noticed(site, cluster, slurm):
    node = hung_machine(site, "busy", scheduler="slurm")
    sender, slurmd = Sender(cluster, "busy", uses=1), int((slurm.folder / "busy.pid").read_text())
    with slurm.occupied("busy"):
        os.kill(slurmd, signal.SIGSTOP)
        try:
            assert [sender.outcome(alert("busy")) for _ in range(3)] == ["DECLINED"] * 3
            assert (len(sender.jobs()), node.host.resets) == (3, [])
            slurm.run("scontrol", "update", "NodeName=busy", "State=NoResp")
            assert (sender.outcome(alert("busy")), node.host.resets) == ("OK", RESET)
        finally:
            os.kill(slurmd, signal.SIGCONT)
