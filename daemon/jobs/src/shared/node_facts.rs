//! What a node reports of itself. Another version may lack a key, or have more.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use tiebeam_proto::time::Time;

/// A node that does not answer has no facts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeFacts {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// In RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub booted: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wall_us: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problems: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub machine: Option<Machine>,
    /// The changed paths of each template.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drifted_files: Option<BTreeMap<String, Vec<String>>>,
    /// The last rollout of each template whose files were gone when the daemon started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub templates_missing_at_start: Option<BTreeMap<String, String>>,
    /// The time of the last `tiebeamd backup` on this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<Time>,
    /// The error of the last dial to each node that this one has not reached for some seconds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dial_errors: BTreeMap<u32, String>,

    /// The facts that are only shown.
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Machine {
    pub uuid: Option<String>,
    pub addresses: Vec<String>,
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

pub fn late_problem(node: u32) -> String {
    format!(
        "node {node} applies changes late, so callers get their answer first: check its link, disk \
         and load, or raise jobs.commit_wait_ms"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn absent_keys_stay_absent_and_unknown_ones_pass() {
        let machine = json!({"uuid": "", "addresses": ["10.0.0.1"], "later": 1});
        for facts in [
            json!({}),
            json!({"problems": [], "load": [0.5], "machine": machine}),
            json!({"dial_errors": {"12": "refused"}}),
        ] {
            assert_eq!(json!(NodeFacts::deserialize(&facts).unwrap()), facts);
        }
    }
}
