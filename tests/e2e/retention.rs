//! Retention: old revisions stay readable through full-tree records, and the history stays within
//! its size limit.

use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_testkit::eventually;
use tiebeam_tests::{Options, TestNode, gauge};

/// Sets values in batches until `revision` is reached. Returns each revision's path and value.
fn write_until(node: &TestNode, revision: u64) -> BTreeMap<u64, (String, u64)> {
    let mut wire = node.connect();
    let mut written = BTreeMap::new();
    let mut value = 0;
    while written.last_key_value().is_none_or(|(newest, _)| *newest < revision) {
        let calls: Vec<Value> = (0..100)
            .map(|nth| {
                let params = json!({"path": format!("app/p{}", nth % 7), "value": value + nth});
                json!({"jsonrpc": "2.0", "id": nth, "method": "job_exec",
                       "params": ["config_set", {"params": params}]})
            })
            .collect();
        let body = json!(calls).to_string();
        let reply = wire.request("POST", "/", &node.admin(), &[], body.as_bytes());
        for reply in reply.expect("an answer").json().as_array().expect("a batch") {
            let made = reply["result"]["result_revision"].as_u64();
            let nth = reply["id"].as_u64().expect("an id");
            written.insert(made.expect("a revision"), (format!("app/p{}", nth % 7), value + nth));
        }
        value += 100;
    }
    written
}

/// Returns 60 KB of pseudo-random text that compresses poorly.
pub fn incompressible_text(mut seed: u64) -> String {
    let letters = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+-";
    let letter = |_| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        char::from(letters[(seed >> 58) as usize])
    };
    (0..60_000).map(letter).collect()
}

#[test]
fn metrics_report_the_effective_history_size_limit() {
    let node = TestNode::start(Options::default());
    node.output("job_retention", json!({"keep_bytes": 100 << 20}));
    assert_eq!(gauge(&node, "tiebeam_history_bytes_max"), 100 << 20);
    let info = node.output("node_info", json!({"nid": 11}));
    assert_eq!(info["history"]["bytes_max"], json!(100 << 20));
}

mod long {
    use super::*;

    #[test]
    fn oversized_history_warns_and_drops_its_oldest_records() {
        let mut node = TestNode::start(Options::default().set("history.bytes_max", "64MiB"));
        let first = node.exec("config_set", json!({"path": "app/first", "value": 1}));
        let first = first["result_jobid"].as_str().expect("an id").to_owned();
        let mut warned = false;
        let mut wire = node.connect();
        // The history reaches its limit after about 1,500 jobs and is truncated some seconds later.
        for seed in 1..10_000 {
            let params = json!({"path": "app/noise", "value": incompressible_text(seed)});
            let set =
                wire.call(&node.admin(), "job_exec", json!(["config_set", {"params": params}]));
            assert_eq!(set.expect("a result")["result_code"], 0);
            if seed % 25 == 0 {
                let health = &node.output("cluster_info", json!({}))["health"];
                warned |= health.to_string().contains("history.bytes_max");
                if gauge(&node, "tiebeam_history_floor") > 1 {
                    println!("cut after {seed} jobs");
                    break;
                }
            }
        }
        assert!(warned, "there was a warning before");
        eventually("the files are gone", || {
            // Run a job, because the files are deleted at a snapshot, which only a new entry
            // triggers.
            node.output("node_list", json!({}));
            (gauge(&node, "tiebeam_history_bytes") < 64 << 20).then_some(())
        });
        let floor = gauge(&node, "tiebeam_history_floor");
        assert!(floor > 1, "it was cut");
        let gone = |node: &TestNode| {
            let unknown = node.call(&node.admin(), "job_result", json!([first]));
            assert_eq!(unknown.expect_err("it is gone")["data"]["name"], "unknown_job_id");
            let old = node.exec("config_get", json!({"path": "app/first", "revision": 2}));
            assert!(
                old["result_desc"].as_str().expect("why").contains("unknown_revision"),
                "{old}"
            );
            let verified = node.output("history_verify", json!({}));
            assert_eq!((&verified["ok"], &verified["from"]), (&json!(true), &json!(floor)));
            assert_eq!(node.output("config_get", json!({"path": "app/first"})), 1);
        };
        gone(&node);
        node.kill9();
        node.run();
        gone(&node);
        assert_eq!(node.terminate(), 0);
        assert!(node.check().ok().contains("everything is sound"));
    }

    #[test]
    fn old_revisions_are_readable_across_full_tree_records() {
        let mut node = TestNode::start(Options::default());
        node.output("config_merge", json!({"path": "app", "value": {"first": {"of": "all"}}}));
        let written = write_until(&node, 2_250);
        let check = |node: &TestNode| {
            for revision in [3, 999, 1_000, 1_001, 2_000, 2_249] {
                let (path, value) = &written[&revision];
                let params = json!({"path": path, "revision": revision});
                assert_eq!(node.output("config_get", params), *value, "revision {revision}");
                let params = json!({"path": "app/first", "revision": revision});
                assert_eq!(node.output("config_get", params), json!({"of": "all"}));
            }
            let (path, value) = &written[&1_000];
            let diff = node.output("config_diff", json!({"from": 999, "to": 1_000}));
            assert!(diff.to_string().contains(path.as_str()), "{diff}");
            assert!(diff.to_string().contains(&value.to_string()), "{diff}");
            assert_eq!(diff.as_array().map(Vec::len).unwrap_or(1), 1, "{diff}");
        };
        check(&node);
        let trees = |node: &TestNode| {
            let page = node.call(&node.admin(), "job_history", json!([{"limit": 1000}]));
            let page = page.expect("a page");
            let records = page["records"].as_array().expect("records").clone();
            records.into_iter().filter(|record| record["kind"] == "tree").collect::<Vec<_>>()
        };
        assert_eq!(trees(&node)[0]["note"], "the configuration at revision 2000");
        node.kill9();
        node.run();
        check(&node);
        assert_eq!(node.exec("history_verify", json!({}))["result_code"], 0);
        assert_eq!(node.terminate(), 0);
        assert!(node.check().ok().contains("the chain is unbroken"));
    }
}
