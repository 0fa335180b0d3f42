//! Decides how long the master waits for the other nodes to apply a configuration change before it
//! reports the job as `committed`. [`State::change_propagation_status`] determines the nodes to
//! wait for.

use crate::LocalLeadershipStatus;
use tiebeam_core::State;
use tiebeam_core::change_propagation::{ConfigPropagationStatus, MemberApplyProgress};
use tiebeam_core::config::general_settings;

pub trait MemberApplyProgressSource {
    /// The progress of the member with this raft id.
    fn progress(&self, raft_id: u64) -> MemberApplyProgress;

    /// False for a member that has missed a wait, and is not known to be quick again.
    fn is_awaited(&self, _raft_id: u64) -> bool {
        true
    }
}

impl<T: Fn(u64) -> MemberApplyProgress> MemberApplyProgressSource for T {
    fn progress(&self, raft_id: u64) -> MemberApplyProgress {
        self(raft_id)
    }
}

/// The timeout for nodes to apply a change, in microseconds.
pub fn member_apply_timeout_us(state: &State) -> u64 {
    general_settings::integer_setting(&state.config, "jobs", "commit_wait_ms").saturating_mul(1_000)
}

/// Whether the master is in contact with a majority of the voters, including itself. `own` is the
/// master's node id. A master without a quorum may have been deposed without knowing it, so it
/// reports no change as committed.
pub fn has_quorum(state: &State, own: u32, members: &impl MemberApplyProgressSource) -> bool {
    let voters = || state.members.iter().filter(|(_, member)| member.voter);
    let online =
        voters().filter(|(node, one)| **node == own || members.progress(one.raft_id).online);
    online.count() > voters().count() / 2
}

/// The highest log index that all other online members are known to have applied, ignoring members
/// that are late or still joining. `own` is the master's node id. Returns 0 without a quorum.
pub fn lowest_applied_index(
    state: &State,
    own: u32,
    members: &impl MemberApplyProgressSource,
) -> u64 {
    if !has_quorum(state, own, members) {
        return 0;
    }
    let others = state.members.iter().filter(|(node, member)| **node != own && !member.joining);
    let awaited = others.filter(|(_, member)| members.is_awaited(member.raft_id));
    let progress = awaited.map(|(_, member)| members.progress(member.raft_id));
    progress.filter(|heard| heard.online).map(|heard| heard.applied).min().unwrap_or(u64::MAX)
}

/// The log index of the config change of a job that has ended, but is not yet marked as
/// `committed`. That mark is set after the wait for the other nodes to apply the change. `None` if
/// the job has not ended, changed nothing, or is already marked.
pub fn change_index_awaiting_members(state: &State, id: &str) -> Option<u64> {
    state.live_job(id).filter(|job| job.has_ended())?.change_index
}

/// Tracks a call's wait until the other nodes have applied its change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberApplyWaitTracker {
    index: u64,
    term: u64,
    until_us: u64,
}

impl MemberApplyWaitTracker {
    /// Starts waiting for the change at `index`, which this node has already applied.
    pub fn begin(
        state: &State,
        leadership: LocalLeadershipStatus,
        index: u64,
        now_us: u64,
    ) -> MemberApplyWaitTracker {
        let until_us = now_us.saturating_add(member_apply_timeout_us(state));
        MemberApplyWaitTracker { index, term: leadership.term, until_us }
    }

    /// The log index that the other nodes must apply.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The deadline of the wait, in microseconds on the monotonic clock.
    pub fn deadline_us(&self) -> u64 {
        self.until_us
    }

    /// Whether the wait is over, because every awaited online member has applied the change or the
    /// deadline has passed.
    pub fn is_over(&self, reached: u64, now_us: u64) -> bool {
        reached >= self.index || now_us >= self.until_us
    }

    /// The nodes that have and have not applied the change. `None` if this node has lost its
    /// leadership or its quorum since the wait began, because its view of the other nodes may then
    /// be stale.
    pub fn status(
        &self,
        state: &State,
        own: u32,
        leadership: LocalLeadershipStatus,
        members: &impl MemberApplyProgressSource,
    ) -> Option<ConfigPropagationStatus> {
        let is_master = leadership.is_leader_in(self.term) && has_quorum(state, own, members);
        is_master.then(|| {
            state.change_propagation_status(own, self.index, |raft_id| members.progress(raft_id))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::replicated_state::Member;

    fn cluster() -> State {
        let member = |node: u32| Member {
            raft_id: node.into(),
            key_hash: String::new(),
            voter: true,
            joining: false,
            since: 0,
        };
        let members = (11..14).map(|node| (node, member(node))).collect();
        State { members, ..State::default() }
    }

    #[test]
    fn online_members_are_awaited_until_the_timeout() {
        let state = cluster();
        let leadership = LocalLeadershipStatus { is_leader: true, term: 4 };
        let progress = |raft_id| match raft_id {
            12 => MemberApplyProgress { applied: 7, online: true },
            _ => MemberApplyProgress::default(),
        };
        let reached = lowest_applied_index(&state, 11, &progress);
        assert_eq!(reached, 7);
        let wait = MemberApplyWaitTracker::begin(&state, leadership, 8, 1_000);
        assert!(!wait.is_over(reached, 1_000));
        assert!(!wait.is_over(reached, wait.deadline_us() - 1));
        assert!(wait.is_over(reached, wait.deadline_us()));
        assert!(wait.is_over(8, 1_000));
    }

    #[test]
    fn status_needs_leadership_in_the_same_term() {
        let state = cluster();
        let leadership = LocalLeadershipStatus { is_leader: true, term: 4 };
        let progress = |_| MemberApplyProgress { applied: 9, online: true };
        let wait = MemberApplyWaitTracker::begin(&state, leadership, 8, 0);
        assert_eq!(wait.status(&state, 11, leadership, &progress).unwrap().applied, [11, 12, 13]);
        assert!(
            wait.status(&state, 11, LocalLeadershipStatus { term: 5, ..leadership }, &progress)
                .is_none()
        );
        assert!(
            wait.status(
                &state,
                11,
                LocalLeadershipStatus { is_leader: false, ..leadership },
                &progress
            )
            .is_none()
        );
    }

    #[test]
    fn master_without_quorum_reports_nothing_committed() {
        let state = cluster();
        let leadership = LocalLeadershipStatus { is_leader: true, term: 4 };
        let alone = |_| MemberApplyProgress::default();
        let wait = MemberApplyWaitTracker::begin(&state, leadership, 8, 0);
        assert!(!wait.is_over(lowest_applied_index(&state, 11, &alone), 0), "it goes on waiting");
        assert!(wait.status(&state, 11, leadership, &alone).is_none());
        let one = |raft_id| match raft_id {
            12 => MemberApplyProgress { applied: 9, online: true },
            _ => MemberApplyProgress::default(),
        };
        assert_eq!(wait.status(&state, 11, leadership, &one).unwrap().applied, [11, 12]);
        let roles = state.members.iter();
        let roles = roles.map(|(node, one)| (*node, Member { voter: *node == 11, ..one.clone() }));
        let single = State { members: roles.collect(), ..State::default() };
        assert!(has_quorum(&single, 11, &alone), "learners are no part of it");
    }
}
