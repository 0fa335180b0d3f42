//! A permit lets its holder see, count and act on only the devices it names, and only while valid.

use super::permit_fixture::{
    FORBIDDEN, HIDDEN, PermitFixture, assert_forbidden, assert_omits, assert_outcome, run_params,
};
use super::{StatusRows, assert_fields, assert_mentions, set_device};
use crate::e2e::command_line::Shell;
use crate::e2e::security::protocols::{FORMS, Outcome, RpcTestSession};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::time::Duration;
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::is_confirmed_master;
use tiebeam_tests::program::command;
use tiebeam_tests::{Login, client_program, run};

const MARK: &[&str] = &["device_run/mark"];

#[track_caller]
fn uses_left(school: &PermitFixture) -> Value {
    school.exec_as_bob("permit_list", json!({}))["result_output"][0]["uses"].take()
}

fn check_rpc_forms(school: &PermitFixture) {
    let mut lines = RpcTestSession::new(&school.bob, || Ok(school.node().connect()));
    for form in FORMS {
        let mut ask = |job: &str, params: Value| {
            let answer = match lines.call(form, "job_exec", &json!([job, {"params": params}])) {
                Outcome::Result(result) => result,
                Outcome::Error(code, message) => json!({"code": code, "message": message}),
                Outcome::Http(status) => panic!("{form:?} {job}: {status}"),
            };
            println!("bob by {form:?}: {job} {params}\n  {:.300}", answer.to_string());
            answer
        };
        let table = ask("device_status", json!({}))["result_output"].take();
        assert_eq!(StatusRows::from_list(&table["rows"]).devices(), ["t1", "t2"]);
        assert_fields(&table["counts"], json!({"partly": 2}));
        assert_outcome(&ask("device_run", run_params("t1", "mark")), "OK");
        assert_forbidden(&ask("device_run", run_params("vault1", "mark")));
        assert_forbidden(&ask("device_power", json!({"devices": "t1", "to": "off"})));
    }
}

fn check_rest_routes(school: &PermitFixture) {
    for (method, path, status, part) in [
        ("GET", "/status", 200, "t2"),
        ("GET", "/status?format=html", 200, "t2"),
        ("GET", "/group-list", 200, "teaching"),
        ("GET", "/status/vault2", 404, "vault2"),
        ("GET", "/status?g=treasure", 404, "treasure"),
        ("POST", "/jobs?tc_worker_id=t2&task_name=ipmi_off", 403, "permit"),
        ("POST", "/jobs?tc_worker_id=t2&task_name=mark", 201, "task_id"),
    ] {
        let path = format!("/api/v1{path}");
        let reply = school.node().connect().request(method, &path, &school.bob, &[], b"");
        let reply = reply.expect("an answer");
        println!("bob: {method} {path}\n  {} {:.200}", reply.status, reply.text());
        assert_eq!(reply.status, status, "{path}: {}", reply.text());
        assert_mentions(&reply.text(), part);
        assert_omits(&reply.text(), &HIDDEN);
        if status == 201 {
            assert_outcome(
                &school.cluster.result(reply.json()["task_id"].as_str().expect("an id")),
                "OK",
            );
        }
    }
    assert_eq!(school.node().get(&school.bob, "/api/v1/status/vault1").status, 404);
}

fn check_cli(school: &PermitFixture) {
    let password = school.lab.write("bob", "bob-has-a-password\n");
    for (line, code, part) in [
        ("devices", 0, "t2"),
        ("devices vault2", 2, "vault2"),
        ("exec device_run devices: all program: mark", 0, "t2"),
        ("exec device_reboot devices: t1", 3, "permit"),
        ("history --device t2", 0, "device_run"),
        ("what-happened device:t2", 0, "mark"),
    ] {
        let mut client = command(client_program(), &line.split(' ').collect::<Vec<_>>());
        Shell::new(school.node()).prepare(client.env_clear());
        let ended =
            run(client.env("TIEBEAM_USER", "bob").env("TIEBEAM_PASSWORD_FILE", &password), "");
        let text = ended.out + &ended.err;
        print!("bob$ tiebeam {line}\n{text}");
        assert_eq!(ended.code, code, "{line}: {text}");
        assert_mentions(&text, part);
        assert_omits(&text, &HIDDEN);
    }
}

#[test]
fn permit_limits_its_holder_to_one_group_on_every_interface() {
    let Some(school) = PermitFixture::open(1, 2, &[]) else { return };
    assert_forbidden(&school.exec_as_bob("device_status", json!({})));
    school.issue_permit(MARK, json!({"uses": 20}));
    // Fill the probe cache, which all callers share, with results for every device.
    assert_mentions(&school.node().output("device_status", json!({})), "vault1");
    check_rpc_forms(&school);
    check_rest_routes(&school);
    check_cli(&school);
    assert_eq!(school.marked_devices(), [["t1"; 8].as_slice(), &["t2"; 2]].concat());
    assert_eq!(uses_left(&school), 10);
    assert_eq!(school.resets(), [0; 3]);
}

/// Returns a user's view of past activity from events, `job_history` and `what_happened`.
fn history_views(school: &PermitFixture, login: &Login) -> [Value; 4] {
    let call = |method, params| school.node().call(login, method, params).expect("an answer");
    let what_happened =
        |params: Value| call("job_exec", json!(["what_happened", {"params": params}]));
    let id = call("subscribe", json!([{"jobs": "all", "since": "0.0"}]));
    let events = std::iter::repeat_with(|| call("events", json!([id, 0])));
    [
        events.take_while(|some| *some != json!([])).collect(),
        call("job_history", json!([{"device": "strongbox"}])),
        what_happened(json!({})),
        what_happened(json!({"about": "device:vault1"})),
    ]
}

#[test]
fn devices_outside_a_permit_appear_not_to_exist() {
    let Some(school) = PermitFixture::open(1, 1, &[]) else { return };
    let node = school.node();
    school.issue_permit(MARK, json!({}));
    node.output("permit_issue", json!({"to": "group:monitor", "may": MARK, "devices": "vault1"}));
    assert_omits(&school.exec_as_bob("permit_list", json!({})), &HIDDEN);

    let foreign = node.exec("device_run", run_params("vault1", "mark"))["result_jobid"].take();
    let foreign = foreign.as_str().expect("an id");
    let is_reported = |past: &Value| past.to_string().contains(foreign);
    eventually("the act is told", || {
        history_views(&school, &node.admin()).iter().all(is_reported).then_some(())
    });
    for past in history_views(&school, &school.bob) {
        assert_omits(&past, &[&format!("\"{foreign}\""), &format!("job {foreign})"), "mark"]);
    }

    assert_mentions(
        &school.exec_as(
            &node.admin(),
            "device_run",
            json!({"params": run_params("vault2", "mark")}),
        ),
        "vault1",
    );
    let answers = |devices: &str| {
        let check = json!({"job": "device_run", "params": run_params(devices, "mark")});
        [
            school.exec_as_bob("device_status", json!({"devices": devices, "checks": ["bmc"]})),
            school.exec_as_bob("device_list", json!({"devices": devices})),
            school.exec_as_bob("device_run", run_params(devices, "mark")),
            school.exec_as_bob("right_check", check),
        ]
        .map(|answer| answer.get("result_output").unwrap_or(&answer).clone())
    };
    let selectors = [
        "vault1",
        "vault2",
        "strongbox",
        "group:treasury",
        "group:treasure",
        "serial=S0001",
        "all,!vault1",
    ];
    let before = selectors.map(answers);
    node.output("device_remove", json!({"devices": "vault1"}));
    assert_eq!(before, selectors.map(answers));
    assert_eq!(school.marked_devices(), ["vault1"]);
}

#[test]
fn permit_allows_only_its_actions_and_counts_only_real_uses() {
    let Some(school) = PermitFixture::open(1, 2, &[]) else { return };
    let node = school.node();
    let permit = school.issue_permit(&["device_power/off", "device_reboot"], json!({"uses": 1}));
    let off = |devices: &str| json!({"devices": devices, "to": "off"});
    node.output("permit_issue", json!({"to": "bob", "may": MARK, "devices": "vault1"}));
    for (job, params) in [
        ("device_power", json!({"devices": "t1", "to": "cycle"})),
        ("device_power", off("vault1")),
        ("device_power", off("t1,t2")),
        ("device_run", run_params("t1", "mark")),
        ("device_run", run_params("vault1", "wait")),
        ("device_reboot", json!({"devices": "t1", "force": true})),
        ("device_reboot", json!({"devices": "t1", "ladder": ["program:wait"]})),
        ("device_release", json!({"devices": "t1"})),
        ("device_set", json!({"devices": "vault1", "groups": ["teaching"]})),
        ("permit_issue", json!({"to": "bob", "may": MARK, "devices": "t1"})),
    ] {
        let answer =
            school.exec_as(&school.bob, job, json!({"params": params, "reason": "a lesson"}));
        assert_eq!(answer["code"], FORBIDDEN, "{job} {params}: {answer}");
    }
    let dry = json!({"params": off("t1"), "dry_run": true});
    assert_outcome(&school.exec_as(&school.bob, "device_power", dry), "OK");
    node.output("device_hold", json!({"devices": "t2", "why": "an exam"}));
    assert_outcome(&school.exec_as_bob("device_power", off("t2")), "DECLINED");
    assert_eq!(uses_left(&school), 1);

    let right = format!("permit {permit}");
    assert_mentions(
        &school.exec_as_bob("right_check", json!({"job": "device_power", "params": off("t1")})),
        &right,
    );
    // The second request to the same device needs no second use.
    set_device(node, "t1", json!({"down_s": 1}));
    school.bmcs[1].state().ignores_resets = 1;
    let result = school.exec_as_bob("device_power", off("t1"));
    assert_fields(
        &school.record(&result["result_jobid"]),
        json!({"outcome": "ok", "right": right}),
    );
    assert_forbidden(&school.exec_as_bob("device_power", off("t1")));
    assert_eq!((school.resets(), school.marked_devices().len()), (vec![0, 2, 0], 0));
}

#[track_caller]
fn assert_no_permit(school: &PermitFixture) {
    assert_forbidden(&school.exec_as(&school.bob, "device_list", json!({"volatile": true})));
    assert_forbidden(&school.exec_as_bob("device_run", run_params("t1", "mark")));
    assert_fields(&school.exec_as_bob("permit_list", json!({})), json!({"result_output": []}));
}

#[test]
fn permit_outlasts_its_issuer_and_ends_on_expiry_revocation_or_holder_deletion() {
    let Some(school) = PermitFixture::open(1, 1, &[]) else { return };
    let node = school.node();
    let works =
        || assert_outcome(&school.exec_as_bob("device_run", run_params("t1", "mark")), "OK");
    school.issue_permit(MARK, json!({"ttl_s": 1}));
    // The permit must expire even though no log entry advances cluster time during the sleep.
    std::thread::sleep(Duration::from_millis(1500));
    assert_no_permit(&school);

    let alice = node.create_user("alice", 1102, "exaadm");
    let permit = json!({"to": "group:exausers", "may": MARK, "devices": "t1", "ttl_s": 3600});
    assert_outcome(&node.exec_as(&alice, "permit_issue", permit), "OK");
    node.output("user_modify", json!({"username": "alice", "group": "monitor"}));
    works();
    node.output("permit_revoke", json!({"by": "alice"}));
    assert_no_permit(&school);

    school.issue_permit(MARK, json!({}));
    works();
    node.output("user_delete", json!({"username": "bob"}));
    node.create_user("bob", 1101, "exausers");
    assert_no_permit(&school);
    assert_eq!(school.marked_devices(), ["t1"; 2]);
}

#[test]
fn revoking_a_permit_finishes_the_current_device_and_declines_the_rest() {
    let Some(school) = PermitFixture::open(1, 3, &[]) else { return };
    let permit = school.issue_permit(&["device_run"], json!({}));
    let id = school.start_job(
        &school.bob,
        "device_run",
        json!({"devices": "all", "program": "wait", "batch": 1}),
    );
    school.wait_for_marks(1);
    school.node().output("permit_revoke", json!({"permit": permit}));
    school.open_gate();
    let result = school.cluster.result(&id);
    println!("{result}");
    let results = ["t1", "t2", "t3"].map(|device| &result["result_output"][device]["result"]);
    assert_eq!(results, ["ok", "declined", "declined"], "{result}");
    assert_eq!(school.marked_devices(), ["t1"]);
}

#[test]
fn permit_uses_are_not_spent_twice_across_a_failover() {
    let Some(mut school) = PermitFixture::open(3, 9, &[]) else { return };
    school.issue_permit(MARK, json!({"uses": 3}));
    assert_outcome(&school.exec_as_bob("device_run", run_params("t1", "mark")), "OK");
    let old = school.master;
    let mut wires = ["t2", "t3", "t4", "t5"].map(|device| (device, school.node().connect()));
    school.node().signal(Signal::SIGSTOP);
    // The old master reads these calls when it resumes, while its stale State has two uses left.
    for (device, wire) in &mut wires {
        let params = json!(["device_run", {"params": run_params(device, "mark")}]);
        let call = json!({"jsonrpc": "2.0", "id": 1, "method": "job_exec", "params": params});
        wire.send("POST", "/", &school.bob, &[], call.to_string().as_bytes()).expect("it is sent");
    }
    let leads = |at: &usize| *at != old && is_confirmed_master(&school.cluster.nodes[*at]);
    school.master = eventually("another member leads", || (0..3).find(leads));
    std::thread::scope(|scope| {
        for devices in ["t6", "t7", "t[8-9]"] {
            scope.spawn(|| school.exec_as_bob("device_run", run_params(devices, "mark")));
        }
        school.wait_for_marks(2);
        school.cluster.nodes[old].signal(Signal::SIGCONT);
    });
    for (device, mut wire) in wires {
        let reply = wire.read_reply().map(|reply| (reply.status, reply.text()));
        println!("the old master on {device}: {reply:?}");
    }
    school.cluster.wait_for("all acts end", |all| all.output("lock_list", json!({})) == json!([]));
    println!("3 uses, acted on {:?}", school.marked_devices());
    assert_eq!(school.marked_devices().len(), 3);
    assert_eq!(school.cluster.output("permit_list", json!({})), json!([]));
}
