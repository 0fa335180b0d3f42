//! Performs the actions that the agent's state machine has chosen, on the PostgreSQL server and its
//! directory.

use super::PostgresAgent;
use super::catalog_guard::set_password_statement;
use crate::agent_stdio::PostgresAgentStdioChannels;
use crate::control_file::PostgresControlFile;
use crate::copy_from_primary::StandbyResync;
use crate::instance_directory::remove_tree;
use crate::programs::PostgresBinDirectory;
use crate::psql_session::{SQL_DATABASE, local_psql_command};
use crate::server_log::PostgresServerLogOffset;
use crate::server_process::send_signal;
use crate::wal_archiver::{self, WalSegmentArchiveAction};
use crate::{crash_recovery, server_config, timeline_files};
use std::time::{Duration, Instant};
use tiebeam_core::database_failover::WalPosition;
use tiebeam_databases::agent_protocol::DesiredState;
use tiebeam_databases::agent_rules::observations_and_actions::{
    OldDataDirectoryPolicy, PostgresAgentAction, PostgresAgentObservation,
    PostgresReplicationSettings,
};
use tiebeam_databases::disk_space;

/// Delay between a promotion and the `pg_switch_wal()` that follows it. That call sends a whole WAL
/// segment to each standby, which would slow the new primary's first writes.
const SEGMENT_SWITCH_DELAY: Duration = Duration::from_secs(3);
const STOP_CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(60);
/// A logical replication connection can run queries, too.
const END_CLIENT_SESSIONS: &str = "SELECT count(pg_terminate_backend(pid))
    FROM pg_stat_get_activity(NULL) WHERE pid <> pg_backend_pid() AND datid IS NOT NULL
    AND backend_type IN ('client backend', 'walsender')";
pub(super) const REPLAY_UNBLOCKED: &str = "ended its clients' sessions, which held up WAL replay";

impl PostgresAgent {
    pub(super) fn perform_action(
        &mut self,
        action: &PostgresAgentAction,
        input: &DesiredState,
        pipes: &mut PostgresAgentStdioChannels,
    ) -> Result<(), String> {
        match action {
            PostgresAgentAction::InstallSeed => {
                let seed = self.directory.staged_data_path(&input.spec.failover.seed);
                self.directory.rename_data_dir_as_obsolete()?;
                self.directory.rename(&seed, &self.directory.data)
            }
            PostgresAgentAction::Start(settings) => self.start_server(settings, input, pipes),
            PostgresAgentAction::StopFast => {
                // After a clean stop, nothing could repair a superuser that is locked out.
                if self.session.is_some()
                    && self.settings.is_open
                    && self.unanswered_since.is_none()
                {
                    self.repair_catalogs(input);
                }
                self.checkpoint_before_stop(input, pipes);
                self.prepare_archiver_for_stop(input);
                self.stop_server(true, pipes)
            }
            PostgresAgentAction::StopImmediately => self.stop_server(false, pipes),
            PostgresAgentAction::Configure(settings) => {
                self.apply_replication_settings(input, settings.clone())
            }
            PostgresAgentAction::StopWalReceiver => {
                let pid = self.session.as_ref().and_then(|session| session.wal_receiver);
                pid.into_iter().for_each(|pid| send_signal(pid, nix::sys::signal::SIGTERM));
                Ok(())
            }
            PostgresAgentAction::EndClientSessions => {
                if self.execute_sql(END_CLIENT_SESSIONS)? != "0" {
                    self.repairs.record(REPLAY_UNBLOCKED);
                }
                Ok(())
            }
            PostgresAgentAction::RemoveTimelinesAbove(timeline) => {
                self.stop_server(true, pipes)?;
                timeline_files::remove_timelines_above(&self.directory.data, *timeline)
            }
            PostgresAgentAction::Promote { from, epoch } => self.promote(*from, *epoch, input),
            PostgresAgentAction::RestartWithLowerLimits => self.lower_limits(input, pipes),
            PostgresAgentAction::SetSuperuserPassword => {
                self.execute_sql(&set_password_statement(&input.superuser_password))?;
                self.rules.metadata.has_superuser_password = true;
                Ok(())
            }
            PostgresAgentAction::Checkpoint { generation } => {
                // The checkpoint's own session has no other SQL database to fall back on.
                if self.session.as_ref().is_some_and(|session| session.database != SQL_DATABASE) {
                    self.repair_catalogs(input);
                }
                self.start_partial_wal_copy_once();
                self.start_checkpoint(*generation, input)
            }
            PostgresAgentAction::Rewind => self.rewind_to_primary(input, pipes),
            PostgresAgentAction::Rebuild(disposal) => {
                self.rebuild_from_primary(*disposal, input, pipes)
            }
        }
    }

    fn promote(&mut self, from: u32, epoch: u32, input: &DesiredState) -> Result<(), String> {
        self.promoted = Some(Instant::now());
        timeline_files::reserve_timelines_below(&self.directory.data, from, epoch)?;
        if input.archive.is_some() && !self.has_requeued_wal {
            self.apply_replication_settings(input, self.settings.clone())?;
            let fork = WalPosition { timeline: from, ..input.spec.failover.fork };
            wal_archiver::requeue_wal_for_archiving(&self.directory, input, fork)?;
            self.has_requeued_wal = true;
        }
        if self.session.is_none() {
            return self.server.promote_by_signal();
        }
        self.execute_sql("SELECT pg_promote(false) WHERE pg_is_in_recovery()").map(drop)
    }

    /// Restarts the new primary with its configured limits. If it does not start with them, it gets
    /// the old ones again, and the restart stays pending.
    fn lower_limits(
        &mut self,
        input: &DesiredState,
        pipes: &mut PostgresAgentStdioChannels,
    ) -> Result<(), String> {
        self.stop_server(true, pipes)?;
        let control = PostgresControlFile::read(&self.directory.data, &self.programs)?;
        let pause = &mut || pipes.wait_with_heartbeat();
        if self.server.start_as_primary(&self.directory, &self.programs, &[], pause)? {
            return Ok(());
        }
        let error = self.log_offset.last_error(&self.directory.logs).unwrap_or_default();
        self.repairs.record(format!("kept its old limits, because the lower ones fail: {error}"));
        let old = control.limit_override_options(&input.parameters);
        self.server.start_as_primary(&self.directory, &self.programs, &old, pause).map(drop)
    }

    fn rewind_to_primary(
        &mut self,
        input: &DesiredState,
        pipes: &mut PostgresAgentStdioChannels,
    ) -> Result<(), String> {
        let result = self.standby_resync_context(input).rewind(pipes);
        match &result {
            Ok(()) => self.rules.record_resync_finished(&input.spec),
            Err(failure) if failure.left_data_intact() => self.rules.record_early_rewind_failure(),
            Err(_) => {}
        }
        self.save_metadata().and(result.map_err(|failure| failure.message))
    }

    fn start_server(
        &mut self,
        settings: &PostgresReplicationSettings,
        input: &DesiredState,
        pipes: &mut PostgresAgentStdioChannels,
    ) -> Result<(), String> {
        self.stop_server(false, pipes)?;
        self.select_major_version(self.directory.data_version().unwrap_or(input.version), input)?;
        self.make_room_to_start(input);
        crate::software_checks::check_libraries_allowed(&input.settings, &input.parameters)?;
        self.access_files(input).write_rules()?;
        // The system's TLS library may have become stricter since the last check.
        self.certificate = Default::default();
        self.update_certificate(input)?;
        self.apply_replication_settings(input, settings.clone())?;
        self.log_offset = PostgresServerLogOffset::at_end(&self.directory.logs);
        let mut control = PostgresControlFile::read(&self.directory.data, &self.programs)?;
        let has_signal = self.directory.data.join("standby.signal").exists();
        if !self.rules.admit_data(has_signal && control.is_in_recovery(), control.system_id()) {
            return Ok(());
        }
        // Skip crash recovery if the data directory is stale, for example because it was replaced
        // by an older copy. The agent's metadata marks stale data by setting `raft_id` to 0. The
        // timeline of such a copy may already continue on other nodes, and recovery would append
        // conflicting WAL to it.
        let is_stale = self.rules.metadata.raft_id == 0;
        if !is_stale && crash_recovery::is_needed(&self.directory, &control) {
            crash_recovery::run(&self.directory, &self.programs, pipes);
            self.make_room_to_start(input);
            control = PostgresControlFile::read(&self.directory.data, &self.programs)?;
        }
        self.server.start_as_standby(&self.directory, &self.programs, input, &control)?;
        self.files.note_start(&self.directory.data);
        Ok(())
    }

    /// Starts a new WAL segment shortly after a promotion.
    ///
    /// Each promotion copies the current segment to the new timeline under the same segment number.
    /// PostgreSQL removes old WAL only once the segment number has advanced, which may never happen
    /// in an idle database. Without the switch, each failover would leave one more copy on disk.
    pub(super) fn switch_wal_after_promotion(&mut self, seen: &PostgresAgentObservation) {
        let is_primary = seen.last_poll_result().is_some_and(|poll| !poll.in_recovery);
        if self.promoted.take_if(|at| is_primary && at.elapsed() > SEGMENT_SWITCH_DELAY).is_some() {
            // Ignore errors. PostgreSQL starts a new segment anyway once this one is full.
            let _ = self.execute_sql("SELECT pg_switch_wal()");
        }
    }

    fn start_partial_wal_copy_once(&mut self) {
        if self.segment_copy.is_none() {
            // Copy each `.partial` WAL segment that a promotion left behind to its original name,
            // under which a lagging standby requests it. Use a thread, so that the agent's loop is
            // not blocked.
            let data = self.directory.data.clone();
            self.segment_copy = Some(std::thread::spawn(move || {
                timeline_files::copy_partial_segments(&data);
            }));
        }
    }

    fn standby_resync_context<'a>(&'a self, input: &'a DesiredState) -> StandbyResync<'a> {
        let tablespaces = &self.primary_check.tablespaces;
        StandbyResync { directory: &self.directory, programs: &self.programs, input, tablespaces }
    }

    pub(super) fn apply_replication_settings(
        &mut self,
        input: &DesiredState,
        settings: PostgresReplicationSettings,
    ) -> Result<(), String> {
        self.write_config(input, settings, WalSegmentArchiveAction::for_input(input))
    }

    /// Switches to the programs of another major version, after an upgrade or a restore.
    fn select_major_version(&mut self, version: u32, input: &DesiredState) -> Result<(), String> {
        if version != self.version {
            self.programs = PostgresBinDirectory::find(&input.settings, version)?;
            self.version = version;
        }
        Ok(())
    }

    /// Prepares WAL archiving for a server shutdown, which waits for the archiver.
    ///
    /// For `db_stop`, this writes a final commit, so that the archive can be restored up to the
    /// time of the stop. For a switchover, it suspends archiving, so that a slow backup store
    /// causes no delay. The next primary archives the remaining WAL.
    fn prepare_archiver_for_stop(&mut self, input: &DesiredState) {
        if !matches!(self.archive_mode, Some(WalSegmentArchiveAction::Send(..))) {
            return;
        }
        // Ignore errors. At worst the shutdown is slower, or a restore cannot reach the time of the
        // stop.
        if input.spec.running {
            let _ = self.write_config(input, self.settings.clone(), WalSegmentArchiveAction::Keep);
        } else {
            let _ = self.execute_sql(crate::backup::MARKER_COMMIT);
        }
    }

    fn write_config(
        &mut self,
        input: &DesiredState,
        settings: PostgresReplicationSettings,
        archive_mode: WalSegmentArchiveAction,
    ) -> Result<(), String> {
        if server_config::write_config(&self.directory, input, &settings, &archive_mode)? {
            self.server.reload();
        }
        self.files.note_own_write(&server_config::config_file(&self.directory));
        let was_sending = matches!(self.archive_mode, Some(WalSegmentArchiveAction::Send(..)));
        if was_sending && self.archive_mode.as_ref() != Some(&archive_mode) {
            // Kill any upload that uses the old archive settings. If that backup store hangs, the
            // upload would block PostgreSQL's archiver.
            self.server.kill_by_program("pgbackrest");
        }
        self.archive_mode = Some(archive_mode);
        self.settings = settings;
        self.written_revision = Some(input.spec.revision);
        self.written_parameters.clone_from(&input.parameters);
        Ok(())
    }

    fn start_checkpoint(&mut self, generation: u64, input: &DesiredState) -> Result<(), String> {
        self.cancel_checkpoint();
        let mut command = local_psql_command(&self.programs, &self.directory.sockets, input.port);
        let psql = command.args(["--command", "CHECKPOINT"]).spawn();
        self.checkpoint = Some((
            generation,
            Some(psql.map_err(crate::format_path_error("run", "psql".as_ref()))?),
        ));
        Ok(())
    }

    /// Runs a checkpoint before the server is stopped. The checkpoint shortens the shutdown, and
    /// makes a standby record its final WAL position, which `pg_rewind` needs.
    fn checkpoint_before_stop(
        &mut self,
        input: &DesiredState,
        pipes: &mut PostgresAgentStdioChannels,
    ) {
        if self.unanswered_since.is_some() || self.start_checkpoint(0, input).is_err() {
            return;
        }
        let deadline = Instant::now() + STOP_CHECKPOINT_TIMEOUT;
        while self.poll_checkpoint().is_some_and(|checkpoint| !checkpoint.is_done)
            && Instant::now() < deadline
            && !pipes.input.spec.stop_immediately
        {
            pipes.wait_with_heartbeat();
        }
    }

    fn stop_server(
        &mut self,
        is_fast: bool,
        pipes: &mut PostgresAgentStdioChannels,
    ) -> Result<(), String> {
        self.close_sessions();
        let stopped = self.server.stop(is_fast, &mut || pipes.wait_with_heartbeat());
        let _ = self.segment_copy.take().map(std::thread::JoinHandle::join);
        stopped
    }

    /// Removes the old data if a copy fits only in its place. Returns false if the old data must
    /// stay, because its room would not be enough either.
    fn make_room_for_copy(
        &mut self,
        input: &DesiredState,
        pipes: &mut PostgresAgentStdioChannels,
    ) -> Result<bool, String> {
        let sizes = self.standby_resync_context(input).sizes(pipes);
        let Some([old, new]) = sizes else { return Ok(true) };
        // An election that has begun meanwhile may need the old data.
        if pipes.input.spec.failover.epoch != input.spec.failover.epoch {
            return Ok(false);
        }
        let space = self.directory.space_guard();
        let (free, reserve) = (space.free_bytes(), space.reserve_bytes());
        if disk_space::fits_only_once(free, reserve, old, new) {
            self.rules.metadata.is_incomplete = true;
            self.save_metadata()?;
            let data = &self.directory.data;
            pipes.run_with_heartbeat(|| remove_tree(data))?;
        }
        Ok(free + old >= new + reserve)
    }

    fn rebuild_from_primary(
        &mut self,
        disposal: OldDataDirectoryPolicy,
        input: &DesiredState,
        pipes: &mut PostgresAgentStdioChannels,
    ) -> Result<(), String> {
        self.stop_server(false, pipes)?;
        self.select_major_version(input.version, input)?;
        let may_remove = disposal == OldDataDirectoryPolicy::RemoveIfNoRoom
            && self.make_room_for_copy(input, pipes)?;
        let copy = self.standby_resync_context(input).base_backup(pipes);
        let needs_room = may_remove && copy.as_ref().is_err_and(|failure| failure.is_own_disk_full);
        let copy = copy.map_err(|failure| failure.message);
        if copy.is_err() && !needs_room {
            return copy.map(drop);
        }
        self.rules.metadata.is_incomplete = true;
        self.save_metadata()?;
        if disposal == OldDataDirectoryPolicy::SetAside {
            self.directory.rename_data_dir_as_obsolete()?;
        }
        let old = self.directory.root.join("data.old");
        remove_tree(&old)?;
        if self.directory.data.exists() {
            self.directory.rename(&self.directory.data, &old)?;
        }
        let installed = copy.and_then(|copy| self.directory.rename(&copy, &self.directory.data));
        if installed.is_ok() {
            self.rules.record_resync_finished(&input.spec);
            self.save_metadata()?;
        }
        // Removing a large directory takes long, and the instance need not wait for it.
        std::thread::spawn(move || remove_tree(&old));
        installed
    }
}
