//! A cluster of real processes, each on its own loopback address, created with `tiebeamd init` and
//! `tiebeamd join`.
//!
//! Calls follow the current master, as clients must. The logic is explicit here so that a test can
//! see which node responded.

use crate::crash::block_on;
use crate::final_record::wait_for_final_record;
use crate::node::{Options, TestNode};
use crate::wire::{Login, Wire};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Timeout for every wait. It is far above the time needed on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout for a node to answer whether it is the master.
const IS_MASTER_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Nodes of one cluster, the first one made by `init`.
pub struct TestCluster {
    /// The nodes; ids are 11, 12, ….
    pub nodes: Vec<TestNode>,
}

impl TestCluster {
    /// Starts a cluster of `count` nodes, of which up to three are voters.
    ///
    /// # Panics
    /// If the cluster does not start.
    #[track_caller]
    pub fn start(count: usize, options: &Options) -> TestCluster {
        let mut cluster = TestCluster { nodes: vec![TestNode::start(options.clone())] };
        while cluster.nodes.len() < count {
            cluster.add_node(options);
        }
        cluster
    }

    /// Adds a node and waits until it is ready. The first three nodes also become voters.
    ///
    /// # Panics
    /// If the node cannot be added.
    #[track_caller]
    pub fn add_node(&mut self, options: &Options) {
        let id = 11 + u32::try_from(self.nodes.len()).expect("a handful of nodes");
        self.add_node_with_id(id, options);
    }

    /// Like `add_node`, with an explicit id, to avoid reusing the id of a removed node.
    ///
    /// # Panics
    /// If the node cannot be added.
    #[track_caller]
    pub fn add_node_with_id(&mut self, id: u32, options: &Options) {
        let master = self.master();
        let mut node = TestNode::join(&self.nodes[master], id, options.clone());
        node.run();
        self.nodes.push(node);
        let voters = self.nodes.len().min(3);
        self.wait_for("a voter more", |cluster| cluster.voters().len() >= voters);
    }

    /// Returns the voters' node ids, as the master reports them.
    pub fn voters(&self) -> Vec<u64> {
        let info = self.output("cluster_info", json!({}));
        let members = info["members"].as_object().cloned().unwrap_or_default();
        let votes = |member: &Value| member == "voter";
        members.iter().filter(|(_, m)| votes(m)).filter_map(|(id, _)| id.parse().ok()).collect()
    }

    /// Waits until the condition holds.
    ///
    /// # Panics
    /// On timeout.
    #[track_caller]
    pub fn wait_for(&self, what: &str, mut holds: impl FnMut(&TestCluster) -> bool) {
        let until = Instant::now() + WAIT_TIMEOUT;
        while !holds(self) {
            assert!(Instant::now() < until, "{what}: not within {WAIT_TIMEOUT:?}");
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits for a master that a quorum has confirmed, and returns its index in
    /// [`TestCluster::nodes`].
    ///
    /// # Panics
    /// If there is no master within the timeout.
    #[track_caller]
    pub fn master(&self) -> usize {
        let until = Instant::now() + WAIT_TIMEOUT;
        loop {
            if let Some(found) = self.nodes.iter().position(is_confirmed_master) {
                return found;
            }
            assert!(Instant::now() < until, "no master within {WAIT_TIMEOUT:?}");
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Calls the current master and retries until there is a response. The call must be idempotent.
    ///
    /// # Errors
    /// The error object of the answer.
    ///
    /// # Panics
    /// There is no answer.
    #[track_caller]
    pub fn call(&self, login: &Login, method: &str, params: Value) -> Result<Value, Value> {
        let until = Instant::now() + WAIT_TIMEOUT;
        loop {
            for node in self.nodes.iter().filter(|node| node.is_running()) {
                if let Some(answer) = try_call(node, login, method, &params) {
                    return answer;
                }
            }
            assert!(Instant::now() < until, "{method}: no answer within {WAIT_TIMEOUT:?}");
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// The login of `admin`.
    pub fn admin(&self) -> Login {
        self.nodes[0].admin()
    }

    /// Runs a job to completion as `admin` and returns its result object. The job runs once, even
    /// if the master changes.
    ///
    /// # Panics
    /// There is no result object.
    #[track_caller]
    pub fn exec(&self, job: &str, params: Value) -> Value {
        let key = format!("{}-{:p}-{:?}", job, &params, Instant::now());
        let key = format!("{:x}", hash_string(&key));
        let kwargs = json!({"params": params, "request_id": key});
        let answer = self.call(&self.admin(), "job_exec", json!([job, kwargs]));
        let result = answer.unwrap_or_else(|error| panic!("{job} makes no job: {error}"));
        if result["result_code"] != 5 {
            return result;
        }
        self.result(result["result_jobid"].as_str().expect("an id"))
    }

    /// The result of a job, once it has one.
    ///
    /// # Panics
    /// If the job has no result within the timeout.
    #[track_caller]
    pub fn result(&self, id: &str) -> Value {
        let until = Instant::now() + WAIT_TIMEOUT;
        loop {
            let _ = self.call(&self.admin(), "job_wait", json!([id, 2]));
            let result = self.call(&self.admin(), "job_result", json!([id]));
            let result = result.unwrap_or_else(|error| panic!("{id}: {error}"));
            if result["result_code"] != 5 {
                return result;
            }
            assert!(Instant::now() < until, "{id} has no end within {WAIT_TIMEOUT:?}");
        }
    }

    /// Waits until the history has the job, and returns its `job_info`.
    ///
    /// # Panics
    /// The record does not become final.
    #[track_caller]
    pub fn final_record(&self, id: &Value) -> Value {
        let call = async |method: &str, params| self.call(&self.admin(), method, params);
        block_on(wait_for_final_record(id, call)).expect("a final record")
    }

    /// Runs a job that must succeed. Returns its output, or null if it has none.
    ///
    /// # Panics
    /// If the job does not succeed.
    #[track_caller]
    pub fn output(&self, job: &str, params: Value) -> Value {
        let result = self.exec(job, params);
        assert_eq!(result["result_code"], 0, "{job}: {result}");
        result["result_output"].clone()
    }
}

/// Hashes a string, to give each call a short, distinct request id.
fn hash_string(text: &str) -> u64 {
    use std::hash::{DefaultHasher, Hash, Hasher};
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    hasher.finish()
}

/// Whether the node reports that it is the master, confirmed by a quorum. False for a suspended
/// node.
pub fn is_confirmed_master(node: &TestNode) -> bool {
    if !node.is_running() {
        return false;
    }
    let wire = Wire::tls_within(node.address, &node.ca_file, None, IS_MASTER_TIMEOUT);
    let Ok(mut wire) = wire else { return false };
    let reply = wire.request("GET", "/is_master", &Login::None, &[], b"");
    reply.is_ok_and(|reply| reply.status == 200)
}

/// The answer of a node that is the master; `None` for a redirect, 503 or no connection.
fn try_call(
    node: &TestNode,
    login: &Login,
    method: &str,
    params: &Value,
) -> Option<Result<Value, Value>> {
    let mut wire = Wire::tls(node.address, &node.ca_file, None).ok()?;
    let body = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).to_string();
    let reply = wire.request("POST", "/rpc", login, &[], body.as_bytes()).ok()?;
    if reply.status != 200 {
        return None;
    }
    let answer = reply.json();
    match answer.get("error") {
        Some(error) => Some(Err(error.clone())),
        None => Some(Ok(answer["result"].clone())),
    }
}
