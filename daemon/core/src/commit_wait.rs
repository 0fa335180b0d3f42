//! Decides which nodes must apply a change before it counts as committed, and which are reported as
//! pending.

use crate::state::State;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberProgress {
    /// The index that it reported as applied, to this master in its own term; 0 before a report.
    pub applied: u64,
    /// Whether anything came from it within the last election timeout.
    pub online: bool,
}

/// The awaited members of a change, parted.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommitStatus {
    /// The ids of the nodes that have applied the change.
    pub applied: Vec<u32>,
    /// The other nodes, each with `offline` or `lagging`.
    pub pending: Vec<(u32, String)>,
}

impl State {
    /// Parts the members that are awaited for a change at `index`: those that were members then,
    /// are still, and have a snapshot. `own` is the master, which shows only what it has applied.
    pub fn commit_status(
        &self,
        own: u32,
        index: u64,
        progress_of: impl Fn(u64) -> MemberProgress,
    ) -> CommitStatus {
        let mut status = CommitStatus::default();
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
    use crate::state::Member;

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
        let status = state.commit_status(11, 8, |raft_id| match raft_id {
            2 => MemberProgress { applied: 8, online: true },
            3 => MemberProgress { applied: 7, online: true },
            _ => MemberProgress::default(),
        });
        assert_eq!(status.applied, [11, 12]);
        let pending = [(13, "lagging".to_owned()), (16, "offline".to_owned())];
        assert_eq!(status.pending, pending);
    }
}
