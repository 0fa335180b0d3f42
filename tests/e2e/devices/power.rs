//! Power control. A request is sent once, to the right machine, and succeeds only when the BMC
//! reports the new state.
//!
//! The lab's members have `exec.enabled: false`.

use super::lab::ipmi::{self, IpmiSim};
use super::lab::redfish::MockRedfishBmc;
use super::lab::redfish_state::SYSTEM;
use super::lab::sushy::{self, Sushy};
use super::lab::{Lab, device_fields};
use super::{
    StatusRows, assert_fields, assert_mentions, set_device, set_power, start_power_off, trust,
};
use serde_json::{Value, json};
use tiebeam_testkit::eventually;
use tiebeam_tests::TestNode;
use tiebeam_tests::cluster::TestCluster;

/// Registers and trusts the device `m1`, and returns its BMC.
#[track_caller]
fn trusted_machine(lab: &Lab, node: &TestNode) -> MockRedfishBmc {
    let bmc = MockRedfishBmc::start(lab, 1);
    set_device(node, "m1", device_fields(1, "redfish"));
    assert_fields(&trust(node, "m1"), json!({"pinned": "m1"}));
    bmc
}

#[track_caller]
fn assert_one_request(result: &Value, device: &str, by: &str, power: &str) {
    let output = json!({device: {"result": "ok", "by": by, "power": power, "sent": 1}});
    assert_fields(result, json!({"result_code": 0, "result_output": output}));
    println!("device_power: {output}");
}

#[test]
fn sushy_switches_one_blade_off_and_another_on() {
    let Some(lab) = Lab::open(&[]) else { return };
    let Some(bmc) = Sushy::start(&lab, &[(1, "On"), (2, "Off"), (3, "On")]) else { return };
    let node = lab.start_node();
    for machine in 1..=3 {
        let mut fields = device_fields(1, "redfish");
        fields["bmc"]["system"] = json!(sushy::system(machine));
        set_device(&node, &format!("m{machine}"), fields);
    }
    trust(&node, "all");
    std::thread::scope(|scope| {
        scope.spawn(|| assert_one_request(&set_power(&node, "m1", "off"), "m1", "redfish", "off"));
        assert_one_request(&set_power(&node, "m2", "on"), "m2", "redfish", "on");
    });
    let rows = StatusRows::probe(&node, "all", &["power"]);
    assert_eq!(["m1", "m2", "m3"].map(|device| &rows.row(device)["power"]), ["off", "on", "on"]);
    assert_eq!([1, 2, 3].map(|machine| bmc.resets(machine)), [1, 1, 0]);
}

#[test]
fn ipmi_sim_switches_off_and_on() {
    let Some(lab) = Lab::open(&[ipmi::PROBE]) else { return };
    let bmc = IpmiSim::start(&lab, 1);
    let node = lab.start_node();
    set_device(&node, "m1", device_fields(1, "ipmi"));
    trust(&node, "m1");
    for to in ["off", "on"] {
        assert_one_request(&set_power(&node, "m1", to), "m1", "ipmi", to);
        StatusRows::probe(&node, "m1", &["power"]).assert_cells("m1", json!({"power": to}));
    }
    assert_eq!(bmc.power_requests(), [false, true]);
}

/// Powers `m1` off and calls `crash` while the BMC's response is pending. Asserts that the request
/// is not repeated, and returns the job's record.
fn power_off_with_crash(
    cluster: &mut TestCluster,
    bmc: &MockRedfishBmc,
    crash: impl FnOnce(&mut TestNode),
) -> Value {
    bmc.state().holds_resets = true;
    // Keep the power on, so that a master that lost track of the request would resend it.
    bmc.state().ignores_resets = 1;
    let master = cluster.master();
    let id = start_power_off(&cluster.nodes[master], "m1");
    eventually("the request arrives", || bmc.state().resets.first().cloned());
    // The next master must recognize the request even though the device's configuration changed.
    set_device(&cluster.nodes[master], "m1", json!({"labels": {"ticket": "4711"}}));
    crash(&mut cluster.nodes[master]);
    assert_mentions(&cluster.output("lock_list", json!({})), "acts/m1");

    bmc.state().requests.clear();
    bmc.state().holds_resets = false;
    eventually("the power is read twice", || {
        let reads = bmc.state().requests.iter().filter(|(_, path)| path == SYSTEM).count();
        (reads >= 2).then_some(())
    });
    assert_eq!(cluster.call(&cluster.admin(), "job_finished", json!([id])), Ok(json!(false)));
    bmc.state().tree[SYSTEM]["PowerState"] = json!("Off");

    assert_one_request(&cluster.result(&id), "m1", "redfish", "off");
    assert_eq!(bmc.state().resets, ["ForceOff"]);
    assert_eq!(cluster.output("lock_list", json!({})), json!([]));
    cluster.final_record(&json!(id))
}

#[test]
fn new_master_does_not_resend_another_members_power_request() {
    let Some(lab) = Lab::open(&[]) else { return };
    let mut cluster = lab.start_cluster(3);
    let master = cluster.master();
    let acting = 11 + (master + 1) % 3;
    let bmc = trusted_machine(&lab, &cluster.nodes[master]);
    set_device(&cluster.nodes[master], "m1", json!({"via": format!("n{acting}")}));
    let record = power_off_with_crash(&mut cluster, &bmc, TestNode::kill9);
    assert_fields(&record["commands"][0], json!({"node": acting, "result": "ok"}));
}

#[test]
fn restarted_master_does_not_resend_its_power_request() {
    let Some(lab) = Lab::open(&[]) else { return };
    let mut cluster = lab.start_cluster(1);
    let bmc = trusted_machine(&lab, &cluster.nodes[0]);
    power_off_with_crash(&mut cluster, &bmc, |master| {
        master.kill9();
        master.run();
    });
}

#[test]
fn power_off_is_declined_for_a_member_matched_by_id_name_or_address() {
    let Some(lab) = Lab::open(&[]) else { return };
    let node = lab.start_node();
    for (machine, device, fields, reason) in [
        (1, "by-id", json!({"node": 11}), "it is a cluster node"),
        (2, "n11", json!({}), "by its name it is a node"),
        (3, "by-address", json!({"address": node.address.ip()}), "by its address it is a node"),
    ] {
        let bmc = MockRedfishBmc::start(&lab, machine);
        set_device(&node, device, device_fields(machine, "redfish"));
        set_device(&node, device, fields);
        trust(&node, device);
        let result = set_power(&node, device, "off");
        assert_fields(&result, json!({"result_name": "DECLINED"}));
        assert_mentions(&result["result_desc"], reason);
        assert!(bmc.state().resets.is_empty(), "{device}");
    }
}

#[test]
fn another_machine_at_the_address_is_refused_until_it_is_trusted() {
    let Some(lab) = Lab::open(&[]) else { return };
    let node = lab.start_node();
    let bmc = trusted_machine(&lab, &node);
    bmc.state().tree[SYSTEM]["SerialNumber"] = json!("S9999");
    assert_fields(&trust(&node, "m1"), json!({"changed": "m1"}));
    StatusRows::probe(&node, "m1", &["power"]).assert_cells("m1", json!({"power": "refused"}));
    let result = set_power(&node, "m1", "off");
    assert_ne!(result["result_code"], 0, "{result}");
    assert_mentions(&result, "S9999");
    assert!(bmc.state().resets.is_empty());

    node.output("device_trust", json!({"devices": "m1", "replace": true}));
    assert_one_request(&set_power(&node, "m1", "off"), "m1", "redfish", "off");
}

#[test]
fn only_reset_types_that_the_bmc_lists_are_sent() {
    let Some(lab) = Lab::open(&[]) else { return };
    let node = lab.start_node();
    let bmc = trusted_machine(&lab, &node);
    bmc.state().set_reset_types(&["ForceOn", "GracefulShutdown", "Nmi"]);
    let result = set_power(&node, "m1", "off");
    assert_ne!(result["result_code"], 0, "{result}");
    assert_mentions(&result, "GracefulShutdown");

    bmc.state().tree[SYSTEM]["PowerState"] = json!("Off");
    assert_one_request(&set_power(&node, "m1", "on"), "m1", "redfish", "on");
    assert_eq!(bmc.state().resets, ["ForceOn"]);
}

#[test]
fn ineffective_power_request_is_sent_at_most_five_times() {
    let Some(lab) = Lab::open(&[]) else { return };
    let node = lab.start_node();
    let bmc = trusted_machine(&lab, &node);
    set_device(&node, "m1", json!({"down_s": 1}));
    bmc.state().ignores_resets = 1;
    assert_fields(
        &set_power(&node, "m1", "off")["result_output"]["m1"],
        json!({"result": "ok", "sent": 2}),
    );
    assert_eq!(bmc.state().resets, ["ForceOff", "ForceOff"]);

    bmc.state().ignores_resets = usize::MAX;
    let output = &set_power(&node, "m1", "on")["result_output"];
    assert_fields(&output["m1"], json!({"result": "failed", "power": "off", "sent": 5}));
    assert_eq!(bmc.state().resets[2..], ["On"; 5]);
}
