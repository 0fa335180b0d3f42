//! Power on and off: once, on the right machine, and ok only when the BMC reports it.
//!
//! The lab's members have `exec.enabled: false`.

use super::lab::ipmi::{self, IpmiSim};
use super::lab::redfish::Redfish;
use super::lab::redfish_state::SYSTEM;
use super::lab::sushy::{self, Sushy};
use super::lab::{Lab, with_bmc};
use super::{Rows, begin_off, has, mentions, set, switch, trust};
use serde_json::{Value, json};
use tiebeam_testkit::eventually;
use tiebeam_tests::TestNode;
use tiebeam_tests::cluster::TestCluster;

/// The BMC of the device `m1`, which is registered and trusted.
#[track_caller]
fn trusted_machine(lab: &Lab, node: &TestNode) -> Redfish {
    let bmc = Redfish::start(lab, 1);
    set(node, "m1", with_bmc(1, "redfish"));
    has(&trust(node, "m1"), json!({"pinned": "m1"}));
    bmc
}

#[track_caller]
fn took_one_request(result: &Value, device: &str, by: &str, power: &str) {
    let output = json!({device: {"result": "ok", "by": by, "power": power, "sent": 1}});
    has(result, json!({"result_code": 0, "result_output": output}));
    println!("device_power: {output}");
}

#[test]
fn sushy_switches_one_blade_off_and_another_on() {
    let Some(lab) = Lab::open(&[]) else { return };
    let Some(bmc) = Sushy::start(&lab, &[(1, "On"), (2, "Off"), (3, "On")]) else { return };
    let node = lab.member();
    for machine in 1..=3 {
        let mut fields = with_bmc(1, "redfish");
        fields["bmc"]["system"] = json!(sushy::system(machine));
        set(&node, &format!("m{machine}"), fields);
    }
    trust(&node, "all");
    std::thread::scope(|scope| {
        scope.spawn(|| took_one_request(&switch(&node, "m1", "off"), "m1", "redfish", "off"));
        took_one_request(&switch(&node, "m2", "on"), "m2", "redfish", "on");
    });
    let rows = Rows::look(&node, "all", &["power"]);
    assert_eq!(["m1", "m2", "m3"].map(|device| &rows.row(device)["power"]), ["off", "on", "on"]);
    assert_eq!([1, 2, 3].map(|machine| bmc.resets(machine)), [1, 1, 0]);
}

#[test]
fn ipmi_sim_switches_off_and_on() {
    let Some(lab) = Lab::open(&[ipmi::PROBE]) else { return };
    let (bmc, node) = (IpmiSim::start(&lab, 1), lab.member());
    set(&node, "m1", with_bmc(1, "ipmi"));
    trust(&node, "m1");
    for to in ["off", "on"] {
        took_one_request(&switch(&node, "m1", to), "m1", "ipmi", to);
        Rows::look(&node, "m1", &["power"]).has("m1", json!({"power": to}));
    }
    assert_eq!(bmc.switched(), [false, true]);
}

/// Switches `m1` off, and has `crash` happen while the BMC owes its answer to the request.
fn outlives(cluster: &mut TestCluster, bmc: &Redfish, crash: impl FnOnce(&mut TestNode)) -> Value {
    bmc.firmware().holds_resets = true;
    // The power stays on for now: a master that had forgotten the request would send another.
    bmc.firmware().ignores_resets = 1;
    let master = cluster.master();
    let id = begin_off(&cluster.nodes[master], "m1");
    eventually("the request arrives", || bmc.firmware().resets.first().cloned());
    // The next master must know the request again although the entry has changed.
    set(&cluster.nodes[master], "m1", json!({"labels": {"ticket": "4711"}}));
    crash(&mut cluster.nodes[master]);
    mentions(&cluster.output("lock_list", json!({})), "acts/m1");

    bmc.firmware().requests.clear();
    bmc.firmware().holds_resets = false;
    eventually("the power is read twice", || {
        let reads = bmc.firmware().requests.iter().filter(|(_, path)| path == SYSTEM).count();
        (reads >= 2).then_some(())
    });
    assert_eq!(cluster.call(&cluster.admin(), "job_finished", json!([id])), Ok(json!(false)));
    bmc.firmware().tree[SYSTEM]["PowerState"] = json!("Off");

    took_one_request(&cluster.result(&id), "m1", "redfish", "off");
    assert_eq!(bmc.firmware().resets, ["ForceOff"]);
    assert_eq!(cluster.output("lock_list", json!({})), json!([]));
    cluster.call(&cluster.admin(), "job_info", json!([id])).expect("a record")
}

#[test]
fn a_new_master_does_not_repeat_what_another_member_has_sent() {
    let Some(lab) = Lab::open(&[]) else { return };
    let mut cluster = lab.members(3);
    let master = cluster.master();
    let acting = 11 + (master + 1) % 3;
    let bmc = trusted_machine(&lab, &cluster.nodes[master]);
    set(&cluster.nodes[master], "m1", json!({"via": format!("n{acting}")}));
    let record = outlives(&mut cluster, &bmc, TestNode::kill9);
    has(&record["commands"][0], json!({"node": acting, "result": "ok"}));
}

#[test]
fn a_restarted_master_does_not_repeat_what_it_has_sent() {
    let Some(lab) = Lab::open(&[]) else { return };
    let mut cluster = lab.members(1);
    let bmc = trusted_machine(&lab, &cluster.nodes[0]);
    outlives(&mut cluster, &bmc, |master| {
        master.kill9();
        master.run();
    });
}

#[test]
fn a_member_is_declined_by_its_id_its_name_or_its_address() {
    let Some(lab) = Lab::open(&[]) else { return };
    let node = lab.member();
    for (machine, device, fields) in [
        (1, "by-id", json!({"node": 11})),
        (2, "n11", json!({})),
        (3, "by-address", json!({"address": node.address.ip()})),
    ] {
        let bmc = Redfish::start(&lab, machine);
        set(&node, device, with_bmc(machine, "redfish"));
        set(&node, device, fields);
        trust(&node, device);
        let result = switch(&node, device, "off");
        has(&result, json!({"result_name": "DECLINED"}));
        mentions(&result["result_desc"], "member");
        assert!(bmc.firmware().resets.is_empty(), "{device}");
    }
}

#[test]
fn another_machine_at_the_address_is_refused_until_it_is_trusted() {
    let Some(lab) = Lab::open(&[]) else { return };
    let node = lab.member();
    let bmc = trusted_machine(&lab, &node);
    bmc.firmware().tree[SYSTEM]["SerialNumber"] = json!("S9999");
    has(&trust(&node, "m1"), json!({"changed": "m1"}));
    Rows::look(&node, "m1", &["power"]).has("m1", json!({"power": "refused"}));
    let result = switch(&node, "m1", "off");
    assert_ne!(result["result_code"], 0, "{result}");
    mentions(&result, "S9999");
    assert!(bmc.firmware().resets.is_empty());

    node.output("device_trust", json!({"devices": "m1", "replace": true}));
    took_one_request(&switch(&node, "m1", "off"), "m1", "redfish", "off");
}

#[test]
fn only_reset_types_that_the_bmc_lists_are_sent() {
    let Some(lab) = Lab::open(&[]) else { return };
    let node = lab.member();
    let bmc = trusted_machine(&lab, &node);
    bmc.firmware().list_resets(&["ForceOn", "GracefulShutdown", "Nmi"]);
    let result = switch(&node, "m1", "off");
    assert_ne!(result["result_code"], 0, "{result}");
    mentions(&result, "GracefulShutdown");

    bmc.firmware().tree[SYSTEM]["PowerState"] = json!("Off");
    took_one_request(&switch(&node, "m1", "on"), "m1", "redfish", "on");
    assert_eq!(bmc.firmware().resets, ["ForceOn"]);
}

#[test]
fn a_request_that_did_not_take_is_sent_five_times_at_most() {
    let Some(lab) = Lab::open(&[]) else { return };
    let node = lab.member();
    let bmc = trusted_machine(&lab, &node);
    set(&node, "m1", json!({"down_s": 1}));
    bmc.firmware().ignores_resets = 1;
    has(&switch(&node, "m1", "off")["result_output"]["m1"], json!({"result": "ok", "sent": 2}));
    assert_eq!(bmc.firmware().resets, ["ForceOff", "ForceOff"]);

    bmc.firmware().ignores_resets = usize::MAX;
    let output = &switch(&node, "m1", "on")["result_output"];
    has(&output["m1"], json!({"result": "failed", "power": "off", "sent": 5}));
    assert_eq!(bmc.firmware().resets[2..], ["On"; 5]);
}
