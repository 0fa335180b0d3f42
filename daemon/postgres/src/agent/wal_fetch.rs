//! Fetches the WAL segments that a standby's primary no longer has from the archive into `pg_wal`.
//!
//! PostgreSQL's own `restore_command` would do the same, but it runs inside replay. A store that
//! hangs would then hold up an election.

use crate::instance_directory::PostgresInstanceDirectory;
use crate::pgbackrest::PgBackRestRunner;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::Child;
use std::time::{Duration, Instant};
use tiebeam_core::database_failover::WalPosition;
use tiebeam_databases::agent_protocol::DesiredState;
use tiebeam_databases::wal_archive_state::{SEGMENT_BYTES, WalSegment};

/// The number of segments that may wait for their replay.
const SEGMENTS_AHEAD_MAX: u64 = 8;
const RETRY_DELAY: Duration = Duration::from_secs(2);
const DOWNLOAD: &str = "fetched-segment";

struct Download {
    segment: WalSegment,
    process: Child,
    _options: PgBackRestRunner,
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
            if status.success() && install(directory, download.segment, replayed).is_ok() {
                self.next_number = download.segment.number + 1;
            } else {
                self.failed = Some(Instant::now());
            }
            self.download = None;
        }
        let current = replayed.lsn / SEGMENT_BYTES;
        let number = current.max(self.next_number);
        let may_retry = self.failed.is_none_or(|at| at.elapsed() >= RETRY_DELAY);
        if may_retry && number < current + SEGMENTS_AHEAD_MAX {
            let segment = WalSegment { timeline: replayed.timeline, number };
            self.download = start_download(segment, directory, input);
        }
    }
}

fn start_download(
    segment: WalSegment,
    directory: &PostgresInstanceDirectory,
    input: &DesiredState,
) -> Option<Download> {
    let (archive, store) = input.archive.as_ref()?;
    let pgbackrest = PgBackRestRunner::new_in(&directory.root, &input.settings, store).ok()?;
    let mut fetch = pgbackrest.stanza_command("archive-get", archive);
    fetch.arg(format!("--pg1-path={}", directory.data.display()));
    let process = fetch.arg(segment.name()).arg(directory.root.join(DOWNLOAD)).spawn().ok()?;
    Some(Download { segment, process, _options: pgbackrest })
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
        return Err(std::io::ErrorKind::InvalidData.into());
    }
    fs::File::open(&download)?.sync_all()?;
    fs::File::create(wal.join(format!("archive_status/{}.done", segment.name())))?;
    fs::rename(&download, &target)?;
    fs::File::open(&wal)?.sync_all()
}
