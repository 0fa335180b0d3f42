//! The history thread, which is the only writer of the segments and the hot index, and its handle.
//!
//! The thread drains queued records into blocks, appends each block, indexes it, and only then
//! removes its records from the queue. A reader can therefore always find a record. The thread
//! syncs on request and every second. A second thread seals full segments, after which this thread
//! removes their rows from the hot index, a few blocks at a time. A write failure stops the thread,
//! and later requests fail with that reason.

mod segment_tasks;

use super::backfill::FetchedBackfillBatches;
use super::block_format::HistoryRecordBlock;
use super::hot_index::{HotIndexError, HotIndexWriteBatch, drop_failed_index, watermark_key};
use super::hot_indexer::{self, OpenedHotIndex};
use super::lookup::{History, HistorySharedState};
use super::read_job_pruning::{self, ReadJobPruneBounds};
use super::segment::reader::Segment;
use super::segment::writer::{OpenReport, RecordToAppend, SegmentWriter};
use super::write_queue::{
    HistorySyncCallback, HistoryWriteQueue, HistoryWriterCommand, HistoryWriterWorkBatch,
};
use super::{HistoryError, HistoryStoreOpenOptions};
use parking_lot::{Mutex, RwLock};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tiebeam_history::index_fields::HistoryRecordIndexFields;
use tiebeam_proto::chain::Head;
use tiebeam_proto::record::{Archived, JobRecord};
use tiebeam_proto::report::chain;

/// The interval for syncing the segments without a request. The raft log can be compacted only once
/// the history records that its entries produced are durable.
const SYNC_EVERY: Duration = Duration::from_secs(1);

/// The interval for syncing the hot index. A sync is not needed for correctness, but leaves fewer
/// records to index again after a crash.
const INDEX_SYNC_EVERY: Duration = Duration::from_secs(10);

/// The interval for retrying a failed rebuild of the index.
const INDEX_RETRY_DELAY: Duration =
    if cfg!(test) { Duration::from_millis(20) } else { Duration::from_secs(10) };

/// Delay before retrying a write to a full disk.
const DISK_FULL_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The number of blocks whose rows are removed from the hot index in one step, after their segment
/// got its own index file. A step takes about 10 ms, during which new records wait in the queue.
const RETIRE_BLOCKS: usize = 8;

/// The history's counters since the start, and its current positions.
#[derive(Debug, Default)]
pub struct HistoryMetrics {
    /// Index of the newest record in a segment.
    pub written: AtomicU64,
    /// Index of the newest record that is durable.
    pub durable: AtomicU64,
    /// Whether a record cannot be written because the disk is full.
    pub waits_for_room: AtomicBool,
    /// Records appended.
    pub records: AtomicU64,
    /// Bytes of canonical JSON appended.
    pub record_bytes: AtomicU64,
    /// Bytes of blocks appended.
    pub stored_bytes: AtomicU64,
    /// Blocks appended.
    pub blocks: AtomicU64,
    /// Redelivered records that were already stored.
    pub repeated: AtomicU64,
    /// Syncs of segments.
    pub syncs: AtomicU64,
    /// Segments sealed.
    pub sealed: AtomicU64,
    /// The number of segments that were rewritten without the records of read-only jobs.
    pub pruned: AtomicU64,
    /// Records backfilled from a peer.
    pub filled: AtomicU64,
    /// The number of records that were fetched from peers to fill a gap in the history, but are not
    /// in a segment yet. Readers do not see these records.
    pub collected: AtomicU64,
    /// Record batches from a peer that did not fit the range being backfilled.
    pub mismatches: AtomicU64,
    /// Segments removed because they were below the retention floor.
    pub dropped: AtomicU64,
    /// Rebuilds of the hot index.
    pub index_rebuilds: AtomicU64,
    /// Whether the hot index, which indexes the newest records, is disabled, for example because
    /// the disk is full. Until it is rebuilt, those records cannot be found by job, revision or
    /// filter. No data is lost.
    pub index_out_of_use: AtomicBool,
}

/// A running history.
pub struct RunningHistoryStore {
    /// The write handle, which is cheap to clone.
    pub handle: HistoryWriterHandle,
    /// The read handle, which is cheap to clone.
    pub history: History,
    pub opened: OpenReport,
    join: JoinHandle<()>,
}

/// Sends records and commands to the history thread.
#[derive(Clone)]
pub struct HistoryWriterHandle {
    pub(super) shared: Arc<HistorySharedState>,
}

impl RunningHistoryStore {
    /// Opens the history on the calling thread, then starts the writer. Blocks during crash
    /// recovery.
    ///
    /// # Errors
    /// [`HistoryError::Damaged`] for corruption other than a torn tail, [`HistoryError::Forked`] if
    /// the stored record at the replicated state's hash chain head has a different hash, or an I/O
    /// error.
    pub fn spawn(options: &HistoryStoreOpenOptions) -> Result<RunningHistoryStore, HistoryError> {
        let (segments, mut opened) = SegmentWriter::open(
            &options.folder,
            (options.expected, options.keep_beyond),
            options.segment_bytes,
        )?;
        let hot = tolerate_hot_index_failure(hot_indexer::open(&options.index_folder, &segments))?;
        opened.index_rebuilt = hot.as_ref().and_then(|hot| hot.rebuild_reason.clone());
        let index_tried = hot.is_none().then(Instant::now);
        let skipped = segments.head.filter(|_| opened.missing.is_some());
        let shared = Arc::new(HistorySharedState {
            backfill: Mutex::new(FetchedBackfillBatches::load_saved_batches(
                &segments.segment_set,
                options.segment_bytes,
            )?),
            skipped: Mutex::new(skipped),
            segment_set: Arc::clone(&segments.segment_set),
            hot: RwLock::new(hot),
            queue: HistoryWriteQueue::default(),
            metrics: HistoryMetrics::default(),
            floor: AtomicU64::new(0),
            reads: ReadJobPruneBounds::default(),
        });
        shared.metrics.index_out_of_use.store(index_tried.is_some(), Relaxed);
        let end = skipped.map_or(opened.last, |head| head.index);
        shared.metrics.written.store(end, Relaxed);
        let writer = HistoryWriter {
            shared: Arc::clone(&shared),
            segments,
            index_folder: options.index_folder.clone(),
            waiters: Vec::new(),
            sealing: None,
            tried: Vec::new(),
            prune_checked: (0, 0),
            stop_sealing: Arc::new(AtomicBool::new(false)),
            synced_at: Instant::now(),
            index_synced_at: Instant::now(),
            index_dirty: false,
            index_failed_at: index_tried,
            drop_below: 0,
        };
        let join = std::thread::Builder::new()
            .name("history".to_owned())
            .spawn(move || writer.run())
            .map_err(HistoryError::io("start the thread of", &options.folder))?;
        let handle = HistoryWriterHandle { shared: Arc::clone(&shared) };
        Ok(RunningHistoryStore { handle, history: History::new(shared), opened, join })
    }

    /// Writes and syncs all queued records, then stops the thread.
    ///
    /// # Errors
    /// [`HistoryError::Stopped`] with the reason, if the thread failed earlier.
    pub fn stop(self) -> Result<(), HistoryError> {
        let last = self.handle.shared.newest_index().unwrap_or(0);
        self.handle.shared.queue.stop();
        if self.join.join().is_err() {
            return Err(HistoryError::Stopped(Arc::from("the history thread panicked")));
        }
        match self.handle.shared.metrics.durable.load(Relaxed) >= last {
            true => Ok(()),
            false => Err(HistoryError::Stopped(Arc::from("a record could not be written"))),
        }
    }
}

impl HistoryWriterHandle {
    /// Queues a record, which readers see immediately. Blocks while more than 8,192 records or 32
    /// MiB are unwritten.
    ///
    /// # Errors
    /// [`HistoryError::Stopped`] if the thread has ended.
    pub fn archive(&self, record: Archived) -> Result<(), HistoryError> {
        let fields = HistoryRecordIndexFields::from_json(&record.canonical);
        self.shared.queue.push_record(record, fields)
    }

    /// Like [`HistoryWriterHandle::archive`], but takes the index fields from the typed `job`
    /// instead of parsing the canonical JSON.
    ///
    /// # Errors
    /// [`HistoryError::Stopped`] if the thread has ended.
    pub fn archive_job(&self, record: Archived, job: &JobRecord) -> Result<(), HistoryError> {
        self.shared.queue.push_record(record, HistoryRecordIndexFields::from_job(job))
    }

    /// Blocks until all records up to `index` are durable, and returns the last durable index. Also
    /// waits if record `index` is not queued yet.
    ///
    /// # Errors
    /// [`HistoryError::Stopped`] if the thread stops first.
    pub fn wait_until_durable(&self, index: u64) -> Result<u64, HistoryError> {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.call_when_durable(index, Box::new(move |result| drop(sender.send(result))));
        let ended = || Err(HistoryError::Stopped(Arc::from("the history thread ended")));
        receiver.recv().unwrap_or_else(|_| ended())
    }

    /// Continues the history after `head`, the hash chain head of an installed raft snapshot.
    /// Records up to `head` that are not stored become a gap. Blocks until all queued records are
    /// durable.
    ///
    /// Call this from the thread that archives, after the snapshot is durable. After a restart,
    /// only the snapshot reveals the gap. See `HistoryStoreOpenOptions::for_recovery`.
    ///
    /// # Errors
    /// [`HistoryError::Forked`] if the record at the head is here with another hash, or
    /// [`HistoryError::Stopped`].
    pub fn skip_to(&self, head: Head) -> Result<(), HistoryError> {
        self.wait_until_durable(self.shared.newest_index().unwrap_or(0))?;
        let (sender, receiver) = mpsc::sync_channel(1);
        let then: HistorySyncCallback = Box::new(move |result| drop(sender.send(result)));
        if let Err((_, error)) =
            self.shared.queue.push_command(HistoryWriterCommand::SkipTo(head, then))
        {
            return Err(error);
        }
        let ended = || Err(HistoryError::Stopped(Arc::from("the history thread ended")));
        receiver.recv().unwrap_or_else(|_| ended()).map(drop)
    }

    /// Calls `then` on the history thread once all records up to `index` are durable.
    pub fn call_when_durable(&self, index: u64, then: HistorySyncCallback) {
        if let Err((HistoryWriterCommand::SyncTo(_, then), error)) =
            self.shared.queue.push_command(HistoryWriterCommand::SyncTo(index, then))
        {
            then(Err(error));
        }
    }

    /// Sets the retention floor, below which readers see no records. The floor never decreases.
    pub fn set_retention_floor(&self, index: u64) {
        self.shared.floor.fetch_max(index, Relaxed);
    }

    /// Schedules the deletion of the segments that lie entirely below `index`. Call only after a
    /// snapshot with this retention floor is durable. Otherwise replay could need a dropped record.
    pub fn drop_segments_below(&self, index: u64) {
        self.set_retention_floor(index);
        // If the history thread has stopped, the segments are dropped after the next start.
        let _ = self.shared.queue.push_command(HistoryWriterCommand::DropBelow(index));
    }

    /// Stores a named progress marker (watermark) in this node's hot index. The marker is lost if
    /// that index is rebuilt, and [`History::read_named_watermark`] then returns `None`.
    pub fn set_watermark(&self, name: &str, value: u64) {
        // Ignore errors. A watermark only records how far its user has got, so losing one just
        // repeats some work at the next start.
        let _ = self
            .shared
            .queue
            .push_command(HistoryWriterCommand::SetWatermark(name.to_owned(), value));
    }

    pub fn metrics(&self) -> &HistoryMetrics {
        &self.shared.metrics
    }

    /// The number and total size of queued records that are not written yet.
    pub fn unwritten_count_and_bytes(&self) -> (usize, usize) {
        self.shared.queue.size()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HistorySegmentTaskKind {
    Seal,
    /// Removes the records of read-only jobs below this index from a segment.
    Prune(u64),
}

/// A record index, and the callback to run once that record is durable.
type HistorySyncWaiter = (u64, HistorySyncCallback);

struct HistoryWriter {
    shared: Arc<HistorySharedState>,
    segments: SegmentWriter,
    index_folder: PathBuf,
    waiters: Vec<HistorySyncWaiter>,
    /// The thread that seals or prunes a segment. At most one runs at a time.
    sealing: Option<JoinHandle<(HistorySegmentTaskKind, Result<(), HistoryError>)>>,
    /// The sealing and pruning tasks that failed, each with the index of its segment's first
    /// record. A failed task does not block work on other segments. It is retried when the next
    /// segment fills up or the next pruning starts.
    tried: Vec<(HistorySegmentTaskKind, u64)>,
    /// The inputs of the last search for a prunable segment that found none: the index below which
    /// records of read-only jobs may be removed, and the number of segments. The search is skipped
    /// while both are unchanged.
    prune_checked: (u64, usize),
    stop_sealing: Arc<AtomicBool>,
    synced_at: Instant,
    index_synced_at: Instant,
    index_dirty: bool,
    /// The time of the last failed attempt to rebuild the hot index, while it is disabled.
    index_failed_at: Option<Instant>,
    /// Segments that end below this record must be dropped. 0 if no drop is pending.
    drop_below: u64,
}

impl HistoryWriter {
    fn run(mut self) {
        // Catch a panic, so that the write queue is still marked as failed below. The thread that
        // applies raft entries blocks while that queue is full, and would otherwise wait forever.
        let worked = catch_unwind(AssertUnwindSafe(|| self.write_loop()));
        self.stop_sealing.store(true, Relaxed);
        if let Some(sealing) = self.sealing.take() {
            // Ignore the background task's result. If it left a segment without its index file,
            // that file is built after the next start.
            let _ = sealing.join();
        }
        let failed = match worked {
            Ok(result) => result.err().map(|error| chain(&error)),
            Err(_) => Some("its thread panicked".to_owned()),
        };
        if let Some(reason) = &failed {
            tracing::error!(%reason, "the history stops");
        }
        let reason: Arc<str> = Arc::from(failed.as_deref().unwrap_or("the daemon ends"));
        self.waiters.extend(
            group_commands_by_kind(self.shared.queue.mark_failed(Arc::clone(&reason)))
                .into_waiters(),
        );
        for (_, then) in self.waiters.drain(..) {
            then(Err(HistoryError::Stopped(Arc::clone(&reason))));
        }
    }

    fn write_loop(&mut self) -> Result<(), HistoryError> {
        self.sync()?;
        let mut more = true;
        loop {
            let wait = if more { Some(Duration::from_millis(1)) } else { self.idle_timeout() };
            let taken = self.shared.queue.wait_for_work(wait, !self.waiters.is_empty());
            let ended = taken.ended;
            self.process_work(taken)?;
            if ended || self.synced_at.elapsed() >= SYNC_EVERY || self.has_waiter_needing_sync() {
                self.sync()?;
            }
            self.poll_segment_background_task();
            self.drop_segments_if_requested()?;
            more = self.maintain_hot_index()?;
            if ended {
                return self.final_sync();
            }
        }
    }

    /// The time until the next periodic task.
    fn idle_timeout(&self) -> Option<Duration> {
        let metrics = &self.shared.metrics;
        if self.sealing.is_some() {
            return Some(Duration::from_millis(100));
        }
        if self.index_failed_at.is_some() {
            return Some(INDEX_RETRY_DELAY.min(SYNC_EVERY));
        }
        let dirty = metrics.written.load(Relaxed) > metrics.durable.load(Relaxed);
        if dirty { Some(SYNC_EVERY) } else { self.index_dirty.then_some(INDEX_SYNC_EVERY) }
    }

    fn has_waiter_needing_sync(&self) -> bool {
        let written = self.shared.metrics.written.load(Relaxed);
        self.waiters.iter().any(|(index, _)| *index <= written)
    }

    fn process_work(&mut self, taken: HistoryWriterWorkBatch) -> Result<(), HistoryError> {
        // Handle the commands before writing the records, because a failed write stops this thread.
        // By then the commands' callbacks are registered in `self.waiters`, so they are told of the
        // failure.
        let commands = group_commands_by_kind(taken.commands);
        self.drop_below = self.drop_below.max(commands.drop_below);
        self.waiters.extend(commands.waiters);
        self.write_watermarks(commands.marks)?;
        for (head, then) in commands.skips {
            then(self.skip_to(head)?);
        }
        if let Some(last) = taken.records.last().map(|pending| pending.record.link.index) {
            let entries =
                taken.records.iter().map(|pending| RecordToAppend::from_archived(&pending.record));
            let entries = self.segments.filter_new_records(entries.collect::<Result<_, _>>()?)?;
            let repeated = taken.records.len() - entries.len();
            self.shared.metrics.repeated.fetch_add(repeated as u64, Relaxed);
            if !entries.is_empty() {
                let fields: Vec<_> =
                    taken.records.iter().skip(repeated).map(|p| Arc::clone(&p.fields)).collect();
                self.append(&entries, &fields)?;
            }
            self.shared.queue.remove_written(last);
        }
        Ok(())
    }

    /// Skips the history ahead, so that the next record follows `head`. An error in the outer
    /// `Result` stops the writer thread. An error in the inner `Result` is returned to the caller
    /// that requested the skip.
    fn skip_to(&mut self, head: Head) -> Result<Result<u64, HistoryError>, HistoryError> {
        self.sync()?;
        let skipped = match self.segments.skip_to(head) {
            Ok(skipped) => skipped,
            Err(error) => return Ok(Err(error)),
        };
        if skipped {
            *self.shared.skipped.lock() = Some(head);
            self.shared.metrics.written.store(head.index, Relaxed);
            self.shared.metrics.durable.store(head.index, Relaxed);
        }
        Ok(Ok(head.index))
    }

    fn append(
        &mut self,
        entries: &[RecordToAppend],
        fields: &[Arc<super::HistoryRecordIndexFields>],
    ) -> Result<(), HistoryError> {
        let before = self.segments.open_segment_size();
        let block = self.append_retrying_on_full_disk(entries)?;
        self.with_hot_index_or_rebuild(|hot| hot.index_block(&block, fields))?;
        let metrics = &self.shared.metrics;
        let bytes: usize = entries.iter().map(|entry| entry.canonical.len()).sum();
        metrics.records.fetch_add(entries.len() as u64, Relaxed);
        metrics.record_bytes.fetch_add(bytes as u64, Relaxed);
        metrics.stored_bytes.fetch_add(self.segments.open_segment_size() - before, Relaxed);
        metrics.blocks.fetch_add(1, Relaxed);
        metrics.written.store(block.last_record_index(), Relaxed);
        if self.segments.close_if_full()? {
            self.tried.clear();
        }
        Ok(())
    }

    /// Appends a block, and retries while the disk is full. A write that failed for lack of space
    /// is safe to repeat, unlike a failed sync. Meanwhile the node frees its reserved disk space
    /// and rejects new jobs, and readers find the records in the queue.
    fn append_retrying_on_full_disk(
        &mut self,
        entries: &[RecordToAppend],
    ) -> Result<Arc<HistoryRecordBlock>, HistoryError> {
        let waits = &self.shared.metrics.waits_for_room;
        loop {
            match self.segments.append(entries) {
                Err(error) if error.is_disk_full() && !self.shared.queue.is_stopping() => {
                    if !waits.swap(true, Relaxed) {
                        tracing::error!(reason = %chain(&error), "the history waits for room");
                    }
                    std::thread::sleep(DISK_FULL_RETRY_DELAY);
                }
                appended => {
                    waits.store(false, Relaxed);
                    return appended;
                }
            }
        }
    }

    /// Runs `operation` on the hot index, and rebuilds the index if the operation fails. If the
    /// rebuild fails too, the index is disabled for a while. It holds only derived data, so its
    /// failure must not stop the node.
    fn with_hot_index_or_rebuild<T: Default>(
        &mut self,
        operation: impl FnOnce(&mut OpenedHotIndex) -> Result<T, HotIndexError>,
    ) -> Result<T, HistoryError> {
        self.index_dirty = true;
        if self.index_failed_at.is_some_and(|at| at.elapsed() < INDEX_RETRY_DELAY) {
            return Ok(T::default());
        }
        let mut slot = self.shared.hot.write();
        let result = slot.as_mut().ok_or(HotIndexError::Disabled).and_then(operation);
        let error = match result {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        tracing::warn!(reason = %chain(&error), "the hot index is made again");
        // Close the failed index before rebuilding it, because sled locks the index directory while
        // it is open. Then delete its files, which may be corrupt.
        if let Some(broken) = slot.take() {
            drop_failed_index(broken.index);
        }
        let _ = std::fs::remove_dir_all(&self.index_folder);
        *slot = tolerate_hot_index_failure(hot_indexer::open(&self.index_folder, &self.segments))?;
        let metrics = &self.shared.metrics;
        self.index_failed_at = slot.is_none().then(Instant::now);
        metrics.index_out_of_use.store(slot.is_none(), Relaxed);
        metrics.index_rebuilds.fetch_add(u64::from(slot.is_some()), Relaxed);
        Ok(T::default())
    }

    fn write_watermarks(&mut self, marks: Vec<(String, u64)>) -> Result<(), HistoryError> {
        if marks.is_empty() {
            return Ok(());
        }
        let row =
            |(name, value): (String, u64)| (watermark_key(&name), value.to_be_bytes().to_vec());
        let puts = marks.into_iter().map(row).collect();
        self.with_hot_index_or_rebuild(|hot| {
            hot.index.write(HotIndexWriteBatch { puts, removes: Vec::new() })
        })
    }

    fn sync(&mut self) -> Result<(), HistoryError> {
        self.synced_at = Instant::now();
        let metrics = &self.shared.metrics;
        let written = metrics.written.load(Relaxed);
        if written > metrics.durable.load(Relaxed) {
            self.segments.sync()?;
            metrics.syncs.fetch_add(1, Relaxed);
            metrics.durable.store(written, Relaxed);
        }
        let waiters = std::mem::take(&mut self.waiters).into_iter();
        let (due, later): (Vec<HistorySyncWaiter>, _) =
            waiters.partition(|(index, _)| *index <= written);
        self.waiters = later;
        due.into_iter().for_each(|(_, then)| then(Ok(written)));
        Ok(())
    }

    /// Removes the hot index's rows for segments that have their own index file by now, and syncs
    /// the hot index periodically. Returns whether more rows remain to be removed.
    fn maintain_hot_index(&mut self) -> Result<bool, HistoryError> {
        let boundary = self.segments.first_unsealed_record();
        let due = {
            let slot = self.shared.hot.read();
            slot.as_ref().is_some_and(|hot| hot.from > 0 && hot.from < boundary)
        };
        let should_rebuild =
            self.index_failed_at.is_some_and(|at| at.elapsed() >= INDEX_RETRY_DELAY);
        let more = (due || should_rebuild)
            && self.with_hot_index_or_rebuild(|hot| {
                hot.remove_rows_of_sealed_segments(boundary, RETIRE_BLOCKS)
            })?;
        if self.index_synced_at.elapsed() >= INDEX_SYNC_EVERY && self.index_dirty {
            self.index_synced_at = Instant::now();
            self.with_hot_index_or_rebuild(|hot| hot.index.sync())?;
            self.index_dirty = false;
        }
        Ok(more)
    }

    fn final_sync(&mut self) -> Result<(), HistoryError> {
        self.sync()?;
        self.with_hot_index_or_rebuild(|hot| hot.index.sync())
    }
}

/// Returns the opened hot index, or `None` if it must be disabled. Corrupt segments are an error. A
/// full disk or a failure of the index engine is tolerated, because the node works without the
/// index.
fn tolerate_hot_index_failure(
    opened: Result<OpenedHotIndex, HistoryError>,
) -> Result<Option<OpenedHotIndex>, HistoryError> {
    match opened {
        Ok(hot) => Ok(Some(hot)),
        Err(error @ (HistoryError::Damaged { .. } | HistoryError::Forked { .. })) => Err(error),
        Err(error) => {
            tracing::error!(reason = %chain(&error), "the hot index is out of use");
            Ok(None)
        }
    }
}

/// Commands, grouped by purpose.
#[derive(Default)]
struct GroupedHistoryWriterCommands {
    waiters: Vec<HistorySyncWaiter>,
    marks: Vec<(String, u64)>,
    skips: Vec<(Head, HistorySyncCallback)>,
    drop_below: u64,
}

impl GroupedHistoryWriterCommands {
    /// The callbacks of all `SyncTo` and `SkipTo` commands, which wait for a result.
    fn into_waiters(self) -> impl Iterator<Item = HistorySyncWaiter> {
        let skips = self.skips.into_iter().map(|(head, then)| (head.index, then));
        self.waiters.into_iter().chain(skips)
    }
}

fn group_commands_by_kind(commands: Vec<HistoryWriterCommand>) -> GroupedHistoryWriterCommands {
    let mut grouped = GroupedHistoryWriterCommands::default();
    for command in commands {
        match command {
            HistoryWriterCommand::SyncTo(index, then) => grouped.waiters.push((index, then)),
            HistoryWriterCommand::SkipTo(head, then) => grouped.skips.push((head, then)),
            HistoryWriterCommand::SetWatermark(name, value) => grouped.marks.push((name, value)),
            HistoryWriterCommand::DropBelow(index) => {
                grouped.drop_below = grouped.drop_below.max(index)
            }
            HistoryWriterCommand::Wake => {}
        }
    }
    grouped
}

impl HistorySharedState {
    /// The index of the newest queued or written record.
    pub(super) fn newest_index(&self) -> Option<u64> {
        // Read the queue before `written`. The writer updates `written` before it removes a record
        // from the queue, so this order cannot miss a record.
        let waiting = self.queue.newest_index();
        let written = self.metrics.written.load(Relaxed);
        waiting.max(Some(written).filter(|index| *index > 0))
    }
}
