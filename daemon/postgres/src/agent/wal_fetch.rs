//! Fetches the WAL segments that a standby's primary no longer has from the archive into `pg_wal`.
//!
//! PostgreSQL's own `restore_command` would do the same, but it runs inside replay. A store that
//! hangs would then hold up an election.

use crate::instance_directory::PostgresInstanceDirectory;
use crate::pgbackrest::{PgBackRestRunner, parse_last_error};
use crate::server_log::append_agent_log;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::Child;
use std::time::{Duration, Instant};
use tiebeam_core::database_failover::WalPosition;
use tiebeam_databases::agent_protocol::DesiredState;
use tiebeam_databases::wal_archive_state::{SEGMENT_BYTES, WalSegment};
use tiebeamd_store::durable_file::sync_folder_io;

/// The number of segments that may wait for their replay.
const SEGMENTS_AHEAD_MAX: u64 = 8;
const RETRY_DELAY: Duration = Duration::from_secs(2);
const DOWNLOAD: &str = "fetched-segment";
const MESSAGES: &str = "messages";

struct Download {
    segment: WalSegment,
    process: Child,
    runner: PgBackRestRunner,
}

impl Download {
    fn error(&self) -> String {
        let messages = fs::read_to_string(self.runner.private.path().join(MESSAGES));
        let error = parse_last_error(&messages.unwrap_or_default());
        error.unwrap_or_else(|| "pgBackRest did not find it".to_owned())
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[derive(Default)]
pub(super) struct WalFetch {
    download: Option<Download>,
    next_number: u64,
    failed: Option<Instant>,
    logged_error: String,
}

impl WalFetch {
    /// Takes one step, and never waits. `replayed` is `None` while the standby needs no WAL.
    pub(super) fn advance(
        &mut self,
        replayed: Option<WalPosition>,
        directory: &PostgresInstanceDirectory,
        input: &DesiredState,
    ) {
        let Some(replayed) = replayed else { return *self = WalFetch::default() };
        if let Some(download) = &mut self.download {
            let Ok(Some(status)) = download.process.try_wait() else { return };
            let segment = download.segment;
            let installed = match status.success() {
                true => install(directory, segment, replayed).map_err(|error| error.to_string()),
                false => Err(download.error()),
            };
            match installed {
                Ok(()) => self.next_number = segment.number + 1,
                Err(why) => self.note_failure(directory, segment, &why),
            }
            self.download = None;
        }
        let current = replayed.lsn / SEGMENT_BYTES;
        let number = current.max(self.next_number);
        let may_retry = self.failed.is_none_or(|at| at.elapsed() >= RETRY_DELAY);
        if may_retry && number < current + SEGMENTS_AHEAD_MAX {
            let segment = WalSegment { timeline: replayed.timeline, number };
            match start_download(segment, directory, input) {
                Ok(download) => self.download = download,
                Err(why) => self.note_failure(directory, segment, &why),
            }
        }
    }

    fn note_failure(
        &mut self,
        directory: &PostgresInstanceDirectory,
        segment: WalSegment,
        why: &str,
    ) {
        self.failed = Some(Instant::now());
        let text = format!("cannot fetch {} from the archive: {why}", segment.name());
        if text != self.logged_error {
            append_agent_log(&directory.logs, &text);
            self.logged_error = text;
        }
    }
}

fn start_download(
    segment: WalSegment,
    directory: &PostgresInstanceDirectory,
    input: &DesiredState,
) -> Result<Option<Download>, String> {
    let Some((archive, store)) = &input.archive else { return Ok(None) };
    let runner = PgBackRestRunner::new_in(&directory.root, &input.settings, store)?;
    let to = directory.root.join(DOWNLOAD);
    let mut fetch = runner.fetch_command(archive, &directory.data, &segment.name(), &to);
    let messages = fs::File::create(runner.private.path().join(MESSAGES));
    let process = messages.and_then(|file| fetch.stderr(file).spawn());
    Ok(Some(Download { segment, process: process.map_err(|error| error.to_string())?, runner }))
}

fn read_start(path: &Path, length: u64) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(length).read_to_end(&mut bytes).map(|_| bytes)
}

/// Moves the download into `pg_wal`, unless it differs from the part that has been replayed.
fn install(
    directory: &PostgresInstanceDirectory,
    segment: WalSegment,
    replayed: WalPosition,
) -> std::io::Result<()> {
    let download = directory.root.join(DOWNLOAD);
    let wal = directory.data.join("pg_wal");
    let target = wal.join(segment.name());
    let known = replayed.lsn.saturating_sub(segment.number * SEGMENT_BYTES);
    if known > 0 && read_start(&download, known)? != read_start(&target, known)? {
        return Err(std::io::Error::other(
            "it differs from the WAL that this standby has replayed",
        ));
    }
    fs::File::open(&download)?.sync_all()?;
    fs::File::create(wal.join(format!("archive_status/{}.done", segment.name())))?;
    fs::rename(&download, &target)?;
    sync_folder_io(&wal)
}
