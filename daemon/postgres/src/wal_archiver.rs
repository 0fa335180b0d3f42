//! Configures and monitors WAL archiving with pgBackRest, so that the archive has no gap after a
//! failover.
//!
//! Only a writable primary archives. A standby marks all received WAL as archived, even if the
//! primary has not archived it yet. A newly elected primary therefore queues its WAL files again,
//! and then takes those off the queue that the archive has. pgBackRest accepts duplicates.

use crate::control_file::parse_lsn;
use crate::instance_directory::PostgresInstanceDirectory;
use crate::pgbackrest::{CA_FILE, PgBackRestRunner, repository_options};
use crate::programs::{find_pgbackrest, shell_quote_path};
use crate::server_config::replace_if_different;
use crate::{backup_listing, format_path_error, pgbackrest, server_log, timeline_files};
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};
use tiebeam_core::database_failover::WalPosition;
use tiebeam_databases::agent_protocol::DesiredState;
use tiebeam_databases::backup_upgrade_node_requests::BackupRepositoryConnection;
use tiebeam_databases::wal_archive_state::{SEGMENT_BYTES, WalArchiverStatus, WalSegment};

const CONFIG_FILE: &str = "pgbackrest.conf";
const STATUS_DIRECTORY: &str = "pg_wal/archive_status";
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The archiver counts as failing when its oldest file has waited this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The archiver counts as failing when at least this many segments have been waiting for
/// [`BACKLOG_TIMEOUT`].
const BACKLOG_SEGMENTS: usize = 4;
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(300);

/// PostgreSQL's handling of a finished WAL segment.
#[derive(Clone, PartialEq)]
pub(crate) enum WalSegmentArchiveAction {
    /// The segment is not archived, because the database has no archive.
    Discard,
    /// The segment is kept, because this instance may not write to the archive now.
    Keep,
    Send(String, BackupRepositoryConnection),
}

impl WalSegmentArchiveAction {
    pub(crate) fn for_input(input: &DesiredState) -> WalSegmentArchiveAction {
        let state = &input.spec.failover;
        match input.archive.clone() {
            None => WalSegmentArchiveAction::Discard,
            Some((name, store)) if state.writable && state.primary == Some(input.spec.node) => {
                WalSegmentArchiveAction::Send(name, store)
            }
            Some(_) => WalSegmentArchiveAction::Keep,
        }
    }

    /// Writes pgBackRest's files, and returns PostgreSQL's `archive_command`.
    pub(crate) fn prepare_archive_command(
        &self,
        directory: &PostgresInstanceDirectory,
        input: &DesiredState,
    ) -> Result<String, String> {
        let config = directory.root.join(CONFIG_FILE);
        let WalSegmentArchiveAction::Send(archive, store) = self else {
            let _ = fs::remove_file(config);
            return Ok(
                if *self == WalSegmentArchiveAction::Discard { "true" } else { "" }.to_owned()
            );
        };
        if let Some(authority) = &store.authority {
            replace_if_different(&directory.root.join(CA_FILE), authority)?;
        }
        let options = repository_options(store, &directory.root);
        let lines =
            String::from_iter(options.iter().map(|(name, value)| format!("{name}={value}\n")));
        let data = directory.data.display();
        replace_if_different(&config, &format!("[global]\n{lines}[{archive}]\npg1-path={data}\n"))?;
        // If pgBackRest is not found, use its bare name. `archive_command` then fails, and the
        // database's status reports the failing archiver.
        let program = find_pgbackrest(&input.settings).unwrap_or_else(|_| "pgbackrest".into());
        let command = format!(
            "{} --config={} --stanza={archive}",
            shell_quote_path(&program),
            shell_quote_path(&config)
        );
        Ok(format!("{} archive-push %p", command.replace('%', "%%")))
    }
}

/// Returns the WAL position at which each timeline in the new primary's history ends. The last one
/// is `fork`, the position at which it is promoted.
pub fn timeline_end_positions(data: &Path, fork: WalPosition) -> Vec<WalPosition> {
    let history = fs::read_to_string(data.join(timeline_files::history_path(fork.timeline)));
    let parse = |line: &str| {
        let mut fields = line.split_whitespace();
        let timeline = fields.next()?.parse().ok()?;
        Some(WalPosition { timeline, lsn: parse_lsn(fields.next()?)? })
    };
    history.unwrap_or_default().lines().filter_map(parse).chain([fork]).collect()
}

/// Marks the WAL files of a newly elected primary as ready for archiving, because earlier primaries
/// may not have archived them.
///
/// The last segment of each timeline is skipped, because it is incomplete and may differ from the
/// archived copy. Empty history files are included, because a restore stops looking for timelines
/// at the first missing number.
pub(crate) fn requeue_wal_for_archiving(
    directory: &PostgresInstanceDirectory,
    input: &DesiredState,
    fork: WalPosition,
) -> Result<(), String> {
    let data = &directory.data;
    let mut queued = Vec::new();
    let ends = timeline_end_positions(data, fork);
    let is_complete = |segment: WalSegment| {
        let is_before = |end: &WalPosition| segment.number < end.lsn / SEGMENT_BYTES;
        ends.iter().filter(|end| end.timeline == segment.timeline).any(is_before)
    };
    let status = data.join(STATUS_DIRECTORY);
    for entry in fs::read_dir(data.join("pg_wal")).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let done = status.join(format!("{name}.done"));
        let is_received = || WalSegment::from_name(&name).is_some_and(is_complete) && done.exists();
        if name.ends_with(".history") || is_received() {
            let ready = status.join(format!("{name}.ready"));
            fs::File::create(&ready).map_err(format_path_error("create", &ready))?;
            let _ = fs::remove_file(done);
            queued.push(name);
        }
    }
    unqueue_archived_files(directory, input, queued);
    tiebeamd_store::durable_file::sync_folder(&status).map_err(format_path_error("sync", &status))
}

/// Takes the files that the archive has off the queue. That happens in the background, because a
/// store that hangs must not delay a promotion. If it fails, they are archived a second time.
fn unqueue_archived_files(
    directory: &PostgresInstanceDirectory,
    input: &DesiredState,
    queued: Vec<String>,
) {
    let Some((archive, store)) = input.archive.clone() else { return };
    let Ok(pgbackrest) = PgBackRestRunner::new_in(&directory.root, &input.settings, &store) else {
        return;
    };
    let status = directory.data.join(STATUS_DIRECTORY);
    std::thread::spawn(move || {
        let archived =
            backup_listing::list_archived_files(&pgbackrest, &archive).unwrap_or_default();
        for name in queued.iter().filter(|name| archived.contains_key(*name)) {
            let [ready, done] = ["ready", "done"].map(|end| status.join(format!("{name}.{end}")));
            let _ = fs::rename(ready, done);
        }
    });
}

/// Watches the files that wait for the archiver.
#[derive(Default)]
pub(crate) struct WalArchiverMonitor {
    scanned: Option<(Instant, WalArchiverStatus)>,
    /// The file that is first in the archiver's queue, and the time since which it has been first.
    next_file: Option<(String, Instant)>,
    backlog_since: Option<Instant>,
}

impl WalArchiverMonitor {
    pub(crate) fn status(
        &mut self,
        directory: &PostgresInstanceDirectory,
        epoch: u32,
    ) -> WalArchiverStatus {
        if let Some((_, status)) =
            self.scanned.as_ref().filter(|(at, _)| at.elapsed() < SCAN_INTERVAL)
        {
            return status.clone();
        }
        let entries = fs::read_dir(directory.data.join(STATUS_DIRECTORY)).into_iter().flatten();
        let name = |entry: fs::DirEntry| {
            Some(entry.file_name().to_str()?.strip_suffix(".ready")?.to_owned())
        };
        let waiting = Vec::from_iter(entries.flatten().filter_map(name));
        // PostgreSQL archives history files first.
        let next = waiting.iter().min_by_key(|name| (!name.ends_with(".history"), *name));
        if self.next_file.as_ref().map(|(name, _)| name) != next {
            self.next_file = next.map(|name| (name.clone(), Instant::now()));
        }
        let is_stalled =
            self.next_file.as_ref().is_some_and(|(_, at)| at.elapsed() > STALL_TIMEOUT);
        let segments = || waiting.iter().filter_map(|name| WalSegment::from_name(name));
        let has_backlog = segments().count() >= BACKLOG_SEGMENTS;
        self.backlog_since = has_backlog.then(|| self.backlog_since.unwrap_or_else(Instant::now));
        let is_slow = self.backlog_since.is_some_and(|since| since.elapsed() > BACKLOG_TIMEOUT);
        let stall = is_stalled.then(|| {
            let logged =
                pgbackrest::parse_last_error(&server_log::read_newest_log_tail(&directory.logs));
            logged.unwrap_or_else(|| "the store does not answer".to_owned())
        });
        let status = WalArchiverStatus {
            waiting_segments: segments().count() as u64,
            own_waiting_segments: segments().filter(|one| one.timeline == epoch).count() as u64,
            error: stall.or_else(|| is_slow.then(|| "the store is slower than the writes".into())),
            ..WalArchiverStatus::default()
        };
        self.scanned = Some((Instant::now(), status.clone()));
        status
    }
}
