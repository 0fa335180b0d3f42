//! A `device_power` job that a build of feature level 4 started continues under this build.
//!
//! `tests/fixtures/power/n11.tar.zst` is the data directory of such a build, killed while it waited
//! for the power to change. Its keys are for tests only. The ignored tests run an older program.
//! `TIEBEAM_DD872D7` is that release or a build of level 4, and `TIEBEAM_OLDER` the last release:
//!
//! ```text
//! export TIEBEAM_DD872D7=path/to/tiebeamd TIEBEAM_OLDER=path/to/tiebeamd
//! cargo test -p tiebeam-tests --test all -- --ignored devices::upg
//! ```
//!
//! With `TIEBEAM_RECORD=file` they also record such a directory.

use super::lab::redfish::MockRedfishBmc;
use super::lab::redfish_state::SYSTEM;
use super::lab::{Lab, PASSWORD, device_fields, store_credential};
use super::{assert_fields, set_device, set_power, start_power_off, trust};
use crate::e2e::released_data::{pack, recorded_node, wait_for_upgrade};
use rcgen::{CertificateParams, KeyPair};
use serde_json::json;
use std::path::PathBuf;
use tiebeam_core::feature_level::{CHECKPOINTS, DEVICES};
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::node::read;
use tiebeam_tests::program::daemon_command_for;
use tiebeam_tests::{TestNode, run, tiebeamd_program};

/// Starts a BMC that uses the node's key, so that a recorded data directory contains the key that
/// it has pinned.
fn start_bmc(lab: &Lab, node: &TestNode) -> MockRedfishBmc {
    let key = KeyPair::from_pem(&read(&node.data.join("keys/node.key"))).expect("a key");
    let certificate = CertificateParams::default().self_signed(&key).expect("a certificate");
    MockRedfishBmc::start_with(lab, 1, &certificate, &key)
}

fn wait_for_two_polls(bmc: &MockRedfishBmc) {
    bmc.state().requests.clear();
    eventually("the power is read twice", || {
        let reads = bmc.state().requests.iter().filter(|(_, path)| path == SYSTEM).count();
        (reads >= 2).then_some(())
    });
}

/// Starts this build on the node's data directory. The job must succeed without another reset
/// request.
fn assert_job_resumes(mut node: TestNode, bmc: &MockRedfishBmc) {
    bmc.state().resets.clear();
    node.set_program(&tiebeamd_program());
    node.run();
    wait_for_upgrade(&node);
    let cluster = TestCluster { nodes: vec![node] };
    let page = cluster.call(&cluster.admin(), "job_history", json!([{"name": "device_power"}]));
    let id = page.expect("a page")["records"][0]["job"].take();
    bmc.state().holds_resets = false;
    // Leave the power on at first, so that a build unaware of the first request would send another.
    wait_for_two_polls(bmc);
    bmc.state().tree[SYSTEM]["PowerState"] = json!("Off");
    let result = cluster.result(id.as_str().expect("an id"));
    println!("after the upgrade: {result}");
    let output = json!({"m1": {"result": "ok", "by": "redfish", "power": "off", "sent": 1}});
    assert_fields(&result, json!({"result_code": 0, "result_output": output}));
    assert_fields(&set_power(&cluster.nodes[0], "m1", "on"), json!({"result_code": 0}));
    assert_eq!(bmc.state().resets, ["On"]);
}

#[test]
fn a_recorded_power_job_of_level_4_resumes() {
    let Some(lab) = Lab::open(&[]) else { return };
    let node = recorded_node("power/n11", lab.options());
    let bmc = start_bmc(&lab, &node);
    assert_job_resumes(node, &bmc);
}

/// An older build: the variable that names its `tiebeamd`, and the feature levels that it may have.
struct OlderBuild {
    variable: &'static str,
    levels: &'static [u32],
}

const DD872D7: OlderBuild =
    OlderBuild { variable: "TIEBEAM_DD872D7", levels: &[DEVICES, CHECKPOINTS] };
const LAST_RELEASE: OlderBuild = OlderBuild { variable: "TIEBEAM_OLDER", levels: &[24] };

/// Starts a node of the older build and waits until its reset request is pending at the BMC.
fn older_member(lab: &Lab, build: &OlderBuild) -> (TestNode, MockRedfishBmc) {
    let variable = build.variable;
    let older = std::env::var(variable).unwrap_or_else(|error| panic!("{variable}: {error}"));
    let older = PathBuf::from(older);
    let mut node = TestNode::init(lab.options());
    // Initialize with the older build. A data directory created by this build starts at this
    // build's feature level.
    std::fs::remove_dir_all(&node.data).expect("the test's folder");
    let mut init = daemon_command_for(&older);
    init.args(["init", "--node-id", "11", "--name", "n11", "--cluster", "test"]);
    init.args(["--listen", &node.address.to_string()]).arg("--data").arg(&node.data);
    run(init.arg("--admin-password-file").arg(&node.password_file), "").ok();
    node.set_program(&older);
    node.run();
    let level = node.output("cluster_info", json!({}))["feature_level"].take();
    assert!(build.levels.iter().any(|one| level == *one), "{variable} has feature level {level}");
    let bmc = start_bmc(lab, &node);
    store_credential(&node, "bmc-a", PASSWORD);
    set_device(&node, "m1", device_fields(1, "redfish"));
    trust(&node, "m1");
    bmc.state().ignores_resets = 1;
    bmc.state().holds_resets = true;
    start_power_off(&node, "m1");
    eventually("the request arrives", || bmc.state().resets.first().cloned());
    (node, bmc)
}

mod from_release {
    use super::*;

    #[test]
    #[ignore = "needs an older program; see the head of this file"]
    fn a_power_job_survives_an_upgrade_during_its_bmc_request() {
        let Some(lab) = Lab::open(&[]) else { return };
        let (mut node, bmc) = older_member(&lab, &DD872D7);
        node.kill9();
        assert_job_resumes(node, &bmc);
    }

    #[test]
    #[ignore = "needs an older program; see the head of this file"]
    fn a_power_job_survives_an_upgrade_from_the_last_release() {
        let Some(lab) = Lab::open(&[]) else { return };
        let (mut node, bmc) = older_member(&lab, &LAST_RELEASE);
        node.kill9();
        assert_job_resumes(node, &bmc);
    }

    #[test]
    #[ignore = "needs an older program; see the head of this file"]
    fn a_power_job_survives_an_upgrade_while_it_polls_the_power() {
        let Some(lab) = Lab::open(&[]) else { return };
        let (mut node, bmc) = older_member(&lab, &DD872D7);
        bmc.state().holds_resets = false;
        wait_for_two_polls(&bmc);
        node.kill9();
        if let Ok(file) = std::env::var("TIEBEAM_RECORD") {
            std::fs::write(file, pack(&node.data)).expect("TIEBEAM_RECORD names a new file");
        }
        assert_job_resumes(node, &bmc);
    }
}
