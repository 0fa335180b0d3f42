//! The thread that follows the history and writes job files and the lines of the hash chain files.
//!
//! The thread polls the history for new records and appends one line per record, in order. It
//! writes job files newest first, so that the most recent jobs appear first. The backlog of
//! unwritten files is stored as a few index ranges, however large the lag is. A record that falls
//! outside the retention limits for job files before its file is written is skipped and counted.
//! The thread periodically syncs what it has written, and then stores
//! the index up to which the output is durable (the watermark). Everything above the watermark is
//! rewritten at startup.
//!
//! The thread runs at nice 10 and uses at most 5% of a core while jobs wait. During the first
//! minute of a burst it pauses. It writes only derived data, so an error is logged and counted but
//! never stops the node.
//!
//! At a gap in the history, the thread waits until the gap is filled. The lines therefore always
//! form one unbroken chain, and every job file has its line. If the cluster drops the awaited
//! records, all earlier output is deleted too, and the thread restarts at the oldest retained
//! record. Only a corrupt record has no line, and `tiebeam verify` should detect the missing line.
//!
//! When the records of read-only jobs are pruned, their job files are deleted but their lines
//! remain. A record is removed from the history only after its line is written, because the job's
//! id for the line comes from the record.

use super::backlog::UnwrittenJobYamlRanges;
use super::checkpoint_file::SignedCheckpointFileWriter;
use super::day_directories::{
    JobFileDir, JobYamlRetentionLimits, list_day_directories, list_job_files, remove_day_directory,
};
use super::hash_chain_file::{HashChainFileWriter, expired_day_directories};
use super::render;
use super::required_file_range::JobFileRangeManifest;
use crate::history::{
    History, HistoryError, HistoryRecordIndexFields, HistoryRecordType, HistoryWriterHandle, JobId,
    RecordWithChainLink,
};
use parking_lot::{Condvar, Mutex};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tiebeam_proto::checkpoint::SignedCheckpoint;
use tiebeam_proto::record::ChainLink;
use tiebeam_proto::time::Time;

/// Niceness of the thread. Tests keep all cores busy, and would starve it at a low priority.
const NICE: i32 = if cfg!(feature = "crash-points") { 0 } else { 10 };

/// While job files are off, their lower bound rises in these steps, because each costs a sync.
const BOUND_STEP: u64 = 1000;

/// The number of records that may wait for their lines in `chain.jsonl` while jobs are pending.
/// Above it, the thread assumes a burst of jobs and pauses, to leave the CPU to those jobs.
const BURST_RECORDS: u64 = 128;

/// The longest time for which the writing of job files pauses during a burst of jobs.
const BURST_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The interval for polling new records while idle.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const ERROR_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Files written per round, which takes about 5 ms.
const FILES_PER_ROUND: usize = 64;

/// Attempts to write a file before it is skipped.
const WRITE_ATTEMPTS: u32 = 3;

/// Intervals for syncing the file system when the node is idle, and when jobs are pending.
const SYNC_EVERY_QUIET: Duration = Duration::from_secs(10);
const SYNC_EVERY_BUSY: Duration = Duration::from_secs(60);

const FILES_MARK: &str = "jobfile.files";
const LINES_MARK: &str = "jobfile.lines";
const READS_MARK: &str = "jobfile.reads";

pub struct JobFileWriterOptions {
    /// `<data>/jobs`.
    pub folder: PathBuf,
    pub history: History,
    pub handle: HistoryWriterHandle,
    /// The number of jobs that wait on this node. The caller updates it.
    pub jobs_waiting: Arc<AtomicU64>,
    pub limits: JobYamlRetentionLimits,
}

#[derive(Debug, Default)]
pub struct JobYamlWriterMetrics {
    /// The newest record that the thread has seen.
    pub seen: AtomicU64,
    /// Records whose file is still to be written.
    pub lag: AtomicU64,
    /// The number of records whose hash chain line is not written yet.
    pub lines_lag: AtomicU64,
    /// Files written.
    pub written: AtomicU64,
    /// Records whose job file was skipped, because the retention limits were exceeded before it was
    /// written.
    pub skipped: AtomicU64,
    /// Files removed because a limit was exceeded or their records were pruned.
    pub pruned: AtomicU64,
    /// Failed attempts to write job files or hash chain lines.
    pub failed: AtomicU64,
    /// The history index up to which every job file has been either written durably or skipped.
    pub durable: AtomicU64,
    pub file_bytes: AtomicU64,
    pub line_bytes: AtomicU64,
}

impl JobYamlWriterMetrics {
    pub fn total_bytes(&self) -> u64 {
        self.file_bytes.load(Relaxed) + self.line_bytes.load(Relaxed)
    }
}

/// A handle to the thread that writes job files.
pub struct JobFileWriterThread {
    pub metrics: Arc<JobYamlWriterMetrics>,
    stop_signal: Arc<JobFileStopSignal>,
    join: JoinHandle<()>,
}

#[derive(Default)]
struct JobFileStopSignal {
    requested: Mutex<bool>,
    changed: Condvar,
}

impl JobFileStopSignal {
    /// Waits up to `time`, and returns whether a stop was requested.
    fn wait(&self, time: Duration) -> bool {
        let mut requested = self.requested.lock();
        self.changed.wait_while_for(&mut requested, |asked| !*asked, time);
        *requested
    }
}

impl JobFileWriterThread {
    /// Starts the thread, which begins by scanning the directory.
    ///
    /// # Errors
    /// If no thread can be started.
    pub fn spawn(options: JobFileWriterOptions) -> io::Result<JobFileWriterThread> {
        let metrics = Arc::new(JobYamlWriterMetrics::default());
        let stop_signal = Arc::new(JobFileStopSignal::default());
        let for_thread = (Arc::clone(&metrics), Arc::clone(&stop_signal));
        let join = std::thread::Builder::new()
            .name("job-files".to_owned())
            .spawn(move || run_writer_loop(options, &for_thread.0, &for_thread.1))?;
        Ok(JobFileWriterThread { metrics, stop_signal, join })
    }

    /// Stops the thread after its current round. The remaining work is done after the next start.
    pub fn stop(self) {
        *self.stop_signal.requested.lock() = true;
        self.stop_signal.changed.notify_all();
        // A panic of the thread has already been printed and is harmless here.
        let _ = self.join.join();
    }
}

struct JobYamlWriterWorker<'a> {
    options: JobFileWriterOptions,
    metrics: &'a JobYamlWriterMetrics,
    folder: JobFileDir,
    bounds: JobFileRangeManifest,
    lines: HashChainFileWriter,
    checkpoints: SignedCheckpointFileWriter,
    backlog: UnwrittenJobYamlRanges,
    /// The newest record that has been added to the backlog.
    known: u64,
    /// The job files of pruned read jobs have been removed up to this record.
    reads_removed_to: u64,
    /// The index of the last record that retention had dropped when the per-day directories were
    /// last cleaned up.
    dropped_to: u64,
    /// Whether `proof.jsonl` has been checked for missing lines. A missing line makes this thread
    /// rewrite the hash chain files from that record on. The check runs only once per daemon start,
    /// because the line of a corrupt record can never be written and would trigger one rewrite
    /// after another.
    is_proof_checked: bool,
    /// The jobs for which the thread has seen an addendum, a record that adds a late result or note
    /// to a finished job. The backlog is processed newest first, so an addendum is seen before its
    /// job's record. The file of a job that is not in this set can therefore be written without a
    /// search for addenda.
    jobs_with_addenda: BTreeSet<JobId>,
    /// The last time at which the thread had nothing to do.
    idle_at: Instant,
    /// The number of consecutive failed attempts to write the current file.
    attempts: u32,
    synced_at: Instant,
    dirty: bool,
}

fn run_writer_loop(
    options: JobFileWriterOptions,
    metrics: &JobYamlWriterMetrics,
    stop_signal: &JobFileStopSignal,
) {
    // Lower this thread's CPU priority. Ignore a failure, because the thread also works at normal
    // priority.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICE);
    let mut options = Some(options);
    let mut worker = None;
    loop {
        if worker.is_none() {
            let Some(taken) = options.take() else {
                return;
            };
            match JobYamlWriterWorker::open(taken, metrics) {
                Ok(opened) => worker = Some(opened),
                Err((back, error)) => {
                    tracing::warn!(%error, "the directory of job files cannot be used");
                    metrics.failed.fetch_add(1, Relaxed);
                    options = Some(*back);
                }
            }
        }
        let delay = worker.as_mut().map_or(ERROR_RETRY_DELAY, JobYamlWriterWorker::run_round);
        if stop_signal.wait(delay) {
            return;
        }
    }
}

impl<'a> JobYamlWriterWorker<'a> {
    fn open(
        options: JobFileWriterOptions,
        metrics: &'a JobYamlWriterMetrics,
    ) -> Result<JobYamlWriterWorker<'a>, (Box<JobFileWriterOptions>, io::Error)> {
        let read = |name| options.history.read_named_watermark(name).unwrap_or_default();
        let files_mark = read(FILES_MARK);
        let lines_mark = read(LINES_MARK);
        let reads_mark = read(READS_MARK);
        let opened = JobFileDir::open(&options.folder, options.limits).and_then(|folder| {
            let days = list_day_directories(&options.folder)?;
            let hash_at = |index| {
                let links = options.history.records_with_links(index, index).ok()?;
                links.into_iter().next().map(|linked| linked.link.this)
            };
            let newest = options.history.newest_index();
            let lines = HashChainFileWriter::open_and_truncate(
                &options.folder,
                &days,
                lines_mark,
                newest,
                hash_at,
            )?;
            Ok((folder, lines, SignedCheckpointFileWriter::open(&options.folder)?, days.is_empty()))
        });
        let (folder, mut lines, checkpoints, empty) = match opened {
            Ok(opened) => opened,
            Err(error) => return Err((Box::new(options), error)),
        };
        // Choose the record after which this thread starts writing. If the history lacks records
        // before its oldest stored one, they may either have expired or still have to be fetched
        // from peers, and at startup this node may not know which. Start before those records, so
        // that they are not skipped if they arrive.
        let oldest = options.history.oldest_index().unwrap_or(1);
        let gaps = options.history.gaps(options.history.retention_floor());
        let before = gaps.first().map_or(oldest, |(from, _)| oldest.min(*from)) - 1;
        // If the directory is empty, write all job files again, even those that the saved progress
        // (`files_mark`) counts as written.
        let known = if empty { before } else { files_mark.unwrap_or(before).max(before) };
        let known = known.min(options.history.newest_index());
        lines.upto = lines.upto.max(before);
        let lineless_to =
            lines.first_index().map_or(0, |first| first.saturating_sub(1)).min(lines.upto);
        let reads_removed_to = reads_mark.unwrap_or(before).max(before);
        if lines_mark.is_some() {
            options.handle.allow_read_job_pruning_up_to(lines.upto.min(reads_removed_to));
        }
        Ok(JobYamlWriterWorker {
            bounds: JobFileRangeManifest::open(&options.folder, known),
            options,
            metrics,
            folder,
            lines,
            checkpoints,
            backlog: UnwrittenJobYamlRanges::default(),
            known,
            reads_removed_to,
            dropped_to: lineless_to,
            is_proof_checked: false,
            jobs_with_addenda: BTreeSet::new(),
            idle_at: Instant::now(),
            attempts: 0,
            synced_at: Instant::now(),
            // If a stored progress marker (watermark) is missing, set `dirty` so that the next sync
            // writes the marker.
            dirty: lines_mark.is_none() || reads_mark.is_none(),
        })
    }

    /// Performs one round of work and returns how long to sleep.
    fn run_round(&mut self) -> Duration {
        let begun = Instant::now();
        let work = crate::pacing::Work::begin();
        if let Err(error) = self.remove_expired_day_directories() {
            return self.report_failure(&error);
        }
        let newest = self.options.history.last_index_before_gap(self.lines.upto);
        if self.is_digest_chain_start_unknown(newest) {
            return POLL_INTERVAL;
        }
        if self.options.limits.files == 0 {
            self.known = self.known.max(newest);
            self.bounds.raise_lower_bound(newest.next_multiple_of(BOUND_STEP));
        } else if newest > self.known {
            let dropped =
                self.backlog.add(self.known + 1, newest, self.options.limits.files as u64);
            self.metrics.skipped.fetch_add(dropped, Relaxed);
            self.known = newest;
            if dropped > 0 {
                self.bounds.raise_lower_bound(self.backlog.written_up_to_index(newest));
            }
        }
        self.update_metrics();
        self.metrics.seen.store(newest, Relaxed);
        if self.pauses_for_burst() {
            return POLL_INTERVAL;
        }
        let done = self
            .write_chain_lines()
            .and_then(|()| self.checkpoints.catch_up(&self.options.history, self.lines.upto))
            .and_then(|()| self.write_files())
            .and_then(|()| self.remove_pruned_job_files())
            .and_then(|()| self.write_range_manifest());
        self.update_metrics();
        if let Err(error) = done.and_then(|()| self.sync_if_due()) {
            return self.report_failure(&error);
        }
        let idle = self.backlog.is_empty()
            && self.lines.upto >= newest
            && self.reads_removed_to >= self.read_only_job_prune_index();
        if idle {
            self.idle_at = begun;
            self.jobs_with_addenda.clear();
        }
        match (idle, self.options.jobs_waiting.load(Relaxed)) {
            (true, _) => POLL_INTERVAL,
            (false, 0) => Duration::ZERO,
            (false, _) => work.pause(),
        }
    }

    fn pauses_for_burst(&self) -> bool {
        self.options.jobs_waiting.load(Relaxed) > 0
            && self.known.saturating_sub(self.lines.upto) > BURST_RECORDS
            && self.idle_at.elapsed() < BURST_PAUSE_MAX
    }

    /// Whether the history has a hash chain over record digests (`proof.jsonl`), but this node does
    /// not know the chain's first record yet, because it is still replaying the raft log. The
    /// writer must wait meanwhile. Otherwise a node that stops now would leave `chain.jsonl` lines
    /// without matching `proof.jsonl` lines, which looks like tampering.
    fn is_digest_chain_start_unknown(&self, newest: u64) -> bool {
        let has_log = |linked: RecordWithChainLink| {
            let record = serde_json::from_slice::<Value>(&linked.canonical.unwrap_or_default());
            record.is_ok_and(|record| !record["log"].is_null())
        };
        let history = &self.options.history;
        history.digest_chain_start().0 == 0
            && newest > self.lines.upto
            && (self.lines.proofs.has_lines()
                || history
                    .records_with_links(newest, newest)
                    .is_ok_and(|all| all.into_iter().any(has_log)))
    }

    fn report_failure(&self, error: &io::Error) -> Duration {
        self.metrics.failed.fetch_add(1, Relaxed);
        tracing::warn!(%error, "a job file cannot be written");
        ERROR_RETRY_DELAY
    }

    /// Deletes the day directories whose records are older than the oldest retained record. If a
    /// record was dropped before its hash chain line was written, the chain has a hole, so all day
    /// directories are deleted. The days beyond `chain_days` go too.
    fn remove_expired_day_directories(&mut self) -> io::Result<()> {
        let by_days = self.lines.last_before_days(self.options.limits.chain_days)?;
        let cut = by_days.max(self.options.history.retention_floor() - 1);
        if cut <= self.dropped_to {
            return Ok(());
        }
        let upto = self.lines.upto;
        let gone = if cut > upto && upto > 0 {
            tracing::info!(upto, cut, "days before the floor are removed: records in between went");
            self.backlog = UnwrittenJobYamlRanges::default();
            list_day_directories(&self.options.folder)?
        } else {
            expired_day_directories(&self.options.folder, cut)?
        };
        self.bounds.raise_lower_bound(cut);
        for day in &gone {
            // Before deleting this day's job files, record in `bounds.json` that they may be
            // missing. Raising the bound to `cut`, the last dropped record, is not enough. A job's
            // file is stored under the day of its submission, so a job that ended much later has
            // its file here but its record above `cut`.
            self.bounds.raise_lower_bound_past_files(&list_job_files(day)?)?;
            remove_day_directory(day)?;
        }
        if !gone.is_empty() {
            self.lines.measure()?;
            self.folder = JobFileDir::open(&self.options.folder, self.options.limits)?;
        }
        self.dropped_to = cut;
        self.known = self.known.max(cut);
        self.lines.upto = self.lines.upto.max(cut);
        self.reads_removed_to = self.reads_removed_to.max(cut);
        Ok(())
    }

    /// Writes `bounds.json`, which tells verification which job files must exist. Nothing is
    /// written until the history has a hash chain over record digests. Before that chain starts,
    /// the node can still be downgraded to a daemon version that does not update the file, and
    /// stale bounds would make verification fail.
    fn write_range_manifest(&mut self) -> io::Result<()> {
        let first_proven = self.options.history.digest_chain_start().0;
        if first_proven == 0 {
            return Ok(());
        }
        self.bounds.raise_lower_bound(first_proven - 1);
        self.bounds.current.files_to = self.backlog.written_up_to_index(self.known);
        self.bounds.current.reads_from =
            self.bounds.current.reads_from.max(self.options.history.read_jobs_hidden_below());
        self.bounds.write()
    }

    fn update_metrics(&self) {
        let newest = self.options.history.newest_index();
        self.metrics.file_bytes.store(self.folder.bytes(), Relaxed);
        self.metrics.line_bytes.store(self.lines.bytes, Relaxed);
        self.metrics.lag.store(self.backlog.count(), Relaxed);
        self.metrics.lines_lag.store(newest.saturating_sub(self.lines.upto), Relaxed);
    }

    fn write_chain_lines(&mut self) -> io::Result<()> {
        let newest = self.known;
        let proof = self.options.history.digest_chain_start();
        if !self.is_proof_checked && proof.0 > 0 {
            self.is_proof_checked = true;
            self.lines.truncate_to_match_digest_chain(proof.0)?;
        }
        if self.lines.upto >= newest {
            return Ok(());
        }
        let (links, to) = self.read_chain_links(self.lines.upto + 1, newest)?;
        self.dirty |= !links.is_empty();
        if links.is_empty() {
            self.lines.upto = to;
        }
        let mut records = links.iter().filter_map(|linked| linked.canonical.as_deref());
        self.checkpoints.is_behind |=
            records.any(|one| SignedCheckpoint::from_record(one).is_some());
        self.lines.append(&links, proof)
    }

    /// Returns the hash chain links of the records from `next` to `to`, and the end of the range
    /// that was read. If the range contains corruption, reads only record `next`, and skips that
    /// record if it is corrupt.
    fn read_chain_links(&self, next: u64, to: u64) -> io::Result<(Vec<RecordWithChainLink>, u64)> {
        let history = &self.options.history;
        let (links, to) = match history.records_with_links(next, to) {
            Err(HistoryError::Damaged { .. }) => (history.records_with_links(next, next), next),
            links => (links, to),
        };
        match links {
            Err(error @ HistoryError::Damaged { .. }) => {
                tracing::warn!(record = next, %error, "a damaged record is passed over");
                Ok((Vec::new(), to))
            }
            links => Ok((links.map_err(io_error)?, to)),
        }
    }

    /// The history record index up to which the job files of read-only jobs must be deleted,
    /// because those jobs' records have expired.
    fn read_only_job_prune_index(&self) -> u64 {
        self.options.history.read_jobs_hidden_below().saturating_sub(1).min(self.known)
    }

    /// Removes the next batch of files of pruned read jobs.
    fn remove_pruned_job_files(&mut self) -> io::Result<()> {
        let to = self.read_only_job_prune_index();
        if self.reads_removed_to >= to {
            return Ok(());
        }
        self.write_range_manifest()?;
        let (links, to) = self.read_chain_links(self.reads_removed_to + 1, to)?;
        let mut removed = 0;
        for fields in links
            .iter()
            .map(RecordWithChainLink::index_fields)
            .filter(HistoryRecordIndexFields::is_read_job)
        {
            let Some(id) = fields.job_id() else { continue };
            self.lines.unsynced.add(self.folder.job_path(id, Time(fields.begun).date()));
            removed += u64::from(self.folder.remove(id, Time(fields.begun).date())?);
        }
        self.metrics.pruned.fetch_add(removed, Relaxed);
        self.reads_removed_to = links.last().map_or(to, |last| last.link.index);
        self.dirty = true;
        Ok(())
    }

    /// Writes the next batch of job files from the backlog. Does nothing until the hash chain lines
    /// of all known records are written, so that every job file has its line in `chain.jsonl`.
    fn write_files(&mut self) -> io::Result<()> {
        if self.lines.upto < self.known {
            return Ok(());
        }
        for _ in 0..FILES_PER_ROUND {
            let Some(index) = self.backlog.pop_newest() else {
                break;
            };
            // A file must not outlive its line.
            if index <= self.dropped_to {
                continue;
            }
            let written = self.write_file_for_record(index);
            self.attempts = if written.is_err() { self.attempts + 1 } else { 0 };
            if self.attempts >= WRITE_ATTEMPTS {
                self.attempts = 0;
                self.bounds.raise_lower_bound(index);
                self.metrics.skipped.fetch_add(1, Relaxed);
            } else if written.is_err() {
                self.backlog.put_back(index);
            }
            written?;
        }
        if self.folder.should_prune() {
            let removed = self
                .folder
                .enforce_limits(|files| self.bounds.raise_lower_bound_past_files(files))?;
            self.metrics.pruned.fetch_add(removed, Relaxed);
        }
        Ok(())
    }

    fn write_file_for_record(&mut self, index: u64) -> io::Result<()> {
        let history = self.options.history.clone();
        let record = match history.record(index) {
            Ok(Some(record)) => record,
            // A corrupt record gets no file. Verification reports it.
            Ok(None) | Err(HistoryError::Damaged { .. }) => return Ok(()),
            Err(error) => return Err(io_error(error)),
        };
        let parsed = render::parse_record(&record.canonical);
        // `parsed` is null if the record is nested too deeply to parse as a `Value`. In that case,
        // extract the index fields directly from the JSON bytes.
        let fields = if parsed.is_null() {
            HistoryRecordIndexFields::from_json(&record.canonical)
        } else {
            HistoryRecordIndexFields::from_value(&parsed)
        };
        match fields.subject {
            HistoryRecordType::Job(id) => self.write_job_file(id, &parsed, &record.link, &fields),
            HistoryRecordType::Addendum(id) => self.rewrite_job_file(&history, id),
            HistoryRecordType::Audit | HistoryRecordType::Tree | HistoryRecordType::Other => Ok(()),
        }
    }

    fn write_job_file(
        &mut self,
        id: JobId,
        record: &Value,
        link: &ChainLink,
        fields: &HistoryRecordIndexFields,
    ) -> io::Result<()> {
        let addenda = match self.jobs_with_addenda.contains(&id) {
            true => self.options.history.job_addenda(&id.to_string()).map_err(io_error)?,
            false => Vec::new(),
        };
        let path = self.folder.job_path(id, Time(fields.begun).date());
        self.folder.write(&path, &render::render_parsed_record(record, link, &addenda))?;
        self.lines.unsynced.add(path);
        self.dirty = true;
        self.metrics.written.fetch_add(1, Relaxed);
        Ok(())
    }

    /// Rewrites a job's file after an addendum, if the file exists.
    fn rewrite_job_file(&mut self, history: &History, id: JobId) -> io::Result<()> {
        self.jobs_with_addenda.insert(id);
        let Some(record) = history.job_record(&id.to_string()).map_err(io_error)? else {
            return Ok(());
        };
        let fields = HistoryRecordIndexFields::from_json(&record.canonical);
        if self.folder.job_path(id, Time(fields.begun).date()).exists() {
            self.write_job_file(
                id,
                &render::parse_record(&record.canonical),
                &record.link,
                &fields,
            )?;
        }
        Ok(())
    }

    /// Periodically syncs the written files and advances the watermarks.
    fn sync_if_due(&mut self) -> io::Result<()> {
        let quiet = self.options.jobs_waiting.load(Relaxed) == 0;
        let every = if quiet { SYNC_EVERY_QUIET } else { SYNC_EVERY_BUSY };
        if !self.dirty || self.synced_at.elapsed() < every {
            return Ok(());
        }
        for name in [tiebeam_proto::checkpoint::LINES_NAME, "bounds.json"] {
            self.lines.unsynced.add(self.options.folder.join(name));
        }
        self.lines.unsynced.sync(&self.options.folder)?;
        let files = self.backlog.written_up_to_index(self.known);
        self.options.handle.set_watermark(FILES_MARK, files);
        self.options.handle.set_watermark(LINES_MARK, self.lines.upto);
        self.options.handle.set_watermark(READS_MARK, self.reads_removed_to);
        self.options
            .handle
            .allow_read_job_pruning_up_to(self.lines.upto.min(self.reads_removed_to));
        self.metrics.durable.store(files, Relaxed);
        (self.synced_at, self.dirty) = (Instant::now(), false);
        Ok(())
    }
}

fn io_error(error: HistoryError) -> io::Error {
    io::Error::other(error)
}

#[cfg(test)]
mod tests {
    use super::super::hash_chain_file;
    use super::*;
    use crate::history::fixture::{RecordGenerator, ScratchFolder as Scratch};
    use crate::history::{self, RunningHistoryStore};
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;
    use tiebeam::verify::verify_folder;
    use tiebeam_proto::record::ChainLink;
    use tiebeam_proto::{canonical, chain, jobfile};
    use tiebeam_testkit::{eventually, eventually_within};

    fn limits(files: usize) -> JobYamlRetentionLimits {
        JobYamlRetentionLimits { files, ..JobYamlRetentionLimits::default() }
    }

    fn spawn(
        scratch: &Scratch,
        thread: &RunningHistoryStore,
        limits: JobYamlRetentionLimits,
    ) -> JobFileWriterThread {
        let start = JobFileWriterOptions {
            folder: scratch.path().join("jobs"),
            history: thread.history.clone(),
            handle: thread.handle.clone(),
            jobs_waiting: Arc::default(),
            limits,
        };
        JobFileWriterThread::spawn(start).unwrap()
    }

    fn wait_caught_up(projection: &JobFileWriterThread, thread: &RunningHistoryStore) {
        let newest = thread.history.newest_index();
        let metrics = &projection.metrics;
        let behind = || {
            let late = metrics.lag.load(Relaxed) + metrics.lines_lag.load(Relaxed) > 0;
            metrics.seen.load(Relaxed) < newest || late
        };
        eventually("the projection catches up", || !behind());
    }

    fn projection_folder(thread: &RunningHistoryStore) -> PathBuf {
        thread.history.folder().parent().unwrap().join("jobs")
    }

    fn open(scratch: &Scratch) -> RunningHistoryStore {
        RunningHistoryStore::spawn(&history::HistoryStoreOpenOptions::in_data_dir(
            scratch.path(),
            None,
        ))
        .unwrap()
    }

    #[test]
    fn every_record_has_its_line_and_every_job_its_file() {
        let scratch = Scratch::new();
        let mut maker = RecordGenerator::new();
        let thread = open(&scratch);
        let projection = spawn(&scratch, &thread, limits(1000));
        let mut records = maker.next_jobs(100);
        records.extend([maker.next_failed_login(), maker.next_addendum("11.7"), maker.next_job()]);
        records.iter().for_each(|record| thread.handle.archive(record.clone()).unwrap());
        wait_caught_up(&projection, &thread);
        projection.stop();
        let folder = projection_folder(&thread);
        let report = verify_folder(&folder).unwrap();
        assert_eq!((report.lines, report.files, report.pruned), (103, 101, 0));
        assert_eq!((report.from, report.to, report.problem_count), (1, 103, 0), "{report:?}");
        assert_eq!(report.head, records[102].link.this);
        let path = folder.join("2026/11/20/11.7.yaml");
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.contains("addenda:\n- format: 1\n"), "{text}");
        assert_eq!(render::render_job_yaml(&thread.history, "11.7").unwrap(), Some(text));
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&path), mode(path.parent().unwrap())), (0o600, 0o700));
        thread.stop().unwrap();
    }

    #[test]
    fn newest_files_remain_and_chain_is_complete() {
        let scratch = Scratch::new();
        let mut maker = RecordGenerator::new();
        let thread = open(&scratch);
        thread.handle.set_digest_chain_start(1, chain::GENESIS);
        maker.next_jobs(300).into_iter().for_each(|record| thread.handle.archive(record).unwrap());
        let projection = spawn(&scratch, &thread, limits(100));
        wait_caught_up(&projection, &thread);
        assert_eq!(projection.metrics.skipped.load(Relaxed), 200);
        maker.next_jobs(60).into_iter().for_each(|record| thread.handle.archive(record).unwrap());
        wait_caught_up(&projection, &thread);
        projection.stop();
        let report = verify_folder(&projection_folder(&thread)).unwrap();
        assert_eq!((report.lines, report.problem_count), (360, 0));
        assert!(report.files <= 101 && report.pruned >= 259, "{report:?}");
        let day = projection_folder(&thread).join("2026/11/20");
        assert!(day.join("11.360.yaml").exists() && !day.join("11.250.yaml").exists());
        std::fs::remove_file(day.join("11.262.yaml")).unwrap();
        assert_eq!(verify_folder(&projection_folder(&thread)).unwrap().problem_count, 1);
        thread.stop().unwrap();
    }

    /// Attributes a job to another user with valid hashes, and deletes the next job's file, which
    /// would reveal the forgery.
    fn forge(folder: &Path, number: u64) {
        let day = folder.join("2026/11/20");
        let path = day.join(format!("11.{number}.yaml"));
        let mut file = jobfile::parse(&std::fs::read_to_string(&path).unwrap()).unwrap();
        file.record["user"] = "mallory".into();
        let old = file.link.unwrap();
        let previous = chain::from_text(&old.previous).unwrap();
        let this = chain::hash(&previous, &canonical::to_vec(&file.record));
        let link = ChainLink { this: chain::to_text(&this), ..old.clone() };
        std::fs::write(&path, jobfile::render(&file.record, &[], Some(&link))).unwrap();
        std::fs::remove_file(day.join(format!("11.{}.yaml", number + 1))).unwrap();
        let lines = day.join("chain.jsonl");
        let text = std::fs::read_to_string(&lines).unwrap();
        std::fs::write(&lines, text.replace(&old.this, &link.this)).unwrap();
    }

    #[test]
    fn forged_user_is_detected() {
        let scratch = Scratch::new();
        let mut maker = RecordGenerator::new();
        let thread = open(&scratch);
        let records = maker.next_jobs(100);
        let hash = |at: usize| chain::from_text(&records[at - 1].link.this).unwrap();
        thread.handle.set_digest_chain_start(51, hash(50));
        records.iter().for_each(|record| thread.handle.archive(record.clone()).unwrap());
        let projection = spawn(&scratch, &thread, limits(1000));
        wait_caught_up(&projection, &thread);
        projection.stop();
        let folder = projection_folder(&thread);
        let intact = verify_folder(&folder).unwrap();
        assert_eq!((intact.problem_count, intact.computed_from), (0, 51), "{intact:?}");
        let copy = Scratch::new();
        let before = copy.path().join("jobs");
        let copied = std::process::Command::new("cp").arg("-r").arg(&folder).arg(&before).status();
        assert!(copied.unwrap().success());
        forge(&before, 20);
        let forged = verify_folder(&before).unwrap();
        assert_eq!(forged.problem_count, 0, "before the second chain a link is only believed");
        forge(&folder, 60);
        let forged = verify_folder(&folder).unwrap();
        let what = forged.problems[0].to_string();
        assert!(what.contains("11.60.yaml: the second chain has another record"), "{what}");
        let what = forged.problems[1].to_string();
        assert!(what.contains("the file of job 11.61 was removed"), "{what}");
        thread.stop().unwrap();
    }

    #[test]
    fn lines_of_the_second_chain_that_were_lost_are_written_again() {
        let scratch = Scratch::new();
        let mut maker = RecordGenerator::new();
        let thread = open(&scratch);
        let records = maker.next_jobs(40);
        thread.handle.set_digest_chain_start(11, chain::from_text(&records[9].link.this).unwrap());
        records.iter().for_each(|record| thread.handle.archive(record.clone()).unwrap());
        let run = || {
            let projection = spawn(&scratch, &thread, limits(1000));
            wait_caught_up(&projection, &thread);
            projection.stop();
            verify_folder(&projection_folder(&thread)).unwrap()
        };
        let intact = run();
        assert_eq!((intact.problem_count, intact.computed_from), (0, 11), "{intact:?}");
        let lines = projection_folder(&thread).join("2026/11/20/proof.jsonl");
        let text = std::fs::read_to_string(&lines).unwrap();
        std::fs::write(&lines, &text[..text.len() / 2]).unwrap();
        assert!(verify_folder(&projection_folder(&thread)).unwrap().problem_count > 0);
        assert_eq!(run(), intact);
        assert_eq!(std::fs::read_to_string(&lines).unwrap(), text);
        thread.stop().unwrap();
    }

    #[test]
    fn no_line_is_written_after_a_start_before_the_second_chain_is_known() {
        let scratch = Scratch::new();
        let mut maker = RecordGenerator::new();
        let thread = open(&scratch);
        thread.handle.set_digest_chain_start(1, chain::GENESIS);
        maker.next_jobs(10).into_iter().for_each(|record| thread.handle.archive(record).unwrap());
        let projection = spawn(&scratch, &thread, limits(1000));
        wait_caught_up(&projection, &thread);
        projection.stop();
        maker.next_jobs(2).into_iter().for_each(|record| thread.handle.archive(record).unwrap());
        thread.stop().unwrap();

        let thread = open(&scratch);
        // The projection runs one round before it checks for a stop request.
        spawn(&scratch, &thread, limits(1000)).stop();
        let report = verify_folder(&projection_folder(&thread)).unwrap();
        assert_eq!((report.lines, report.problem_count), (10, 0), "{report:?}");
        thread.handle.set_digest_chain_start(1, chain::GENESIS);
        let projection = spawn(&scratch, &thread, limits(1000));
        wait_caught_up(&projection, &thread);
        projection.stop();
        let report = verify_folder(&projection_folder(&thread)).unwrap();
        assert_eq!((report.lines, report.problem_count), (12, 0), "{report:?}");
        thread.stop().unwrap();
    }

    #[test]
    fn pruning_reads_removes_files_but_not_lines() {
        let scratch = Scratch::new();
        let mut maker = RecordGenerator::new();
        let thread = open(&scratch);
        maker.next_jobs(300).into_iter().for_each(|record| thread.handle.archive(record).unwrap());
        let projection = spawn(&scratch, &thread, limits(1000));
        wait_caught_up(&projection, &thread);
        thread.handle.hide_read_jobs_below(201);
        // Two thirds of the first 200 jobs are reads.
        eventually("the files of reads are pruned", || {
            projection.metrics.pruned.load(Relaxed) >= 134
        });
        projection.stop();
        let folder = projection_folder(&thread);
        let report = verify_folder(&folder).unwrap();
        assert_eq!((report.lines, report.files, report.pruned), (300, 166, 134));
        assert_eq!((report.problem_count, report.to), (0, 300), "{report:?}");
        let day = folder.join("2026/11/20");
        let has_file = |job: u64| day.join(format!("11.{job}.yaml")).exists();
        assert!(!has_file(200) && has_file(198) && has_file(202));
        thread.stop().unwrap();

        // A pruned record still gets a line, without its job id.
        let line = |day: &Path| {
            let text = std::fs::read_to_string(day.join("chain.jsonl")).unwrap();
            text.lines().nth(99).unwrap().to_owned()
        };
        assert!(line(&day).contains("\"kind\":\"read\",\"job\":\"11.100\""), "{}", line(&day));
        std::fs::remove_dir_all(&folder).unwrap();
        let start = history::HistoryStoreOpenOptions {
            segment_bytes: 1,
            ..history::HistoryStoreOpenOptions::in_data_dir(scratch.path(), None)
        };
        let thread = RunningHistoryStore::spawn(&start).unwrap();
        maker.next_jobs(1).into_iter().for_each(|record| thread.handle.archive(record).unwrap());
        thread.handle.prune_read_jobs_below(301);
        thread.handle.allow_read_job_pruning_up_to(301);
        eventually("a segment is pruned", || thread.handle.metrics().pruned.load(Relaxed) > 0);
        let projection = spawn(&scratch, &thread, limits(1000));
        wait_caught_up(&projection, &thread);
        projection.stop();
        let report = verify_folder(&folder).unwrap();
        assert_eq!((report.lines, report.files, report.pruned), (301, 101, 200), "{report:?}");
        assert_eq!(report.problem_count, 0, "{report:?}");
        assert!(line(&day).contains("\"kind\":\"read\",\"job\":null"), "{}", line(&day));
        thread.stop().unwrap();
    }

    #[test]
    fn corrupt_record_does_not_block_other_records() {
        let scratch = Scratch::new();
        let start = history::HistoryStoreOpenOptions {
            segment_bytes: 1,
            ..history::HistoryStoreOpenOptions::in_data_dir(scratch.path(), None)
        };
        let thread = RunningHistoryStore::spawn(&start).unwrap();
        for group in RecordGenerator::new().next_jobs(300).chunks(50) {
            group.iter().for_each(|record| thread.handle.archive(record.clone()).unwrap());
            thread.handle.wait_until_durable(group[49].link.index).unwrap();
        }
        let projection = spawn(&scratch, &thread, limits(1000));
        wait_caught_up(&projection, &thread);
        projection.stop();
        let folder = projection_folder(&thread);
        // A bit flips in the first segment, once it is sealed.
        let path = scratch.path().join("history/00000000000000000001.seg");
        eventually("the segment is sealed", || path.with_extension("idx").exists());
        thread.stop().unwrap();
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[100] ^= 1;
        std::fs::write(&path, bytes).unwrap();

        let thread = RunningHistoryStore::spawn(&start).unwrap();
        let projection = spawn(&scratch, &thread, limits(1000));
        wait_caught_up(&projection, &thread);
        thread.handle.hide_read_jobs_below(201);
        let day = folder.join("2026/11/20");
        eventually("the file is pruned", || !day.join("11.200.yaml").exists());
        projection.stop();
        assert!(day.join("11.1.yaml").exists(), "nobody knows any more that it is a read");
        assert!(day.join("11.198.yaml").exists() && !day.join("11.199.yaml").exists());

        // All files are rewritten, except those of corrupt records.
        std::fs::remove_dir_all(&folder).unwrap();
        let projection = spawn(&scratch, &thread, limits(1000));
        wait_caught_up(&projection, &thread);
        projection.stop();
        let report = verify_folder(&folder).unwrap();
        assert_eq!((report.to, report.problem_count), (300, 0), "{report:?}");
        assert!(report.from > 1 && report.from <= 51, "{report:?}");
        thread.stop().unwrap();
    }

    /// Creates a history of 50 jobs with their files and lines. Returns it with the jobs directory
    /// and the day's directory.
    fn project_fifty_jobs(scratch: &Scratch) -> (RunningHistoryStore, PathBuf, PathBuf) {
        let thread = open(scratch);
        let records = RecordGenerator::new().next_jobs(50);
        records.into_iter().for_each(|record| thread.handle.archive(record).unwrap());
        let projection = spawn(scratch, &thread, limits(1000));
        wait_caught_up(&projection, &thread);
        projection.stop();
        let folder = projection_folder(&thread);
        let day = folder.join("2026/11/20");
        (thread, folder, day)
    }

    #[test]
    fn crash_leftovers_above_the_watermark_are_rewritten() {
        let scratch = Scratch::new();
        let (thread, folder, day) = project_fifty_jobs(&scratch);
        for mark in [Some(20), None] {
            // Half a line, a file that did not reach the disk, and one half written.
            let path = day.join("chain.jsonl");
            let lines = std::fs::read(&path).unwrap();
            std::fs::write(&path, &lines[..lines.len() - 30]).unwrap();
            std::fs::write(day.join("11.40.yaml"), "").unwrap();
            std::fs::write(day.join(".11.41.tmp"), "half").unwrap();
            // Lines above the watermark are rejected if the history lacks their records.
            let opened = |newest, this: fn(u64) -> Option<String>| {
                let days = std::slice::from_ref(&day);
                hash_chain_file::HashChainFileWriter::open_and_truncate(
                    &folder, days, mark, newest, this,
                )
                .unwrap()
                .upto
            };
            assert_eq!(opened(mark.unwrap_or(49), |_| None), mark.unwrap_or(49));
            let projection = spawn(&scratch, &thread, limits(1000));
            wait_caught_up(&projection, &thread);
            projection.stop();
            let report = verify_folder(&folder).unwrap();
            assert_eq!((report.lines, report.files, report.problem_count), (50, 50, 0));
            assert!(!day.join(".11.41.tmp").exists());
        }
        std::fs::remove_dir_all(&folder).unwrap();
        thread.handle.set_watermark(FILES_MARK, 50);
        let projection = spawn(&scratch, &thread, limits(1000));
        wait_caught_up(&projection, &thread);
        projection.stop();
        assert_eq!(verify_folder(&folder).unwrap().files, 50);
        thread.stop().unwrap();
    }

    /// After a power loss, only the first line that does not link and the later ones are rewritten.
    /// Job files therefore never exist without their lines.
    #[test]
    fn valid_lines_above_the_watermark_remain() {
        let scratch = Scratch::new();
        let (thread, folder, day) = project_fifty_jobs(&scratch);
        let this = |index| {
            let link = thread.history.records_with_links(index, index).unwrap().pop();
            link.map(|linked| linked.link.this)
        };
        let opened = |newest| {
            let days = std::slice::from_ref(&day);
            hash_chain_file::HashChainFileWriter::open_and_truncate(
                &folder,
                days,
                Some(20),
                newest,
                this,
            )
            .unwrap()
            .upto
        };
        assert_eq!(opened(50), 50);
        assert_eq!(verify_folder(&folder).unwrap().problem_count, 0);
        // The history lost its newest records, so their lines are truncated.
        assert_eq!(opened(45), 45);
        // A block in the middle never reached the disk.
        let path = day.join("chain.jsonl");
        let mut bytes = std::fs::read(&path).unwrap();
        let ends: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] == b'\n').collect();
        bytes[ends[29] + 1..ends[34]].fill(0);
        std::fs::write(&path, &bytes).unwrap();
        assert_eq!(opened(45), 30);
        assert_eq!(std::fs::metadata(&path).unwrap().len() as usize, ends[29] + 1);
        thread.stop().unwrap();
    }

    #[test]
    fn a_gap_is_waited_for_and_written_when_it_is_filled() {
        let scratches = [Scratch::new(), Scratch::new()];
        let mut maker = RecordGenerator::new();
        let source = open(&scratches[0]);
        let records = maker.next_jobs(300);
        records.iter().for_each(|record| source.handle.archive(record.clone()).unwrap());
        source.handle.wait_until_durable(300).unwrap();
        let head = |at: usize| {
            let hash = tiebeam_proto::chain::from_text(&records[at - 1].link.this).unwrap();
            tiebeam_proto::chain::Head { index: at as u64, hash }
        };
        // The node has the records up to 50, then rejoins twice with a restart in between.
        let folder = scratches[1].path().join("jobs");
        let verified = || {
            let report = verify_folder(&folder).unwrap();
            assert_eq!(report.problem_count, 0, "{report:?}");
            (report.from, report.to, report.files)
        };
        let start = history::HistoryStoreOpenOptions::for_recovery(
            scratches[1].path(),
            tiebeam_proto::chain::Head::EMPTY,
        );
        let thread = RunningHistoryStore::spawn(&start).unwrap();
        let archive = |thread: &RunningHistoryStore, range: std::ops::Range<usize>| {
            for record in &records[range] {
                thread.handle.archive(record.clone()).unwrap();
            }
            thread.handle.wait_until_durable(thread.history.newest_index()).unwrap();
        };
        archive(&thread, 0..50);
        let projection = spawn(&scratches[1], &thread, limits(1000));
        wait_caught_up(&projection, &thread);
        thread.handle.skip_to(head(200)).unwrap();
        archive(&thread, 200..250);
        eventually("the lag shows the gap", || projection.metrics.lines_lag.load(Relaxed) >= 200);
        projection.stop();
        thread.stop().unwrap();
        assert_eq!(verified(), (1, 50, 50));

        let start = history::HistoryStoreOpenOptions::for_recovery(scratches[1].path(), head(250));
        let thread = RunningHistoryStore::spawn(&start).unwrap();
        let projection = spawn(&scratches[1], &thread, limits(120));
        archive(&thread, 250..300);
        assert_eq!(thread.history.last_index_before_gap(50), 50);
        assert_eq!(verified(), (1, 50, 50));
        let bytes = source.history.encode_backfill_batch(51, 200).unwrap();
        thread.handle.backfill(&history::HistoryBackfillBatch::decode(&bytes).unwrap()).unwrap();
        wait_caught_up(&projection, &thread);
        let newest_first = verified();
        assert_eq!((newest_first.0, newest_first.1), (1, 300));
        assert!((119..=121).contains(&newest_first.2), "{newest_first:?}");
        projection.stop();
        thread.stop().unwrap();
        source.stop().unwrap();
    }

    #[test]
    fn floor_above_a_gap_removes_earlier_days() {
        let scratch = Scratch::new();
        let records = RecordGenerator::new().next_jobs(300);
        let thread = open(&scratch);
        records[..50].iter().for_each(|record| thread.handle.archive(record.clone()).unwrap());
        let projection = spawn(&scratch, &thread, limits(1000));
        wait_caught_up(&projection, &thread);
        let hash = tiebeam_proto::chain::from_text(&records[199].link.this).unwrap();
        thread.handle.skip_to(tiebeam_proto::chain::Head { index: 200, hash }).unwrap();
        records[200..].iter().for_each(|record| thread.handle.archive(record.clone()).unwrap());
        thread.handle.set_retention_floor(211);
        wait_caught_up(&projection, &thread);
        projection.stop();
        let report = verify_folder(&projection_folder(&thread)).unwrap();
        assert_eq!((report.from, report.to, report.files), (211, 300, 90), "{report:?}");
        assert_eq!(report.problem_count, 0, "{report:?}");
        thread.stop().unwrap();
    }

    fn open_with_three_days(scratch: &Scratch) -> RunningHistoryStore {
        let mut maker = RecordGenerator::new();
        let thread = open(scratch);
        for day in 0..3 {
            for _ in 0..100 {
                let mut job = history::fixture::sample_job_record(maker.0.index + 1);
                for time in job["stages"].as_object_mut().unwrap().values_mut() {
                    let first = Time::parse(time.as_str().unwrap()).unwrap();
                    *time = serde_json::json!(Time(first.0 + day * 86_400_000_000));
                }
                thread.handle.archive(maker.chain_record(&job)).unwrap();
            }
        }
        thread
    }

    #[test]
    fn days_beyond_the_setting_go_and_stay_gone_after_a_restart() {
        let scratch = Scratch::new();
        let thread = open_with_three_days(&scratch);
        let folder = projection_folder(&thread);
        for _ in 0..2 {
            let limits = JobYamlRetentionLimits { chain_days: 2, ..limits(1000) };
            let projection = spawn(&scratch, &thread, limits);
            wait_caught_up(&projection, &thread);
            let metrics = projection.metrics.clone();
            projection.stop();
            let report = verify_folder(&folder).unwrap();
            let found = (report.from, report.to, report.files, report.problem_count);
            assert_eq!(found, (101, 300, 200, 0), "{report:?}");
            let days = list_day_directories(&folder).unwrap();
            let files = days.iter().flat_map(|day| std::fs::read_dir(day).unwrap());
            let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
            assert_eq!(metrics.total_bytes(), bytes);
        }
        assert!(thread.history.record(1).unwrap().is_some());
        thread.stop().unwrap();
    }

    #[test]
    fn days_are_removed_with_their_dropped_records() {
        let scratch = Scratch::new();
        let thread = open_with_three_days(&scratch);
        let projection = spawn(&scratch, &thread, limits(1000));
        wait_caught_up(&projection, &thread);
        let folder = projection_folder(&thread);
        let days_exist = || [20, 21, 22].map(|day| folder.join(format!("2026/11/{day}")).exists());
        assert_eq!(days_exist(), [true; 3]);
        thread.handle.set_retention_floor(150);
        eventually("the oldest day is removed", || !days_exist()[0]);
        projection.stop();
        assert_eq!(days_exist(), [false, true, true], "some of the second day is kept");
        let report = verify_folder(&folder).unwrap();
        assert_eq!((report.from, report.to, report.files), (101, 300, 200), "{report:?}");
        assert_eq!(report.problem_count, 0, "{report:?}");

        // Simulate a clock that went back. Removing the second day would then break the chain.
        let text =
            |day: &str| std::fs::read_to_string(folder.join(day).join("chain.jsonl")).unwrap();
        let second = text("2026/11/21");
        let third = text("2026/11/22");
        let both = format!("{}\n{third}", second.lines().next().unwrap());
        std::fs::write(folder.join("2026/11/22/chain.jsonl"), both).unwrap();
        assert_eq!(
            hash_chain_file::expired_day_directories(&folder, 220).unwrap(),
            Vec::<PathBuf>::new()
        );
        assert_eq!(hash_chain_file::expired_day_directories(&folder, 300).unwrap().len(), 2);
        thread.stop().unwrap();
    }

    /// `cargo test --release -- --ignored --nocapture job_file_speed`.
    #[test]
    #[ignore = "a measurement"]
    fn job_file_speed() {
        let records = RecordGenerator::new().next_jobs(20_000);
        let begun = Instant::now();
        let bytes: usize = records.iter().map(|r| render::render_record_yaml(r, &[]).len()).sum();
        let rate = records.len() as f64 / begun.elapsed().as_secs_f64();
        println!("rendered {rate:.0}/s, {} bytes each", bytes / records.len());
        let scratch = Scratch::new();
        let thread = open(&scratch);
        records.into_iter().for_each(|record| thread.handle.archive(record).unwrap());
        thread.handle.wait_until_durable(20_000).unwrap();
        let projection = spawn(&scratch, &thread, JobYamlRetentionLimits::default());
        let begun = Instant::now();
        eventually_within(Duration::from_secs(600), "all files are written", || {
            projection.metrics.written.load(Relaxed) >= 20_000
        });
        println!("wrote {:.0} files/s", 20_000.0 / begun.elapsed().as_secs_f64());
        projection.stop();
        thread.stop().unwrap();
    }
}
