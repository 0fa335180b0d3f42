//! The inputs and outputs of a raft node.
//!
//! The caller (driver) turns external events into [`RaftNodeInput`]s, and carries out the
//! [`RaftNodeOutput`]s in order.

use crate::log_types::{RaftLogEntry, RaftLogPosition, RaftLogWriteBatch};
use crate::membership::{RaftMemberChange, RaftMemberChangeError, RaftMembership};
use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb;

/// An event that the driver passes to a node.
#[derive(Debug, Clone)]
pub enum RaftNodeInput {
    /// The next tick of the driver's monotonic clock (100 ms in production).
    Tick,
    /// A message of a peer whose identity the driver has verified.
    Message {
        /// Raft id of the sender.
        from: u64,
        /// The bytes from the sender's [`OutgoingRaftMessage::encode`].
        bytes: Bytes,
    },
    /// Propose an entry. Answered by [`RaftNodeOutput::Proposed`] or [`RaftNodeOutput::Refused`].
    Propose {
        /// An id that the caller chooses, to match the response to this request.
        ticket: u64,
        /// The entry's payload, not empty.
        payload: Bytes,
    },
    /// Propose a change of membership. Answered like [`RaftNodeInput::Propose`].
    ProposeConf {
        /// An id that the caller chooses, to match the response to this request.
        ticket: u64,
        change: RaftMemberChange,
        /// The application's data about the member, which is applied together with the change.
        context: Bytes,
    },
    /// Ask for an index that makes a read linearizable. Answered by [`RaftNodeOutput::ReadReady`]
    /// or [`RaftNodeOutput::ReadFailed`], or refused.
    Read {
        /// An id that the caller chooses, to match the response to this request.
        ticket: u64,
    },
    /// The write batch with the number `group` and all earlier batches are written, and synced if
    /// they required a sync.
    Persisted {
        /// Number of the newest persisted batch.
        group: u64,
    },
    /// A batch could not be written or synced. The node halts permanently.
    PersistFailed,
    /// All entries up to `index` are applied (or a snapshot at `index` is installed).
    Applied { index: u64 },
    /// The `Conf` entry at `index` was applied. The caller must send this input before any
    /// `Applied` input that includes `index`.
    ConfApplied {
        /// Index of the entry.
        index: u64,
        /// Whether the state machine accepted the change. The result is the same on all nodes.
        accepted: bool,
    },
    /// A snapshot is durable on this node. Raft sends it to members that are too far behind.
    SnapshotTaken {
        /// Position of the last entry that the snapshot covers.
        position: RaftLogPosition,
        /// The membership at that position.
        membership: RaftMembership,
        /// The list of the snapshot's chunks. Raft's snapshot message carries only this list, and
        /// the receiver fetches the chunks separately.
        manifest: Bytes,
    },
    /// Drops the in-memory entries up to `index`, which must not exceed the oldest retained
    /// snapshot.
    Compact { index: u64 },
    /// Transfers leadership to `to`, or by default to the most up-to-date voter.
    Transfer {
        /// Raft id of the next leader.
        to: Option<u64>,
    },
    /// Sends the commit index to a member that lacks it. See
    /// [`RaftNode::peers_needing_commit_index`].
    ///
    /// [`RaftNode::peers_needing_commit_index`]: crate::RaftNode::peers_needing_commit_index
    SendCommit {
        /// Raft id of the member that receives the commit index.
        to: u64,
    },
    /// A message to `peer` could not be sent.
    Unreachable {
        /// Raft id of the unreachable peer.
        peer: u64,
    },
    /// Reports whether the snapshot announced by [`OutgoingRaftMessage::offered_snapshot_index`]
    /// was delivered. The peer gets no more entries until this is reported.
    SnapshotSent {
        /// Raft id of the peer that the snapshot was sent to.
        peer: u64,
        /// Whether the peer received the snapshot.
        delivered: bool,
    },
    /// Sets whether this node may become leader. The daemon forbids it while the node lacks job
    /// history records that the cluster has acknowledged.
    Electable(bool),
    /// Sets this node's election priority, where 0 is the default. The node denies its vote to a
    /// candidate with a lower priority, unless the candidate has more log entries. Such a candidate
    /// can then win only if it reaches a majority without this node's vote. The priority has no
    /// effect while this node is barred from leading by `Electable(false)`.
    Priority(u32),
    /// A member's stream has closed, and its port refuses a new one.
    Refused {
        peer: u64,
        /// The number of voters that should campaign before this node.
        rank: u32,
    },
}

/// An action for the driver. Actions must be performed in order.
#[derive(Debug, Clone)]
pub enum RaftNodeOutput {
    /// Pass the batch to the log writer, in order. Then send [`RaftNodeInput::Persisted`] or
    /// [`RaftNodeInput::PersistFailed`].
    Persist(RaftLogWriteBatch),
    /// Send these messages immediately. The node has already held back each message that depends on
    /// a log write until that write was persisted.
    Send(Vec<OutgoingRaftMessage>),
    /// The proposal was appended to this leader's log at `position`. The proposal takes effect only
    /// if the entry that is later applied at that index has the same term.
    Proposed {
        /// The caller's id of the proposal.
        ticket: u64,
        position: RaftLogPosition,
    },
    /// The request was rejected and will never take effect.
    Refused {
        /// The caller's id of the rejected request.
        ticket: u64,
        reason: RaftRequestRefusalReason,
    },
    /// Apply these entries, in order, each once. All are durable on this node.
    Committed(Vec<RaftLogEntry>),
    /// The read may be answered once `index` is applied on this node.
    ReadReady {
        /// The caller's id of the read request.
        ticket: u64,
        /// The read index.
        index: u64,
    },
    /// No quorum confirmed the read in time.
    ReadFailed {
        /// The caller's id of the read request.
        ticket: u64,
    },
    /// The log's disk has stalled (`true`) or recovered (`false`). During a stall, this node's
    /// pending proposals may never complete, because they may not have reached any other member's
    /// log.
    LogStalled(bool),
    /// Role, term or leader changed.
    Role(RaftLeadershipState),
    /// Raft's membership changed.
    MembersChanged {
        /// Index of the entry or snapshot that changed the membership.
        index: u64,
        /// The new membership.
        membership: RaftMembership,
    },
    /// The leader sent a snapshot. The caller must fetch the chunks listed in `manifest`, make them
    /// durable, and restore the state from them. Only then may the caller pass the next
    /// [`RaftNodeOutput::Persist`], whose batch number is `group`, to the log writer and send
    /// [`RaftNodeInput::Applied`]. If fetching or restoring fails, the caller must skip the
    /// remaining steps and restart the node.
    InstallSnapshot {
        /// Number of the batch that replaces the log with the snapshot.
        group: u64,
        /// Position of the last entry that the snapshot covers.
        position: RaftLogPosition,
        /// The membership at that position.
        membership: RaftMembership,
        /// The manifest from the leader's [`RaftNodeInput::SnapshotTaken`].
        manifest: Bytes,
    },
    /// Take a snapshot. `peer` needs a snapshot that covers at least `index`, and no such snapshot
    /// exists.
    SnapshotWanted {
        /// Raft id of the peer that needs the snapshot.
        peer: u64,
        /// The log index that the snapshot must at least cover.
        index: u64,
    },
    /// The node has halted permanently. It sends, acknowledges and proposes nothing further.
    Halted(RaftHaltReason),
}

/// The reason for a refusal. Nothing was proposed, so the call may go to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftRequestRefusalReason {
    /// This node is not the leader.
    NotLeader {
        /// Raft id of the leader, if known.
        leader: Option<u64>,
    },
    /// Too much is pending: uncommitted bytes, reads, or another membership change.
    TooBusy,
    /// Leadership is being handed over.
    Transferring,
    /// The payload is empty or longer than an entry may be.
    InvalidPayload,
    /// The change of membership is not possible.
    InvalidChange(RaftMemberChangeError),
    /// The leader does not remove or demote itself: transfer leadership first.
    IsLeader,
    /// The node has stopped.
    Halted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftHaltReason {
    /// The log could not be written.
    PersistFailed,
    /// The log ends before an index that, according to the leader, this raft id has acknowledged.
    /// The node must rejoin with a new raft id.
    LogLost {
        /// Index that was acknowledged.
        acknowledged: u64,
        /// Last index in the log.
        last: u64,
    },
    /// The leader's log has a different entry at an index that this node knows to be committed. A
    /// voter must have lost the committed entry after acknowledging it, for example because its
    /// virtual machine was reverted.
    LogsDiffer {
        /// The index of the entry.
        index: u64,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftRole {
    /// Follows a leader or waits for one (learners too).
    Follower,
    /// Requests votes or pre-votes.
    Candidate,
    Leader,
}

/// Role, term and leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftLeadershipState {
    /// This node's role.
    pub role: RaftRole,
    /// The current term.
    pub term: u64,
    /// Raft id of the leader of that term, if known.
    pub leader: Option<u64>,
}

/// A message to a peer.
#[derive(Debug, Clone)]
pub struct OutgoingRaftMessage {
    pub(super) message: eraftpb::Message,
}

impl OutgoingRaftMessage {
    /// Raft id of the receiver.
    pub fn recipient_id(&self) -> u64 {
        self.message.to
    }

    /// The index of the snapshot that this message offers, if any. The chunks are transferred
    /// separately, and the driver must report the result with [`RaftNodeInput::SnapshotSent`].
    pub fn offered_snapshot_index(&self) -> Option<u64> {
        (self.message.get_msg_type() == eraftpb::MessageType::MsgSnapshot)
            .then(|| self.message.get_snapshot().get_metadata().index)
    }

    /// Encodes the message for [`RaftNodeInput::Message`]. Call this on the sending thread, to keep
    /// the work off the raft thread.
    pub fn encode(&self) -> Vec<u8> {
        self.message.write_to_bytes().expect("a message of a proto3 type without required fields")
    }
}

/// A peer as the leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftPeerProgress {
    /// The peer's raft id.
    pub id: u64,
    /// The highest index that the peer has acknowledged.
    pub matched: u64,
    /// Whether the peer responded within the last election timeout.
    pub recently_active: bool,
    /// Whether a snapshot is being sent to the peer.
    pub in_snapshot: bool,
}

/// A raft node's current status, for metrics and status calls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftNodeStatus {
    /// This node's raft id.
    pub id: u64,
    /// Role, term, leader.
    pub role: RaftLeadershipState,
    /// The members.
    pub membership: RaftMembership,
    /// The highest index known to be committed.
    pub commit: u64,
    /// The highest index reported as applied.
    pub applied: u64,
    /// The highest index that is durable in this node's log.
    pub persisted: u64,
    /// Position before the first entry in memory.
    pub floor: RaftLogPosition,
    /// Position of the last log entry.
    pub last: RaftLogPosition,
    /// The peers; empty unless this node leads.
    pub peers: Vec<RaftPeerProgress>,
    /// The reason for the halt, if the node has halted.
    pub halted: Option<RaftHaltReason>,
}
