//! Clients that write during a fault, and the ledger of their acknowledged calls.

use serde_json::json;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tiebeam_testkit::SplitMixRng;
use tiebeam_testkit::{eventually, seed};
use tiebeam_tests::Login;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::crash::ledger::Ledger;
use tiebeam_tests::crash::load::{Call, Writer};
use tiebeam_tests::crash::rpc::{Rpc, RpcTimeouts};
use tiebeam_tests::failover::downtime::DowntimeMeter;
use tiebeam_tests::failover::writer::{FailoverWriter, timeouts};
use tiebeam_tests::{Options, TestNode};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

/// Timeouts for the ledger's calls.
const LEDGER_TIMEOUTS: RpcTimeouts = RpcTimeouts {
    connect: Duration::from_secs(1),
    answer: Duration::from_secs(30),
    retry: Duration::from_secs(45),
};

/// Writers that follow the master.
pub struct Load {
    runtime: Runtime,
    rpc: Rpc,
    ledger: Ledger,
    stop: Arc<AtomicBool>,
    /// Tracks when a writer last got a response.
    pub pulse: Arc<DowntimeMeter>,
    writer_tasks: Vec<JoinHandle<Vec<Call>>>,
}

impl Load {
    /// Starts `clients` writers. No other client may create jobs until they are stopped.
    #[track_caller]
    pub fn start(cluster: &TestCluster, clients: u64) -> Load {
        let made = Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = made.expect("a runtime");
        let login = json!(["admin", cluster.nodes[0].password]);
        let token = cluster.call(&cluster.admin(), "user_login", login).expect("a token");
        let token = token["token"].as_str().expect("it is a text").to_owned();
        let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.address).collect();
        let rpc = |waits| {
            let login = Login::Bearer(token.clone());
            Rpc::for_cluster(&cluster.nodes[0].ca_file, &addresses, login, waits).expect("a client")
        };
        let patient = rpc(LEDGER_TIMEOUTS);
        let ledger = runtime.block_on(Ledger::open(&patient, PathBuf::new()));
        let ledger = ledger.unwrap_or_else(|error| panic!("{error}"));
        let stop = Arc::<AtomicBool>::default();
        let pulse = Arc::<DowntimeMeter>::default();
        let mut dice = SplitMixRng::new(seed(1));
        let mut writings = Vec::new();
        for number in 0..clients {
            let dice = SplitMixRng::new(dice.next_u64());
            let round = String::new();
            let writer = Writer { number, round, user: false, marks: None, dice };
            let stop = stop.clone();
            let pulse = pulse.clone();
            let roamer =
                FailoverWriter { writer, rpc: rpc(timeouts(number)), revision: 0, stop, pulse };
            writings.push(runtime.spawn(roamer.run()));
        }
        Load { runtime, rpc: patient, ledger, stop, pulse, writer_tasks: writings }
    }

    /// Stops the writers and checks the recovered cluster. Every acknowledged job must exist
    /// exactly once, and there must be no unexpected job.
    #[track_caller]
    pub fn stop_and_verify(mut self, what: &str) {
        self.stop.store(true, Ordering::Relaxed);
        let silence = self.pulse.longest();
        let mut calls = Vec::new();
        for writing in self.writer_tasks {
            calls.extend(self.runtime.block_on(writing).expect("a writer does not panic"));
        }
        let settled = self.runtime.block_on(self.ledger.verify_round(&self.rpc, calls));
        settled.unwrap_or_else(|error| panic!("{what}: {error}"));
        let tally = &self.ledger.tally;
        println!(
            "{what}: {} acknowledged, {} sent again, of these {} had run; {} jobs; longest time \
             without an answer {silence:?}",
            tally.acknowledged, tally.sent_again, tally.had_run, tally.jobs
        );
        assert!(self.ledger.findings.is_empty(), "{what}: {:?}", self.ledger.findings);
        assert!(tally.acknowledged > 0, "{what}: nobody was served");
    }
}

#[test]
fn ledger_ignores_earlier_jobs_when_the_newest_record_is_a_login() {
    let cluster = TestCluster { nodes: vec![TestNode::start(Options::default())] };
    let node = &cluster.nodes[0];
    node.output("config_set", json!({"path": "app/earlier", "value": 1}));
    let is_newest = |kind: &str| {
        let page = cluster.call(&cluster.admin(), "job_history", json!([{"limit": 1}])).ok()?;
        let record = &page["records"][0];
        (record["kind"] == kind && record["index"].is_u64()).then_some(())
    };
    eventually("the job's record", || is_newest("modify"));
    // A wrong password gets HTTP 401, which the helpers for calls do not accept as an answer.
    let login = json!({"jsonrpc": "2.0", "id": 1, "method": "user_login",
                       "params": ["admin", "a wrong password"]});
    let body = login.to_string();
    let reply = node.connect().request("POST", "/", &node.admin(), &[], body.as_bytes());
    assert_eq!(reply.expect("an answer").status, 401);
    eventually("the login's record", || is_newest("audit"));
    let load = Load::start(&cluster, 1);
    let read = json!(["config_get", {"params": {"path": "app/rounds"}, "volatile": true}]);
    eventually("a write", || {
        let result = cluster.call(&cluster.admin(), "job_exec", read.clone()).ok()?;
        (result["result_code"] == 0).then_some(())
    });
    load.stop_and_verify("a login before the load");
}
