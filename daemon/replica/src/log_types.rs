//! The contents of the log: positions, entries, the hard state, and batches that are persisted
//! together.
//!
//! These plain values are shared by the node, the log and their drivers. Payloads are opaque bytes
//! in this crate.

use bytes::Bytes;

/// A position in the replicated log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RaftLogPosition {
    /// Log index; 0 is before the first entry.
    pub index: u64,
    /// Term of the entry at that index; 0 if there is none.
    pub term: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftLogEntryKind {
    /// An application proposal. The payload is never empty.
    Normal,
    /// A change of membership; the payload is read by [`crate::membership::decode_member_change`].
    Conf,
    /// No payload: a new leader's first entry, or a change of membership that raft refused after
    /// it was proposed.
    Empty,
}

/// An entry of the replicated log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftLogEntry {
    /// Log index, without gaps.
    pub index: u64,
    /// Term of the leader that proposed the entry.
    pub term: u64,
    pub kind: RaftLogEntryKind,
    /// The proposal, opaque to this crate.
    pub payload: Bytes,
}

impl RaftLogEntry {
    pub fn position(&self) -> RaftLogPosition {
        RaftLogPosition { index: self.index, term: self.term }
    }
}

/// Raft's hard state, which must survive a crash.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HardState {
    /// Newest term seen.
    pub term: u64,
    /// Raft id that this node voted for in that term; 0 for none.
    pub vote: u64,
    /// An index that is known to be committed. It may lag, because raft recovers the real commit
    /// index.
    pub commit: u64,
}

/// A batch that is persisted with one write, and one sync if [`RaftLogWriteBatch::must_sync`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftLogWriteBatch {
    /// Sequence number that the node assigns to the batch. [`crate::RaftNodeInput::Persisted`]
    /// confirms the batch by this number.
    pub number: u64,
    /// Set if a snapshot replaced the entire log. The entries then start after this position.
    pub reset: Option<RaftLogPosition>,
    /// The hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// Entries in index order. If the log already has the index of the first entry, the log is
    /// overwritten from that index on.
    pub entries: Vec<RaftLogEntry>,
    /// Whether the batch must be synced. If not, it is only written, and becomes durable with the
    /// next sync.
    pub must_sync: bool,
}
