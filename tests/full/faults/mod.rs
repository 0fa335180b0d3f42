//! Faults of network, disk and clock under real nodes: three of them in network namespaces of their
//! own, with real TLS between them, while clients write and everything that was acknowledged must
//! be there, once. What the machine does not permit is noted and left out.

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

/// The group of these tests in the list of what did not run.
const GROUP: &str = "faults";
/// How long a node that may be cut off gets for an answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The election timeout of the nodes: the default of `raft.tick_ms` and `raft.election_ticks`.
const ELECTION: Duration = Duration::from_secs(1);

/// Nodes that begin an election after three times as long: where the master is to stay, the load on
/// a busy machine must not make one.
fn stable_master_options() -> Options {
    Options::default().set("raft.election_ticks", "60")
}

/// Three voters on a network of their own.
struct NamespacedCluster {
    cluster: TestCluster,
    /// Behind the nodes, so that it goes when they have gone.
    net: TestNetwork,
}

impl NamespacedCluster {
    /// Three voters; `None` if the machine has no namespaces for them.
    #[track_caller]
    fn start(options: &Options) -> Option<NamespacedCluster> {
        NamespacedCluster::start_with(options, |_| ())
    }

    /// As [`NamespacedCluster::start`]; each node is prepared before it runs first.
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

    /// A node that has joined and does not run yet, at a place in the network.
    #[track_caller]
    fn join(&self, place: usize, id: u32, options: &Options) -> TestNode {
        let options = options.clone().at(self.net.address(place));
        let master = &self.cluster.nodes[self.cluster.master()];
        self.net.in_namespace(place, || TestNode::join(master, id, options))
    }

    /// Starts a stopped node, on its side.
    #[track_caller]
    fn run(&mut self, place: usize) {
        self.net.in_namespace(place, || self.cluster.nodes[place].run());
    }

    fn node(&self, place: usize) -> &TestNode {
        &self.cluster.nodes[place]
    }

    /// The places of the nodes that are not this one.
    fn others(&self, place: usize) -> Vec<usize> {
        (0..self.cluster.nodes.len()).filter(|other| *other != place).collect()
    }

    /// The place of a node that is not the master.
    #[track_caller]
    fn follower(&self) -> usize {
        self.others(self.cluster.master())[0]
    }

    /// Waits until one of these nodes is the master; which one.
    #[track_caller]
    fn master_among(&self, places: &[usize]) -> usize {
        eventually("a master among those that can elect one", || {
            places.iter().copied().find(|place| is_confirmed_master(self.node(*place)))
        })
    }

    /// Waits until the node has heard of everything and is ready.
    #[track_caller]
    fn wait_ready(&mut self) {
        self.cluster.nodes.iter_mut().for_each(TestNode::wait_ready);
    }

    /// Stops all nodes: they hold the same.
    #[track_caller]
    fn stop_and_compare(&mut self) {
        let compared = consistency::stop_and_compare(&mut self.cluster);
        let compared = compared.expect("they come to the same index");
        assert_eq!(compared.findings, Vec::<String>::new());
        println!("equal on all nodes: {}", compared.digest.replace('\n', " "));
    }
}

/// A JSON-RPC call to this node and no other; `None` without an answer.
fn call_node(node: &TestNode, method: &str, params: &Value) -> Option<Reply> {
    let mut wire = Wire::tls_within(node.address, &node.ca_file, None, RESPONSE_TIMEOUT).ok()?;
    let body = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).to_string();
    wire.request("POST", "/", &node.admin(), &[], body.as_bytes()).ok()
}

/// What a node says of itself, whoever may be cut off.
fn health(node: &TestNode) -> Option<Value> {
    let mut wire = Wire::unix(&node.socket()).ok()?;
    let reply = wire.request("GET", "/health/ready", &Login::None, &[], b"").ok()?;
    Some(reply.json())
}

/// Whether a problem that the node tells has these words.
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
