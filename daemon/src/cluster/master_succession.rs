//! Decides which voters may lead, and ranks them as successors of the master.
//!
//! The rules are pure functions of the replicated state and the members' progress reports. The
//! membership loop and every leadership transfer use them.
//!
//! A member asks for pre-votes first, so one that was cut off disturbs nobody. A new leader is the
//! master once it has applied the first entry of its term.

use super::{ClusterHandle, MemberProgressReport};
use std::cmp::Reverse;
use std::time::Duration;
use tiebeam_core::State;

/// A learner is promoted when it lags by at most this many entries.
const LAG_MAX: u64 = 1_000;
/// A call is held this long during an election. After a 503, its client would pause for a second.
const ELECTION_WAIT: Duration = Duration::from_millis(500);

/// The path of the configuration section with the nodes' addresses, roles and affinities.
pub fn nodes_config_path() -> tiebeam_core::ConfigPath {
    tiebeam_core::config::path::path(&["nodes"])
}

/// A node's priority in becoming master. A node with affinity 0 is avoided as master.
pub fn master_affinity(state: &State, node: u32) -> i64 {
    let value = state.config.redacted_value(&State::node_path(node).child("affinity"));
    value.and_then(|value| value.as_i64()).unwrap_or(1)
}

/// Whether a node's affinity (priority as master) allows the node to lead. If all voters have
/// affinity 0, every voter may lead, because there must be a master.
pub fn affinity_allows_leading(state: &State, node: u32) -> bool {
    master_affinity(state, node) > 0
        || state.voters().all(|(voter, _)| master_affinity(state, voter) == 0)
}

/// Whether this node is the only voter.
pub fn is_only_voter(state: &State, node: u32) -> bool {
    state.voters().all(|(voter, _)| voter == node) && state.voters().next().is_some()
}

/// A voter's rank as the next master. Earlier fields weigh more.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SuccessorRank {
    /// Whether the voter's affinity is above 0 and it has not reported `cannot_lead`.
    can_lead: bool,
    /// Whether the clients accept the certificate at the voter's address.
    is_covered: bool,
    has_caught_up: bool,
    affinity: i64,
    applied: u64,
}

fn successor_rank(
    state: &State,
    node: u32,
    near: bool,
    is_covered: bool,
    report: Option<&MemberProgressReport>,
) -> SuccessorRank {
    let affinity = master_affinity(state, node);
    SuccessorRank {
        can_lead: affinity > 0 && member_report_allows_leading(report),
        is_covered,
        has_caught_up: near,
        affinity,
        applied: report.map_or(0, |report| report.applied),
    }
}

/// Returns false if the member has reported `cannot_lead`. Such a member would refuse leadership,
/// or transfer it again at once.
fn member_report_allows_leading(report: Option<&MemberProgressReport>) -> bool {
    report.is_none_or(|report| !report.cannot_lead)
}

/// Whether a voter may become the master. Its configured priority (affinity) must allow that, and
/// its last progress report must not have `cannot_lead` set.
pub fn is_eligible_leader(cluster: &ClusterHandle, state: &State, raft_id: u64) -> bool {
    let node = state.member_by_raft_id(raft_id).map(|(node, _)| node);
    node.is_some_and(|node| affinity_allows_leading(state, node))
        && member_report_allows_leading(cluster.last_member_report(raft_id).as_ref())
}

/// How much a node is wanted as the master. Whether the certificate covers it weighs more than its
/// affinity.
pub fn master_preference(cluster: &ClusterHandle, state: &State, node: u32) -> (bool, i64) {
    let affinity = master_affinity(state, node);
    (affinity > 0 && cluster.cert_coverage.covers(state, node), affinity)
}

/// The other reachable voters, best successor first: see `SuccessorRank`.
pub fn ranked_successors(cluster: &ClusterHandle, state: &State) -> Vec<u64> {
    let others = state.voters().filter(|(node, member)| {
        *node != cluster.node_id() && cluster.is_reachable(member.raft_id)
    });
    let mut ranked: Vec<_> = others
        .map(|(node, member)| {
            let near = is_nearly_caught_up(cluster, state, node);
            let report = cluster.last_member_report(member.raft_id);
            let is_covered = cluster.cert_coverage.covers(state, node);
            (successor_rank(state, node, near, is_covered, report.as_ref()), member.raft_id)
        })
        .collect();
    ranked.sort_unstable_by(|one, other| other.cmp(one));
    ranked.into_iter().map(|(_, raft_id)| raft_id).collect()
}

/// Whether a node is nearly caught up according to its last report. True for this node.
pub fn is_nearly_caught_up(cluster: &ClusterHandle, state: &State, node: u32) -> bool {
    let member = state.members.get(&node).filter(|it| !cluster.has_stopped_applying(it.raft_id));
    let report = member.and_then(|member| cluster.last_member_report(member.raft_id));
    node == cluster.node_id()
        || report.is_some_and(|report| is_caught_up_with_full_history(state, &report))
}

/// Whether the report shows a complete history, and a log and history that lag by at most
/// `LAG_MAX`.
pub fn is_caught_up_with_full_history(state: &State, report: &MemberProgressReport) -> bool {
    let log_is_current = report.applied + LAG_MAX >= state.applied;
    let history_is_complete = report.history_from <= state.chain.floor_index.max(1)
        && report.history_to + LAG_MAX >= state.chain.index;
    log_is_current && history_is_complete
}

impl ClusterHandle {
    /// The number of online voters that should campaign before this node.
    pub fn campaign_rank(&self) -> u32 {
        let state = self.applied.state();
        let key = |node| (master_preference(self, &state, node), Reverse(node));
        let online = state.voters().filter(|(_, member)| self.is_reachable(member.raft_id));
        online.map(|(node, _)| u32::from(key(node) > key(self.node_id()))).sum()
    }

    /// Whether there is no master, and enough voters are online to elect one.
    pub fn is_electing(&self) -> bool {
        if self.is_master() || self.online_leader().is_some_and(|leader| leader != self.raft_id) {
            return false;
        }
        let state = self.applied.state();
        let online = state.voters().filter(|(_, member)| self.is_online(member.raft_id));
        2 * online.count() > state.voters().count()
    }

    pub async fn wait_for_election(&self) {
        let mut role = self.role.clone();
        let mut applied = self.applied.watch_applied_index();
        let until = tokio::time::Instant::now() + ELECTION_WAIT;
        while self.is_electing() {
            tokio::select! {
                Ok(()) = role.changed() => {}
                Ok(()) = applied.changed() => {}
                () = tokio::time::sleep_until(until) => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use tiebeam_core::ConfigTree;
    use tiebeam_core::replicated_state::Member;

    #[test]
    fn node_with_affinity_0_leads_only_as_a_last_resort() {
        let member = |node: u64| Member {
            raft_id: node << 16 | 1,
            key_hash: String::new(),
            voter: true,
            joining: false,
            since: 0,
        };
        let members = [(11_u32, member(11)), (12, member(12))].into_iter().collect();
        let mut state = State { members, ..State::default() };
        assert!(affinity_allows_leading(&state, 11) && affinity_allows_leading(&state, 12));
        let mut never = |node: u32| {
            let at = State::node_path(node).child("affinity");
            state.config = state.config.set(&at, &json!(0), 1).expect("a small tree");
            (affinity_allows_leading(&state, 11), affinity_allows_leading(&state, 12))
        };
        assert_eq!(never(11), (false, true));
        assert_eq!(never(12), (true, true), "there has to be a master");
    }

    #[test]
    fn voter_that_cannot_lead_ranks_last_despite_its_affinity() {
        let at = State::node_path(12).child("affinity");
        let config = ConfigTree::new().set(&at, &json!(9), 1).expect("a small tree");
        let state = State { config, ..State::default() };
        let able = MemberProgressReport { applied: 5, ..Default::default() };
        let unable = MemberProgressReport { cannot_lead: true, ..able };
        let rank = |node, report| successor_rank(&state, node, true, true, report);
        let uncovered = successor_rank(&state, 12, true, false, Some(&able));
        assert!(rank(13, Some(&able)) > uncovered && uncovered > rank(13, Some(&unable)));
        assert!(rank(12, Some(&able)) > rank(13, Some(&able)));
        assert!(rank(12, Some(&unable)) < rank(13, Some(&able)));
        assert!(rank(12, Some(&unable)) < rank(13, None), "an earlier version does not say it");
        assert!(
            member_report_allows_leading(Some(&able))
                && member_report_allows_leading(None)
                && !member_report_allows_leading(Some(&unable))
        );
    }
}
