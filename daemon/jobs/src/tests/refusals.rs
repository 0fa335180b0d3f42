//! Further cases of `tests/system/limits/test_refusals.py`, which need no node.

use super::cluster::Cluster;
use serde_json::json;
use tiebeam_core::access::permits::Permit;
use tiebeam_proto::{Outcome, yaml};

const PERMITS_BYTES: usize = 8 << 20;

/// A cluster with `device`, and with `count` permits that each list it 14,000 times.
fn cluster_with_large_permits(device: &str, count: u64) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.exec("root", "device_set", json!({"devices": device})).assert_ok();
    let permit = Permit {
        to: "group:exausers".to_owned(),
        may: vec!["device_status".to_owned()],
        devices: vec![device.to_owned(); 14_000],
        ..Permit::default()
    };
    for id in 1..=count {
        cluster.state.permits.issued.insert(id, permit.clone());
    }
    cluster.state.permits.last = count;
    cluster
}

#[test]
fn all_permits_together_are_limited_in_bytes() {
    let device = "d".repeat(63);
    for (stored, listed, outcome) in
        [(5, 14_000, Outcome::Ok), (6, 14_000, Outcome::Declined), (6, 1, Outcome::Ok)]
    {
        let devices = vec![&device; listed];
        let params = json!({"to": "group:exausers", "may": ["device_status"], "devices": devices});
        let ended =
            cluster_with_large_permits(&device, stored).exec("root", "permit_issue", params);
        assert_eq!(ended.outcome, outcome, "{listed} names beside {stored} permits");
        let names_the_limit = ended.text.contains(&format!("{PERMITS_BYTES} bytes"));
        assert_eq!(names_the_limit, outcome == Outcome::Declined, "{}", ended.text);
    }
}

#[test]
fn a_comment_behind_a_value_in_json_is_named() {
    let next = "  \"url\": \"https://web.example/\"\n";
    for (value, following) in [("\"on\", // why", next), ("80, // why", next), ("80 // why", "")] {
        let error = yaml::read_json(&format!("{{\n  \"first\": {value}\n{following}}}\n"));
        let error = error.expect_err(value);
        assert_eq!(error.line, 2, "{value}");
        assert!(error.reason.contains("`//` begins no comment"), "{value}: {error}");
    }
}
