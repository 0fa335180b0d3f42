//! Tests of action programs (`device_run`), holds and dry runs.

use super::lab::sshd::{self, Sshd};
use super::lab::{PASSWORD, host};
use super::permit_fixture::{PermitFixture, assert_omits, assert_outcome, run_params};
use super::{StatusRows, assert_fields, assert_mentions, set_device, set_power, trust};
use crate::e2e::security::canaries::search::Haystack;
use serde_json::{Value, json};
use std::path::Path;
use tiebeam_proto::{ErrorCode, Kind};
use tiebeam_testkit::eventually;
use tiebeam_tests::node::read;

/// Returns the job name and parameters of every act on these devices.
fn acts(devices: &str) -> Vec<(&'static str, Value)> {
    let power = |to| ("device_power", json!({"devices": devices, "to": to}));
    let mut acts = ["on", "off", "soft_off", "reset", "cycle"].map(power).to_vec();
    acts.push(("device_reboot", json!({"devices": devices})));
    acts.push(("device_run", run_params(devices, "mark")));
    acts
}

#[test]
fn a_dry_run_of_any_act_sends_nothing() {
    let Some(school) = PermitFixture::open(1, 1, &[]) else { return };
    let node = school.node();
    let dry = |job: &str, params: &Value| {
        let answer = school.exec_as(&node.admin(), job, json!({"params": params, "dry_run": true}));
        println!("dry run of {job} {params}\n  {}", answer.get("result_output").unwrap_or(&answer));
        answer
    };
    let previews = [acts("t1"), acts("all")].concat();
    let all = tiebeam_jobs::JOBS.iter().map(|job| &job.declaration);
    // The system tests try these dry runs against BMCs with firmware.
    let of_firmware = ["firmware_image_load", "firmware_update"];
    for declared in all.filter(|declared| !of_firmware.contains(&declared.name)) {
        if declared.kind == Kind::Act && previews.iter().all(|(job, _)| *job != declared.name) {
            // An example that names a database or node which this cluster lacks makes no job.
            let answer = dry(declared.name, &declared.example_values()[0]);
            match answer.get("result_jobid") {
                Some(job) => assert_fields(&school.record(job), json!({"commands": []})),
                None => {
                    assert_fields(&answer, json!({"code": ErrorCode::InvalidParameter.number()}))
                }
            }
        }
    }
    assert_outcome(&dry("device_hold", &json!({"devices": "t1", "why": "on loan"})), "OK");
    assert_outcome(
        &dry("permit_issue", &json!({"to": "bob", "may": ["device_run"], "devices": "t1"})),
        "OK",
    );
    for (job, params) in &previews {
        let result = dry(job, params);
        assert_outcome(&result, "OK");
        assert!(result["result_output"]["t1"].is_string(), "{result}");
        let record = school.record(&result["result_jobid"]);
        assert_fields(&record, json!({"commands": []}));
        assert_fields(&record["scheduling"], json!({"locks": []}));
    }
    assert_eq!((school.resets(), school.marked_devices().len()), (vec![0, 0], 0));
    assert_eq!(node.output("permit_list", json!({})), json!([]));
    assert_omits(&node.output("config_get", json!({})), &["on loan"]);
    StatusRows::probe(node, "t1", &["all"]).assert_cells("t1", json!({"last_act": null}));
}

#[test]
fn a_hold_declines_everybody_else_until_it_is_released() {
    let Some(school) = PermitFixture::open(1, 2, &[]) else { return };
    let node = school.node();
    let admin = school.node().admin();
    let alice = node.create_user("alice", 1102, "exaadm");
    assert_outcome(
        &node.exec_as(&alice, "device_hold", json!({"devices": "t1", "why": "on loan"})),
        "OK",
    );
    let forced = ("device_reboot", json!({"devices": "t1", "force": true}));
    for (job, params) in acts("t1").into_iter().chain([forced]) {
        let result = school.exec_as(&admin, job, json!({"params": params, "reason": "in a hurry"}));
        println!("{job} {params}\n  {}", result["result_desc"]);
        assert_outcome(&result, "DECLINED");
        assert_mentions(&result["result_desc"], "alice: on loan");
    }
    let dry = school.exec_as(
        &admin,
        "device_run",
        json!({"params": run_params("t1", "mark"), "dry_run": true}),
    );
    assert_mentions(&dry["result_output"]["t1"], "\"declined:");
    let both = node.exec("device_run", run_params("group:teaching", "mark"));
    assert_outcome(&both, "OK");
    assert_fields(&both["result_output"]["t1"], json!({"result": "declined", "put_aside": true}));
    assert_eq!((school.resets(), school.marked_devices()), (vec![0; 3], vec!["t2".to_owned()]));

    assert_outcome(&node.exec_as(&alice, "device_run", run_params("t1", "mark")), "OK");
    node.output("device_release", json!({"devices": "t1"}));
    assert_outcome(&set_power(node, "t1", "off"), "OK");
}

/// Starts an ssh daemon for `t1` and pins its host key.
fn enable_ssh(school: &PermitFixture) -> Sshd {
    let sshd = Sshd::start(&school.lab, host(2));
    sshd::store_key(&school.lab, school.node(), sshd::KEY);
    let mut login = sshd::login();
    // Replace the reboot command, because the daemon runs on the test host.
    login["reboot"] = json!(["/bin/true"]);
    set_device(school.node(), "t1", json!({"ssh": login}));
    trust(school.node(), "t1");
    sshd
}

#[test]
fn hostile_reason_reaches_a_program_as_a_single_argument() {
    let Some(school) = PermitFixture::open(1, 1, &[sshd::PROBE]) else { return };
    let _sshd = enable_ssh(&school);
    school.issue_permit(&["device_run"], json!({}));
    let reason = "it's \"a\" $(id); `id` \\ * | {name} {user} {label:x} %s #";
    let argv = ["/usr/bin/printf", "<%s>", "{name}", "--for={user}", "{reason}"];
    for place in ["member", "device"] {
        school.define("program", "words", json!({"argv": argv, "on": place, "acts": true}));
        let kwargs = json!({"params": run_params("t1", "words"), "reason": reason});
        let result = school.exec_as(&school.bob, "device_run", kwargs);
        println!("on the {place}: {result}");
        let output = format!("<t1><--for=bob><{reason}>\n");
        assert_fields(&result["result_output"]["t1"], json!({"result": "ok", "output": output}));
        let option = json!({"params": run_params("t1", "words"), "reason": "--all"});
        let result = school.exec_as(&school.bob, "device_run", option);
        println!("a reason that looks like an option: {result}");
        assert_mentions(&result["result_desc"], "sent nothing");
    }
}

#[test]
fn failing_program_reports_the_cause_without_leaking_its_credential() {
    let Some(school) = PermitFixture::open(1, 1, &[]) else { return };
    let node = school.node();
    let script = "read -r all; echo \"$all\"; echo \"$all\" >&2; echo \"$all\" >\"$0\"; exit 3";
    let copy = school.lab.write("input", "");
    let mut hay = Haystack::default();
    for (mut program, why) in [
        (json!({"argv": ["/bin/sh", "-c", script, copy], "credential": "bmc-a"}), "exit status 3"),
        (json!({"argv": ["/bin/sh", "-c", "exec sleep 60"], "timeout_s": 1}), "within 1 s"),
        (json!({"argv": ["/bin/true"]}), "exec.allow"),
    ] {
        program["acts"] = json!(true);
        school.define("program", "broken", program);
        let result = node.exec("device_run", run_params("t1", "broken"));
        println!("{result}");
        assert_fields(&result, json!({"result_code": 1}));
        assert_mentions(&result, why);
        hay.add("the record", school.record(&result["result_jobid"]).to_string().into_bytes());
    }
    assert_mentions(&read(copy.as_ref()), PASSWORD);
    hay.add_log(node);
    hay.add_folder(&node.data);
    hay.assert_absent(&[("the credential", PASSWORD.to_owned())]);
}

#[test]
fn cancel_stops_a_program_and_frees_its_device() {
    let Some(school) = PermitFixture::open(1, 1, &[]) else { return };
    let node = school.node();
    let id = school.start_job(&node.admin(), "device_run", run_params("t1", "wait"));
    school.wait_for_marks(1);
    let second = node.exec("device_run", run_params("t1", "mark"));
    assert_outcome(&second, "DECLINED");
    assert_mentions(&second["result_desc"], &id);

    // The `cwd` link disappears when the process exits, even before it is reaped.
    let folder = format!("/proc/{}/cwd", read(&school.lab.folder.join("gate.pid")).trim());
    assert!(Path::new(&folder).exists());
    node.call(&node.admin(), "job_cancel", json!([id])).expect("it runs");
    assert_outcome(&school.cluster.result(&id), "CANCELLED");
    eventually("the program ends", || (!Path::new(&folder).exists()).then_some(()));
    node.output("device_run", run_params("t1", "mark"));
}

#[test]
fn rekeying_program_pins_the_new_host_key_once() {
    let Some(school) = PermitFixture::open(1, 1, &[sshd::PROBE]) else { return };
    let node = school.node();
    let first = enable_ssh(&school);
    let argv = json!(["/bin/sh", school.lab.folder.join("wait"), "{name}"]);
    school.define("program", "reimage", json!({"argv": argv, "acts": true, "rekeys": true}));
    let id = school.start_job(&node.admin(), "device_run", run_params("t1", "reimage"));
    school.wait_for_marks(1);
    drop(first);
    let second = Sshd::start(&school.lab, host(2));
    let ssh_is = |cell: &str| {
        StatusRows::probe(node, "t1", &["ssh"]).assert_cells("t1", json!({"ssh": cell}))
    };
    ssh_is("refused");
    school.open_gate();
    assert_outcome(&school.cluster.result(&id), "OK");
    ssh_is("ok");

    drop(second);
    let _third = Sshd::start(&school.lab, host(2));
    node.output("device_run", run_params("t1", "mark"));
    ssh_is("refused");
}

#[test]
fn action_program_cannot_be_used_as_a_check() {
    let Some(school) = PermitFixture::open(1, 1, &[]) else { return };
    let node = school.node();
    school.define("program", "fan", json!({"argv": ["/usr/bin/printf", "1"]}));
    set_device(node, "t1", json!({"checks": ["fan"]}));
    let acting = json!({"argv": ["/bin/cat"], "acts": true});
    let rule = json!({"when": {"mark": "ok"}, "say": "look"});
    for (job, params, name) in [
        ("device_status", json!({"checks": ["mark"]}), "mark"),
        ("device_status", json!({"where": {"mark": "ok"}}), "mark"),
        ("device_set", json!({"devices": "t1", "checks": ["mark"]}), "mark"),
        ("device_set", json!({"devices": "t1", "want": {"mark": "ok"}}), "mark"),
        ("device_define", json!({"what": "advice", "name": "a", "as": rule}), "mark"),
        ("device_define", json!({"what": "program", "name": "fan", "as": acting}), "fan"),
        ("device_run", run_params("t1", "fan"), "fan"),
    ] {
        let answer = school.exec_as(&node.admin(), job, json!({"params": params}));
        assert_ne!(answer["result_code"], 0, "{job} {params}: {answer}");
        assert_mentions(&answer, name);
    }
    assert_eq!(node.get(&node.admin(), "/api/v1/status-mark").status, 404);
    StatusRows::probe(node, "all", &["all"]).assert_cells("t1", json!({"fan": "ok", "mark": null}));
    assert!(school.marked_devices().is_empty());
}
