//! Who gets a password, how often, and where it never shows.

use super::lab::ipmi::{self, IpmiSim};
use super::lab::redfish::Redfish;
use super::lab::redfish_state::Fault;
use super::lab::sshd::{self, Sshd};
use super::lab::{Lab, PASSWORD, USER, bmc, host, store_credential, with_bmc};
use super::{Rows, begin_off, has, mentions, set, switch, trust};
use crate::e2e::security::canaries::search::{Haystack, processes_when_started};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::json;
use tiebeam_testkit::eventually;
use tiebeam_tests::TestNode;

#[track_caller]
fn power_is(node: &TestNode, device: &str, cell: &str) {
    Rows::look(node, device, &["power"]).has(device, json!({"power": cell}));
}

#[test]
fn no_secret_stands_in_arguments_logs_records_or_errors() {
    let Some(lab) = Lab::open(&[sshd::PROBE, ipmi::PROBE]) else { return };
    ["ssh", "ipmitool"].iter().for_each(|program| lab.record(program));
    let (_sshd, _sim) = (Sshd::start(&lab, host(1)), IpmiSim::start(&lab, 1));
    let bmc = Redfish::start(&lab, 2);
    let mut node = TestNode::start(lab.options().set("log.level", "debug"));
    store_credential(&node, "bmc-a", PASSWORD);
    let key = sshd::store_key(&lab, &node, sshd::KEY);
    set(&node, "m1", with_bmc(1, "ipmi"));
    set(&node, "m1", json!({"ssh": sshd::login()}));
    set(&node, "m2", with_bmc(2, "redfish"));
    trust(&node, "all");
    let mut hay = Haystack::default();

    bmc.firmware().holds_resets = true;
    let id = begin_off(&node, "m2");
    eventually("the request arrives", || bmc.firmware().resets.first().cloned());
    for process in processes_when_started(node.pid(), "") {
        hay.add("a process", (process.arguments + &process.environment).into_bytes());
    }
    assert!(hay.finds("exec-shim"), "the processes of the act are among them");
    bmc.firmware().holds_resets = false;
    assert_eq!(node.call(&node.admin(), "job_wait", json!([id, 60])), Ok(json!(true)));

    assert_eq!(switch(&node, "m1", "off")["result_code"], 0);
    bmc.firmware().fault = Some(Fault::GossipAtReset);
    let failed = switch(&node, "m2", "on");
    mentions(&failed["result_desc"], "has no licence");
    bmc.firmware().fault = Some(Fault::Gossip);
    let rows = Rows::look(&node, "all", &["power", "ssh"]);
    rows.has("m1", json!({"power": "off", "ssh": "ok"}));
    rows.has("m2", json!({"power": "failed"}));
    let listed = ["device_list", "config_get", "config_log"].map(|job| node.output(job, json!({})));
    hay.add("answers", json!([failed, rows.0, trust(&node, "m2"), listed]).to_string().into());

    assert_eq!(node.terminate(), 0);
    hay.add_log(&node);
    hay.add_folder(&node.data);
    hay.add_folder(&lab.folder.join("calls"));
    assert!(!lab.calls("ssh").is_empty() && !lab.calls("ipmitool").is_empty());
    // The lines before this one hold what is public, or the same in every key.
    let private = key.lines().nth(4).expect("a line of Base64").to_owned();
    hay.holds_none(&[("the password", PASSWORD.to_owned()), ("the ssh key", private)]);
}

#[test]
fn a_bmc_whose_key_is_unknown_or_has_changed_gets_no_password() {
    let Some(lab) = Lab::open(&[]) else { return };
    let (old, node) = (Redfish::start(&lab, 1), lab.member());
    set(&node, "m1", with_bmc(1, "redfish"));
    power_is(&node, "m1", "refused");
    assert!(old.firmware().passwords.is_empty());
    has(&trust(&node, "m1"), json!({"pinned": "m1"}));
    power_is(&node, "m1", "on");

    drop(old);
    let new = Redfish::start(&lab, 1);
    has(&trust(&node, "m1"), json!({"changed": "m1"}));
    power_is(&node, "m1", "refused");
    assert_ne!(switch(&node, "m1", "off")["result_code"], 0);
    node.output("device_discover", json!({"addresses": bmc(1), "credentials": ["bmc-a"]}));
    assert!(new.firmware().passwords.is_empty());

    node.output("device_trust", json!({"devices": "m1", "replace": true}));
    power_is(&node, "m1", "on");
    assert_eq!(new.firmware().passwords[0], PASSWORD);
}

#[test]
fn a_renewed_certificate_with_the_old_key_passes() {
    let Some(lab) = Lab::open(&[]) else { return };
    let (key, node) = (KeyPair::generate().expect("a key"), lab.member());
    set(&node, "m1", with_bmc(1, "redfish"));
    for (name, outcome) in [("first", "pinned"), ("renewed", "kept")] {
        let params = CertificateParams::new([name.to_owned()]).expect("a name");
        let _bmc = Redfish::start_with(&lab, 1, &params.self_signed(&key).expect("signed"), &key);
        has(&trust(&node, "m1"), json!({outcome: "m1"}));
        power_is(&node, "m1", "on");
    }
}

fn authority() -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "the site's authority");
    CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("signed")
}

#[test]
fn an_authority_vouches_only_for_the_address_that_it_has_signed() {
    let Some(lab) = Lab::open(&[]) else { return };
    let (ours, foreign, node) = (authority(), authority(), lab.member());
    for (machine, signer, named, cell) in
        [(1, &ours, 1, "on"), (2, &ours, 1, "refused"), (3, &foreign, 3, "refused")]
    {
        let key = KeyPair::generate().expect("a key");
        let params = CertificateParams::new([bmc(named).to_string()]).expect("an address");
        let certificate = params.signed_by(&key, signer).expect("signed");
        let bmc = Redfish::start_with(&lab, machine, &certificate, &key);
        let device = format!("m{machine}");
        set(&node, &device, with_bmc(machine, "redfish"));
        set(&node, &device, json!({"bmc": {"authority": ours.pem()}}));
        power_is(&node, &device, cell);
        assert_eq!(bmc.firmware().passwords.is_empty(), cell == "refused", "{device}");
    }
}

#[test]
fn a_denied_login_is_not_repeated_until_the_credential_is_set() {
    let Some(lab) = Lab::open(&[]) else { return };
    let (bmc, node) = (Redfish::start(&lab, 1), lab.member());
    set(&node, "m1", with_bmc(1, "redfish"));
    trust(&node, "m1");
    store_credential(&node, "bmc-a", "mistyped");
    bmc.firmware().passwords.clear();
    (0..3).for_each(|_| power_is(&node, "m1", "refused"));
    has(&trust(&node, "m1"), json!({"refused": "m1"}));
    assert_ne!(switch(&node, "m1", "off")["result_code"], 0);
    assert_eq!(bmc.firmware().passwords, ["mistyped"]);

    // The same secret ends the pause, too: the mistake may have been the BMC's.
    store_credential(&node, "bmc-a", "mistyped");
    power_is(&node, "m1", "refused");
    assert_eq!(bmc.firmware().passwords, ["mistyped", "mistyped"]);
    store_credential(&node, "bmc-a", PASSWORD);
    power_is(&node, "m1", "on");
}

#[test]
fn a_bmc_without_basic_gets_sessions_that_are_deleted_also_after_errors() {
    let Some(lab) = Lab::open(&[]) else { return };
    let (bmc, node) = (Redfish::start(&lab, 1), lab.member());
    bmc.firmware().wants_session = true;
    set(&node, "m1", with_bmc(1, "redfish"));
    trust(&node, "m1");
    power_is(&node, "m1", "on");
    has(&switch(&node, "m1", "off"), json!({"result_code": 0}));
    for fault in [Fault::Gossip, Fault::Maze] {
        bmc.firmware().fault = Some(fault);
        power_is(&node, "m1", "failed");
    }
    eventually("no session is left", || bmc.firmware().sessions.is_empty().then_some(()));
}

#[test]
fn ipmi_gets_only_a_credential_that_allows_it() {
    let Some(lab) = Lab::open(&[]) else { return };
    let node = lab.member();
    node.output("credential_set", json!({"name": "tls-only", "user": USER, "secret": PASSWORD}));
    set(&node, "m1", with_bmc(1, "ipmi"));
    let params = json!({"devices": "m1", "bmc": {"credential": "tls-only"}});
    let answer = node.call(&node.admin(), "job_exec", json!(["device_set", {"params": params}]));
    mentions(&answer.expect_err("no job")["message"], "ipmi: true");
}

#[test]
fn ssh_enters_only_a_host_whose_key_is_pinned() {
    let Some(lab) = Lab::open(&[sshd::PROBE]) else { return };
    let (old, node) = (Sshd::start(&lab, host(1)), lab.member());
    sshd::store_key(&lab, &node, sshd::KEY);
    set(&node, "m1", json!({"address": host(1), "ssh": sshd::login()}));
    let look = || Rows::look(&node, "m1", &["ssh", "load"]);
    let refused = json!({"state": "partly", "ssh": "refused", "load": "skipped"});
    look().has("m1", refused.clone());
    assert_eq!(old.logins(), 0);
    has(&trust(&node, "m1"), json!({"pinned": "m1"}));
    look().has("m1", json!({"ssh": "ok"}));

    drop(old);
    let new = Sshd::start(&lab, host(1));
    has(&trust(&node, "m1"), json!({"changed": "m1"}));
    look().has("m1", refused.clone());
    assert_eq!(new.logins(), 0);
    node.output("device_trust", json!({"devices": "m1", "replace": true}));
    look().has("m1", json!({"ssh": "ok"}));

    sshd::store_key(&lab, &node, "not-authorised");
    set(&node, "m1", json!({"ssh": {"credential": "not-authorised"}}));
    look().has("m1", refused);
}
