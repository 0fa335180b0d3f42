//! Tests the REST routes that start and cancel jobs, using curl.

use super::permit_fixture::{PermitFixture, assert_outcome};
use super::routes::expect_status;
use super::{assert_fields, assert_mentions, set_device};
use serde_json::{Value, json};
use tiebeam_tests::{Reply, TestNode};

const CURL: &[&str] = &["curl", "-V"];
const BOB: [&str; 2] = ["-u", "bob:bob-has-a-password"];
const ALL: &[&str] = &["device_power", "device_reboot", "device_run"];

/// Returns the node that curl calls, which is a follower if there is one.
fn target_node(school: &PermitFixture) -> &TestNode {
    &school.cluster.nodes[(school.master + 1) % school.cluster.nodes.len()]
}

/// Sends a request such as `GET /api/v1/status` as bob and asserts the status.
#[track_caller]
fn send(school: &PermitFixture, status: u16, request: &str, more: &[&str]) -> Reply {
    let (method, path) = request.split_once(' ').expect("a method and a path");
    expect_status(target_node(school), status, path, &[&BOB, &["-X", method], more].concat())
}

/// Posts to `path`, waits for the job to finish, and returns its record.
#[track_caller]
fn post_and_wait(school: &PermitFixture, path: &str) -> Value {
    let own = format!("Origin: {}", target_node(school).url);
    let reply = send(school, 201, &format!("POST {path}"), &["-H", &own]);
    let id = reply.json()["task_id"].as_str().expect("an id").to_owned();
    assert_eq!(reply.header("location"), Some(format!("/api/v1/jobs/{id}").as_str()));
    school.cluster.result(&id);
    school.record(&json!(id))
}

#[test]
fn a_follower_starts_every_task_and_cancels_one() {
    let Some(school) = PermitFixture::open(2, 1, &[CURL]) else { return };
    school.issue_permit(ALL, json!({}));
    set_device(school.node(), "t1", json!({"also": ["tc-1"]}));
    let path = |task: &str| format!("/api/v1/jobs?tc_worker_id=tc-1&task_name={task}");
    for task in ["ping", "status", "ipmi_list", "ipmi_off", "ipmi_on"] {
        assert_fields(
            &post_and_wait(&school, &path(task)),
            json!({"outcome": "ok", "user": "bob"}),
        );
    }
    assert_eq!(school.bmcs[1].state().resets, ["ForceOff", "On"]);
    let once = path("mark&reason=ticket+4711&request_id=first");
    let record = post_and_wait(&school, &once);
    assert_mentions(&record, "ticket 4711");
    assert_eq!(post_and_wait(&school, &once)["job"], record["job"]);
    assert_eq!(school.marked_devices(), ["t1"]);

    let started = send(&school, 201, &format!("POST {}", path("wait")), &[]).json();
    assert_fields(&started, json!({"task_name": "wait", "tc_worker_id": "tc-1"}));
    let id = started["task_id"].as_str().expect("an id");
    school.wait_for_marks(2);
    // The device is locked, so these jobs are declined at once. Their records show which job each
    // route maps to.
    for (path, job, part) in [
        (path("ipmi_cycle"), "device_power", r#""to":"cycle""#),
        (path("ipmi_reset"), "device_power", r#""to":"reset""#),
        (path("reboot"), "device_reboot", id),
        ("/api/v1/reboot?h=t1".to_owned(), "device_reboot", id),
        ("/api/v2/reboot?h=t1".to_owned(), "device_reboot", id),
    ] {
        let record = post_and_wait(&school, &path);
        assert_fields(&record, json!({"name": job, "outcome": "declined"}));
        assert_mentions(&record, part);
    }
    let get = format!("GET /api/v1/jobs/{id}");
    let delete = format!("DELETE /api/v1/jobs/{id}");
    send(&school, 403, &delete, &["-H", "Origin: https://other.invalid"]);
    assert_fields(&send(&school, 200, &get, &[]).json(), json!({"status": "RUNNING"}));
    send(&school, 204, &delete, &[]);
    assert_outcome(&school.cluster.result(id), "CANCELLED");
    assert_fields(
        &send(&school, 200, &get, &[]).json(),
        json!({"status": "COMPLETE", "outcome": "cancelled"}),
    );
}

/// Routes that end with the parameter that names the device.
const POSTS: [&str; 4] = [
    "/api/v1/jobs?task_name=mark&tc_worker_id",
    "/api/v1/reboot?h",
    "/api/v2/reboot?h",
    "/api/v1/advice?rule=10-sick&h",
];

#[test]
fn invalid_post_gets_an_error_status_and_has_no_effect() {
    let Some(school) = PermitFixture::open(1, 1, &[CURL]) else { return };
    let node = school.node();
    school.define("advice", "10-sick", json!({"when": {"state": "partly"}, "do": "device_reboot"}));
    for route in POSTS {
        expect_status(node, 401, &format!("{route}=t1"), &["-X", "POST"]);
        send(&school, 403, &format!("POST {route}=t1"), &[]);
    }
    school.issue_permit(ALL, json!({}));
    for route in POSTS {
        let good = format!("POST {route}=t1");
        for header in
            ["Origin: https://other.invalid", "Origin: null", "Sec-Fetch-Site: cross-site"]
        {
            send(&school, 403, &good, &["-H", header, "-H", "Sec-Fetch-Mode: navigate"]);
        }
        let unknown = send(&school, 400, &format!("{good}&dry_run=true"), &[]);
        assert_fields(&unknown.json()["error"]["data"], json!({"field": "dry_run"}));
        send(&school, 400, &good, &["-d", "dry_run=true"]);
        // A missing or empty device name must not select all devices.
        let (nameless, _) = route.rsplit_once(['?', '&']).expect("a query");
        send(&school, 400, &format!("POST {nameless}"), &[]);
        send(&school, 400, &format!("POST {route}="), &[]);
        // The advice route first probes the device, so a hidden one gives 404. The other routes
        // give 403, because no permit covers an unknown device.
        let hidden = if route.contains("advice") { 404 } else { 403 };
        send(&school, hidden, &format!("POST {route}=vault1"), &[]);
        send(&school, hidden, &format!("POST {route}=vault2"), &[]);
        let get = send(&school, 405, &format!("GET {route}=t1"), &[]);
        assert_mentions(&get.header("allow").expect("the methods"), "POST");
    }
    send(&school, 404, "POST /api/v1/jobs?tc_worker_id=t1&task_name=nothing", &[]);
    let foreign = school.start_job(&node.admin(), "node_list", json!({}));
    send(&school, 404, &format!("DELETE /api/v1/jobs/{foreign}"), &[]);
    assert_eq!(node.output("lock_list", json!({})), json!([]));
    assert_eq!((school.resets(), school.marked_devices().len()), (vec![0, 0], 0));
}
