//! The log writer thread, which owns the raft log. It appends each batch with one write and one
//! sync, and reports its progress to the raft thread. After a failed write, this node acknowledges
//! no further entries.

use super::raft_inbox::RaftInbox;
use super::raft_thread::RaftThreadMessage;
use crate::local::raft_disk::FilesystemRaftDisk;
use crate::state::metrics::NodeMetrics;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;
use tiebeam_proto::report;
use tiebeam_replica::RaftLogWriteBatch;
use tiebeam_replica::raft_log::RaftLogWriter;

/// A message to the log writer.
pub enum RaftLogWriterMessage {
    /// Append this batch.
    Append(RaftLogWriteBatch),
    /// Delete the log segments that contain no entry above this index.
    Compact(u64),
}

/// Idle time before the writer preallocates a spare log segment. It is longer than the pause
/// between a client's back-to-back RPC calls, so that preallocation does not delay those calls.
const IDLE_DELAY: Duration = Duration::from_millis(20);

/// The maximum number of entries merged into one write, which bounds its buffer.
const MERGED_MAX: usize = 8_192;

/// Processes the queue until the raft thread exits.
pub fn run_writer_loop(
    mut log: RaftLogWriter<FilesystemRaftDisk>,
    queue: &Receiver<RaftLogWriterMessage>,
    raft: &RaftInbox,
    metrics: &Arc<NodeMetrics>,
) {
    let mut more_to_prepare = true;
    loop {
        let work = if more_to_prepare {
            match queue.recv_timeout(IDLE_DELAY) {
                Ok(work) => work,
                Err(RecvTimeoutError::Timeout) => {
                    let has_space = !metrics.low_disk_space.load(Ordering::Relaxed);
                    more_to_prepare = has_space && prepare_spare_segment(&mut log);
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        } else {
            match queue.recv() {
                Ok(work) => work,
                Err(_) => return,
            }
        };
        more_to_prepare = true;
        let mut next = Some(work);
        while let Some(work) = next {
            let (work, left) = merge_queued_appends(work, queue);
            if !handle_message(&mut log, work, raft) {
                return;
            }
            next = left;
        }
        let counters = log.counters();
        metrics.log_syncs.store(counters.syncs, Ordering::Relaxed);
        metrics.log_groups.store(counters.groups, Ordering::Relaxed);
    }
}

/// Merges the batches that queued up during the last sync, so that they share one write and one
/// sync. Also returns the first message that could not be merged.
fn merge_queued_appends(
    first: RaftLogWriterMessage,
    queue: &Receiver<RaftLogWriterMessage>,
) -> (RaftLogWriterMessage, Option<RaftLogWriterMessage>) {
    let RaftLogWriterMessage::Append(mut group) = first else { return (first, None) };
    while group.entries.len() < MERGED_MAX {
        match queue.try_recv() {
            Ok(RaftLogWriterMessage::Append(next)) if is_contiguous(&group, &next) => {
                group.number = next.number;
                group.hard_state = next.hard_state.or(group.hard_state);
                group.must_sync |= next.must_sync;
                group.entries.extend(next.entries);
            }
            Ok(other) => return (RaftLogWriterMessage::Append(group), Some(other)),
            Err(_) => break,
        }
    }
    (RaftLogWriterMessage::Append(group), None)
}

/// Whether `next` continues `group` without a gap, overwrite or reset.
fn is_contiguous(group: &RaftLogWriteBatch, next: &RaftLogWriteBatch) -> bool {
    let first = next.entries.first().map(|entry| entry.index);
    let last = group.entries.last().map(|entry| entry.index + 1);
    next.reset.is_none() && (first.is_none() || last.is_none() || first == last)
}

/// Does one step of preparing a spare segment, which makes the next rollover fast. Returns whether
/// work remains.
fn prepare_spare_segment(log: &mut RaftLogWriter<FilesystemRaftDisk>) -> bool {
    match log.preallocate_step() {
        Ok(more) => more,
        Err(error) => {
            tracing::warn!(why = report::chain(&error), "no spare segment");
            false
        }
    }
}

/// Handles one message. Returns false if the writer must exit.
fn handle_message(
    log: &mut RaftLogWriter<FilesystemRaftDisk>,
    work: RaftLogWriterMessage,
    raft: &RaftInbox,
) -> bool {
    match work {
        RaftLogWriterMessage::Append(group) => match log.append(&group) {
            Ok(()) => raft.step_or_send(RaftThreadMessage::Persisted(group.number)),
            Err(error) => {
                let why = report::chain(&error);
                tracing::error!(why, "the log cannot be written: nothing is acknowledged");
                // Tell the other members why this node fails before sending `PersistFailed`,
                // because that message makes the raft thread halt this node.
                super::broadcast_fatal_cause(format!("its log cannot be written: {why}"));
                raft.send(RaftThreadMessage::PersistFailed);
                false
            }
        },
        RaftLogWriterMessage::Compact(index) => {
            if let Err(error) = log.compact_to(index) {
                let why = report::chain(&error);
                tracing::warn!(why, "the log cannot be compacted: its old entries are kept");
            }
            true
        }
    }
}
