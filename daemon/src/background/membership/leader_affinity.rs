//! Transfers leadership to a preferred voter, once that voter has been stable. A voter is preferred
//! if the site's certificate covers it and not this node, or else if its affinity is higher.
//!
//! Raft's priority already prefers that voter in elections, but it may have been offline at the
//! time. Leadership is transferred once the voter has been online, caught up and able to lead for a
//! continuous period, during which this node was the master. A flapping node therefore causes no
//! transfer. Leadership never moves between equal affinities.

use crate::cluster::ClusterHandle;
use crate::cluster::master_succession;
use crate::engine::Engine;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tiebeam_core::State;
use tiebeam_core::membership::RaftId;

/// Number of election timeouts for which a voter must be continuously able to lead before
/// leadership is transferred to it.
const STEADY_TIMEOUTS: u32 = 20;
/// The same while the certificate does not cover this node. It is short, because clients are
/// locked out meanwhile.
const UNCOVERED_TIMEOUTS: u32 = 1;

/// The time since which each preferred voter has been continuously able to take over leadership, by
/// raft id.
#[derive(Default)]
struct PreferredLeaderTracker(BTreeMap<u64, Instant>);

impl PreferredLeaderTracker {
    /// Updates the tracker with `ready`, the voters that can take over leadership, best first.
    /// Returns the first voter that has been ready for at least the duration `steady`.
    fn pick_stable_voter(&mut self, ready: &[u64], now: Instant, steady: Duration) -> Option<u64> {
        self.0.retain(|node, _| ready.contains(node));
        for node in ready {
            self.0.entry(*node).or_insert(now);
        }
        let is_steady = |node: &&u64| self.0.get(*node).is_some_and(|since| now - *since >= steady);
        ready.iter().find(is_steady).copied()
    }
}

/// The voters that could take over leadership now and are preferred to this node, best first.
fn preferred_voters(cluster: &ClusterHandle, state: &State) -> Vec<u64> {
    let own = master_succession::master_preference(cluster, state, cluster.node_id());
    let mut ranked = master_succession::ranked_successors(cluster, state);
    ranked.retain(|raft_id| {
        state.member_by_raft_id(*raft_id).is_some_and(|(node, _)| {
            master_succession::master_preference(cluster, state, node) > own
                && master_succession::is_nearly_caught_up(cluster, state, node)
                && master_succession::is_eligible_leader(cluster, state, *raft_id)
        })
    });
    ranked
}

#[derive(Default)]
pub struct PreferredLeaderHandover {
    ready: PreferredLeaderTracker,
}

impl PreferredLeaderHandover {
    /// Transfers leadership if a preferred voter is stable. The membership loop calls this
    /// periodically and after each member report.
    pub fn transfer_leadership_if_due(&mut self, engine: &Engine, state: &State) {
        let cluster = &engine.cluster;
        let preferred = match engine.is_master() {
            true => preferred_voters(cluster, state),
            false => Vec::new(),
        };
        let covers = |raft_id: u64| cluster.cert_coverage.covers(state, RaftId(raft_id).node());
        let is_urgent = preferred.first().is_some_and(|it| covers(*it) && !covers(cluster.raft_id));
        let (timeouts, why) = match is_urgent {
            true => (UNCOVERED_TIMEOUTS, "a voter that the certificate covers gets the place"),
            false => (STEADY_TIMEOUTS, "a voter with a higher affinity gets the place"),
        };
        let steady = cluster.election_timeout() * timeouts;
        if let Some(next) = self.ready.pick_stable_voter(&preferred, Instant::now(), steady) {
            tracing::info!(node = RaftId(next).node(), "{why}");
            engine.proposer.transfer_leadership(Some(next));
            // Reset the tracker, so that if the transfer fails, the voter must again stay ready for
            // the time `steady` before the next attempt.
            self.ready = PreferredLeaderTracker::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_continuously_ready_voter_gets_leadership() {
        let begin = Instant::now();
        let second = Duration::from_secs(1);
        let mut ready = PreferredLeaderTracker::default();
        let mut update = |at: u32, nodes: &[u64]| {
            ready.pick_stable_voter(nodes, begin + second * at, 10 * second)
        };
        assert_eq!(update(0, &[12, 13]), None);
        assert_eq!(update(9, &[13]), None, "12 was away");
        assert_eq!(update(10, &[12, 13]), Some(13));
        assert_eq!(update(18, &[12, 13]), Some(13), "12 is not steady yet");
        assert_eq!(update(20, &[12, 13]), Some(12), "the best one comes first");
        assert_eq!(update(21, &[]), None);
        assert_eq!(update(40, &[12]), None, "this node led no more, or nobody was there");
    }
}
