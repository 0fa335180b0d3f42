//! A `device_power` that a build of feature level 4 has begun goes on under this build.
//!
//! `tests/fixtures/power/n11.tar.zst` is the folder of such a build, killed while it waited for the
//! power to change. The keys in it belong to nobody. The ignored tests run the older program:
//!
//! ```text
//! TIEBEAM_OLDER=path/to/tiebeamd cargo test -p tiebeam-tests --test all -- --ignored devices::upg
//! ```
//!
//! With `TIEBEAM_RECORD=file` they also write such a folder.

use super::lab::redfish::Redfish;
use super::lab::redfish_state::SYSTEM;
use super::lab::{Lab, PASSWORD, store_credential, with_bmc};
use super::{begin_off, has, set, switch, trust};
use crate::e2e::released_data::{pack, recorded_node};
use rcgen::{CertificateParams, KeyPair};
use serde_json::json;
use std::path::PathBuf;
use tiebeam_core::state::FEATURE_LEVEL;
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::node::read;
use tiebeam_tests::program::command_of;
use tiebeam_tests::{TestNode, run, tiebeamd_program};

/// The BMC borrows the node's key, so that a recorded folder has the key that it has pinned.
fn bmc_of(lab: &Lab, node: &TestNode) -> Redfish {
    let key = KeyPair::from_pem(&read(&node.data.join("keys/node.key"))).expect("a key");
    let certificate = CertificateParams::default().self_signed(&key).expect("a certificate");
    Redfish::start_with(lab, 1, &certificate, &key)
}

fn wait_for_two_looks(bmc: &Redfish) {
    bmc.firmware().requests.clear();
    eventually("the power is read twice", || {
        let reads = bmc.firmware().requests.iter().filter(|(_, path)| path == SYSTEM).count();
        (reads >= 2).then_some(())
    });
}

/// Starts this build on the folder. The job must end ok without another request.
fn goes_on(mut node: TestNode, bmc: &Redfish) {
    bmc.firmware().resets.clear();
    node.install(&tiebeamd_program());
    node.run();
    let cluster = TestCluster { nodes: vec![node] };
    cluster.wait_for("the level rises", |cluster| {
        cluster.output("cluster_info", json!({}))["feature_level"] == FEATURE_LEVEL
    });
    let page = cluster.call(&cluster.admin(), "job_history", json!([{"name": "device_power"}]));
    let id = page.expect("a page")["records"][0]["job"].take();
    bmc.firmware().holds_resets = false;
    // The power stays on for now: a build that did not know the request would send another.
    wait_for_two_looks(bmc);
    bmc.firmware().tree[SYSTEM]["PowerState"] = json!("Off");
    let result = cluster.result(id.as_str().expect("an id"));
    println!("after the upgrade: {result}");
    let output = json!({"m1": {"result": "ok", "by": "redfish", "power": "off", "sent": 1}});
    has(&result, json!({"result_code": 0, "result_output": output}));
    has(&switch(&cluster.nodes[0], "m1", "on"), json!({"result_code": 0}));
    assert_eq!(bmc.firmware().resets, ["On"]);
}

#[test]
fn a_recorded_job_of_level_4_goes_on() {
    let Some(lab) = Lab::open(&[]) else { return };
    let node = recorded_node("power/n11", lab.options());
    let bmc = bmc_of(&lab, &node);
    goes_on(node, &bmc);
}

/// A member of the older build whose request the BMC has got, and has not answered.
fn older_member(lab: &Lab) -> (TestNode, Redfish) {
    let older = PathBuf::from(std::env::var("TIEBEAM_OLDER").expect("TIEBEAM_OLDER is a program"));
    let mut node = TestNode::init(lab.options());
    // A folder that this build has made begins at this build's level.
    std::fs::remove_dir_all(&node.data).expect("the test's folder");
    let mut init = command_of(&older);
    init.args(["init", "--node-id", "11", "--name", "n11", "--cluster", "test"]);
    init.args(["--listen", &node.address.to_string()]).arg("--data").arg(&node.data);
    run(init.arg("--admin-password-file").arg(&node.password_file), "").ok();
    node.install(&older);
    node.run();
    has(&node.output("cluster_info", json!({})), json!({"feature_level": 4}));
    let bmc = bmc_of(lab, &node);
    store_credential(&node, "bmc-a", PASSWORD);
    set(&node, "m1", with_bmc(1, "redfish"));
    trust(&node, "m1");
    bmc.firmware().ignores_resets = 1;
    bmc.firmware().holds_resets = true;
    begin_off(&node, "m1");
    eventually("the request arrives", || bmc.firmware().resets.first().cloned());
    (node, bmc)
}

#[test]
#[ignore = "needs an older program; see the head of this file"]
fn an_upgrade_while_a_request_to_the_bmc_is_open() {
    let Some(lab) = Lab::open(&[]) else { return };
    let (mut node, bmc) = older_member(&lab);
    node.kill9();
    goes_on(node, &bmc);
}

#[test]
#[ignore = "needs an older program; see the head of this file"]
fn an_upgrade_while_the_power_has_not_changed() {
    let Some(lab) = Lab::open(&[]) else { return };
    let (mut node, bmc) = older_member(&lab);
    bmc.firmware().holds_resets = false;
    wait_for_two_looks(&bmc);
    node.kill9();
    if let Ok(file) = std::env::var("TIEBEAM_RECORD") {
        std::fs::write(file, pack(&node.data)).expect("TIEBEAM_RECORD names a new file");
    }
    goes_on(node, &bmc);
}
