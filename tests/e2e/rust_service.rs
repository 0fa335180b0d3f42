//! Tests of what a long-lived program needs from the Rust client: many waits, a cursor for its
//! events, a token that is replaced, and values that it follows.

use serde_json::{Value, json};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use tiebeam::{
    Client, Error, ErrorCode, EventFilter, FollowOptions, JobsFilter, LockOptions, StartOptions,
};
use tiebeam_testkit::{PATIENCE, eventually};
use tiebeam_tests::{Options, TestNode, gauge};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

const WAITS: u64 = 500;
const WATCHED: &str = "app/watched";

fn write_new_token(node: &TestNode, name: &str) {
    let created = node.output("token_create", json!({"name": name}));
    std::fs::write(node.folder.join("token"), created["token"].as_str().unwrap()).unwrap();
}

/// A client whose token has the name `first`.
fn connect(node: &TestNode) -> Client {
    write_new_token(node, "first");
    let builder = Client::builder().url(&node.url).ca_file(&node.ca_file).retry_for(PATIENCE);
    builder.token_file(node.folder.join("token")).build().unwrap()
}

#[track_caller]
fn finish<T>(runtime: &Runtime, work: impl Future<Output = T>) -> T {
    runtime.block_on(async { tokio::time::timeout(PATIENCE, work).await }).expect("an end")
}

/// Returns once the node has all of them, so that none is in a queue of the client.
fn open_waits(runtime: &Runtime, node: &TestNode, client: &Client) -> Vec<JoinHandle<Value>> {
    let waits = Vec::from_iter((0..WAITS).map(|_| {
        let client = client.clone();
        runtime.spawn(async move { client.config_watch(WATCHED, &Value::Null).await.unwrap() })
    }));
    eventually("all waits are on the node", || gauge(node, "tiebeam_watchers") >= WAITS);
    waits
}

#[test]
fn hundreds_of_waits_hold_up_no_other_call() {
    let node = TestNode::start(Options::default());
    let runtime = Runtime::new().unwrap();
    let client = connect(&node);
    finish(&runtime, client.job_list()).unwrap();
    let waits = open_waits(&runtime, &node, &client);
    finish(&runtime, client.config_set(WATCHED, "red", &StartOptions::default())).unwrap();
    for wait in waits {
        assert_eq!(finish(&runtime, wait).unwrap(), "red");
    }
}

#[test]
#[ignore = "a measurement, which is run by hand"]
fn the_time_of_a_call_beside_idle_waits() {
    let node = TestNode::start(Options::default());
    let runtime = Runtime::new().unwrap();
    let client = connect(&node);
    node.output("config_set", json!({"path": "app/read", "value": 1}));
    // The calls are spread over more than one poll of the waits.
    let median_ms = || {
        let mut times = Vec::from_iter((0..300).map(|_| {
            std::thread::sleep(Duration::from_millis(100));
            let begun = Instant::now();
            finish(&runtime, client.config_get::<u32>("app/read")).unwrap();
            begun.elapsed()
        }));
        times.sort();
        times[times.len() / 2].as_secs_f64() * 1000.0
    };
    let alone = median_ms();
    let _waits = open_waits(&runtime, &node, &client);
    let beside = median_ms();
    println!("{alone:.2} ms alone, {beside:.2} ms beside {WAITS} waits: {:.2}", beside / alone);
}

#[test]
fn a_cursor_gives_the_events_of_a_job_that_has_ended_before_the_first_poll() {
    let node = TestNode::start(Options::default());
    let runtime = Runtime::new().unwrap();
    let client = connect(&node);
    let stages = finish(&runtime, async {
        let since = Some(client.event_cursor().await.unwrap());
        let job = client.config_set("app/a", 1, &StartOptions::default()).await.unwrap();
        let jobs = JobsFilter::Ids(vec![job.result_jobid]);
        let mut events = client.events(EventFilter { jobs, kinds: vec!["stage".into()], since });
        let mut stages = Vec::new();
        while !stages.contains(&json!("finished")) {
            stages.push(events.next().await.unwrap().value["stage"].clone());
        }
        stages
    });
    assert_eq!(stages[0], "submitted", "{stages:?}");
}

#[test]
fn a_replaced_token_is_read_again() {
    let node = TestNode::start(Options::default());
    let runtime = Runtime::new().unwrap();
    let client = connect(&node);
    let revoke = |name: &str| node.output("token_revoke", json!({"name": name}));
    for (old, new) in [("first", "second"), ("second", "third")] {
        finish(&runtime, client.state()).unwrap();
        write_new_token(&node, new);
        revoke(old);
    }
    finish(&runtime, client.state()).unwrap();
    revoke("third");
    let is_refused = || matches!(finish(&runtime, client.state()), Err(Error::Login { .. }));
    assert!(is_refused(), "the file has the revoked token");
    std::fs::remove_file(node.folder.join("token")).unwrap();
    assert!(is_refused(), "there is no file");
}

#[derive(Debug, PartialEq, serde::Deserialize)]
struct Settings {
    workers: u32,
    debug: Option<bool>,
    password: String,
}

#[test]
fn follow_values_merges_reveals_waits_and_starts_from_its_cache() {
    const PATHS: [&str; 2] = ["app/base", "app/prod"];
    static WARNINGS: Mutex<String> = Mutex::new(String::new());
    let mut node = TestNode::start(Options::default());
    let runtime = Runtime::new().unwrap();
    let client = connect(&node);
    let set = |node: &TestNode, path: &str, value: Value| {
        node.output("config_set", json!({"path": path, "value": value}));
    };
    let expected =
        |workers: u32, password: &str| Settings { workers, debug: None, password: password.into() };
    let wait_for_warning = |words: &str| {
        eventually("the warning", || WARNINGS.lock().unwrap().contains(words));
    };
    let cache = node.folder.join("values");
    let warn = |text: &str| WARNINGS.lock().unwrap().push_str(text);
    let options = FollowOptions { reveal: true, cache: Some(cache.clone()), warn };
    let mut stream = client.follow_values::<Settings>(&PATHS, &options);

    set(&node, "app/base", json!({"workers": 8, "debug": true}));
    let missing = finish(&runtime, stream.next()).unwrap_err();
    assert!(missing.to_string().contains("app/prod"), "{missing}");
    let mark = json!({"path": "app/prod/password", "schema": {"secret": true}});
    node.output("config_schema_set", mark);
    set(&node, "app/prod", json!({"debug": null, "password": "first"}));
    assert_eq!(finish(&runtime, stream.next()).unwrap(), expected(8, "first"));
    set(&node, "app/base/workers", json!(9));
    assert_eq!(finish(&runtime, stream.next()).unwrap(), expected(9, "first"));

    let waiting = runtime.spawn(async move { stream.next().await.unwrap() });
    set(&node, "app/base/workers", json!("many"));
    wait_for_warning("the last values stay");
    node.output("config_delete", json!({"path": "app/prod"}));
    wait_for_warning("nothing at app/prod");
    set(&node, "app/prod", json!({"workers": 2, "debug": null, "password": "second"}));
    assert_eq!(finish(&runtime, waiting).unwrap(), expected(2, "second"));

    set(&node, "app/prod/password", json!("third"));
    node.kill9();
    let mut stream = client.follow_values::<Settings>(&PATHS, &options);
    assert_eq!(finish(&runtime, stream.next()).unwrap(), expected(2, "second"));
    wait_for_warning("is used: revision");
    node.run();
    assert_eq!(finish(&runtime, stream.next()).unwrap(), expected(2, "third"));

    node.output("token_revoke", json!({"name": "first"}));
    let refusal = finish(&runtime, stream.next()).unwrap_err();
    assert_eq!(refusal.code(), Some(ErrorCode::LoginRequired), "{refusal}");
    assert!(!cache.exists());
}

#[test]
fn a_guard_renews_its_lock_until_it_is_dropped_or_broken() {
    let node = TestNode::start(Options::default());
    let (runtime, client) = (Runtime::new().unwrap(), connect(&node));
    let builder = Client::builder().url(&node.url).ca_file(&node.ca_file).retry_for(PATIENCE);
    let blocking = builder.token_file(node.folder.join("token")).build().unwrap();
    let blocking = tiebeam::blocking::Client::new(blocking).unwrap();
    let short = LockOptions { ttl: Duration::from_secs(10), wait: Some(PATIENCE), holders: 1 };
    let kept = blocking.lock("kept", &short).unwrap();
    let dropped = finish(&runtime, client.lock("dropped", &short)).unwrap().fence();

    let next = finish(&runtime, client.lock("dropped", &short)).unwrap();
    assert!(next.fence() > dropped && dropped > kept.fence() && !kept.is_lost());
    let at_once = LockOptions { wait: Some(Duration::ZERO), ..short };
    let refused = finish(&runtime, client.lock("kept", &at_once)).unwrap_err();
    assert_eq!(refused.code(), Some(ErrorCode::Conflict));
    kept.release().unwrap();
    finish(&runtime, client.lock("kept", &at_once)).unwrap();

    let options = StartOptions { reason: Some("it hangs".into()), ..StartOptions::default() };
    finish(&runtime, client.run("lock_break", json!({"name": "dropped"}), &options)).unwrap();
    finish(&runtime, next.lost());
    assert!(next.is_lost());
}
