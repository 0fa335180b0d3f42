//! Custom check programs: Nagios plug-ins that run on a member, and commands that run on a device.

use super::lab::sshd::{self, Sshd};
use super::lab::{Lab, PASSWORD, host, store_credential};
use super::{StatusRows, set_device, trust};
use serde_json::{Value, json};
use tiebeam_tests::TestNode;

const CHECK_TCP: &str = "/usr/lib/nagios/plugins/check_tcp";
const CHECK_DUMMY: &str = "/usr/lib/nagios/plugins/check_dummy";

/// A member that runs these programs as `nobody`.
#[track_caller]
fn member_allowing(lab: &Lab, programs: &[&str]) -> TestNode {
    let options = lab.options().set("exec.enabled", "true").set("exec.users", "nobody");
    TestNode::start(options.set("exec.allow", &programs.join(",")))
}

#[track_caller]
fn define(node: &TestNode, name: &str, program: Value) {
    node.output("device_define", json!({"what": "program", "name": name, "as": program}));
}

#[test]
fn nagios_plugins_work_unmodified() {
    let Some(lab) = Lab::open(&[&[CHECK_DUMMY, "0"]]) else { return };
    let _web = lab.listen(host(1), 80);
    let node = member_allowing(&lab, &[CHECK_TCP, CHECK_DUMMY]);
    define(&node, "web", json!({"argv": [CHECK_TCP, "-H", "{address}", "-p", "80"]}));
    define(&node, "fan", json!({"argv": [CHECK_DUMMY, "{label:status}", "fan of {name}"]}));
    for status in 0..4 {
        let fields = json!({"address": host(status + 1), "labels": {"status": status.to_string()}});
        set_device(&node, &format!("m{status}"), fields);
    }
    let rows = StatusRows::probe(&node, "all", &["web", "fan"]);
    rows.assert_cells("m0", json!({"web": "ok", "fan": "ok", "bad": null, "why": null}));
    assert!(rows.row("m0")["web.time"].is_number(), "{}", rows.row("m0"));
    rows.assert_cells("m1", json!({"web": "bad", "fan": "bad", "bad": 2}));
    rows.assert_cells("m2", json!({"fan": "bad"}));
    rows.assert_why("m2", "CRITICAL: fan of m2");
    rows.assert_cells("m3", json!({"fan": "failed"}));
}

#[test]
fn a_member_runs_only_what_its_settings_allow_and_as_their_user() {
    let Some(lab) = Lab::open(&[]) else { return };
    let node = member_allowing(&lab, &["/usr/bin/id", "/bin/sleep"]);
    set_device(&node, "m1", json!({"address": host(1)}));
    define(&node, "who", json!({"argv": ["/usr/bin/id", "-un"], "reads": "text"}));
    define(&node, "slow", json!({"argv": ["/bin/sleep", "100"], "timeout_s": 1}));
    define(&node, "unlisted", json!({"argv": ["/bin/true"]}));
    let rows = StatusRows::probe(&node, "m1", &["who", "slow", "unlisted"]);
    rows.assert_cells("m1", json!({"who": "nobody", "slow": "silent", "unlisted": "failed"}));
    rows.assert_why("m1", "exec.allow");
}

#[test]
fn check_program_gets_its_credential_but_output_is_redacted() {
    let Some(lab) = Lab::open(&[]) else { return };
    let node = member_allowing(&lab, &["/bin/cat", "/bin/grep"]);
    store_credential(&node, "bmc-a", PASSWORD);
    set_device(&node, "m1", json!({"address": host(1)}));
    define(&node, "tell", json!({"argv": ["/bin/cat"], "reads": "json", "credential": "bmc-a"}));
    let argv = ["/bin/grep", "-c", PASSWORD];
    define(&node, "count", json!({"argv": argv, "reads": "number", "credential": "bmc-a"}));
    let rows = StatusRows::probe(&node, "m1", &["tell", "count"]);
    rows.assert_cells("m1", json!({"count": 1, "tell.device": "m1", "tell.address": host(1)}));
    assert!(!rows.row("m1").to_string().contains(PASSWORD), "{}", rows.row("m1"));
}

#[test]
fn remote_check_gets_arguments_verbatim_and_needs_exec_enabled() {
    let Some(lab) = Lab::open(&[sshd::PROBE, &["fish", "--version"]]) else { return };
    // Unlike other shells, fish reads backslashes inside single quotes.
    let fish = "ForceCommand fish --no-config -c \"$SSH_ORIGINAL_COMMAND\"";
    let _sshds = [Sshd::start(&lab, host(1)), Sshd::start_with(&lab, host(2), fish)];
    let words = "it's \"a\" $HOME; `id` \\ * | #";
    let note = "'$(id)' & b";
    let argv = ["/usr/bin/printf", "<%s>", words, "", "{label:note}"];
    let probe = |node: TestNode| {
        sshd::store_key(&lab, &node, sshd::KEY);
        let fields = json!({"address": host(1), "ssh": sshd::login(), "labels": {"note": note}});
        set_device(&node, "m1,m2", fields);
        set_device(&node, "m2", json!({"address": host(2)}));
        trust(&node, "all");
        define(&node, "words", json!({"argv": argv, "on": "device", "reads": "text"}));
        StatusRows::probe(&node, "all", &["words"])
    };
    let rows = probe(member_allowing(&lab, &["/bin/true"]));
    for device in ["m1", "m2"] {
        rows.assert_cells(device, json!({"words": format!("<{words}><><{note}>")}));
    }
    let rows = probe(lab.start_node());
    rows.assert_cells("m1", json!({"words": "failed"}));
    rows.assert_why("m1", "exec.enabled");
}
