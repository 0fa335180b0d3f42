//! The ladder and its rules, on machines that do only what the test says.

use super::acting::{about, begin, begin_forced, begin_reboot, declined, is_unlocked, worked};
use super::lab::redfish_state::{Fault, SYSTEM, UPDATE};
use super::lab::stepped_machine::Puppet;
use super::lab::{Lab, sshd};
use super::{has, mentions, set, switch};
use serde_json::json;

/// A reboot that takes no time and gives a new boot id each time.
const AT_ONCE: &str = "wc -l <requests >next; mv next boot";

#[test]
fn a_look_ends_a_rung_and_no_status_does() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let cluster = lab.members(1);
    let node = &cluster.nodes[0];
    let [grumbling, idle, conflicting] = Puppet::start(&lab, node);
    grumbling.on_request(&format!("{AT_ONCE}; exit 1"));
    set(node, "m2", json!({"down_s": 1, "ladder": ["ssh", "reset"]}));
    let jobs = ["m1", "m2"].map(|device| begin_reboot(&cluster, device));

    for (status, to) in [(400, "off"), (409, "on")] {
        conflicting.bmc.firmware().reset_error = Some(status);
        has(&switch(node, "m3", to)["result_output"]["m3"], json!({"result": "ok", "sent": 1}));
    }
    assert_eq!(conflicting.bmc.firmware().resets, ["ForceOff", "On"]);

    worked(&cluster, &jobs[0], "m1", "ssh");
    assert_eq!((grumbling.requests(), grumbling.bmc.firmware().resets.len()), (1, 0));
    has(&cluster.result(&jobs[1])["result_output"]["m2"], json!({"result": "failed"}));
    assert_eq!(idle.requests(), 1);
    assert_eq!(idle.bmc.firmware().resets, ["ForceRestart"]);
}

#[test]
fn a_reset_that_the_bmc_does_not_list_gives_way_to_a_cycle() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let cluster = lab.members(1);
    let [machine] = Puppet::start(&lab, &cluster.nodes[0]);
    machine.bmc.firmware().list_resets(&["ForceOn", "ForceOff", "PowerCycle"]);
    let params = json!({"devices": "m1", "ladder": ["reset", "cycle"]});
    let id = begin(&cluster, "device_reboot", params);
    machine.bmc.wait_for_resets(2);
    machine.come_up();
    mentions(&worked(&cluster, &id, "m1", "cycle")["attempts"][0], "offers only");
    assert_eq!(machine.bmc.firmware().resets, ["ForceOff", "ForceOn"]);
}

#[test]
fn a_second_reboot_at_once_and_a_third_within_a_day_are_declined() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let cluster = lab.members(1);
    let [machine] = Puppet::start(&lab, &cluster.nodes[0]);
    let first = begin_reboot(&cluster, "m1");
    machine.wait_for_request();
    declined(&cluster.result(&begin_reboot(&cluster, "m1")), &first);
    machine.come_up();
    worked(&cluster, &first, "m1", "ssh");

    // The declined call has not counted.
    machine.on_request(AT_ONCE);
    worked(&cluster, &begin_reboot(&cluster, "m1"), "m1", "ssh");
    declined(&cluster.result(&begin_reboot(&cluster, "m1")), "force");
    declined(&switch(&cluster.nodes[0], "m1", "cycle"), "force");
    assert_eq!((machine.requests(), machine.bmc.firmware().resets.len()), (2, 0));
    worked(&cluster, &begin_forced(&cluster, "m1"), "m1", "ssh");
}

#[test]
fn a_firmware_update_holds_an_act_back_until_it_ends_or_the_act_is_forced() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let cluster = lab.members(1);
    let [patient, urgent] = Puppet::start(&lab, &cluster.nodes[0]);
    for machine in [&patient, &urgent] {
        machine.bmc.firmware().show_update("Running");
        machine.on_request(AT_ONCE);
    }
    let (waiting, forced) = (begin_reboot(&cluster, "m1"), begin_forced(&cluster, "m2"));
    patient.bmc.wait_for_reads(UPDATE, 2);
    worked(&cluster, &forced, "m2", "ssh");
    cluster.wait_for("the job names the task", |cluster| {
        about(cluster, "job_info", &waiting)["progress"].to_string().contains("BIOS update")
    });
    assert_eq!(patient.requests(), 0);

    // A BMC that writes firmware may answer badly for a while.
    patient.bmc.firmware().fault = Some(Fault::Gossip);
    patient.bmc.wait_for_reads(SYSTEM, 4);
    assert_eq!(patient.requests(), 0);
    patient.bmc.firmware().fault = None;
    patient.bmc.firmware().show_update("Completed");
    worked(&cluster, &waiting, "m1", "ssh");
}

#[test]
fn no_device_is_begun_after_too_many_failures_and_a_declined_one_is_none() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let cluster = lab.members(1);
    let machines: [Puppet; 5] = Puppet::start(&lab, &cluster.nodes[0]);
    set(&cluster.nodes[0], "m[2,4]", json!({"down_s": 1}));
    machines[2].on_request(AT_ONCE);
    let other = begin_reboot(&cluster, "m1");
    machines[0].wait_for_request();

    let params = json!({"devices": "all", "ladder": ["ssh"], "batch": 1, "stop_after_failures": 2});
    let result = cluster.exec("device_reboot", params);
    assert_ne!(result["result_code"], 0, "{result}");
    let ends = machines.each_ref().map(|machine| &result["result_output"][&machine.name]["result"]);
    assert_eq!(ends, ["declined", "failed", "ok", "failed", "not_run"], "{result}");
    assert_eq!(machines.each_ref().map(Puppet::requests), [1, 1, 1, 1, 0]);
    machines[0].come_up();
    worked(&cluster, &other, "m1", "ssh");
    is_unlocked(&cluster);
}
