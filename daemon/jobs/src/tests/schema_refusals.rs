//! What the caller reads if a value fails its schema.

use super::cluster::Cluster;
use crate::find_job;
use serde_json::{Value, json};
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_proto::Outcome::Declined;

fn cluster_with(rule: &Value) -> Cluster {
    let mut cluster = Cluster::new();
    let params = json!({"path": "app/v", "schema": {"properties": {"x": rule}}});
    cluster.exec("root", "config_schema_set", params).assert_ok();
    cluster
}

/// A row has a rule, a value, and the end of the refusal. No refusal may have the word `canary`.
fn check(rows: &[Value]) {
    for row in rows {
        let params = json!({"path": "app/v/x", "value": row[1]});
        let ended = cluster_with(&row[0]).exec("root", "config_set", params);
        let text = ended.assert_outcome(Declined, "app/v/x: ").text;
        assert!(text.ends_with(row[2].as_str().unwrap()), "{row}: {text}");
        assert!(!text.contains("canary"), "{row}: {text}");
    }
}

#[test]
fn a_refusal_says_what_is_expected() {
    let closed = json!({"properties": {"port": {}}, "additionalProperties": false});
    check(&[
        json!([{"required": ["owner"]}, {"a": "canary"}, "`owner` is missing"]),
        json!([closed, {"prot": "canary"}, "it must not have `prot`"]),
        json!([closed, {"pw:canary": 1}, "it must not have `pw…`"]),
        json!([closed, {"canary": null}, "it must not have a key without a value"]),
        json!([{"enum": ["info", 3]}, "canary", "it must be one of \"info\", 3"]),
        json!([{"enum": Vec::from_iter(1..=22)}, "canary", "19, 20, and 2 more"]),
        json!([{"const": "on"}, "canary", "it must be \"on\""]),
        json!([{"type": "integer"}, "canary", "it must be of type integer"]),
        json!([{"type": "string"}, 8080, "or give --string to `config set`"]),
        json!([{"type": "string"}, ["canary"], "it must be of type string"]),
        json!([{"minimum": 1024}, 80, "it must be at least 1024"]),
        json!([{"exclusiveMaximum": 1}, 1, "it must be less than 1"]),
        json!([{"minLength": 1}, "", "it must not be empty"]),
        json!([{"maxLength": 3}, "canary", "it must have at most 3 characters"]),
        json!([{"pattern": "^db[0-9]"}, "canary", "it must match `^db[0-9]`"]),
        json!([{"uniqueItems": true}, ["canary", "canary"], "it must not have an item twice"]),
    ]);
}

#[test]
fn a_refusal_has_nothing_of_a_secret() {
    let listed = "it must be a value that the schema lists";
    let closed = json!({"secret": true, "properties": {"a": {}}, "additionalProperties": false});
    let parent = json!({"properties": {"pw": {"secret": true}}, "const": {"pw": "canary1"}});
    check(&[
        json!([{"secret": true, "enum": ["canary1", "canary2"]}, "canary", listed]),
        json!([{"writeOnly": true, "const": "canary1"}, "canary", listed]),
        json!([{"secret": true, "pattern": "^canary[0-9]"}, "canary", "the schema's pattern"]),
        json!([{"secret": true, "minLength": 12}, "canary", "at least 12 characters"]),
        json!([closed, {"canary": 1}, "only keys that the schema allows"]),
        json!([parent, {"pw": "canary"}, listed]),
    ]);
}

/// Each node stores this text by itself, so every version must have the same.
#[test]
fn the_verdict_of_apply_names_only_the_rule() {
    let mut cluster = cluster_with(&json!({"minimum": 1024}));
    let params = json!({"path": "app/v/x", "value": 8080});
    let mut entry = cluster.prepare("root", find_job("config_set").unwrap(), params).unwrap();
    entry.0.plan.writes = vec![PlannedStateWrite::Set { path: "app/v/x".into(), value: json!(80) }];
    let text = cluster.apply(entry).unwrap().text;
    assert_eq!(text, "app/v/x: does not pass its schema at /properties/x/minimum");
}
