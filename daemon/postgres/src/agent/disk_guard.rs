//! Applies [`tiebeam_databases::disk_space`] to the instance.
//!
//! The agent removes WAL itself. A lower `wal_keep_size` would need a checkpoint and a running
//! server, and would not spare the WAL of a standby that streams.

use super::PostgresAgent;
use crate::backup::MARKER_COMMIT;
use crate::control_file::PostgresControlFile;
use crate::psql_session::local_psql_command;
use crate::server_config::remote_node_conninfo;
use crate::server_log::append_agent_log;
use crate::wal_files;
use std::fs;
use std::process::Child;
use std::time::{Duration, Instant};
use tiebeam_databases::agent_protocol::DesiredState;
use tiebeam_databases::agent_rules::observations_and_actions::{
    PostgresAgentObservation, PostgresPollResult,
};
use tiebeam_databases::disk_space::{
    KEPT_WAL_BYTES, START_BYTES, UNARCHIVED_WAL_BYTES, Wal, WriterLimit,
};
use tiebeam_databases::wal_archive_state::SEGMENT_BYTES;

const BALLAST: &str = "ballast";
/// With less free space, segments are not recycled, and the agent measures the space at each step.
const WATCHED_BYTES: u64 = 4 * KEPT_WAL_BYTES;
/// The time in which standbys connect after an election or a rewind.
const CONNECT_TIME: Duration = Duration::from_secs(5);
/// While the free space stays the same, the agent looks for removable WAL only this often.
const QUIET_INTERVAL: Duration = Duration::from_secs(1);

const WAL_IN_USE: &str = "SELECT jsonb_build_array(
    (SELECT redo_lsn - '0/0' FROM pg_control_checkpoint()),
    least((SELECT min(restart_lsn) FROM pg_get_replication_slots()),
        (SELECT min(coalesce(flush_lsn, sent_lsn)) FROM pg_stat_replication)) - '0/0',
    EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE application_name = 'pg_rewind'))";

/// A cancel would acknowledge a commit that no standby has, so the sessions are terminated. A
/// commit that waits for a standby writes no more, and `DROP` and `TRUNCATE` make room.
const END_WRITERS: &str = "SELECT count(pg_terminate_backend(pid))
    FROM pg_stat_get_activity(NULL) WHERE pid <> pg_backend_pid()
    AND (backend_xid IS NOT NULL OR pid IN (SELECT pid FROM pg_stat_progress_vacuum)
        OR pid::text IN (SELECT substring(name FROM '[0-9]+') FROM pg_ls_tmpdir()))
    AND wait_event IS DISTINCT FROM 'SyncRep'
    AND coalesce(query, '') !~* '(^|;)[[:space:]]*(drop|truncate)[[:space:]][^;]*[;[:space:]]*$'";

#[derive(Default)]
pub(super) struct DiskGuard {
    /// The free space after the last search for removable WAL, and its time.
    searched: Option<(u64, Instant)>,
    election_seen: Option<Instant>,
    rewind_seen: Option<Instant>,
    checkpoint: Option<Child>,
    primary_checkpoint: Option<Instant>,
    writers: WriterLimit,
    /// Whether the disk is near its end, so that no further segment should be recycled.
    pub is_short: bool,
}

fn is_recent(seen: Option<Instant>) -> bool {
    seen.is_some_and(|at| at.elapsed() < CONNECT_TIME)
}

impl PostgresAgent {
    fn free_bytes(&self) -> u64 {
        match self.disk.latest_disk_space() {
            Some([free, _]) if free < WATCHED_BYTES && self.disk.failure().is_none() => {
                self.disk.measure_free_bytes(&self.directory.root).unwrap_or(free)
            }
            known => known.map_or(u64::MAX, |[free, _]| free),
        }
    }

    /// Whether a short disk has lost a segment's room since the agent last made room.
    pub(super) fn is_disk_filling(&self) -> bool {
        let before = self.space.searched.map_or(KEPT_WAL_BYTES, |(free, _)| free);
        self.free_bytes() < before.min(KEPT_WAL_BYTES).saturating_sub(SEGMENT_BYTES)
    }

    pub(super) fn guard_disk(&mut self, input: &DesiredState, seen: &mut PostgresAgentObservation) {
        let state = &input.spec.failover;
        let poll = seen.last_poll_result();
        let has_followed = state.primary.is_some() && self.rules.metadata.timeline == state.epoch;
        let is_starting = input.spec.running && (seen.is_stopped() || !has_followed);
        if input.spec.running && (!has_followed || state.switchover.is_some()) {
            self.space.election_seen = Some(Instant::now());
        }
        let free = self.free_bytes();
        let has_checkpoint_ended =
            self.space.checkpoint.take_if(|psql| !matches!(psql.try_wait(), Ok(None))).is_some();
        let is_due = self.space.searched.is_none_or(|(before, at)| {
            free < before.saturating_sub(SEGMENT_BYTES / 2) || at.elapsed() >= QUIET_INTERVAL
        });
        if !is_due && !has_checkpoint_ended {
            return;
        }
        let slack = if self.space.is_short { KEPT_WAL_BYTES } else { 0 };
        self.space.is_short = free < WATCHED_BYTES + slack;
        if seen.has_data_directory && !seen.has_disk_failed && !state.held {
            self.balance_ballast(is_starting);
            // A crashed primary has an election ahead, and its rewind will need the kept WAL.
            let has_crashed = is_starting && self.rules.metadata.is_promoted;
            let is_in_election = has_crashed || is_recent(self.space.election_seen);
            let wal = self.remove_wal(input, poll, is_in_election);
            if let Some(wal) = wal.filter(|_| is_due) {
                self.advance_redo(input, &wal);
            }
            if poll.is_some_and(|poll| !poll.in_recovery) {
                self.limit_writers();
            }
        }
        self.space.searched = Some((self.free_bytes(), Instant::now()));
        seen.free_bytes = self.disk.latest_disk_space().map(|[free, _]| free);
    }

    /// Frees what a stopped server needs for its next segments.
    pub(super) fn make_room_to_start(&mut self, input: &DesiredState) {
        self.balance_ballast(true);
        self.remove_wal(input, None, true);
    }

    fn balance_ballast(&self, is_starting: bool) {
        let path = self.directory.root.join(BALLAST);
        let free = self.free_bytes();
        // Ignore errors. Without the file, the instance only lacks its last resort.
        if is_starting && free < START_BYTES {
            let _ = fs::remove_file(path);
        } else if !is_starting && free >= UNARCHIVED_WAL_BYTES && !path.exists() {
            let flags = rustix::fs::FallocateFlags::empty();
            let _ =
                fs::File::create(&path).map(|it| rustix::fs::fallocate(it, flags, 0, START_BYTES));
            // Another agent may have taken its ballast at the same moment.
            if self.free_bytes() < UNARCHIVED_WAL_BYTES - START_BYTES {
                let _ = fs::remove_file(path);
            }
        }
    }

    /// The positions from which a crash recovery, and any other reader, needs the WAL.
    fn read_wal_in_use(&mut self, has_session: bool) -> Option<(u64, Option<u64>)> {
        let stored = wal_files::stored_slots_lsn(&self.directory.data);
        if has_session {
            let row = self.execute_sql(WAL_IN_USE).ok()?;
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

    fn remove_wal(
        &mut self,
        input: &DesiredState,
        poll: Option<&PostgresPollResult>,
        is_in_election: bool,
    ) -> Option<Wal> {
        if self.free_bytes() >= if is_in_election { START_BYTES } else { KEPT_WAL_BYTES } {
            return None;
        }
        let (redo, needed) = self.read_wal_in_use(poll.is_some())?;
        let data = &self.directory.data;
        let files = wal_files::list(data);
        let wal = Wal {
            segments: files.iter().map(|file| file.segment.number).collect(),
            redo: redo / SEGMENT_BYTES,
            current: poll.map_or(redo, |poll| poll.position.lsn) / SEGMENT_BYTES,
            needed: needed.map(|lsn| lsn / SEGMENT_BYTES),
            unarchived: self.first_unarchived_segment(input, &files),
            is_primary: poll.is_some_and(|poll| !poll.in_recovery),
            is_in_election,
        };
        let (removed, _) = files.split_at(wal.removable(self.free_bytes()));
        removed.iter().for_each(|file| file.remove(data));
        if let Some(last) = removed.last().map(|file| file.segment) {
            let text = format!("removed the WAL up to {}, for lack of space", last.name());
            append_agent_log(&self.directory.logs, &text);
            if !wal.is_archived(last.number) && self.backlog.removed.replace(last.number).is_none()
            {
                self.repairs.record("removed WAL that may not be archived, for lack of space");
            }
        }
        Some(wal)
    }

    /// Makes more WAL removable.
    fn advance_redo(&mut self, input: &DesiredState, wal: &Wal) {
        if wal.needs_switch(self.free_bytes()) {
            let _ = self.execute_sql(&format!("{MARKER_COMMIT}; SELECT pg_switch_wal()"));
        }
        if self.space.checkpoint.is_some() || !wal.needs_checkpoint(self.free_bytes()) {
            return;
        }
        let mut psql = local_psql_command(&self.programs, &self.directory.sockets, input.port);
        // A standby's restartpoint needs a new checkpoint of its primary.
        if let Some(upstream) = self.settings.upstream
            && !is_recent(self.space.primary_checkpoint)
            && let Some(primary) = remote_node_conninfo(&self.directory, input, upstream.node)
        {
            self.space.primary_checkpoint = Some(Instant::now());
            psql = self.programs.psql(&format!("{primary} replication=database"));
        }
        self.space.checkpoint = psql.args(["--command", "CHECKPOINT"]).spawn().ok();
    }

    fn limit_writers(&mut self) {
        let free = self.free_bytes();
        if self.space.writers.is_exceeded(free)
            && self.execute_sql(END_WRITERS).is_ok_and(|count| count != "0")
        {
            self.repairs.record("ended the sessions that were writing, for lack of space");
        }
    }
}
