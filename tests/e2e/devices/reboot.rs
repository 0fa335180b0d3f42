//! The reboot ladder and its rules, tested on machines whose reboots the test controls.

use super::acting::{
    assert_declined, assert_no_locks, assert_rebooted, call_on_job, start_forced_reboot, start_job,
    start_reboot,
};
use super::lab::redfish_state::{RedfishFault, SYSTEM, UPDATE};
use super::lab::stepped_machine::SteppedMachine;
use super::lab::{Lab, sshd};
use super::{assert_fields, assert_mentions, set_device, set_power};
use serde_json::json;

/// Reboot script that finishes immediately, with a new boot id each time.
const INSTANT_REBOOT: &str = "wc -l <requests >next; mv next boot";

#[test]
fn rung_outcome_depends_on_probes_not_on_status_codes() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let cluster = lab.start_cluster(1);
    let node = &cluster.nodes[0];
    let [grumbling, idle, conflicting] = SteppedMachine::start(&lab, node);
    grumbling.set_reboot_script(&format!("{INSTANT_REBOOT}; exit 1"));
    set_device(node, "m2", json!({"down_s": 1, "ladder": ["ssh", "reset"]}));
    let jobs = ["m1", "m2"].map(|device| start_reboot(&cluster, device));

    for (status, to) in [(400, "off"), (409, "on")] {
        conflicting.bmc.state().reset_error = Some(status);
        assert_fields(
            &set_power(node, "m3", to)["result_output"]["m3"],
            json!({"result": "ok", "sent": 1}),
        );
    }
    assert_eq!(conflicting.bmc.state().resets, ["ForceOff", "On"]);

    assert_rebooted(&cluster, &jobs[0], "m1", "ssh");
    assert_eq!((grumbling.requests(), grumbling.bmc.state().resets.len()), (1, 0));
    assert_fields(&cluster.result(&jobs[1])["result_output"]["m2"], json!({"result": "failed"}));
    assert_eq!(idle.requests(), 1);
    assert_eq!(idle.bmc.state().resets, ["ForceRestart"]);
}

#[test]
fn unsupported_reset_falls_back_to_a_power_cycle() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let cluster = lab.start_cluster(1);
    let [machine] = SteppedMachine::start(&lab, &cluster.nodes[0]);
    machine.bmc.state().set_reset_types(&["ForceOn", "ForceOff", "PowerCycle"]);
    let params = json!({"devices": "m1", "ladder": ["reset", "cycle"]});
    let id = start_job(&cluster, "device_reboot", params);
    machine.bmc.wait_for_resets(2);
    machine.finish_boot();
    assert_mentions(&assert_rebooted(&cluster, &id, "m1", "cycle")["attempts"][0], "offers only");
    assert_eq!(machine.bmc.state().resets, ["ForceOff", "ForceOn"]);
}

#[test]
fn concurrent_reboot_and_third_reboot_in_a_day_are_declined() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let cluster = lab.start_cluster(1);
    let [machine] = SteppedMachine::start(&lab, &cluster.nodes[0]);
    let first = start_reboot(&cluster, "m1");
    machine.wait_for_request();
    assert_declined(&cluster.result(&start_reboot(&cluster, "m1")), &first);
    machine.finish_boot();
    assert_rebooted(&cluster, &first, "m1", "ssh");

    // The declined call does not count towards the daily limit.
    machine.set_reboot_script(INSTANT_REBOOT);
    assert_rebooted(&cluster, &start_reboot(&cluster, "m1"), "m1", "ssh");
    assert_declined(&cluster.result(&start_reboot(&cluster, "m1")), "force");
    assert_declined(&set_power(&cluster.nodes[0], "m1", "cycle"), "force");
    assert_eq!((machine.requests(), machine.bmc.state().resets.len()), (2, 0));
    assert_rebooted(&cluster, &start_forced_reboot(&cluster, "m1"), "m1", "ssh");
}

#[test]
fn a_firmware_update_holds_an_act_back_until_it_ends_or_the_act_is_forced() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let cluster = lab.start_cluster(1);
    let [patient, urgent] = SteppedMachine::start(&lab, &cluster.nodes[0]);
    for machine in [&patient, &urgent] {
        machine.bmc.state().set_update_state("Running");
        machine.set_reboot_script(INSTANT_REBOOT);
    }
    let waiting = start_reboot(&cluster, "m1");
    let forced = start_forced_reboot(&cluster, "m2");
    patient.bmc.wait_for_reads(UPDATE, 2);
    assert_rebooted(&cluster, &forced, "m2", "ssh");
    cluster.wait_for("the job names the task", |cluster| {
        call_on_job(cluster, "job_info", &waiting)["progress"].to_string().contains("BIOS update")
    });
    assert_eq!(patient.requests(), 0);

    // A BMC may return errors for a while during a firmware update.
    for fault in [RedfishFault::FailUpdateTask, RedfishFault::LeakPassword] {
        patient.bmc.state().fault = Some(fault);
        patient.bmc.wait_for_reads(SYSTEM, 4);
        assert_eq!(patient.requests(), 0);
    }
    patient.bmc.state().fault = None;
    patient.bmc.state().set_update_state("Completed");
    assert_rebooted(&cluster, &waiting, "m1", "ssh");
}

#[test]
fn stop_after_failures_counts_failed_but_not_declined_devices() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let cluster = lab.start_cluster(1);
    let machines: [SteppedMachine; 5] = SteppedMachine::start(&lab, &cluster.nodes[0]);
    set_device(&cluster.nodes[0], "m[2,4]", json!({"down_s": 1}));
    machines[2].set_reboot_script(INSTANT_REBOOT);
    let other = start_reboot(&cluster, "m1");
    machines[0].wait_for_request();

    let params = json!({"devices": "all", "ladder": ["ssh"], "batch": 1, "stop_after_failures": 2});
    let result = cluster.exec("device_reboot", params);
    assert_ne!(result["result_code"], 0, "{result}");
    let ends = machines.each_ref().map(|machine| &result["result_output"][&machine.name]["result"]);
    assert_eq!(ends, ["declined", "failed", "ok", "failed", "not_run"], "{result}");
    assert_eq!(machines.each_ref().map(SteppedMachine::requests), [1, 1, 1, 1, 0]);
    machines[0].finish_boot();
    assert_rebooted(&cluster, &other, "m1", "ssh");
    assert_no_locks(&cluster);
}
