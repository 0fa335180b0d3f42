//! Applies [`tiebeam_databases::disk_space`] to the instance.
//!
//! The agent removes WAL itself. A lower `wal_keep_size` would need a checkpoint and a running
//! server, and would not spare the WAL of a standby that streams.

use super::PostgresAgent;
use crate::backup::MARKER_COMMIT;
use crate::control_file::PostgresControlFile;
use crate::copy_from_primary::REWIND;
use crate::disk_monitor::file_system_id;
use crate::psql_session::local_psql_command;
use crate::server_config::remote_node_conninfo;
use crate::server_log::append_agent_log;
use crate::wal_files;
use std::fs;
use std::path::Path;
use std::process::Child;
use std::time::{Duration, Instant};
use tiebeam_databases::agent_protocol::DesiredState;
use tiebeam_databases::agent_rules::observations_and_actions::{
    PostgresAgentObservation, PostgresPollResult,
};
use tiebeam_databases::disk_space::{OWN_DISK, Thresholds, Wal};
use tiebeam_databases::size_units::format_size;
use tiebeam_databases::wal_archive_state::SEGMENT_BYTES;

const BALLAST: &str = "ballast";
/// The time in which standbys connect after an election or a rewind.
const CONNECT_TIME: Duration = Duration::from_secs(5);
/// While the free space stays the same, the agent looks for removable WAL only this often.
const QUIET_INTERVAL: Duration = Duration::from_secs(1);
/// On a disk with room, the agent measures the kept WAL only this often.
const ROOMY_INTERVAL: Duration = Duration::from_secs(10);
/// Removals of kept WAL are one event in the history, until this time has passed without one.
const REMOVAL_EPISODE: Duration = Duration::from_secs(3600);

const WAL_POSITIONS: &str = "(SELECT redo_lsn - '0/0' FROM pg_control_checkpoint()),
    least((SELECT min(restart_lsn) FROM pg_get_replication_slots()),
        (SELECT min(coalesce(flush_lsn, sent_lsn)) FROM pg_stat_replication)) - '0/0'";

#[derive(Default)]
pub(super) struct DiskGuard {
    file_system: Option<String>,
    pub thresholds: Thresholds,
    /// The free space after the last search for removable WAL, and its time.
    searched: Option<(u64, Instant)>,
    pub kept_wal_bytes: u64,
    /// Whether the agent had a session when it last measured the kept WAL, and the time.
    measured: Option<(bool, Instant)>,
    kept_wal_removed: Option<Instant>,
    election_seen: Option<Instant>,
    rewind_seen: Option<Instant>,
    checkpoint: Option<Child>,
    primary_checkpoint: Option<Instant>,
    /// Whether the disk is near its end, so that no further segment should be recycled.
    pub is_short: bool,
}

impl DiskGuard {
    pub(super) fn new(directory: &Path) -> DiskGuard {
        DiskGuard { file_system: file_system_id(directory), ..DiskGuard::default() }
    }

    pub(super) fn is_trimming(&self) -> bool {
        self.kept_wal_removed.is_some_and(|at| at.elapsed() < REMOVAL_EPISODE)
    }

    fn follow_daemon_limit(&mut self, input: &DesiredState) {
        let daemon_bytes = match &input.daemon_limit {
            Some((id, bytes)) if self.file_system.as_ref() == Some(id) => *bytes,
            _ => 0,
        };
        self.thresholds = Thresholds::above_daemon(daemon_bytes);
    }
}

fn is_recent(seen: Option<Instant>) -> bool {
    seen.is_some_and(|at| at.elapsed() < CONNECT_TIME)
}

impl PostgresAgent {
    pub(super) fn free_bytes(&self) -> u64 {
        let watched = self.space.thresholds.recycling;
        match self.disk.latest_disk_space() {
            Some([free, _]) if free < watched && self.disk.failure().is_none() => {
                self.disk.measure_free_bytes(&self.directory.root).unwrap_or(free)
            }
            known => known.map_or(u64::MAX >> 1, |[free, _]| free),
        }
    }

    /// Whether a short disk has lost a segment's room since the agent last made room.
    pub(super) fn is_disk_filling(&self) -> bool {
        let short = self.space.thresholds.query;
        let before = self.space.searched.map_or(short, |(free, _)| free);
        self.free_bytes() < before.saturating_sub(SEGMENT_BYTES).min(short)
    }

    pub(super) fn guard_disk(&mut self, input: &DesiredState, seen: &mut PostgresAgentObservation) {
        let state = &input.spec.failover;
        let poll = seen.last_poll_result();
        let has_followed = state.primary.is_some() && self.rules.metadata.timeline == state.epoch;
        let is_starting = input.spec.running && (seen.is_stopped() || !has_followed);
        if input.spec.running && (!has_followed || state.switchover.is_some()) {
            self.space.election_seen = Some(Instant::now());
        }
        self.space.follow_daemon_limit(input);
        let Thresholds { recycling, kept_wal, .. } = self.space.thresholds;
        let free = self.free_bytes();
        let has_checkpoint_ended =
            self.space.checkpoint.take_if(|psql| !matches!(psql.try_wait(), Ok(None))).is_some();
        let is_due = self.space.searched.is_none_or(|(before, at)| {
            free < before.saturating_sub(SEGMENT_BYTES / 2) || at.elapsed() >= QUIET_INTERVAL
        });
        // A small change of the free space must not make the primary read-only before a query ends.
        let is_closing = seen.settings.is_open && free < OWN_DISK.read_only;
        if !is_due && !has_checkpoint_ended && !is_closing {
            seen.free_bytes = seen.free_bytes.map(|_| free);
            return;
        }
        let slack = if self.space.is_short { OWN_DISK.kept_wal } else { 0 };
        self.space.is_short = free < recycling.saturating_add(slack);
        if seen.has_data_directory && !seen.has_disk_failed && !state.held {
            if poll.is_some() {
                self.end_query_that_fills_disk();
            }
            self.balance_ballast(is_starting);
            // A crashed primary has an election ahead, and its rewind will need the kept WAL.
            let has_crashed = is_starting && self.rules.metadata.is_promoted;
            let is_in_election = has_crashed || is_recent(self.space.election_seen);
            let short = if is_in_election { OWN_DISK.start } else { kept_wal };
            let mut wal = None;
            if self.free_bytes() < short {
                wal = self.remove_wal(input, poll, is_in_election);
            } else if poll.is_some() || !input.spec.running && seen.is_stopped() {
                self.measure_kept_wal(input, poll);
            }
            if let Some(poll) = poll {
                self.limit_writers(input, poll);
            }
            if let Some(wal) = wal.filter(|_| is_due) {
                self.advance_redo(input, &wal);
            }
        }
        self.space.searched = Some((self.free_bytes(), Instant::now()));
        seen.free_bytes = self.disk.latest_disk_space().map(|[free, _]| free);
    }

    /// Frees what a stopped server needs for its next segments.
    pub(super) fn make_room_to_start(&mut self, input: &DesiredState) {
        self.balance_ballast(true);
        if self.free_bytes() < OWN_DISK.start {
            self.remove_wal(input, None, true);
        }
    }

    fn balance_ballast(&self, is_starting: bool) {
        let Thresholds { unarchived_wal, start, .. } = OWN_DISK;
        let path = self.directory.root.join(BALLAST);
        let free = self.free_bytes();
        // Ignore errors. Without the file, the instance only lacks its last resort.
        if is_starting && free < start {
            let _ = fs::remove_file(path);
        } else if !is_starting && free >= unarchived_wal && !path.exists() {
            let flags = rustix::fs::FallocateFlags::empty();
            let _ = fs::File::create(&path).map(|it| rustix::fs::fallocate(it, flags, 0, start));
            // Another agent may have taken its ballast at the same moment.
            if self.free_bytes() < unarchived_wal - start {
                let _ = fs::remove_file(path);
            }
        }
    }

    /// The positions from which a crash recovery, and any other reader, needs the WAL.
    fn read_wal_in_use(&mut self, has_session: bool) -> Option<(u64, Option<u64>)> {
        let stored = wal_files::stored_slots_lsn(&self.directory.data);
        if has_session {
            let query = format!(
                "SELECT jsonb_build_array({WAL_POSITIONS}, EXISTS (
                    SELECT FROM pg_stat_get_activity(NULL) WHERE application_name = '{REWIND}'))"
            );
            let row = self.execute_sql(&query).ok()?;
            let (redo, needed, has_rewind): (u64, Option<u64>, bool) =
                serde_json::from_str(&row).ok()?;
            if has_rewind {
                self.space.rewind_seen = Some(Instant::now());
            }
            let rewind = is_recent(self.space.rewind_seen).then_some(0);
            return Some((redo, [needed, stored, rewind].into_iter().flatten().min()));
        }
        let data = &self.directory.data;
        // A copy begins its replay at its label, and a server with sessions may have standbys.
        let may_have_readers =
            self.server.running_pid().is_some() && self.server.accepts_connections();
        if may_have_readers
            || self.rules.metadata.is_incomplete
            || data.join("backup_label").exists()
        {
            return None;
        }
        if self.directory.data_version() != Some(self.version) {
            return None;
        }
        let redo = PostgresControlFile::read(data, &self.programs).ok()?.redo_lsn()?;
        fs::File::open(data.join("global/pg_control")).and_then(|it| it.sync_all()).ok()?;
        Some((redo, stored))
    }

    fn read_wal(
        &mut self,
        input: &DesiredState,
        poll: Option<&PostgresPollResult>,
        is_in_election: bool,
    ) -> Option<(Wal, Vec<wal_files::File>)> {
        self.space.measured = Some((poll.is_some(), Instant::now()));
        self.space.kept_wal_bytes = 0;
        let (redo, needed) = self.read_wal_in_use(poll.is_some())?;
        let files = wal_files::list(&self.directory.data);
        let wal = Wal {
            thresholds: self.space.thresholds,
            segments: files.iter().map(|file| file.segment.number).collect(),
            redo: redo / SEGMENT_BYTES,
            current: poll.map_or(redo, |poll| poll.position.lsn) / SEGMENT_BYTES,
            needed: needed.map(|lsn| lsn / SEGMENT_BYTES),
            unarchived: self.first_unarchived_segment(input, &files),
            is_primary: poll.is_some_and(|poll| !poll.in_recovery),
            is_in_election,
        };
        self.space.kept_wal_bytes = wal.kept_bytes();
        Some((wal, files))
    }

    /// The WAL of a stopped server does not change, so it is measured once.
    fn measure_kept_wal(&mut self, input: &DesiredState, poll: Option<&PostgresPollResult>) {
        let is_known = self.space.measured.is_some_and(|(had_session, at)| {
            had_session == poll.is_some() && (!had_session || at.elapsed() < ROOMY_INTERVAL)
        });
        if !is_known {
            self.read_wal(input, poll, false);
        }
    }

    fn remove_wal(
        &mut self,
        input: &DesiredState,
        poll: Option<&PostgresPollResult>,
        is_in_election: bool,
    ) -> Option<Wal> {
        let (wal, files) = self.read_wal(input, poll, is_in_election)?;
        let free = self.free_bytes();
        let (removed, _) = files.split_at(wal.removable(free));
        removed.iter().for_each(|file| file.remove(&self.directory.data));
        let removed_bytes = removed.len() as u64 * SEGMENT_BYTES;
        self.space.kept_wal_bytes = wal.kept_bytes().saturating_sub(removed_bytes);
        let Some(last) = removed.last().map(|file| file.segment) else { return Some(wal) };
        let text = format!("removed the WAL up to {}, for lack of space", last.name());
        append_agent_log(&self.directory.logs, &text);
        if wal.kept_bytes() > 0 {
            if !self.space.is_trimming() {
                self.repairs.record(format!(
                    "removed WAL that it kept for absent standbys, because its disk has {} free, \
                     and should have {}",
                    format_size(free),
                    format_size(wal.thresholds.kept_wal)
                ));
            }
            self.space.kept_wal_removed = Some(Instant::now());
        }
        if !wal.is_archived(last.number) && self.backlog.removed.replace(last.number).is_none() {
            self.repairs.record("removed WAL that may not be archived, for lack of space");
        }
        Some(wal)
    }

    /// Makes more WAL removable.
    fn advance_redo(&mut self, input: &DesiredState, wal: &Wal) {
        if wal.needs_switch(self.free_bytes()) {
            let _ = self.execute_sql(&format!("{MARKER_COMMIT}; SELECT pg_switch_wal()"));
            self.writers.note_switch();
        }
        if self.space.checkpoint.is_some() || !wal.needs_checkpoint(self.free_bytes()) {
            return;
        }
        let mut psql = local_psql_command(&self.programs, &self.directory.sockets, input.port);
        let has_primary_neighbour =
            self.directory.running_neighbours().any(|data| !data.join("standby.signal").exists());
        if wal.needs_primary_checkpoint(self.free_bytes(), has_primary_neighbour)
            && let Some(upstream) = self.settings.upstream
            && !is_recent(self.space.primary_checkpoint)
            && let Some(primary) = remote_node_conninfo(&self.directory, input, upstream.node)
        {
            self.space.primary_checkpoint = Some(Instant::now());
            psql = self.programs.psql(&format!("{primary} replication=database"));
        }
        self.space.checkpoint = psql.args(["--command", "CHECKPOINT"]).spawn().ok();
    }
}
