//! Power cycling through PDU outlets served by a real `snmpd`. A cycle must never stop halfway.

use super::acting::{assert_no_locks, assert_rebooted, call_on_job, start_reboot};
use super::lab::pdu::{self, Pdus};
use super::lab::stepped_machine::SteppedMachine;
use super::lab::{Lab, PASSWORD, sshd, store_credential};
use super::{assert_fields, assert_mentions, set_device};
use serde_json::json;
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::node::read;

#[track_caller]
fn wait_for_switches(pdus: &Pdus, number: u32, count: usize) {
    eventually("the outlets switch", || (pdus.switches(number).len() >= count).then_some(()));
}

/// Asserts that both outlets went off before either came back on, with no other changes.
#[track_caller]
fn assert_cycled_together(pdus: &Pdus, number: u32) {
    let mut switches = pdus.switches(number);
    switches.chunks_mut(2).for_each(<[String]>::sort);
    let expected = [(7, "off"), (8, "off"), (7, "on"), (8, "on")];
    assert_eq!(switches, expected.map(|(unit, to)| format!("pdu{unit}:{number} {to}")));
}

#[test]
fn redundant_outlets_cycle_together_and_cancel_restores_power() {
    let Some(lab) = Lab::open(&[sshd::PROBE, pdu::PROBE]) else { return };
    let cluster = lab.start_cluster(1);
    let node = &cluster.nodes[0];
    let ([plain, _cancelled, _shared, by_bmc], pdus) =
        (SteppedMachine::start(&lab, node), Pdus::start(&lab, node));
    for number in 1..=3 {
        let outlets = [format!("pdu7:{number}"), format!("pdu8:{number}")];
        set_device(node, &format!("m{number}"), json!({"outlets": outlets, "ladder": ["outlet"]}));
    }
    set_device(node, "m4", json!({"outlets": ["pdu8:3"], "ladder": ["cycle"]}));
    by_bmc.bmc.state().holds_resets = true;
    let jobs = ["m1", "m2", "m3", "m4"].map(|device| start_reboot(&cluster, device));

    by_bmc.bmc.wait_for_resets(1);
    call_on_job(&cluster, "job_cancel", &jobs[3]);
    by_bmc.bmc.state().holds_resets = false;
    wait_for_switches(&pdus, 2, 2);
    call_on_job(&cluster, "job_cancel", &jobs[1]);
    assert_fields(&cluster.result(&jobs[3]), json!({"result_name": "CANCELLED"}));
    assert_eq!(by_bmc.bmc.state().resets, ["ForceOff", "On"]);
    assert_fields(&cluster.result(&jobs[1]), json!({"result_name": "CANCELLED"}));
    assert_cycled_together(&pdus, 2);

    wait_for_switches(&pdus, 1, 4);
    plain.finish_boot();
    assert_rebooted(&cluster, &jobs[0], "m1", "outlet");
    assert_cycled_together(&pdus, 1);
    let written =
        format!("{}{}", call_on_job(&cluster, "job_info", &jobs[0]), read(&node.log_file()));
    assert!(!written.contains(pdu::COMMUNITY), "{written}");

    assert_mentions(&cluster.result(&jobs[2]), "another device hangs on pdu8:3");
    assert_eq!(pdus.switches(3), [""; 0]);
    assert_no_locks(&cluster);
}

#[test]
fn reboot_fails_if_every_rung_fails_even_if_notification_succeeds() {
    let Some(lab) = Lab::open(&[sshd::PROBE, pdu::PROBE]) else { return };
    let options = lab.options().set("exec.enabled", "true").set("exec.allow", "/usr/bin/echo");
    let cluster = TestCluster::start(1, &options.set("exec.users", "nobody"));
    let node = &cluster.nodes[0];
    store_credential(node, "bmc-a", PASSWORD);
    let ([machine], pdus) = (SteppedMachine::start(&lab, node), Pdus::start(&lab, node));
    let notify = json!({"argv": ["/usr/bin/echo", "ticket for {name}: {error}"], "acts": true});
    node.output("device_define", json!({"what": "program", "name": "tell", "as": notify}));
    set_device(node, "m1", json!({"outlets": ["pdu7:1", "pdu8:1"], "down_s": 1}));
    machine.bmc.state().ignores_resets = usize::MAX;
    pdus.jam_outlet("pdu8:1");

    let id = start_reboot(&cluster, "m1");
    let output = &cluster.result(&id)["result_output"]["m1"];
    println!("device_reboot: {output:#}");
    assert_fields(output, json!({"result": "failed"}));
    for (at, rung) in
        ["ssh", "shutdown", "reset", "cycle", "outlet", "tell"].into_iter().enumerate()
    {
        assert_mentions(&output["attempts"][at], rung);
    }
    let record = call_on_job(&cluster, "job_info", &id);
    assert_fields(&record, json!({"outcome": "failed"}));
    assert_mentions(&record, "ticket for m1");
    assert_eq!(machine.requests(), 1);
    // The job ends with a further power-on, in case the system obeys the shutdown late.
    let mut resets = machine.bmc.state().resets.clone();
    resets.dedup_by(|next, last| next == last && *next == "On");
    assert_eq!(resets, ["GracefulShutdown", "ForceRestart", "ForceOff", "On"]);
    let last = pdus.switches(1).into_iter().rfind(|switch| switch.starts_with("pdu7"));
    assert_eq!(last.as_deref(), Some("pdu7:1 on"), "the feed that did go off is back");
}
