//! The node that is measured.

use crate::client::Connector;
use crate::setup::node_options;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;
use tiebeam_tests::TestNode;

/// A running node; stopped when dropped.
pub struct BenchNode {
    pub node: TestNode,
}

impl BenchNode {
    /// The node's user and system CPU time so far.
    pub fn cpu_time(&self) -> Duration {
        let text = std::fs::read_to_string(format!("/proc/{}/stat", self.node.pid()))
            .expect("the node runs");
        let fields = text.rsplit(") ").next().unwrap_or_default().split(' ').skip(11).take(2);
        Duration::from_millis(
            10 * fields.filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>(),
        )
    }

    /// Initializes and starts a node.
    pub fn start(listen: &str, data: Option<PathBuf>, program: Option<PathBuf>) -> BenchNode {
        let address = listen.parse().expect("an address with port");
        let mut node = TestNode::without_data(node_options(program, address));
        if let Some(data) = data {
            node.set_data(data);
        }
        node.init_data();
        node.run();
        BenchNode { node }
    }

    /// Resident memory in KiB.
    pub fn rss_kib(&self) -> u64 {
        let path = format!("/proc/{}/status", self.node.pid());
        let text = std::fs::read_to_string(path).expect("the node runs");
        let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("a line");
        line.trim().trim_end_matches(" kB").trim().parse().expect("a number")
    }

    /// The number of records that the history has not written yet.
    pub async fn lag(&self, connector: &Connector) -> u64 {
        let mut connection = connector.connect().await;
        let kwargs = json!({"params": {"nid": 11}, "volatile": true});
        let answer = connection.call("job_exec", json!(["node_info", kwargs])).await;
        let output = &answer["result_output"];
        let history = if output["history"].is_object() {
            &output["history"]
        } else {
            &output["facts"]["history"]
        };
        history["lag_records"].as_u64().unwrap_or(0)
    }
}
