//! The voters and learners of the raft group, and changes to them.
//!
//! The raft node calls [`RaftMembership::with_change`] to reject an invalid change before it is
//! proposed. The apply thread calls it to track the membership at each applied index, which
//! snapshots store. Members change one at a time, without joint consensus.

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState};
use std::collections::BTreeSet;

/// Maximum number of voters. More than 7 would add write latency for no benefit.
pub const VOTERS_MAX: usize = 7;
/// Maximum number of learners. Each learner costs the leader one replication stream.
pub const LEARNERS_MAX: usize = 64;

/// The members of the group, by raft id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftMembership {
    /// Members that vote.
    pub voters: BTreeSet<u64>,
    /// Members that receive the log but do not vote.
    pub learners: BTreeSet<u64>,
}

/// One change of membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftMemberChange {
    /// Adds a voter, or promotes a learner.
    AddVoter(u64),
    /// Adds a learner, or demotes a voter.
    AddLearner(u64),
    /// Removes a member.
    Remove(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RaftMemberChangeError {
    /// The change would leave no voter.
    #[error("the change would leave no voter")]
    NoVoters,
    /// More than [`VOTERS_MAX`].
    #[error("a cluster has at most {VOTERS_MAX} voters")]
    TooManyVoters,
    /// More than [`LEARNERS_MAX`].
    #[error("a cluster has at most {LEARNERS_MAX} learners")]
    TooManyLearners,
    /// The change would leave the membership as it is.
    #[error("the change changes nothing")]
    Unchanged,
    /// Zero is not a valid raft id.
    #[error("0 is not a raft id")]
    InvalidId,
    /// The entry's payload is not a single change.
    #[error("the entry holds no single change of membership")]
    Unreadable,
}

impl RaftMembership {
    /// A group of voters.
    pub fn from_voters(voters: impl IntoIterator<Item = u64>) -> Self {
        RaftMembership { voters: voters.into_iter().collect(), learners: BTreeSet::new() }
    }

    /// Whether `id` is a voter or a learner.
    pub fn contains(&self, id: u64) -> bool {
        self.voters.contains(&id) || self.learners.contains(&id)
    }

    /// Whether `id` is the only voter.
    pub fn is_only_voter(&self, id: u64) -> bool {
        self.voters.len() == 1 && self.voters.contains(&id)
    }

    /// The members after `change`.
    pub fn with_change(
        &self,
        change: RaftMemberChange,
    ) -> Result<RaftMembership, RaftMemberChangeError> {
        let mut next = self.clone();
        match change {
            RaftMemberChange::AddVoter(0)
            | RaftMemberChange::AddLearner(0)
            | RaftMemberChange::Remove(0) => {
                return Err(RaftMemberChangeError::InvalidId);
            }
            RaftMemberChange::AddVoter(id) => {
                next.learners.remove(&id);
                next.voters.insert(id);
            }
            RaftMemberChange::AddLearner(id) => {
                next.voters.remove(&id);
                next.learners.insert(id);
            }
            RaftMemberChange::Remove(id) => {
                next.voters.remove(&id);
                next.learners.remove(&id);
            }
        }
        if next.voters.is_empty() {
            return Err(RaftMemberChangeError::NoVoters);
        }
        if next.voters.len() > VOTERS_MAX {
            return Err(RaftMemberChangeError::TooManyVoters);
        }
        if next.learners.len() > LEARNERS_MAX {
            return Err(RaftMemberChangeError::TooManyLearners);
        }
        if next == *self {
            return Err(RaftMemberChangeError::Unchanged);
        }
        Ok(next)
    }

    pub(crate) fn to_conf_state(&self) -> ConfState {
        let voters: Vec<u64> = self.voters.iter().copied().collect();
        let learners: Vec<u64> = self.learners.iter().copied().collect();
        ConfState::from((voters, learners))
    }

    pub(crate) fn from_conf_state(state: &ConfState) -> RaftMembership {
        RaftMembership {
            voters: state.get_voters().iter().copied().collect(),
            learners: state.get_learners().iter().copied().collect(),
        }
    }
}

impl RaftMemberChange {
    /// The member that the change is about.
    pub fn member_id(self) -> u64 {
        let (RaftMemberChange::AddVoter(id)
        | RaftMemberChange::AddLearner(id)
        | RaftMemberChange::Remove(id)) = self;
        id
    }

    pub(crate) fn to_conf_change(self, context: Bytes) -> ConfChangeV2 {
        let mut single = ConfChangeSingle { node_id: self.member_id(), ..Default::default() };
        single.set_change_type(match self {
            RaftMemberChange::AddVoter(_) => ConfChangeType::AddNode,
            RaftMemberChange::AddLearner(_) => ConfChangeType::AddLearnerNode,
            RaftMemberChange::Remove(_) => ConfChangeType::RemoveNode,
        });
        ConfChangeV2 { changes: vec![single].into(), context, ..Default::default() }
    }
}

/// Decodes the payload of an entry of kind [`crate::RaftLogEntryKind::Conf`] into the change and
/// the proposer's context bytes.
pub fn decode_member_change(
    payload: &Bytes,
) -> Result<(RaftMemberChange, Bytes), RaftMemberChangeError> {
    let raw = decode_conf_change_proto(payload)?;
    let [single] = raw.get_changes() else { return Err(RaftMemberChangeError::Unreadable) };
    let change = match single.get_change_type() {
        ConfChangeType::AddNode => RaftMemberChange::AddVoter(single.node_id),
        ConfChangeType::AddLearnerNode => RaftMemberChange::AddLearner(single.node_id),
        ConfChangeType::RemoveNode => RaftMemberChange::Remove(single.node_id),
    };
    Ok((change, raw.context))
}

pub(crate) fn decode_conf_change_proto(
    payload: &Bytes,
) -> Result<ConfChangeV2, RaftMemberChangeError> {
    let mut raw = ConfChangeV2::default();
    raw.merge_from_bytes(payload).map_err(|_| RaftMemberChangeError::Unreadable)?;
    Ok(raw)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_respect_the_limits_and_round_trip() {
        let one = RaftMembership::from_voters([11]);
        assert_eq!(
            one.with_change(RaftMemberChange::Remove(11)),
            Err(RaftMemberChangeError::NoVoters)
        );
        assert_eq!(
            one.with_change(RaftMemberChange::AddLearner(11)),
            Err(RaftMemberChangeError::NoVoters)
        );
        assert_eq!(
            one.with_change(RaftMemberChange::Remove(9)),
            Err(RaftMemberChangeError::Unchanged)
        );
        assert_eq!(
            one.with_change(RaftMemberChange::AddVoter(0)),
            Err(RaftMemberChangeError::InvalidId)
        );
        let seven = RaftMembership::from_voters(1..=7);
        assert_eq!(
            seven.with_change(RaftMemberChange::AddVoter(8)),
            Err(RaftMemberChangeError::TooManyVoters)
        );
        let learner = seven.with_change(RaftMemberChange::AddLearner(7)).unwrap();
        assert_eq!((learner.voters.len(), learner.learners.len()), (6, 1));
        assert_eq!(learner.with_change(RaftMemberChange::AddVoter(7)).unwrap(), seven);
        for change in [
            RaftMemberChange::AddVoter(3),
            RaftMemberChange::AddLearner(4),
            RaftMemberChange::Remove(5),
        ] {
            let raw = change.to_conf_change(Bytes::from_static(b"record"));
            let payload = Bytes::from(raw.write_to_bytes().unwrap());
            let read = decode_member_change(&payload).unwrap();
            assert_eq!(read, (change, Bytes::from_static(b"record")));
        }
        assert_eq!(decode_member_change(&Bytes::new()), Err(RaftMemberChangeError::Unreadable));
    }
}
