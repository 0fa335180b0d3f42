//! Tests of long polling for events that do not come from a job's log entry.

use serde_json::{Value, json};
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::{Options, TestNode};

#[test]
fn progress_events_reach_only_authorized_subscribers() {
    let node = TestNode::start(Options::default());
    let admin = node.admin();
    let dave = node.create_user("dave", 1005, "exausers");
    let follow = |jobs: &str| json!([{"jobs": jobs, "kinds": ["progress"]}]);
    let id = node.call(&admin, "subscribe", follow("mine")).expect("an id");
    let his = node.call(&dave, "subscribe", follow("all")).expect("an id");
    // This node allows no programs, but the job still reports its progress.
    let done = node.exec("command_run", json!({"argv": ["/bin/true"]}));
    let events = node.call(&admin, "events", json!([id, 60])).expect("events");
    let first = &events[0];
    assert_eq!((&first["kind"], &first["percent"]), (&json!("progress"), &json!(0)), "{events}");
    assert_eq!(first["job"], done["result_jobid"], "{events}");
    assert!(first["text"].is_string() && first.get("cursor").is_none(), "{events}");
    assert_eq!(node.call(&admin, "events", json!([id, 0])), Ok(json!([])), "it is told once");
    assert_eq!(node.call(&dave, "events", json!([his, 0])), Ok(json!([])), "it is not his job");
}

#[test]
fn a_master_change_emits_an_event() {
    let cluster = TestCluster::start(3, &Options::default());
    let was = cluster.master();
    let admin = cluster.admin();
    cluster.output("master_change", json!({}));
    let found = eventually("the new master tells of itself", || {
        let led = cluster.master();
        let node = (led != was).then(|| &cluster.nodes[led])?;
        let follow = json!([{"kinds": ["master"], "since": "0.0"}]);
        let id = node.call(&admin, "subscribe", follow).ok()?;
        let events = node.call(&admin, "events", json!([id, 1])).ok()?;
        let of_led = |event: &&Value| event["node"] == 11 + led;
        events.as_array()?.iter().find(of_led).cloned()
    });
    assert_eq!(found["kind"], "master", "{found}");
    assert!(
        found["cursor"].is_string() && found["term"].as_u64().is_some_and(|t| t > 1),
        "{found}"
    );
}
