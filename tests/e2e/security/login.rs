//! Throttling of failed logins, initial passwords, and the expiry and revocation of tokens.

use super::canaries::search::audit_records;
use super::principals::{new_network, token};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};
use tiebeam_proto::time::Time;
use tiebeam_testkit::{PATIENCE, assert_time_limit};
use tiebeam_tests::raw_connection::RawEndpoint;
use tiebeam_tests::{Login, Options, TestNode};

/// Time limit for the response to a failed login. It is four times the server's maximum delay, to
/// allow for a busy machine.
const REFUSED_WITHIN: Duration = Duration::from_secs(8);
/// Delay of the fourth consecutive failure, minus a tolerance for clock differences.
const THROTTLE_DELAY_MIN: Duration = Duration::from_millis(1700);

fn endpoint(node: &TestNode) -> RawEndpoint {
    RawEndpoint::new(node.address, &node.ca_file, "http/1.1", None).expect("a door")
}

/// Makes a call with this login from `source`. Returns the HTTP status and the duration.
fn try_login(endpoint: &RawEndpoint, source: Ipv4Addr, login: &Login) -> (u16, Duration) {
    let mut wire = endpoint.with_source(source).open().expect("a connection");
    let body = json!({"jsonrpc": "2.0", "id": 1, "method": "user_state"}).to_string();
    let began = Instant::now();
    let reply = wire.request("POST", "/", login, &[], body.as_bytes()).expect("an answer");
    (reply.status, began.elapsed())
}

/// Like `try_login`, but from a fresh network. Retries on 503, which only means that the password
/// verification queue is full.
fn try_login_with_retry(endpoint: &RawEndpoint, login: &Login) -> (u16, Duration) {
    let began = Instant::now();
    loop {
        let (status, _) = try_login(endpoint, new_network(), login);
        if status != 503 || began.elapsed() > PATIENCE {
            return (status, began.elapsed());
        }
    }
}

fn can_log_in(node: &TestNode, login: &Login) -> bool {
    try_login(&endpoint(node), new_network(), login).0 == 200
}

/// Returns the kind and user of each audit record that `admin` can see.
pub(super) fn list_audit_records(node: &TestNode) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut cursor = Value::Null;
    loop {
        let filter = json!([{"limit": 200, "cursor": cursor}]);
        let page = node.call(&node.admin(), "job_history", filter).expect("a page");
        for record in page["records"].as_array().expect("records") {
            if let Some(kind) = record["audit"].as_str() {
                let user = record["user"].as_str().unwrap_or_default();
                found.push((kind.to_owned(), user.to_owned()));
            }
        }
        cursor = page["cursor"].clone();
        if cursor.is_null() {
            return found;
        }
    }
}

/// Asserts that the stopped node's history aggregates a user's failed logins from one address into
/// a few records, 10 s apart, whose counts add up to `failures`.
fn assert_failures_aggregated(node: &TestNode, user: &str, source: Ipv4Addr, failures: u64) {
    let source = source.to_string();
    let records: Vec<Value> = audit_records(&node.data)
        .into_iter()
        .filter(|record| record["audit"] == "login_failed" && record["user"] == user)
        .filter(|record| record["source"] == source.as_str())
        .collect();
    let counted: u64 = records.iter().filter_map(|record| record["count"].as_u64()).sum();
    assert_eq!(counted, failures, "{records:#?}");
    let times: BTreeSet<i64> = records
        .iter()
        .map(|record| serde_json::from_value::<Time>(record["time"].clone()).expect("a time").0)
        .collect();
    assert_eq!(times.len(), records.len(), "{records:#?}");
    // The first failure is recorded at once, and later ones are aggregated.
    let gaps = times.iter().zip(times.iter().skip(2)).map(|(one, next)| next - one);
    for gap in gaps {
        assert!(gap >= 9_900_000, "two records in 10 s: {records:#?}");
    }
}

#[test]
fn unknown_user_is_indistinguishable_from_wrong_password() {
    let node = TestNode::start(Options::default());
    let alice = node.create_user("alice", 3001, "exausers");
    node.output("user_create", json!({"username": "nopass", "userid": 3002, "group": "exausers"}));
    node.output("user_modify", json!({"username": "alice", "login_enabled": false}));
    let ask = |login: &Login| {
        let mut wire = endpoint(&node).with_source(new_network()).open().expect("a connection");
        let reply = wire.request("POST", "/", login, &[], b"{}").expect("an answer");
        let headers: Vec<_> =
            reply.headers.iter().filter(|(name, _)| name != "date").cloned().collect();
        (reply.status, headers, reply.body)
    };
    let wrong = ask(&Login::basic("admin", "not-the-password"));
    assert_eq!(wrong.0, 401);
    let others = [
        alice,
        Login::basic("nopass", ""),
        Login::basic("nobody_here", "whatever-it-is"),
        Login::basic("root", ""),
        Login::Bearer("tb1.1.e30.AAAA".to_owned()),
    ];
    for login in others {
        assert_eq!(ask(&login), wrong, "{login:?}");
    }
}

#[test]
fn the_first_password_is_set_once_with_the_secret() {
    let node = TestNode::start(Options::default());
    let params = json!({"username": "dora", "userid": 3001, "group": "exausers"});
    let made = node.output("user_create", params);
    let secret = made["one_time_secret"].as_str().expect("a secret").to_owned();
    let init = |secret: &str, password: &str| {
        let body = json!({"jsonrpc": "2.0", "id": 1, "method": "user_init",
                          "params": ["dora", secret, password]});
        let mut wire = endpoint(&node).with_source(new_network()).open().expect("a connection");
        let reply = wire.request("POST", "/", &Login::None, &[], body.to_string().as_bytes());
        let reply = reply.expect("an answer");
        match reply.status {
            200 => reply.json()["result"].clone(),
            status => json!(status),
        }
    };
    let login = Login::basic("dora", "a-password-of-dora");
    assert!(!can_log_in(&node, &login));
    assert!(!can_log_in(&node, &Login::basic("dora", &secret)), "the secret is no password");
    assert_eq!(init("not-the-secret", "a-password-of-dora"), json!(401));
    assert_eq!(init(&secret, "a-password-of-dora"), json!(true));
    assert!(can_log_in(&node, &login));
    assert_eq!(init(&secret, "another-one-of-dora"), json!(401), "it is used up");
    assert!(can_log_in(&node, &login));
    // Setting a password invalidates an unused one-time secret.
    let params = json!({"username": "emil", "userid": 3002, "group": "exausers"});
    let made = node.output("user_create", params);
    let secret = made["one_time_secret"].as_str().expect("a secret").to_owned();
    let params = json!({"username": "emil", "password": "a-password-of-emil"});
    node.output("user_passwd", params);
    let params = json!(["emil", secret, "taken-over-by-a-thief"]);
    let body = json!({"jsonrpc": "2.0", "id": 1, "method": "user_init", "params": params});
    let reply = node.connect().request("POST", "/", &Login::None, &[], body.to_string().as_bytes());
    assert_eq!(reply.expect("an answer").status, 401);
    assert!(can_log_in(&node, &Login::basic("emil", "a-password-of-emil")));
}

#[test]
fn token_is_invalidated_by_expiry_logout_or_a_change_of_its_user() {
    let node = TestNode::start(Options::default());
    for (ttl, code) in [(json!(0), -32602), (json!(86_401), -32602), (json!(-1), -32602)] {
        let error = node.call(&Login::None, "user_login", json!(["admin", node.password, ttl]));
        assert_eq!(error.expect_err("no token")["code"], code, "{ttl}");
    }
    for ttl in [1, 86_400] {
        let made = node.call(&Login::None, "user_login", json!(["admin", node.password, ttl]));
        assert!(made.expect("a token")["token"].is_string());
    }
    node.create_user("frida", 3001, "exausers");
    let fresh = || Login::Bearer(token(&node, "frida", 600));

    let mut short = Login::Bearer(token(&node, "frida", 30));
    assert!(can_log_in(&node, &short));
    std::thread::sleep(Duration::from_millis(30_500));
    assert!(!can_log_in(&node, &short), "its time is over");

    let one = fresh();
    let other = fresh();
    let Login::Bearer(text) = &one else { panic!("a token") };
    let admin = node.call(&node.admin(), "user_logout", json!([text])).expect_err("not theirs");
    assert_eq!(admin["code"], -32003, "nobody ends another's token");
    assert_eq!(node.call(&other, "user_logout", json!([text])), Ok(json!(true)));
    assert!(!can_log_in(&node, &one) && can_log_in(&node, &other), "only that one ended");

    short = fresh();
    let changes: [(&str, Value); 4] = [
        ("user_modify", json!({"username": "frida", "additional_groups": ["monitor"]})),
        ("user_modify", json!({"username": "frida", "group": "exadbadm"})),
        ("user_passwd", json!({"username": "frida", "password": "frida-has-a-password"})),
        ("user_modify", json!({"username": "frida", "login_enabled": false})),
    ];
    for (job, params) in changes {
        assert!(can_log_in(&node, &short), "before {job} {params}");
        node.output(job, params.clone());
        assert!(!can_log_in(&node, &short), "after {job} {params}");
        if params["login_enabled"] != json!(false) {
            short = fresh();
        }
    }
    // An old token stays invalid after the user is re-enabled or re-created.
    node.output("user_modify", json!({"username": "frida", "login_enabled": true}));
    assert!(!can_log_in(&node, &short));
    let last = fresh();
    node.output("user_delete", json!({"username": "frida"}));
    assert!(!can_log_in(&node, &last));
    node.create_user("frida", 3001, "exausers");
    assert!(!can_log_in(&node, &last), "a new user of an old name");
}

#[test]
fn revoking_a_permit_ends_its_subscriptions_with_forbidden() {
    let node = TestNode::start(Options::default());
    node.create_user("gina", 3001, "exausers");
    node.output("permit_issue", json!({"to": "gina", "may": ["config_get"], "paths": ["app/web"]}));
    let login = Login::Bearer(token(&node, "gina", 600));
    let filter = json!([{"path": "app/web"}]);
    let polled = node.call(&login, "subscribe", filter.clone()).expect("a subscription");
    let mut wire = node.connect();
    assert_eq!(wire.upgrade(&login).expect("an answer").status, 101);
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "subscribe", "params": filter});
    wire.send_frame(&call.to_string()).expect("it is sent");
    assert!(wire.read_text_frame().expect("an answer").contains("\"result\""));
    node.output("permit_revoke", json!({"permit": 1}));
    let end: Value = serde_json::from_str(&wire.read_text_frame().expect("an end")).expect("JSON");
    assert_eq!(end["params"]["error"]["code"], -32003, "{end}");
    let error = node.call(&login, "events", json!([polled, 0])).expect_err("no right");
    assert_eq!(error["code"], -32003);
}

mod timed {
    use super::*;

    #[test]
    fn revoking_a_login_ends_its_websocket_and_long_poll() {
        let node = TestNode::start(Options::default());
        node.create_user("gina", 3001, "exausers");
        let login = Login::Bearer(token(&node, "gina", 600));
        let mut wire = node.connect();
        assert_eq!(wire.upgrade(&login).expect("an answer").status, 101);
        let subscription = node.call(&login, "subscribe", json!([{}])).expect("a subscription");
        std::thread::scope(|scope| {
            let poll = scope.spawn(|| {
                // The poll outlasts the connection's read timeout, so it cannot pass by expiring.
                let call = json!({"jsonrpc": "2.0", "id": 1, "method": "events",
                                  "params": [subscription, 300]});
                // If the poll arrives after the user is disabled, it gets 401, which is acceptable
                // too.
                node.connect().request("POST", "/", &login, &[], call.to_string().as_bytes())
            });
            std::thread::sleep(Duration::from_millis(300));
            let began = Instant::now();
            node.output("user_modify", json!({"username": "gina", "login_enabled": false}));
            assert!(wire.wait_for_close(), "the WebSocket is closed");
            let answer = poll.join().expect("no panic").expect("an answer");
            println!("the long poll: {answer:?} after {:?}", began.elapsed());
            assert!([200, 401].contains(&answer.status), "{}", answer.status);
            assert_time_limit("ending the poll", began.elapsed(), Duration::from_secs(30));
        });
        // Logging out closes the token's WebSockets, even if the node is otherwise idle.
        node.output("user_modify", json!({"username": "gina", "login_enabled": true}));
        let text = token(&node, "gina", 600);
        let login = Login::Bearer(text.clone());
        let mut wire = node.connect();
        assert_eq!(wire.upgrade(&login).expect("an answer").status, 101);
        assert_eq!(node.call(&login, "user_logout", json!([text])), Ok(json!(true)));
        assert!(wire.wait_for_close(), "the WebSocket is closed");
    }

    #[test]
    fn wrong_passwords_are_slowed_per_user_and_source_and_lock_nobody_out() {
        let mut node = TestNode::start(Options::default());
        let endpoint = endpoint(&node);
        let wrong = Login::basic("admin", "a-guess-that-is-wrong");
        let guesser = new_network();
        let slow: Vec<Duration> = (0..4)
            .map(|_| {
                let (status, took) = try_login(&endpoint, guesser, &wrong);
                assert_eq!(status, 401);
                assert_time_limit("refusing a login", took, REFUSED_WITHIN);
                took
            })
            .collect();
        assert!(slow[3] >= THROTTLE_DELAY_MIN, "each failure in a row is slower: {slow:?}");
        let mut failures = slow.len() as u64;
        std::thread::scope(|scope| {
            let burst: Vec<_> = (0..64)
                .map(|number| {
                    let endpoint = &endpoint;
                    let guess = format!("guess-number-{number}");
                    scope
                        .spawn(move || try_login(endpoint, guesser, &Login::basic("admin", &guess)))
                })
                .collect();
            std::thread::sleep(Duration::from_millis(100));
            // The correct password from another network keeps working during the burst.
            for _ in 0..3 {
                let (status, took) = try_login_with_retry(&endpoint, &node.admin());
                assert_eq!(status, 200);
                assert_time_limit("a login during the burst", took, REFUSED_WITHIN);
            }
            for one in burst {
                let (status, _) = one.join().expect("an answer");
                assert!([401, 503].contains(&status), "{status}");
                // A request rejected with 503 was never verified, so it does not count as a
                // failure.
                failures += u64::from(status == 401);
            }
        });
        // After the burst, the correct password also works from the attacker's network.
        assert_eq!(try_login(&endpoint, guesser, &node.admin()).0, 200);
        assert_eq!(node.terminate(), 0);
        assert_failures_aggregated(&node, "admin", guesser, failures);
    }
}
