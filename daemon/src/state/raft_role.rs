//! This node's raft role and term, as the raft thread publishes them.

use tiebeam_executor::LocalLeadershipStatus;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftLeadershipView {
    /// Whether this node leads.
    pub leads: bool,
    /// The newest term that this node knows.
    pub term: u64,
    /// The leader's raft id, if known.
    pub leader: Option<u64>,
    /// Whether the previous leader transferred leadership to this node for this term.
    pub was_transferred: bool,
}

impl RaftLeadershipView {
    /// Returns the leader flag and the term, from which the executor decides whether this node is
    /// the master.
    pub fn leadership(&self) -> LocalLeadershipStatus {
        LocalLeadershipStatus { is_leader: self.leads, term: self.term }
    }
}
