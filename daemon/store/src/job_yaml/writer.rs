//! Follows the history, and writes job files and the lines of the hash chain files.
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
use serde_json::Value;
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tiebeam_proto::checkpoint::SignedCheckpoint;
use tiebeam_proto::record::ChainLink;
use tiebeam_proto::time::Time;

/// While job files are off, their lower bound rises in these steps, because each costs a sync.
const BOUND_STEP: u64 = 1000;

/// The number of records that may wait for their lines in `chain.jsonl` while jobs are pending.
/// Above it, the thread assumes a burst of jobs and pauses, to leave the CPU to those jobs.
const BURST_RECORDS: u64 = 128;

/// The longest time for which the writing of job files pauses during a burst of jobs.
const BURST_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The interval for polling new records while idle.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) const ERROR_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Files written per round, which takes about 5 ms.
const FILES_PER_ROUND: usize = 64;

/// Attempts to write a file before it is skipped.
const WRITE_ATTEMPTS: u32 = 3;

/// Intervals for syncing the file system when the node is idle, and when jobs are pending.
const SYNC_EVERY_QUIET: Duration = Duration::from_secs(10);
const SYNC_EVERY_BUSY: Duration = Duration::from_secs(60);

pub(super) const FILES_MARK: &str = "jobfile.files";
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

pub(super) struct JobYamlWriterWorker<'a> {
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

impl<'a> JobYamlWriterWorker<'a> {
    pub(super) fn open(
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
    pub(super) fn run_round(&mut self) -> Duration {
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
            (false, _) => work.pause(crate::pacing::PAUSE_MAX),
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
