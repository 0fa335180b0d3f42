//! Decides which nodes must apply a change before it counts as committed, and which are reported as
//! pending.

use crate::replicated_state::State;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberApplyProgress {
    /// The applied index that the member reported to this master in the current term, or 0 before
    /// its first report.
    pub applied: u64,
    /// Whether a message from the member arrived within the last election timeout.
    pub online: bool,
}

/// The nodes that must apply a configuration change, split into those that have applied it and
/// those that have not.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigPropagationStatus {
    /// The ids of the nodes that have applied the change.
    pub applied: Vec<u32>,
    /// The other nodes, each with `offline` or `lagging`.
    pub pending: Vec<(u32, String)>,
}

impl State {
    /// Splits the members into those that have applied the change at log index `index` and those
    /// that have not. Members that were added after `index`, or are still joining, are left out.
    /// `own` is the master's node id. The master always counts as applied, because it reports only
    /// changes that it has applied.
    pub fn change_propagation_status(
        &self,
        own: u32,
        index: u64,
        progress_of: impl Fn(u64) -> MemberApplyProgress,
    ) -> ConfigPropagationStatus {
        let mut status = ConfigPropagationStatus::default();
        for (node, member) in &self.members {
            if member.joining || member.since > index {
                continue;
            }
            let progress = progress_of(member.raft_id);
            if *node == own || progress.applied >= index {
                status.applied.push(*node);
            } else {
                let why = if progress.online { "lagging" } else { "offline" };
                status.pending.push((*node, why.to_owned()));
            }
        }
        status
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated_state::Member;

    #[test]
    fn later_and_joining_members_are_not_awaited() {
        let member = |raft_id, joining: bool, since| Member {
            raft_id,
            key_hash: String::new(),
            voter: !joining,
            joining,
            since,
        };
        let members = [
            (11_u32, member(1, false, 0)),
            (12, member(2, false, 0)),
            (13, member(3, false, 0)),
            (14, member(4, true, 3)),
            (15, member(5, false, 9)),
            (16, member(6, false, 0)),
        ];
        let state = State { members: members.into_iter().collect(), ..State::default() };
        let status = state.change_propagation_status(11, 8, |raft_id| match raft_id {
            2 => MemberApplyProgress { applied: 8, online: true },
            3 => MemberApplyProgress { applied: 7, online: true },
            _ => MemberApplyProgress::default(),
        });
        assert_eq!(status.applied, [11, 12]);
        let pending = [(13, "lagging".to_owned()), (16, "offline".to_owned())];
        assert_eq!(status.pending, pending);
    }
}
