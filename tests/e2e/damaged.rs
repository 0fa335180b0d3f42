//! Tests that a node with corrupt data stays up only to report the corruption.

use serde_json::{Value, json};
use tiebeam_tests::crash::damage::CASES;
use tiebeam_tests::node::allocate_address_and_dir;
use tiebeam_tests::program::command;
use tiebeam_tests::{Login, Options, TestNode, Wire, run};

/// Starts a node, writes some records, stops it, applies `damage`, and restarts it.
fn start_damaged(options: Options, damage: impl FnOnce(&TestNode)) -> TestNode {
    let mut node = TestNode::start(options);
    for number in 0..12 {
        node.output("config_set", json!({"path": "app/n", "value": number}));
    }
    assert_eq!(node.terminate(), 0);
    damage(&node);
    node.run_damaged();
    node
}

/// Returns the named damage case from the crash tests.
fn damage_case(what: &'static str) -> impl FnOnce(&TestNode) {
    move |node| {
        let case = CASES.iter().find(|case| case.what == what).expect("a case of damage");
        (case.damage)(&node.data).expect("a folder that can be damaged");
    }
}

/// Replaces the log with that of a new node, so that it is intact but outdated.
fn reset_log(node: &TestNode) {
    let new = TestNode::init(Options::default());
    let log = |node: &TestNode| node.data.join("log");
    std::fs::remove_dir_all(log(node)).expect("the log of a stopped node");
    run(command("cp", &["-a"]).arg(log(&new)).arg(log(node)), "").ok();
}

/// Asserts that both listeners report the node as live but not ready, with the cause. Returns the
/// report.
#[track_caller]
fn assert_damage_report(node: &TestNode, names: &str) -> Value {
    let unix = || Wire::unix(&node.socket()).expect("a connection");
    let mut reports = Vec::new();
    for mut wire in [node.connect(), unix()] {
        for (path, status) in [("/health/live", 200), ("/health/ready", 503)] {
            let reply = wire.request("GET", path, &Login::None, &[], b"").expect("an answer");
            assert_eq!(reply.status, status, "{path}: {}", reply.text());
            let about = reply.json();
            assert_eq!((&about["live"], &about["ready"]), (&json!(true), &json!(false)));
            reports.push(about);
        }
    }
    assert!(reports.iter().all(|about| *about == reports[0]), "{reports:?}");
    let found = reports[0]["damage"].as_str().expect("what was found");
    assert!(found.contains(names), "{found}");
    assert!(reports[0]["hint"].as_str().is_some_and(|hint| hint.contains("tiebeamd check")));
    reports.remove(0)
}

/// A function that corrupts a stopped node's data.
type DamageFn = Box<dyn FnOnce(&TestNode)>;

#[test]
fn damage_of_the_log_or_the_history_is_reported_on_both_listeners() {
    let ways: [(&str, &str, DamageFn); 3] = [
        ("log", "log/seg-", Box::new(damage_case("log: bit in a middle record"))),
        ("log", "the log is gone", Box::new(damage_case("log: newest segment deleted"))),
        ("log", "the history has records up to", Box::new(reset_log)),
    ];
    for (what, names, damage) in ways {
        let mut node = start_damaged(Options::default(), damage);
        let about = assert_damage_report(&node, names);
        if nix::unistd::Uid::effective().is_root() {
            assert_socket_access(&node, about);
        } else {
            tiebeam_tests::prerequisites::not_run("damage at the socket", "it takes root");
        }
        assert_eq!(node.terminate(), 0);
        let check = node.check();
        let named = check.out.lines().find(|line| line.contains("WRONG")).unwrap_or_default();
        assert!(check.code == 1 && named.starts_with(what), "{}", check.out);
    }
}

/// Asserts that root on the unix socket can read the damage report and the metrics, but nothing
/// else.
#[track_caller]
fn assert_socket_access(node: &TestNode, about: Value) {
    let mut wire = Wire::unix(&node.socket()).expect("a connection");
    assert_eq!(wire.call(&Login::None, "node_damage", json!([])), Ok(about));
    let metrics = wire.request("GET", "/metrics", &Login::None, &[], b"").expect("an answer");
    assert_eq!(metrics.status, 200);
    assert!(metrics.text().contains("\ntiebeam_damaged 1\n"), "{}", metrics.text());
    let body = br#"{"jsonrpc": "2.0", "id": 1, "method": "job_exec", "params": ["db_list"]}"#;
    let refused = wire.request("POST", "/", &Login::None, &[], body).expect("an answer");
    assert_eq!(refused.status, 503, "{}", refused.text());
}

#[test]
fn a_damaged_node_refuses_calls_and_stops_cleanly() {
    let (plain, unused) = allocate_address_and_dir();
    std::fs::remove_dir(unused).expect("the test's own folder");
    let options = Options::default().set("metrics.listen", &plain.to_string());
    let mut node = start_damaged(options, damage_case("log: bit in a middle record"));
    let mut metrics = Wire::plain(plain).expect("a connection");
    let metrics = metrics.request("GET", "/metrics", &Login::None, &[], b"").expect("an answer");
    assert!(metrics.text().contains("\ntiebeam_damaged 1\n"), "{}", metrics.text());

    let call = |method: &str| json!({"jsonrpc": "2.0", "id": 1, "method": method}).to_string();
    let admin = node.admin();
    let xml = "<methodCall><methodName>job_list</methodName></methodCall>".to_owned();
    for (method, path, body) in [
        ("POST", "/", call("job_exec")),
        ("POST", "/", call("job_list")),
        ("POST", "/", call("node_damage")),
        ("POST", "/RPC2", xml),
        ("POST", "/rest", r#"{"cmd": "job_exec", "params": {}}"#.to_owned()),
        ("GET", "/metrics", String::new()),
        ("GET", "/master", String::new()),
    ] {
        let reply = node.connect().request(method, path, &admin, &[], body.as_bytes());
        let reply = reply.expect("an answer");
        assert_eq!(reply.status, 503, "{method} {path} {body}: {}", reply.text());
        assert!(!reply.text().trim().is_empty(), "{path} says nothing");
    }
    let is_master = node.get(&Login::None, "/is_master");
    assert_eq!(is_master.text(), "false", "{}", is_master.status);
    let socket = node.connect().upgrade(&admin).expect("an answer");
    assert_ne!(socket.status, 101);
    // An unauthenticated client learns no more than it would from a healthy node.
    let nobody =
        node.connect().request("POST", "/", &Login::None, &[], call("job_list").as_bytes());
    assert_eq!(nobody.expect("an answer").status, 401);

    assert_eq!(node.terminate(), 0);
    let check = node.check();
    assert_eq!(check.code, 1, "{}", check.out);
    assert!(check.out.contains("WRONG"), "{}", check.out);
}
