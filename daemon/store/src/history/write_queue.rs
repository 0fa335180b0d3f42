//! The queue of records and commands for the history's writer thread.
//!
//! The queue also serves reads. The writer takes records from it in order, and readers find them
//! here until they are in the segments and the index. The queue is bounded, so a producer that is
//! faster than the disk blocks. Locks are held for a few map operations, never across I/O.

use super::HistoryError;
use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_history::index_fields::{HistoryRecordIndexFields, HistoryRecordType, JobId};
use tiebeam_proto::chain::Head;
use tiebeam_proto::record::Archived;

/// Maximum number of queued records: about half a second's worth at 20,000 per second.
pub(super) const PENDING_RECORDS_MAX: usize = 8192;

/// The limit of queued bytes. A single record is always accepted.
const PENDING_BYTES_MAX: usize = 32 << 20;

/// The time for which the writer thread waits for more records before it writes a small block.
/// Readers find the records in the queue meanwhile. A sync request ends the wait early.
const LINGER: Duration = Duration::from_millis(20);

/// A callback that runs after a sync and receives the index of the last durable record.
pub(super) type HistorySyncCallback = Box<dyn FnOnce(Result<u64, HistoryError>) + Send>;

/// A command for the history thread.
pub(super) enum HistoryWriterCommand {
    /// Runs the callback once all records up to this index are durable.
    SyncTo(u64, HistorySyncCallback),
    /// Stores a named record index in the hot index. The job file writer uses such a watermark to
    /// remember its progress across restarts.
    SetWatermark(String, u64),
    /// Skips the history ahead, so that the next record follows this hash chain head. Then runs the
    /// callback.
    SkipTo(Head, HistorySyncCallback),
    /// Removes the segments that lie entirely below this record.
    DropBelow(u64),
    /// Wakes the thread to check for work, for example after the sealing thread has finished.
    Wake,
}

/// A record that waits to be written.
#[derive(Clone)]
pub(super) struct QueuedHistoryRecord {
    pub(super) record: Archived,
    pub(super) fields: Arc<HistoryRecordIndexFields>,
}

#[derive(Default)]
struct HistoryWriteQueueState {
    pending: BTreeMap<u64, QueuedHistoryRecord>,
    jobs: BTreeMap<JobId, u64>,
    addenda: BTreeSet<(JobId, u64)>,
    revisions: BTreeMap<u64, u64>,
    bytes: usize,
    /// The newest record that the thread has taken to write.
    taken: u64,
    untaken_bytes: usize,
    commands: Vec<HistoryWriterCommand>,
    /// Whether the writer thread is waiting on an empty queue. False while the thread only waits
    /// for more records to fill a small block.
    idle: bool,
    stopping: bool,
    failed: Option<Arc<str>>,
}

pub(super) struct HistoryWriterWorkBatch {
    pub(super) records: Vec<QueuedHistoryRecord>,
    pub(super) commands: Vec<HistoryWriterCommand>,
    /// The queue is stopped and drained.
    pub(super) ended: bool,
}

/// The queue that producers, the writer thread and readers share.
#[derive(Default)]
pub(super) struct HistoryWriteQueue {
    inner: Mutex<HistoryWriteQueueState>,
    work: Condvar,
    not_full: Condvar,
}

impl HistoryWriteQueue {
    /// Queues a record, blocking while the queue is full.
    pub(super) fn push_record(
        &self,
        record: Archived,
        fields: HistoryRecordIndexFields,
    ) -> Result<(), HistoryError> {
        let fields = Arc::new(fields);
        let mut inner = self.inner.lock();
        while inner.failed.is_none() && !inner.stopping && inner.is_full() {
            self.not_full.wait(&mut inner);
        }
        inner.ensure_running()?;
        inner.insert(QueuedHistoryRecord { record, fields });
        if inner.idle || inner.untaken_bytes >= super::BLOCK_RAW_BYTES {
            inner.idle = false;
            self.work.notify_one();
        }
        Ok(())
    }

    /// Queues a command, or returns it if the thread has ended.
    pub(super) fn push_command(
        &self,
        command: HistoryWriterCommand,
    ) -> Result<(), (HistoryWriterCommand, HistoryError)> {
        let mut inner = self.inner.lock();
        if let Err(error) = inner.ensure_running() {
            return Err((command, error));
        }
        inner.commands.push(command);
        inner.idle = false;
        self.work.notify_one();
        Ok(())
    }

    /// Waits up to `wait` for work, then takes up to one block of records and all commands. If
    /// `urgent` is set, a small block does not wait for more records.
    pub(super) fn wait_for_work(
        &self,
        wait: Option<Duration>,
        urgent: bool,
    ) -> HistoryWriterWorkBatch {
        let mut inner = self.inner.lock();
        if !inner.has_work() {
            inner.idle = true;
            match wait {
                None => self.work.wait(&mut inner),
                Some(time) => _ = self.work.wait_for(&mut inner, time),
            }
            inner.idle = false;
        }
        let until = Instant::now() + LINGER;
        while !urgent && inner.should_wait_for_more_records() {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            self.work.wait_for(&mut inner, left);
        }
        inner.take_work()
    }

    /// Removes the records up to `upto`, which readers can find in the segments.
    pub(super) fn remove_written(&self, upto: u64) {
        let mut inner = self.inner.lock();
        while let Some(entry) = inner.pending.first_entry().filter(|entry| *entry.key() <= upto) {
            let removed = entry.remove();
            inner.bytes -= removed.record.canonical.len();
            let index = removed.record.link.index;
            match removed.fields.subject {
                HistoryRecordType::Job(id) => drop(inner.jobs.remove(&id)),
                HistoryRecordType::Addendum(id) => drop(inner.addenda.remove(&(id, index))),
                HistoryRecordType::Audit | HistoryRecordType::Tree | HistoryRecordType::Other => {}
            }
            if let Some(revision) = removed.fields.revision {
                inner.revisions.remove(&revision);
            }
        }
        drop(inner);
        self.not_full.notify_all();
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.inner.lock().stopping
    }

    /// Rejects further records. The thread exits after it has written the queued ones.
    pub(super) fn stop(&self) {
        self.inner.lock().stopping = true;
        self.work.notify_one();
        self.not_full.notify_all();
    }

    /// Records that the thread has ended and why, and returns the commands that will never run.
    pub(super) fn mark_failed(&self, reason: Arc<str>) -> Vec<HistoryWriterCommand> {
        let mut inner = self.inner.lock();
        inner.failed = Some(reason);
        self.not_full.notify_all();
        std::mem::take(&mut inner.commands)
    }

    /// The record with this index, if it is queued.
    pub(super) fn queued_record_at(&self, index: u64) -> Option<QueuedHistoryRecord> {
        self.inner.lock().pending.get(&index).cloned()
    }

    /// The record of this job, if it is queued.
    pub(super) fn job_record(&self, id: JobId) -> Option<Archived> {
        let inner = self.inner.lock();
        inner.pending.get(inner.jobs.get(&id)?).map(|pending| pending.record.clone())
    }

    /// The queued addenda of this job, oldest first.
    pub(super) fn addenda(&self, id: JobId) -> Vec<Archived> {
        let inner = self.inner.lock();
        let indices = inner.addenda.range((id, 0)..=(id, u64::MAX));
        indices.filter_map(|(_, index)| Some(inner.pending.get(index)?.record.clone())).collect()
    }

    /// The highest queued revision up to `revision`, and its record's index.
    pub(super) fn revision_at_most(&self, revision: u64) -> Option<(u64, u64)> {
        let inner = self.inner.lock();
        inner.revisions.range(..=revision).next_back().map(|(revision, index)| (*revision, *index))
    }

    /// The index fields of all queued records up to `last`, newest first.
    pub(super) fn index_fields_up_to(
        &self,
        last: u64,
    ) -> Vec<(u64, Arc<HistoryRecordIndexFields>)> {
        let inner = self.inner.lock();
        let range = inner.pending.range(..=last).rev();
        range.map(|(index, pending)| (*index, Arc::clone(&pending.fields))).collect()
    }

    /// The index of the newest queued record.
    pub(super) fn newest_index(&self) -> Option<u64> {
        self.inner.lock().pending.last_key_value().map(|(index, _)| *index)
    }

    /// The index of the oldest queued record at or after `index`.
    pub(super) fn first_queued_index_from(&self, index: u64) -> Option<u64> {
        self.inner.lock().pending.range(index..).next().map(|(index, _)| *index)
    }

    /// The number and the bytes of queued records.
    pub(super) fn size(&self) -> (usize, usize) {
        let inner = self.inner.lock();
        (inner.pending.len(), inner.bytes)
    }
}

impl HistoryWriteQueueState {
    fn is_full(&self) -> bool {
        self.pending.len() >= PENDING_RECORDS_MAX || self.bytes >= PENDING_BYTES_MAX
    }

    fn ensure_running(&self) -> Result<(), HistoryError> {
        match &self.failed {
            Some(reason) => Err(HistoryError::Stopped(Arc::clone(reason))),
            None if self.stopping => Err(HistoryError::Stopped(Arc::from("the daemon ends"))),
            None => Ok(()),
        }
    }

    fn insert(&mut self, pending: QueuedHistoryRecord) {
        let index = pending.record.link.index;
        let bytes = pending.record.canonical.len();
        match pending.fields.subject {
            HistoryRecordType::Job(id) => drop(self.jobs.insert(id, index)),
            HistoryRecordType::Addendum(id) => drop(self.addenda.insert((id, index))),
            HistoryRecordType::Audit | HistoryRecordType::Tree | HistoryRecordType::Other => {}
        }
        if let Some(revision) = pending.fields.revision {
            self.revisions.insert(revision, index);
        }
        let before = self.pending.insert(index, pending);
        self.bytes = self.bytes + bytes - before.map_or(0, |old| old.record.canonical.len());
        self.untaken_bytes += bytes;
        // A replay of the raft log can queue a record again after the writer thread has taken it.
        // The thread takes only records above `taken`, so move `taken` back before this record.
        // Otherwise the record would stay in the queue.
        self.taken = self.taken.min(index.saturating_sub(1));
    }

    fn has_work(&self) -> bool {
        self.untaken_bytes > 0 || !self.commands.is_empty() || self.stopping
    }

    fn should_wait_for_more_records(&self) -> bool {
        let small = self.untaken_bytes > 0 && self.untaken_bytes < super::BLOCK_RAW_BYTES;
        small && self.commands.is_empty() && !self.stopping
    }

    fn take_work(&mut self) -> HistoryWriterWorkBatch {
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut all = true;
        for (index, pending) in self.pending.range(self.taken + 1..) {
            if bytes >= super::BLOCK_RAW_BYTES {
                all = false;
                break;
            }
            bytes += pending.record.canonical.len();
            self.taken = *index;
            records.push(pending.clone());
        }
        self.untaken_bytes = if all { 0 } else { self.untaken_bytes.saturating_sub(bytes).max(1) };
        let ended = self.stopping && records.is_empty() && self.commands.is_empty();
        HistoryWriterWorkBatch { records, commands: std::mem::take(&mut self.commands), ended }
    }
}
