//! Benchmark workloads. Each client runs a closed loop on its own connection.

use crate::client::{Connector, metric};
use crate::window::{self, Measurement};
use std::time::Duration;

/// The call that each client repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// `job_start config_set`: durable and applied.
    Start,
    /// `job_exec config_set`: committed.
    Exec,
    /// `job_exec node_list`, with its record.
    Read,
    /// `job_exec node_list`, volatile.
    Volatile,
}

impl Load {
    /// Parses a workload's name. Panics if it is unknown.
    pub fn parse(name: &str) -> Load {
        match name {
            "start" => Load::Start,
            "exec" => Load::Exec,
            "read" => Load::Read,
            "volatile" => Load::Volatile,
            other => panic!("there is no load {other}: start, exec, read, volatile"),
        }
    }

    /// The workload's name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Load::Start => "start",
            Load::Exec => "exec",
            Load::Read => "read",
            Load::Volatile => "volatile",
        }
    }

    fn body(self, client: usize, number: usize) -> String {
        let call = |method: &str, job: &str, kwargs: String| {
            format!(
                "{{\"jsonrpc\":\"2.0\",\"id\":1,\"method\":\"{method}\",\
                 \"params\":[\"{job}\",{kwargs}]}}"
            )
        };
        let set = || {
            let value = format!("{number:0128}");
            format!("{{\"params\":{{\"path\":\"app/bench/c{client}\",\"value\":\"{value}\"}}}}")
        };
        match self {
            Load::Start => call("job_start", "config_set", set()),
            Load::Exec => call("job_exec", "config_set", set()),
            Load::Read => call("job_exec", "node_list", "{}".to_owned()),
            Load::Volatile => call("job_exec", "node_list", "{\"volatile\":true}".to_owned()),
        }
    }
}

/// Drives `clients` clients. The measurement's counter is the number of syncs of the raft log.
pub async fn run(
    connector: &Connector,
    load: Load,
    clients: usize,
    warm_up: Duration,
    length: Duration,
) -> Measurement {
    let connections = connector.connect_all(clients).await;
    let mut monitor = connector.connect().await;
    let syncs = async || metric(&monitor.metrics().await, "tiebeam_log_syncs_total");
    let body = move |client, number| load.body(client, number);
    window::measure(connections, body, warm_up, length, syncs).await
}
