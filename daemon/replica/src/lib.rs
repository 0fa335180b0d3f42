//! Tiebeam's replicated log: tikv's `raft` behind `step(input) -> outputs`, the on-disk log, the
//! snapshots, and the traits for I/O. The crate is **pure**. It has no threads, runtime, files,
//! clock or random source of its own, and `clippy.toml` enforces that. Payloads and snapshot bodies
//! are opaque bytes.
//!
//! # The parts
//!
//! * [`RaftNode`] decides: it owns raft, takes [`RaftNodeInput`]s and gives [`RaftNodeOutput`]s. No
//!   I/O at all.
//! * [`raft_log::RaftLogWriter`] persists: one write and one sync per group, over a
//!   [`io_traits::Disk`].
//! * [`snapshot`] and [`recovery`] turn files into what a node starts with.
//! * `test_driver` runs all of it on one thread, for this crate's tests.
//!
//! The daemon uses three threads: the raft thread owns the node, the log-writer thread owns the
//! log, and the apply thread owns the state. Connected by queues, they form this loop:
//!
//! ```
//! use tiebeam_replica::raft_log::RaftLogSettings;
//! use tiebeam_replica::recovery::{bootstrap, initial_snapshot_meta, recover_data_folder};
//! use tiebeam_replica::io_traits::memory_disk::{MemDisk, SeededRng};
//! use tiebeam_replica::{RaftLogEntryKind, RaftNodeInput, RaftNode, RaftNodeSettings,
//! RaftNodeOutput};
//!
//! let disk = MemDisk::new();
//! let rng = || Box::new(SeededRng::new(7));
//! let me = 11;
//! // `init`, once: a snapshot of the first state, and a log behind it.
//! let snapshot = initial_snapshot_meta(me);
//! bootstrap(disk.clone(), RaftLogSettings::default(), rng(), snapshot, b"state")?;
//! // Every start: the state is at `found.start.snapshot`, the node goes on from there.
//! let found = recover_data_folder(disk, RaftLogSettings::default(), rng())?;
//! let mut log = found.log;
//! let mut node = RaftNode::new(RaftNodeSettings::new(me, 7), found.start)?;
//!
//! let payload = b"change".as_slice().into();
//! let mut answered = None;
//! let mut inputs = vec![RaftNodeInput::Propose { ticket: 1, payload }];
//! let mut outputs = node.ready(); // alone, so it leads already
//! while !outputs.is_empty() || !inputs.is_empty() {
//!     for output in std::mem::take(&mut outputs) {
//!         match output {
//!             RaftNodeOutput::Persist(group) => {
//!                 log.append(&group)?; // log-writer thread; on error: PersistFailed
//!                 inputs.push(RaftNodeInput::Persisted { group: group.number });
//!             }
//!             RaftNodeOutput::Committed(entries) => {
//!                 for entry in &entries { // apply thread
//!                     if entry.kind == RaftLogEntryKind::Normal {
//!                         answered = Some(entry.index);
//!                     }
//!                 }
//!                 let index = entries.last().map_or(0, |entry| entry.index);
//!                 inputs.push(RaftNodeInput::Applied { index });
//!             }
//!             _ => {} // Role, Proposed, Send …
//!         }
//!     }
//!     for input in inputs.drain(..) {
//!         node.receive_input(input); // inputs that wait together share a group
//!     }
//!     outputs = node.ready();
//! }
//! assert_eq!(answered, Some(3)); // 1 is the first snapshot, 2 the leader's own entry
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Rules for the caller
//!
//! Carry out the outputs in order, and persist batches in order.
//!
//! Send `Persisted` only after [`raft_log::RaftLogWriter::append`] has returned. A single
//! `Persisted` for the newest batch also confirms the older ones. After a failed append, send
//! `PersistFailed` and stop. Never retry.
//!
//! Apply entries in order, and assert `entry.index == applied + 1`. For an entry of kind `Conf`,
//! send `ConfApplied` before the `Applied` that covers it.
//!
//! Make a snapshot durable before sending `SnapshotTaken`. Compact the log only after that, and no
//! further than [`compaction::RaftLogCompactionPlanner`] and [`snapshot::oldest_retained_index`]
//! allow.
//!
//! Submit proposals only while [`RaftNode::is_ready_for_proposal_batch`] is true. Proposals that
//! arrive in between form the next round.
//!
//! Send [`RaftNodeInput::SendCommit`] promptly for each member in
//! [`RaftNode::peers_needing_commit_index`]. Otherwise they learn of a commit only with the next
//! entries or heartbeat.
//!
//! Exit the process if a node or a log panics, because its memory may contradict its log.

pub mod compaction;
pub mod io_traits;
pub mod log_types;
pub mod membership;
pub mod raft_log;
pub mod raft_node;
pub mod recovery;
mod slog_bridge;
pub mod snapshot;
#[cfg(test)]
mod test_driver;

pub use log_types::{
    HardState, RaftLogEntry, RaftLogEntryKind, RaftLogPosition, RaftLogWriteBatch,
};
pub use raft_node::{
    OutgoingRaftMessage, RaftHaltReason, RaftLeadershipState, RaftNode, RaftNodeInput,
    RaftNodeOutput, RaftNodeSettings, RaftRequestRefusalReason, RaftRole,
};
