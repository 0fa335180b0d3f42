//! Network, disk and clock faults on three real nodes, each in its own network namespace, with TLS
//! between them. Clients write during the faults, and every acknowledged write must exist exactly
//! once. Tests that the machine does not permit are reported and skipped.

mod clocks;
mod damage;
mod disks;
mod forward;
mod hangs;
mod links;
mod load;
mod pauses;

use serde_json::{Value, json};
use std::time::Duration;
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::{TestCluster, is_confirmed_master};
use tiebeam_tests::failover::consistency;
use tiebeam_tests::net::TestNetwork;
use tiebeam_tests::{Login, Options, Reply, TestNode, Wire};

/// Group name of these tests in the list of skipped tests.
const GROUP: &str = "faults";
/// Response timeout for a node that may be partitioned.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The election timeout of nodes with [`Options::fast_elections`].
const ELECTION: Duration = Duration::from_secs(1);

/// Three voters on a network of their own.
struct NamespacedCluster {
    cluster: TestCluster,
    /// Declared after `cluster`, so that the network is dropped after the nodes.
    net: TestNetwork,
}

impl NamespacedCluster {
    /// Starts three voters. Returns `None` if network namespaces are unavailable.
    #[track_caller]
    fn start(options: &Options) -> Option<NamespacedCluster> {
        NamespacedCluster::start_with(options, |_| ())
    }

    /// Like `start`, but calls `prepare` on each node before its first run.
    #[track_caller]
    fn start_with(
        options: &Options,
        mut prepare: impl FnMut(&TestNode),
    ) -> Option<NamespacedCluster> {
        let net = TestNetwork::new(GROUP, 4)?;
        let mut first = TestNode::init(options.clone().at(net.address(0)));
        prepare(&first);
        net.in_namespace(0, || first.run());
        let mut site = NamespacedCluster { cluster: TestCluster { nodes: vec![first] }, net };
        for place in 1..3 {
            let mut node = site.join(place, 11 + place as u32, options);
            prepare(&node);
            site.net.in_namespace(place, || node.run());
            site.cluster.nodes.push(node);
            let voters = place + 1;
            site.cluster.wait_for("a voter more", |cluster| cluster.voters().len() == voters);
        }
        Some(site)
    }

    /// Joins a node in the network namespace at index `place`, without starting it.
    #[track_caller]
    fn join(&self, place: usize, id: u32, options: &Options) -> TestNode {
        let options = options.clone().at(self.net.address(place));
        let master = &self.cluster.nodes[self.cluster.master()];
        self.net.in_namespace(place, || TestNode::join(master, id, options))
    }

    /// Starts a stopped node in its network namespace.
    #[track_caller]
    fn run(&mut self, place: usize) {
        self.net.in_namespace(place, || self.cluster.nodes[place].run());
    }

    fn node(&self, place: usize) -> &TestNode {
        &self.cluster.nodes[place]
    }

    /// Returns the indexes of all other nodes.
    fn others(&self, place: usize) -> Vec<usize> {
        (0..self.cluster.nodes.len()).filter(|other| *other != place).collect()
    }

    /// Returns the index of a node that is not the master.
    #[track_caller]
    fn follower(&self) -> usize {
        self.others(self.cluster.master())[0]
    }

    /// Waits until one of these nodes is the master, and returns its index.
    #[track_caller]
    fn master_among(&self, places: &[usize]) -> usize {
        eventually("a master among those that can elect one", || {
            places.iter().copied().find(|place| is_confirmed_master(self.node(*place)))
        })
    }

    /// Waits until all nodes are ready.
    #[track_caller]
    fn wait_ready(&mut self) {
        self.cluster.nodes.iter_mut().for_each(TestNode::wait_ready);
    }

    /// Stops all nodes and asserts that their data is identical.
    #[track_caller]
    fn stop_and_compare(&mut self) {
        let compared = consistency::stop_and_compare(&mut self.cluster);
        let compared = compared.expect("they come to the same index");
        assert_eq!(compared.findings, Vec::<String>::new());
        println!("equal on all nodes: {}", compared.digest.replace('\n', " "));
    }
}

/// Sends a JSON-RPC call to this node only. Returns `None` if there is no response.
fn call_node(node: &TestNode, method: &str, params: &Value) -> Option<Reply> {
    let mut wire = Wire::tls_within(node.address, &node.ca_file, None, RESPONSE_TIMEOUT).ok()?;
    let body = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).to_string();
    wire.request("POST", "/", &node.admin(), &[], body.as_bytes()).ok()
}

/// Returns the node's readiness report. Uses the unix socket, which works during a partition.
fn health(node: &TestNode) -> Option<Value> {
    let mut wire = Wire::unix(&node.socket()).ok()?;
    let reply = wire.request("GET", "/health/ready", &Login::None, &[], b"").ok()?;
    Some(reply.json())
}

/// Whether one of the node's reported problems contains `words`.
fn reports_problem(node: &TestNode, words: &str) -> bool {
    health(node).is_some_and(|about| about["problems"].to_string().contains(words))
}

/// The value of a metric, at the node's unix socket.
fn metric(node: &TestNode, name: &str) -> Option<u64> {
    let mut wire = Wire::unix(&node.socket()).ok()?;
    let reply = wire.request("GET", "/metrics", &Login::None, &[], b"").ok()?;
    let text = reply.text();
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    line.parse().ok()
}
