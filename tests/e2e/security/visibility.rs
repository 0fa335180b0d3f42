//! Job visibility. Users see only their own jobs, through every method and in events. Auditors can
//! read all jobs but change nothing. A hidden job gets the same response as a nonexistent one.

use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_tests::{Login, Options, Reply, TestNode};

const BY_ID: [&str; 6] =
    ["job_info", "job_result", "job_file", "job_finished", "job_wait", "job_cancel"];

struct VisibilityFixture {
    node: TestNode,
    alice: Login,
    bob: Login,
    auditor: Login,
    /// A finished job of alice.
    alice_job: String,
    /// A running job of `admin`.
    running: String,
}

impl VisibilityFixture {
    fn new() -> VisibilityFixture {
        let options = Options::default()
            .set("exec.enabled", "true")
            .set("exec.allow", "/bin/sleep")
            .set("exec.users", &tiebeam_tests::os_user::command_user());
        let node = TestNode::start(options);
        let alice = node.create_user("alice", 3001, "exausers");
        let bob = node.create_user("bob", 3002, "exadbadm");
        let auditor = node.create_user("carol", 3003, "auditor");
        let hers = start(&node, &alice, "node_list", json!({}));
        let params = json!({"argv": ["/bin/sleep", "120"]});
        let running = start(&node, &node.admin(), "command_run", params);
        VisibilityFixture { node, alice, bob, auditor, alice_job: hers, running }
    }

    /// Cancels the running job, so that the node can shut down.
    fn cancel_running_job(&self) {
        let status = self.node.call(&self.node.admin(), "job_cancel", json!([self.running]));
        assert_eq!(status, Ok(json!("stopping")));
    }
}

fn start(node: &TestNode, login: &Login, job: &str, params: Value) -> String {
    let id = node.call(login, "job_start", json!([job, {"params": params}]));
    id.unwrap_or_else(|error| panic!("{job}: {error}")).as_str().expect("an id").to_owned()
}

fn params(method: &str, id: &str) -> Value {
    if method == "job_wait" { json!([id, 0]) } else { json!([id]) }
}

/// Returns status, headers and body with the job id masked, so that responses can be compared.
fn masked_response(node: &TestNode, login: &Login, path: &str, method: &str, id: &str) -> String {
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params(method, id)});
    let reply = node.connect().request("POST", path, login, &[], call.to_string().as_bytes());
    let Reply { status, mut headers, body } = reply.expect("an answer");
    headers.retain(|(name, _)| name != "date" && name != "content-length");
    let text = String::from_utf8(body).expect("text").replace(id, "ID");
    format!("{status} {headers:?} {text}")
}

#[test]
fn hidden_job_is_indistinguishable_from_a_nonexistent_one() {
    let stage = VisibilityFixture::new();
    let volatile = json!(["node_list", {"params": {}, "volatile": true}]);
    let volatile = stage.node.call(&stage.alice, "job_start", volatile).expect("an id");
    let volatile = volatile.as_str().expect("a text");
    // Well-formed ids of jobs that do not exist.
    let never = "11.987654";
    let never_volatile = "11.v987654";
    for method in BY_ID {
        for path in ["/", "/rest"] {
            let of = |id: &str| masked_response(&stage.node, &stage.bob, path, method, id);
            assert_eq!(of(&stage.alice_job), of(never), "{method} {path}");
            assert_eq!(of(&stage.running), of(never), "{method} {path}");
            assert_eq!(of(volatile), of(never_volatile), "{method} {path}");
            // An existing job number with another node's prefix is unknown too.
            assert_eq!(of("12.1"), of(never), "{method} {path}");
        }
        let error = stage.node.call(&stage.bob, method, params(method, &stage.alice_job));
        assert_eq!(error.expect_err("it is hidden")["code"], -32004, "{method}");
    }
    let own = stage.node.call(&stage.alice, "job_info", json!([stage.alice_job])).expect("her job");
    assert_eq!(own["user"], "alice");
    stage.cancel_running_job();
}

#[test]
fn an_auditor_reads_everything_and_changes_nothing() {
    let stage = VisibilityFixture::new();
    let node = &stage.node;
    let auditor = &stage.auditor;
    for id in [&stage.alice_job, &stage.running] {
        for method in ["job_info", "job_result", "job_file", "job_finished", "job_wait"] {
            assert!(node.call(auditor, method, params(method, id)).is_ok(), "{method} {id}");
        }
        let error = node.call(auditor, "job_cancel", json!([id])).expect_err("not theirs");
        assert_eq!(error["code"], -32003, "{error}");
    }
    for job in tiebeam_jobs::JOBS {
        let declared = &job.declaration;
        // A checkpoint changes no record, and an auditor needs one for a bundle.
        let allowed = ["config_log", "history_checkpoint", "user_list"];
        if declared.everyone || allowed.contains(&declared.name) {
            continue;
        }
        let mut params = declared.example_values()[0].clone();
        if let Some(own) = declared.self_param {
            params[own] = json!("alice");
        }
        for method in ["job_start", "job_exec"] {
            let call = json!([declared.name, {"params": params}]);
            let error = node.call(auditor, method, call).expect_err("no job");
            assert_eq!(error["code"], -32003, "{} {error}", declared.name);
        }
    }
    // An auditor's reads are themselves audited.
    let read = ("auditor_read".to_owned(), "carol".to_owned());
    let until = std::time::Instant::now() + std::time::Duration::from_secs(40);
    while !super::login::list_audit_records(node).contains(&read) {
        assert!(std::time::Instant::now() < until, "no record of the auditor's reads");
        std::thread::sleep(std::time::Duration::from_millis(500));
    }
    stage.cancel_running_job();
}

/// Returns the users of all records that `job_history` shows to `login`, across all pages.
fn history_users(node: &TestNode, login: &Login, filter: &Value) -> BTreeSet<String> {
    let mut users = BTreeSet::new();
    let mut cursor = Value::Null;
    loop {
        let mut filter = filter.clone();
        filter["cursor"] = cursor;
        filter["limit"] = json!(2);
        let page = node.call(login, "job_history", json!([filter])).expect("a page");
        for record in page["records"].as_array().expect("records") {
            users.insert(record["user"].as_str().unwrap_or("(audit)").to_owned());
        }
        cursor = page["cursor"].clone();
        if cursor.is_null() {
            return users;
        }
    }
}

#[test]
fn history_shows_users_only_their_own_jobs() {
    let stage = VisibilityFixture::new();
    let node = &stage.node;
    let job = start(node, &stage.bob, "node_state", json!({}));
    let only = |name: &str| BTreeSet::from([name.to_owned()]);
    assert_eq!(history_users(node, &stage.alice, &json!({})), only("alice"));
    assert_eq!(history_users(node, &stage.bob, &json!({})), only("bob"));
    // Filters narrow what one sees and never widen it.
    let filters = [
        json!({"user": "admin"}),
        json!({"user": "alice"}),
        json!({"job": stage.alice_job}),
        json!({"job": stage.running}),
        json!({"name": "command_run"}),
        json!({"name": "user_create"}),
        json!({"revision": 2}),
        json!({"stage": "executed"}),
    ];
    for filter in filters {
        assert_eq!(history_users(node, &stage.bob, &filter), BTreeSet::new(), "{filter}");
    }
    for login in [node.admin(), stage.auditor.clone()] {
        let all = history_users(node, &login, &json!({}));
        for user in ["admin", "alice", "bob"] {
            assert!(all.contains(user), "{all:?}");
        }
        assert_eq!(history_users(node, &login, &json!({"job": job})), only("bob"));
    }
    stage.cancel_running_job();
}

/// Returns the job ids in all events that `login` receives by polling with this filter.
fn polled_job_ids(node: &TestNode, login: &Login, jobs: &Value) -> BTreeSet<String> {
    let filter = json!([{"jobs": jobs, "since": "0.0"}]);
    let id = node.call(login, "subscribe", filter).expect("a subscription");
    let mut job_ids = BTreeSet::new();
    loop {
        let some = node.call(login, "events", json!([id, 0])).expect("events");
        let some = some.as_array().expect("a list").clone();
        if some.is_empty() {
            return job_ids;
        }
        job_ids.extend(some.iter().filter_map(|event| event["job"].as_str().map(str::to_owned)));
    }
}

/// Returns the job ids in the events pushed over `/ws`, up to the first event of job `last`.
fn pushed_job_ids(node: &TestNode, login: &Login, jobs: &Value, last: &str) -> BTreeSet<String> {
    let mut wire = node.connect();
    assert_eq!(wire.upgrade(login).expect("an answer").status, 101);
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "subscribe",
                      "params": [{"jobs": jobs, "since": "0.0"}]});
    wire.send_frame(&call.to_string()).expect("an open WebSocket");
    let mut job_ids = BTreeSet::new();
    while !job_ids.contains(last) {
        let frame: Value = serde_json::from_str(&wire.read_text_frame().expect("a frame"))
            .expect("JSON in a frame");
        if let Some(job) = frame["params"]["result"]["job"].as_str() {
            job_ids.insert(job.to_owned());
        }
    }
    job_ids
}

#[test]
fn events_show_users_only_their_own_jobs() {
    let stage = VisibilityFixture::new();
    let node = &stage.node;
    let bobs = start(node, &stage.bob, "node_state", json!({}));
    let only = BTreeSet::from([bobs.clone()]);
    for jobs in [json!("all"), json!("mine")] {
        assert_eq!(polled_job_ids(node, &stage.bob, &jobs), only, "{jobs}");
        assert_eq!(pushed_job_ids(node, &stage.bob, &jobs, &bobs), only, "{jobs}");
    }
    let named = json!([stage.alice_job, stage.running, bobs]);
    assert_eq!(polled_job_ids(node, &stage.bob, &named), only);
    for login in [node.admin(), stage.auditor.clone()] {
        let all = polled_job_ids(node, &login, &json!("all"));
        for job in [&stage.alice_job, &stage.running, &bobs] {
            assert!(all.contains(job), "{job} in {all:?}");
        }
    }
    // Only its owner can use a subscription.
    let id = node.call(&node.admin(), "subscribe", json!([{"jobs": "all"}])).expect("an id");
    for method in ["events", "unsubscribe"] {
        let never = node.call(&stage.bob, method, json!(["s987654"])).expect_err("none");
        assert_eq!(node.call(&stage.bob, method, json!([id])), Err(never), "{method}");
    }
    stage.cancel_running_job();
}

#[test]
fn revoking_rights_hides_previously_visible_jobs() {
    let stage = VisibilityFixture::new();
    let node = &stage.node;
    let id = node.call(&stage.auditor, "subscribe", json!([{"jobs": "all", "since": "0.0"}]));
    let id = id.expect("a subscription");
    node.output("user_modify", json!({"username": "carol", "group": "exausers"}));
    let some = node.call(&stage.auditor, "events", json!([id, 0])).expect("a list");
    let has_job_event =
        some.as_array().expect("a list").iter().any(|event| event.get("job").is_some());
    assert!(!has_job_event, "rights are looked at when an event is delivered: {some}");
    let error =
        node.call(&stage.auditor, "job_info", json!([stage.alice_job])).expect_err("hidden");
    assert_eq!(error["code"], -32004);
    stage.cancel_running_job();
}
