//! The nodes that a client knows, configured or discovered, and the last one that answered as
//! master.
//!
//! It asks nobody and decides nothing about retries; `call` does. What is learned replaces what was
//! learned before, never what was given.

use crate::address::Address;
use serde_json::Value;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Interval for refreshing the list of nodes. It is long, because membership changes by hand.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(60);
/// Learned members that are kept: 7 voters and 64 learners are all that a cluster can have.
const DISCOVERED_MAX: usize = 71;

/// The members of a cluster, as far as a client knows them.
#[derive(Debug)]
pub(crate) struct NodeAddresses {
    configured: Vec<Address>,
    discovers: bool,
    state: Mutex<DiscoveryState>,
}

#[derive(Debug, Default)]
struct DiscoveryState {
    master: Option<Address>,
    discovered: Vec<Address>,
    refreshed_at: Option<Instant>,
}

impl NodeAddresses {
    /// With the members that the client was given; `learns` if it is to ask for the others.
    pub(crate) fn new(configured: Vec<Address>, discovers: bool) -> NodeAddresses {
        NodeAddresses { configured, discovers, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, DiscoveryState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The members that the client was given.
    pub(crate) fn configured(&self) -> &[Address] {
        &self.configured
    }

    /// The master as far as known, then the members given, then those learned, each once.
    pub(crate) fn try_order(&self) -> Vec<Address> {
        let state = self.state();
        let mut order: Vec<Address> = Vec::new();
        for address in state.master.iter().chain(&self.configured).chain(&state.discovered) {
            if !order.contains(address) {
                order.push(address.clone());
            }
        }
        order
    }

    /// This member answered as the master; `None` if the one that did is none any more.
    pub(crate) fn set_master(&self, master: Option<Address>) {
        self.state().master = master;
    }

    /// The master that answered last.
    pub(crate) fn master(&self) -> Option<Address> {
        self.state().master.clone()
    }

    /// Whether the members are to be asked for now; true once in [`DISCOVERY_INTERVAL`].
    pub(crate) fn claim_discovery(&self) -> bool {
        let mut state = self.state();
        let due = state.refreshed_at.is_none_or(|at| at.elapsed() >= DISCOVERY_INTERVAL);
        if self.discovers && due {
            state.refreshed_at = Some(Instant::now());
        }
        self.discovers && due
    }

    /// Takes the addresses from a result of `node_list`, and skips invalid ones.
    pub(crate) fn set_discovered(&self, result: &Value) {
        let nodes = result["result_output"].as_object();
        let addresses =
            nodes.into_iter().flatten().filter_map(|(_, node)| node["address"].as_str());
        let learned = addresses.filter_map(|text| Address::parse(text).ok()).take(DISCOVERED_MAX);
        self.state().discovered = learned.collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn master_is_tried_first_and_discovered_nodes_last() {
        let address = |text: &str| Address::parse(text).expect("an address");
        let roster = NodeAddresses::new(vec![address("a:1"), address("b:1")], true);
        assert!(roster.claim_discovery() && !roster.claim_discovery());
        let nodes = json!({"11": {"address": "b:1"}, "12": {"address": "c:1"},
            "13": {"address": "http://d:1"}, "14": {}});
        roster.set_discovered(&json!({"result_output": nodes}));
        assert_eq!(roster.try_order(), [address("a:1"), address("b:1"), address("c:1")]);
        roster.set_master(Some(address("c:1")));
        assert_eq!(roster.try_order(), [address("c:1"), address("a:1"), address("b:1")]);
        roster.set_discovered(&json!({"result_output": {"11": {"address": "e:1"}}}));
        roster.set_master(None);
        assert_eq!(roster.try_order(), [address("a:1"), address("b:1"), address("e:1")]);
        assert!(!NodeAddresses::new(Vec::new(), false).claim_discovery());
    }
}
