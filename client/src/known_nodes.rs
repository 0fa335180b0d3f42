//! The nodes that a client knows, configured or discovered, and the last one that answered as
//! master.
//!
//! This module makes no calls and no retry decisions; `RetryingRpcSender` does both. Each discovery
//! replaces the previously discovered nodes, but never the configured nodes.

use crate::node_address::NodeAddress;
use parking_lot::Mutex;
use serde_json::Value;
use std::time::Duration;
use tokio::time::Instant;

/// Interval for refreshing the node list. It can be long, because membership changes are manual and
/// rare.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(60);
/// The most discovered nodes to store. A cluster has at most 7 voters and 64 learners.
const DISCOVERED_MAX: usize = 71;

/// The node addresses that a client knows, and the last known master.
#[derive(Debug)]
pub(crate) struct KnownClusterNodes {
    configured: Vec<NodeAddress>,
    discovers: bool,
    state: Mutex<DiscoveredNodeAddresses>,
}

#[derive(Debug, Default)]
struct DiscoveredNodeAddresses {
    master: Option<NodeAddress>,
    /// The nodes that did not serve `values`. The latest comes last.
    left: Vec<NodeAddress>,
    /// Replaces the configured order for `values`.
    preferred: Vec<NodeAddress>,
    /// The revision of the last answer to `values`.
    read_revision: u64,
    /// The last node that gave no answer. To connect to it again may take seconds.
    failed: Option<NodeAddress>,
    discovered: Vec<NodeAddress>,
    refreshed_at: Option<Instant>,
}

impl KnownClusterNodes {
    /// Starts with the configured nodes. `discovers` enables the discovery of the others.
    pub(crate) fn new(configured: Vec<NodeAddress>, discovers: bool) -> KnownClusterNodes {
        KnownClusterNodes { configured, discovers, state: Mutex::default() }
    }

    /// The configured node addresses.
    pub(crate) fn configured(&self) -> &[NodeAddress] {
        &self.configured
    }

    /// The order in which to try nodes: the last known master, the configured nodes, then the
    /// discovered ones, without duplicates. The node that failed last comes last.
    pub(crate) fn failover_order(&self) -> Vec<NodeAddress> {
        let state = self.state.lock();
        let mut order: Vec<NodeAddress> = Vec::new();
        for address in state.master.iter().chain(&self.configured).chain(&state.discovered) {
            if !order.contains(address) {
                order.push(address.clone());
            }
        }
        order.sort_by_key(|address| state.failed.as_ref() == Some(address));
        order
    }

    /// The order for `values`. It ignores the master, or all watchers would end up there.
    pub(crate) fn reader_order(&self) -> Vec<NodeAddress> {
        let mut order = self.failover_order();
        let state = self.state.lock();
        order.sort_by_cached_key(|node| {
            let mut all = state.preferred.iter().chain(&self.configured).chain(&state.discovered);
            let known = all.position(|it| it == node);
            (state.left.iter().position(|it| it == node), known.unwrap_or(usize::MAX))
        });
        order
    }

    pub(crate) fn leave_reader(&self, node: &NodeAddress) {
        let left = &mut self.state.lock().left;
        left.retain(|it| it != node);
        left.push(node.clone());
    }

    #[cfg(feature = "cli")]
    pub(crate) fn choose_random_reader(&self) {
        let mut order = self.configured.clone();
        order.sort_by_cached_key(|_| uuid::Uuid::now_v7().as_u128() as u16);
        self.state.lock().preferred = order;
    }

    #[cfg(feature = "cli")]
    pub(crate) fn begin_with(&self, node: NodeAddress) {
        self.state.lock().preferred.insert(0, node.clone());
        self.set_master(Some(node));
    }

    /// Records a node's answer to `values`, unless it is stale and older than the last one.
    pub(crate) fn accept_values(&self, node: &NodeAddress, answer: &Value) -> bool {
        let mut state = self.state.lock();
        let revision = answer["revision"].as_u64().unwrap_or(0);
        let is_stale = answer["stale"] == true;
        if is_stale && revision < state.read_revision {
            return false;
        }
        state.read_revision = revision;
        if !is_stale {
            state.master.get_or_insert_with(|| node.clone());
        }
        true
    }

    /// Records that a node gave no answer.
    pub(crate) fn record_failure(&self, node: NodeAddress) {
        self.leave_reader(&node);
        let mut state = self.state.lock();
        state.master.take_if(|master| *master == node);
        state.failed = Some(node);
    }

    /// Records the node that responded as master. `None` clears it.
    pub(crate) fn set_master(&self, master: Option<NodeAddress>) {
        let mut state = self.state.lock();
        state.failed.take_if(|failed| master.as_ref() == Some(failed));
        state.master = master;
    }

    /// The master that answered last.
    pub(crate) fn last_known_master(&self) -> Option<NodeAddress> {
        self.state.lock().master.clone()
    }

    /// Whether a discovery is due. If so, restarts the timer, so this returns true once per
    /// [`DISCOVERY_INTERVAL`].
    pub(crate) fn claim_discovery_if_due(&self) -> bool {
        let mut state = self.state.lock();
        let due = state.refreshed_at.is_none_or(|at| at.elapsed() >= DISCOVERY_INTERVAL);
        if self.discovers && due {
            state.refreshed_at = Some(Instant::now());
        }
        self.discovers && due
    }

    /// Replaces the discovered nodes with the addresses in a `node_list` result. Invalid addresses
    /// are skipped.
    pub(crate) fn set_discovered(&self, result: &Value) {
        let nodes = result["result_output"].as_object();
        let addresses =
            nodes.into_iter().flatten().filter_map(|(_, node)| node["address"].as_str());
        let learned =
            addresses.filter_map(|text| NodeAddress::parse(text).ok()).take(DISCOVERED_MAX);
        self.state.lock().discovered = learned.collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_reader_ignores_the_master_and_does_not_return_to_a_node_that_it_has_left() {
        let [a, b, c] = ["a:1", "b:1", "c:1"].map(|it| NodeAddress::parse(it).expect("an address"));
        let roster = KnownClusterNodes::new(vec![a.clone(), b.clone(), c.clone()], false);
        roster.set_master(Some(c.clone()));
        roster.record_failure(a.clone());
        assert_eq!(roster.reader_order()[0], b);
        roster.leave_reader(&b);
        assert_eq!(roster.reader_order(), [c, a, b]);
    }

    #[test]
    fn master_is_tried_first_and_discovered_nodes_last() {
        let address = |text: &str| NodeAddress::parse(text).expect("an address");
        let roster = KnownClusterNodes::new(vec![address("a:1"), address("b:1")], true);
        assert!(roster.claim_discovery_if_due() && !roster.claim_discovery_if_due());
        let nodes = json!({"11": {"address": "b:1"}, "12": {"address": "c:1"},
            "13": {"address": "http://d:1"}, "14": {}});
        roster.set_discovered(&json!({"result_output": nodes}));
        assert_eq!(roster.failover_order(), [address("a:1"), address("b:1"), address("c:1")]);
        roster.set_master(Some(address("c:1")));
        assert_eq!(roster.failover_order(), [address("c:1"), address("a:1"), address("b:1")]);
        roster.set_discovered(&json!({"result_output": {"11": {"address": "e:1"}}}));
        roster.set_master(None);
        assert_eq!(roster.failover_order(), [address("a:1"), address("b:1"), address("e:1")]);
        roster.record_failure(address("a:1"));
        assert_eq!(roster.failover_order(), [address("b:1"), address("e:1"), address("a:1")]);
        roster.set_master(Some(address("a:1")));
        assert_eq!(roster.failover_order(), [address("a:1"), address("b:1"), address("e:1")]);
        assert!(!KnownClusterNodes::new(Vec::new(), false).claim_discovery_if_due());
    }
}
