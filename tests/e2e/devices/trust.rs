//! Tests which devices receive a password, how often, and that no secret leaks.

use super::lab::ipmi::{self, IpmiSim};
use super::lab::redfish::MockRedfishBmc;
use super::lab::redfish_state::RedfishFault;
use super::lab::sshd::{self, Sshd};
use super::lab::{Lab, PASSWORD, USER, bmc, device_fields, host, store_credential};
use super::{
    StatusRows, assert_fields, assert_mentions, set_device, set_power, start_power_off, trust,
};
use crate::e2e::security::canaries::search::{Haystack, processes_when_started};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::json;
use tiebeam_testkit::eventually;
use tiebeam_tests::TestNode;

#[track_caller]
fn assert_power(node: &TestNode, device: &str, cell: &str) {
    StatusRows::probe(node, device, &["power"]).assert_cells(device, json!({"power": cell}));
}

#[test]
fn no_secret_appears_in_arguments_logs_records_or_errors() {
    let Some(lab) = Lab::open(&[sshd::PROBE, ipmi::PROBE]) else { return };
    ["ssh", "ipmitool"].iter().for_each(|program| lab.record(program));
    let _sshd = Sshd::start(&lab, host(1));
    let _sim = IpmiSim::start(&lab, 1);
    let bmc = MockRedfishBmc::start(&lab, 2);
    let mut node = TestNode::start(lab.options().set("log.level", "debug"));
    store_credential(&node, "bmc-a", PASSWORD);
    let key = sshd::store_key(&lab, &node, sshd::KEY);
    set_device(&node, "m1", device_fields(1, "ipmi"));
    set_device(&node, "m1", json!({"ssh": sshd::login()}));
    set_device(&node, "m2", device_fields(2, "redfish"));
    trust(&node, "all");
    let mut hay = Haystack::default();

    bmc.state().holds_resets = true;
    let id = start_power_off(&node, "m2");
    eventually("the request arrives", || bmc.state().resets.first().cloned());
    for process in processes_when_started(node.pid(), "") {
        hay.add("a process", (process.arguments + &process.environment).into_bytes());
    }
    assert!(hay.contains("exec-shim"), "the processes of the act are among them");
    bmc.state().holds_resets = false;
    assert_eq!(node.call(&node.admin(), "job_wait", json!([id, 60])), Ok(json!(true)));

    assert_eq!(set_power(&node, "m1", "off")["result_code"], 0);
    bmc.state().fault = Some(RedfishFault::LeakPasswordOnReset);
    let failed = set_power(&node, "m2", "on");
    assert_mentions(&failed["result_desc"], "has no licence");
    bmc.state().fault = Some(RedfishFault::LeakPassword);
    let rows = StatusRows::probe(&node, "all", &["power", "ssh"]);
    rows.assert_cells("m1", json!({"power": "off", "ssh": "ok"}));
    rows.assert_cells("m2", json!({"power": "failed"}));
    let listed = ["device_list", "config_get", "config_log"].map(|job| node.output(job, json!({})));
    hay.add("answers", json!([failed, rows.0, trust(&node, "m2"), listed]).to_string().into());

    assert_eq!(node.terminate(), 0);
    hay.add_log(&node);
    hay.add_folder(&node.data);
    hay.add_folder(&lab.folder.join("calls"));
    assert!(!lab.calls("ssh").is_empty() && !lab.calls("ipmitool").is_empty());
    // The key's first four lines are public or identical in every key.
    let private = key.lines().nth(4).expect("a line of Base64").to_owned();
    hay.assert_absent(&[("the password", PASSWORD.to_owned()), ("the ssh key", private)]);
}

#[test]
fn a_bmc_whose_key_is_unknown_or_has_changed_gets_no_password() {
    let Some(lab) = Lab::open(&[]) else { return };
    let old = MockRedfishBmc::start(&lab, 1);
    let node = lab.start_node();
    set_device(&node, "m1", device_fields(1, "redfish"));
    assert_power(&node, "m1", "refused");
    assert!(old.state().passwords.is_empty());
    assert_fields(&trust(&node, "m1"), json!({"pinned": "m1"}));
    assert_power(&node, "m1", "on");

    drop(old);
    let new = MockRedfishBmc::start(&lab, 1);
    assert_fields(&trust(&node, "m1"), json!({"changed": "m1"}));
    assert_power(&node, "m1", "refused");
    assert_ne!(set_power(&node, "m1", "off")["result_code"], 0);
    node.output("device_discover", json!({"addresses": bmc(1), "credentials": ["bmc-a"]}));
    assert!(new.state().passwords.is_empty());

    node.output("device_trust", json!({"devices": "m1", "replace": true}));
    assert_power(&node, "m1", "on");
    assert_eq!(new.state().passwords[0], PASSWORD);
}

#[test]
fn a_renewed_certificate_with_the_old_key_passes() {
    let Some(lab) = Lab::open(&[]) else { return };
    let key = KeyPair::generate().expect("a key");
    let node = lab.start_node();
    set_device(&node, "m1", device_fields(1, "redfish"));
    for (name, outcome) in [("first", "pinned"), ("renewed", "kept")] {
        let params = CertificateParams::new([name.to_owned()]).expect("a name");
        let _bmc =
            MockRedfishBmc::start_with(&lab, 1, &params.self_signed(&key).expect("signed"), &key);
        assert_fields(&trust(&node, "m1"), json!({outcome: "m1"}));
        assert_power(&node, "m1", "on");
    }
}

fn new_ca() -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "the site's authority");
    CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("signed")
}

#[test]
fn a_certificate_must_be_signed_by_the_ca_and_match_the_address() {
    let Some(lab) = Lab::open(&[]) else { return };
    let ours = new_ca();
    let foreign = new_ca();
    let node = lab.start_node();
    for (machine, signer, named, cell) in
        [(1, &ours, 1, "on"), (2, &ours, 1, "refused"), (3, &foreign, 3, "refused")]
    {
        let key = KeyPair::generate().expect("a key");
        let params = CertificateParams::new([bmc(named).to_string()]).expect("an address");
        let certificate = params.signed_by(&key, signer).expect("signed");
        let bmc = MockRedfishBmc::start_with(&lab, machine, &certificate, &key);
        let device = format!("m{machine}");
        set_device(&node, &device, device_fields(machine, "redfish"));
        set_device(&node, &device, json!({"bmc": {"authority": ours.pem()}}));
        assert_power(&node, &device, cell);
        assert_eq!(bmc.state().passwords.is_empty(), cell == "refused", "{device}");
    }
}

#[test]
fn a_denied_login_is_not_repeated_until_the_credential_is_set() {
    let Some(lab) = Lab::open(&[]) else { return };
    let bmc = MockRedfishBmc::start(&lab, 1);
    let node = lab.start_node();
    set_device(&node, "m1", device_fields(1, "redfish"));
    trust(&node, "m1");
    store_credential(&node, "bmc-a", "mistyped");
    bmc.state().passwords.clear();
    (0..3).for_each(|_| assert_power(&node, "m1", "refused"));
    assert_fields(&trust(&node, "m1"), json!({"refused": "m1"}));
    assert_ne!(set_power(&node, "m1", "off")["result_code"], 0);
    assert_eq!(bmc.state().passwords, ["mistyped"]);

    // Storing the same secret also allows a retry, because the BMC may have been at fault.
    store_credential(&node, "bmc-a", "mistyped");
    assert_power(&node, "m1", "refused");
    assert_eq!(bmc.state().passwords, ["mistyped", "mistyped"]);
    store_credential(&node, "bmc-a", PASSWORD);
    assert_power(&node, "m1", "on");
}

#[test]
fn sessions_on_a_bmc_without_basic_auth_are_deleted_even_after_errors() {
    let Some(lab) = Lab::open(&[]) else { return };
    let bmc = MockRedfishBmc::start(&lab, 1);
    let node = lab.start_node();
    bmc.state().wants_session = true;
    set_device(&node, "m1", device_fields(1, "redfish"));
    trust(&node, "m1");
    assert_power(&node, "m1", "on");
    assert_fields(&set_power(&node, "m1", "off"), json!({"result_code": 0}));
    for fault in [RedfishFault::LeakPassword, RedfishFault::EndlessRedirects] {
        bmc.state().fault = Some(fault);
        assert_power(&node, "m1", "failed");
    }
    eventually("no session is left", || bmc.state().sessions.is_empty().then_some(()));
}

#[test]
fn ipmi_gets_only_a_credential_that_allows_it() {
    let Some(lab) = Lab::open(&[]) else { return };
    let node = lab.start_node();
    node.output("credential_set", json!({"name": "tls-only", "user": USER, "secret": PASSWORD}));
    set_device(&node, "m1", device_fields(1, "ipmi"));
    let params = json!({"devices": "m1", "bmc": {"credential": "tls-only"}});
    let answer = node.call(&node.admin(), "job_exec", json!(["device_set", {"params": params}]));
    assert_mentions(&answer.expect_err("no job")["message"], "ipmi: true");
}

#[test]
fn ssh_logs_in_only_to_a_host_whose_key_is_pinned() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let old = Sshd::start(&lab, host(1));
    let node = lab.start_node();
    sshd::store_key(&lab, &node, sshd::KEY);
    set_device(&node, "m1", json!({"address": host(1), "ssh": sshd::login()}));
    let probe = || StatusRows::probe(&node, "m1", &["ssh", "load"]);
    let refused = json!({"state": "partly", "ssh": "refused", "load": "skipped"});
    probe().assert_cells("m1", refused.clone());
    assert_eq!(old.login_count(), 0);
    assert_fields(&trust(&node, "m1"), json!({"pinned": "m1"}));
    probe().assert_cells("m1", json!({"ssh": "ok"}));

    drop(old);
    let new = Sshd::start(&lab, host(1));
    assert_fields(&trust(&node, "m1"), json!({"changed": "m1"}));
    probe().assert_cells("m1", refused.clone());
    assert_eq!(new.login_count(), 0);
    node.output("device_trust", json!({"devices": "m1", "replace": true}));
    probe().assert_cells("m1", json!({"ssh": "ok"}));

    sshd::store_key(&lab, &node, "not-authorised");
    set_device(&node, "m1", json!({"ssh": {"credential": "not-authorised"}}));
    probe().assert_cells("m1", refused);
}
