//! Tracks the WAL that is not archived yet, so that a failover leaves no unnoticed gap.
//!
//! A standby marks all its WAL as archived. So its agent asks the primary, and keeps what still
//! waits there. A new primary compares its oldest segment with the archive.

use super::PostgresAgent;
use crate::backup_listing::{list_archived_segments, list_backups};
use crate::control_file::PostgresControlFile;
use crate::pgbackrest::PgBackRestRunner;
use crate::wal_archiver::{WalArchiverMonitor, WalSegmentArchiveAction};
use crate::wal_files;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tiebeam_databases::agent_protocol::{DesiredState, PostgresInstanceRole};
use tiebeam_databases::agent_rules::observations_and_actions::PostgresAgentObservation;
use tiebeam_databases::server_parameters::WAL_KEEP_SIZE;
use tiebeam_databases::wal_archive_state::{SEGMENT_BYTES, WalArchiverStatus, wal_keep_bytes};

/// Has [`Backlog::first`] for the next agent, which may have no primary to ask.
const FILE: &str = "first-unarchived";
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A standby's `wal_keep_size` rises in steps of this many segments, and stays a step ahead.
const KEEP_STEP: u64 = 16;

#[derive(Default)]
pub(super) struct Backlog {
    asked: Option<Instant>,
    /// The first segment that the primary had not archived when it was last asked.
    first: Option<u64>,
    /// The number of this standby's segments that its primary has not archived.
    waiting: u64,
    /// The last segment that was removed although the archive may lack it.
    pub removed: Option<u64>,
    gap_search: Option<JoinHandle<Result<bool, String>>>,
    /// The epoch and the revision of the last search for a gap that did not fail.
    searched: Option<(u32, u64)>,
    has_gap: bool,
    /// What the stopped primary has left for the archive.
    at_stop: Option<WalArchiverStatus>,
}

fn find_gap(
    pgbackrest: &PgBackRestRunner,
    archive: &str,
    oldest_local: u64,
) -> Result<bool, String> {
    let listing = list_backups(pgbackrest)?;
    if !listing.archives.iter().any(|name| name == archive) {
        return Err(listing.errors.join("; "));
    }
    let mut usable = listing.backups.iter().filter(|backup| backup.confirmed_us.is_some());
    let Some(newest) = usable.rfind(|backup| backup.archive == archive) else { return Ok(false) };
    let archived = list_archived_segments(pgbackrest, archive)?;
    Ok((newest.last_segment..oldest_local).any(|number| !archived.contains_key(&number)))
}

impl PostgresAgent {
    pub(super) fn track_backlog(&mut self, input: &DesiredState, seen: &PostgresAgentObservation) {
        if input.archive.is_none() {
            // A restore moves the positions back.
            let path = self.directory.root.join(FILE);
            // On a frozen file system, even the removal of an absent file blocks.
            if path.exists() {
                let _ = std::fs::remove_file(path);
            }
            self.backlog = Backlog::default();
            self.primary_check.first_unarchived = None;
            return;
        }
        self.load_or_store_first();
        let Some(poll) = seen.last_poll_result() else { return };
        let may_ask = self.backlog.asked.is_none_or(|at| at.elapsed() >= RETRY_INTERVAL);
        if !poll.in_recovery {
            self.backlog.waiting = 0;
            return self.search_gap(input, may_ask && input.spec.failover.writable);
        }
        let first = self.backlog.first;
        let current = poll.received_lsn.max(poll.position.lsn) / SEGMENT_BYTES;
        self.backlog.waiting = current.saturating_sub(first.unwrap_or(0));
        self.backlog.removed.take_if(|removed| first > Some(*removed));
        if may_ask && first != Some(current) && poll.is_streaming {
            self.backlog.asked = Some(Instant::now());
            self.primary_check.start_if_idle(&self.directory, &self.programs, input);
        }
    }

    fn load_or_store_first(&mut self) {
        let path = self.directory.root.join(FILE);
        let backlog = &mut self.backlog;
        if let Some(first) = self.primary_check.first_unarchived.take() {
            if backlog.first.replace(first) != Some(first) {
                // Without the file, the next agent only keeps more WAL.
                let _ = std::fs::write(path, first.to_string());
            }
        } else if backlog.first.is_none() {
            let first = std::fs::read_to_string(path).unwrap_or_default().parse().unwrap_or(0);
            let newest = wal_files::list(&self.directory.data).pop();
            backlog.first = Some(first);
            backlog.waiting = newest.map_or(0, |it| it.segment.number.saturating_sub(first));
        }
    }

    /// Searches once after an election. A known gap is searched again after each change of the
    /// configuration, because the end of a backup is one.
    fn search_gap(&mut self, input: &DesiredState, may_ask: bool) {
        let backlog = &mut self.backlog;
        if let Some(search) = backlog.gap_search.take_if(|search| search.is_finished()) {
            match search.join() {
                Ok(Ok(has_gap)) => (backlog.has_gap, backlog.removed) = (has_gap, None),
                _ => backlog.searched = None,
            }
        }
        let spec = &input.spec;
        let is_known = backlog.searched.is_some_and(|(epoch, revision)| {
            epoch == spec.failover.epoch && (revision == spec.revision || !backlog.has_gap)
        });
        if is_known || !may_ask || backlog.gap_search.is_some() {
            return;
        }
        let Some((archive, store)) = input.archive.clone() else { return };
        let oldest =
            wal_files::list(&self.directory.data).first().map_or(0, |it| it.segment.number);
        let pgbackrest = PgBackRestRunner::new_in(&self.directory.root, &input.settings, &store);
        backlog.asked = Some(Instant::now());
        backlog.searched = Some((spec.failover.epoch, spec.revision));
        backlog.gap_search =
            Some(std::thread::spawn(move || find_gap(&pgbackrest?, &archive, oldest)));
    }

    pub(super) fn first_unarchived_segment(
        &self,
        input: &DesiredState,
        files: &[wal_files::File],
    ) -> Option<u64> {
        input.archive.as_ref()?;
        if self.directory.data.join("standby.signal").exists() {
            return Some(self.backlog.first.unwrap_or(0));
        }
        let waiting = files.iter().find(|file| file.waits_for_archive(&self.directory.data));
        waiting.map(|file| file.segment.number)
    }

    pub(super) fn archiver_status(
        &mut self,
        input: &DesiredState,
        role: PostgresInstanceRole,
    ) -> Option<WalArchiverStatus> {
        if !matches!(self.archive_mode, Some(WalSegmentArchiveAction::Send(..))) {
            self.archiver = WalArchiverMonitor::default();
        }
        input.archive.as_ref()?;
        let state = &input.spec.failover;
        if role == PostgresInstanceRole::Stopped && state.last == input.spec.node {
            let read = || {
                let control = PostgresControlFile::read(&self.directory.data, &self.programs);
                WalArchiverStatus {
                    has_open_segment: !control.is_ok_and(|it| it.state() == "shut down"),
                    ..WalArchiverMonitor::default().status(&self.directory, state.epoch)
                }
            };
            return Some(self.backlog.at_stop.get_or_insert_with(read).clone());
        }
        self.backlog.at_stop = None;
        (role == PostgresInstanceRole::Primary).then(|| WalArchiverStatus {
            has_gap: self.backlog.has_gap,
            ..self.archiver.status(&self.directory, state.epoch)
        })
    }

    /// Raises a standby's `wal_keep_size` in its own file, while more than that is not archived.
    pub(super) fn keep_backlog(&self, input: &mut DesiredState) {
        let Some(value) = input.parameters.get_mut(WAL_KEEP_SIZE) else { return };
        let waiting = self.backlog.waiting;
        let bytes = (waiting.next_multiple_of(KEEP_STEP) + KEEP_STEP) * SEGMENT_BYTES;
        let configured = wal_keep_bytes(value);
        if waiting * SEGMENT_BYTES > configured / 2 && bytes > configured {
            *value = format!("{}MB", (bytes >> 20).min(i32::MAX.unsigned_abs().into()));
        }
    }
}
