//! The main loop of the agent, the process that supervises one PostgreSQL instance. The loop
//! observes the server, asks `PostgresAgentStateMachine` for the next action, and performs that
//! action.
//!
//! If the daemon exits, the agent keeps running until PostgreSQL stops. A restarted daemon starts a
//! new agent, which kills the old agent and adopts the running server.

mod actions;
mod archive_backlog;
mod catalog_guard;
mod certificate;
mod connection_probe;
mod disk_guard;
mod fence;
mod file_guard;
mod old_logins;
mod polling;
mod program_guard;
mod repairs;
mod session_limits;
mod wal_fetch;

use crate::agent_stdio::PostgresAgentStdioChannels;
use crate::copy_from_primary::PrimaryReadyForResyncCheck;
use crate::disk_monitor::{ANSWER_TIMEOUT, PostgresDiskHealthMonitor};
use crate::instance_directory::{PostgresInstanceDirectory, disk_path, remove_tree};
use crate::programs::PostgresBinDirectory;
use crate::psql_session::{PsqlSession, local_psql_command};
use crate::server_log::{PostgresServerLogOffset, append_agent_log};
use crate::server_process::{PostmasterProcess, send_signal};
use crate::wal_archiver::{WalArchiverMonitor, WalSegmentArchiveAction};
use crate::{
    access_files, control_file, database_os_user, server_config, superuser_role, wal_files,
};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Child;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tiebeam_core::database_failover::WalPosition;
use tiebeam_databases::agent_protocol::{
    DesiredState, PostgresInstanceRole, PostgresInstanceStatus,
};
use tiebeam_databases::agent_rules::observations_and_actions::{
    PostgresAgentAction, PostgresAgentObservation, PostgresReplicationSettings,
    PrimaryReadinessCheckResult, RequestedPostgresCheckpoint,
};
use tiebeam_databases::agent_rules::{PostgresAgentDurableState, PostgresAgentStateMachine};
use tiebeam_databases::disk_space::WriterLimit;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The shorter poll interval that applies for [`CHANGE_DURATION`] after the agent performs an
/// action or receives new input from the daemon.
const POLL_INTERVAL_IN_CHANGE: Duration = Duration::from_millis(20);
const CHANGE_DURATION: Duration = Duration::from_secs(3);
/// The interval at which the agent checks between two polls that the postmaster still runs, and
/// that its configuration files are unchanged.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(50);
const DIRECTORY_SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// A standby that has had no WAL for this long shows the error of its login at the primary.
const LOGIN_ERROR_AFTER_MS: u64 = 5_000;

struct PostgresAgent {
    directory: PostgresInstanceDirectory,
    programs: PostgresBinDirectory,
    /// The major version of `programs`.
    version: u32,
    system_user: String,
    rules: PostgresAgentStateMachine,
    saved_metadata: PostgresAgentDurableState,
    server: PostmasterProcess,
    session: Option<PsqlSession>,
    runs_as_primary: Arc<AtomicBool>,
    login: polling::Login,
    probe: connection_probe::ConnectionProbe,
    files: file_guard::FileGuard,
    catalogs: catalog_guard::CatalogGuard,
    old_logins: old_logins::OldLogins,
    program: program_guard::ProgramGuard,
    certificate: certificate::LastCheck,
    repairs: repairs::Repairs,
    space: disk_guard::DiskGuard,
    writers: WriterLimit,
    backlog: archive_backlog::Backlog,
    wal_fetch: wal_fetch::WalFetch,
    settings: PostgresReplicationSettings,
    /// The revision of the database's configuration that this agent last wrote to
    /// `postgresql.conf`.
    written_revision: Option<u64>,
    written_parameters: BTreeMap<String, String>,
    /// The WAL archive mode that this agent last wrote to `postgresql.conf`.
    archive_mode: Option<WalSegmentArchiveAction>,
    archiver: WalArchiverMonitor,
    /// The generation number of the last requested checkpoint, and the `psql` process that executes
    /// it. The process is `None` once the checkpoint is done.
    checkpoint: Option<(u64, Option<Child>)>,
    primary_check: PrimaryReadyForResyncCheck,
    ready_primary: Option<PrimaryReadinessCheckResult>,
    disk: PostgresDiskHealthMonitor,
    log_offset: PostgresServerLogOffset,
    /// The error of the last action, if it failed.
    action_error: Option<String>,
    /// The time since which a server that accepts connections has not answered.
    unanswered_since: Option<Instant>,
    set_aside: (Vec<PathBuf>, Option<Instant>),
    has_import: bool,
    /// The thread that deletes expired data directories.
    directory_removal: Option<std::thread::JoinHandle<()>>,
    wal_end: Option<WalPosition>,
    segment_copy: Option<std::thread::JoinHandle<()>>,
    /// The time of the promotion, until the primary has moved on to a new WAL segment.
    promoted: Option<Instant>,
    /// Whether the running server's WAL has been queued for the archive again.
    has_requeued_wal: bool,
    last_log_line: String,
    started: Instant,
}

pub(crate) fn run_agent() -> Result<(), String> {
    let mut pipes = PostgresAgentStdioChannels::open()?;
    let mut agent = loop {
        let error = match PostgresAgent::open(&pipes.input) {
            Ok(agent) => break agent,
            Err(error) => error,
        };
        let spec = &pipes.input.spec;
        pipes.send(PostgresInstanceStatus {
            revision: spec.revision,
            epoch: spec.failover.epoch,
            // Report `has_data` although the agent could not start. The data directory may be only
            // temporarily inaccessible, and the election of a new primary must not treat its data
            // as lost.
            has_data: true,
            role: PostgresInstanceRole::Failed,
            error: Some(error),
            ..PostgresInstanceStatus::default()
        });
        let retry_at = Instant::now() + Duration::from_secs(2);
        while Instant::now() < retry_at {
            pipes.wait_with_heartbeat();
        }
        if pipes.is_daemon_gone {
            return Ok(());
        }
    };
    agent.start_fence(pipes.inbox.clone());
    let mut changed = Instant::now();
    while !pipes.is_daemon_gone || agent.server.running_pid().is_some() {
        if agent.step(&mut pipes) {
            changed = Instant::now();
        }
        let is_changing = changed.elapsed() < CHANGE_DURATION;
        let next_poll =
            Instant::now() + if is_changing { POLL_INTERVAL_IN_CHANGE } else { POLL_INTERVAL };
        let pid = agent.server.running_pid();
        while let Some(left) = next_poll.checked_duration_since(Instant::now()) {
            if pipes.receive(left.min(LIVENESS_INTERVAL))
                || agent.server.running_pid() != pid
                || agent.guard_files(&pipes.input)
            {
                changed = Instant::now();
                break;
            }
            if agent.is_disk_filling() {
                break;
            }
        }
    }
    Ok(())
}

impl PostgresAgent {
    fn open(input: &DesiredState) -> Result<PostgresAgent, String> {
        let user = database_os_user::database_user(&input.settings)?;
        database_os_user::become_user(&user)?;
        let programs = PostgresBinDirectory::find(&input.settings, input.version)?;
        let disk = disk_path(&input.settings, &input.disk)?;
        let directory = PostgresInstanceDirectory::lock(&disk, &input.volume, &input.directory)?;
        let metadata = directory.read_metadata()?;
        Ok(PostgresAgent {
            programs,
            version: input.version,
            system_user: user.name,
            rules: PostgresAgentStateMachine::new(metadata.clone()),
            saved_metadata: metadata,
            server: PostmasterProcess::adopt(&directory.data),
            session: None,
            runs_as_primary: Arc::default(),
            login: polling::Login::default(),
            probe: connection_probe::ConnectionProbe::default(),
            files: file_guard::FileGuard::default(),
            catalogs: catalog_guard::CatalogGuard::default(),
            program: program_guard::ProgramGuard::default(),
            certificate: certificate::LastCheck::default(),
            old_logins: old_logins::OldLogins::open(
                &directory.root,
                &server_config::password_file_text(input),
            ),
            repairs: repairs::Repairs::open(&directory),
            wal_fetch: wal_fetch::WalFetch::default(),
            settings: server_config::read_replication_settings(&directory).unwrap_or_default(),
            written_revision: None,
            written_parameters: BTreeMap::new(),
            space: disk_guard::DiskGuard::new(&directory.root),
            writers: WriterLimit::with_lockout(access_files::written_lockout(&directory)),
            backlog: archive_backlog::Backlog::default(),
            archive_mode: None,
            archiver: WalArchiverMonitor::default(),
            checkpoint: None,
            primary_check: PrimaryReadyForResyncCheck::default(),
            ready_primary: None,
            disk: PostgresDiskHealthMonitor::start(directory.root.clone()),
            log_offset: PostgresServerLogOffset::at_end(&directory.logs),
            action_error: None,
            unanswered_since: None,
            set_aside: (Vec::new(), None),
            has_import: false,
            directory_removal: None,
            wal_end: None,
            segment_copy: None,
            promoted: None,
            has_requeued_wal: false,
            last_log_line: String::new(),
            started: Instant::now(),
            directory,
        })
    }

    fn ms_since_start(&self, instant: Instant) -> u64 {
        let elapsed = instant.saturating_duration_since(self.started);
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
    }

    /// Polls once, and returns whether an action was performed.
    fn step(&mut self, pipes: &mut PostgresAgentStdioChannels) -> bool {
        let input = pipes.input.clone();
        self.repairs.forget_until(input.recorded_repair_us);
        self.guard_files(&input);
        let mut seen = self.observe(&input, pipes.received);
        self.runs_as_primary.store(self.rules.may_have_been_promoted(&seen), Ordering::Relaxed);
        self.track_backlog(&input, &seen);
        self.guard_disk(&input, &mut seen);
        let input = self.with_own_parameters(input);
        let action = self.rules.next_action(&input.spec, &seen);
        self.record_tampering(action.as_ref(), &seen);
        if seen.has_disk_failed && action == Some(PostgresAgentAction::StopImmediately) {
            // Kill PostgreSQL before saving the metadata. That write may hang on the failed disk,
            // and clients must not reach the old primary in the meantime.
            self.server.kill_postgres_processes();
        }
        let saved = self.save_metadata();
        let mut status = self.status(&input, &seen);
        if let Err(error) = &saved {
            status = PostgresInstanceStatus { report: None, error: Some(error.clone()), ..status };
            // Failing to save the metadata marks the instance as failed, unless it is stopped or is
            // a working primary. A primary can keep serving with outdated metadata.
            if status.role != PostgresInstanceRole::Primary
                && status.role != PostgresInstanceRole::Stopped
            {
                status.role = PostgresInstanceRole::Failed;
            }
        }
        if matches!(action, Some(PostgresAgentAction::Rewind | PostgresAgentAction::Rebuild(_))) {
            status = PostgresInstanceStatus {
                role: PostgresInstanceRole::Rebuilding,
                error: None,
                ..status
            };
        }
        pipes.send(status);
        if self.rules.needs_primary_check {
            self.primary_check.start_if_idle(&self.directory, &self.programs, &input);
        }
        if !self.rules.needs_wal_end {
            self.wal_end = None;
        } else if self.wal_end.is_none() {
            let (data, programs) = (&self.directory.data, &self.programs);
            self.wal_end = pipes.run_with_heartbeat(|| wal_files::find_end(data, programs));
        }
        self.wal_fetch.advance(self.rules.missing_wal, &self.directory, &input);
        // Skip the action if the metadata could not be saved. A stop is the exception, because it
        // must also work on a disk that rejects writes.
        let is_stop = |action: &PostgresAgentAction| {
            matches!(action, PostgresAgentAction::StopFast | PostgresAgentAction::StopImmediately)
        };
        let Some(action) = action.filter(|action| saved.is_ok() || is_stop(action)) else {
            self.guard_server(&input, &seen);
            self.refresh_config(&input, &seen);
            self.switch_wal_after_promotion(&seen);
            return false;
        };
        let result = self.perform_action(&action, &input, pipes);
        self.note_action(&action, &input, result)
    }

    /// Adds the parameters that follow from this instance's own state.
    fn with_own_parameters(&self, mut input: DesiredState) -> DesiredState {
        self.keep_backlog(&mut input);
        if self.space.is_short {
            // The agent cannot remove a recycled segment, which the server may be about to use.
            input.parameters.insert("wal_recycle".to_owned(), "off".to_owned());
        }
        input
    }

    /// Logs an action's result, and returns whether it was done.
    fn note_action(
        &mut self,
        action: &PostgresAgentAction,
        input: &DesiredState,
        result: Result<(), String>,
    ) -> bool {
        let outcome = result.as_ref().map_or_else(String::as_str, |()| "done");
        let line = format!("epoch {}: {action:?}: {outcome}", input.spec.failover.epoch);
        if line != self.last_log_line {
            append_agent_log(&self.directory.logs, &line);
            self.last_log_line = line;
        }
        let is_done = result.is_ok();
        self.action_error = result.err();
        let now_ms = self.ms_since_start(Instant::now());
        match action {
            _ if is_done => {}
            PostgresAgentAction::Rewind | PostgresAgentAction::Rebuild(_) => {
                self.rules.record_resync_failure(now_ms);
            }
            _ => self.rules.record_server_failure(now_ms),
        }
        is_done
    }

    /// Rewrites the server's configuration after changes that do not affect its role, such as new
    /// parameters or a new address of the primary.
    fn refresh_config(&mut self, input: &DesiredState, seen: &PostgresAgentObservation) {
        let Some(poll) = seen.last_poll_result() else { return };
        let is_disconnected = poll.in_recovery && !poll.is_streaming;
        let is_outdated = self.written_revision != Some(input.spec.revision)
            || self.written_parameters != input.parameters
            || self.archive_mode != Some(WalSegmentArchiveAction::for_input(input));
        if (is_disconnected || is_outdated) && !input.spec.failover.held && !seen.has_disk_failed {
            // A job takes a loaded revision as proof that its access rules and roles are in force.
            if self.update_access(input).is_err() {
                return;
            }
            if !poll.in_recovery {
                self.set_monitoring_roles(input);
            }
            // Ignore errors. The next action that writes the configuration reports them.
            let _ = self.apply_replication_settings(input, self.settings.clone());
        }
    }

    /// Repairs what a superuser has changed in a running server.
    fn guard_server(&mut self, input: &DesiredState, seen: &PostgresAgentObservation) {
        if seen.is_stopped() || seen.has_disk_failed || input.spec.failover.held {
            return;
        }
        // A smart shutdown admits no new session, and would wait for the agent's for ever.
        if self.server.is_stopping() && self.session.is_some() {
            self.server.running_pid().into_iter().for_each(|pid| send_signal(pid, Signal::SIGINT));
            self.repairs.record("finished a shutdown that was begun by hand");
        }
        // The repair of the superuser's role reaches a standby only by replay.
        if seen.is_locked_out && self.server.unblock_replay() {
            self.repairs.record(actions::REPLAY_UNBLOCKED);
        }
        if seen.last_poll_result().is_some() {
            self.probe.advance(|| {
                local_psql_command(&self.programs, &self.directory.sockets, input.port)
            });
        }
        self.guard_access_rules(input, seen);
        self.guard_catalogs(input, seen);
    }

    /// Records the rules' answers to tampering. Call this before the metadata is saved.
    fn record_tampering(
        &mut self,
        action: Option<&PostgresAgentAction>,
        seen: &PostgresAgentObservation,
    ) {
        if self.rules.metadata.is_diverged && !self.saved_metadata.is_diverged {
            self.repairs.record("gave up its data, which was promoted or replaced by hand");
        }
        let is_overridden = seen.last_poll_result().is_some_and(|poll| poll.is_overridden);
        match action {
            Some(PostgresAgentAction::StopFast) if is_overridden => {
                self.repairs.record("restarted PostgreSQL, whose settings were overridden");
            }
            Some(PostgresAgentAction::StopImmediately) if seen.is_locked_out => {
                self.repairs.record("restarted PostgreSQL, because the superuser was locked out");
            }
            _ => {}
        }
    }

    fn save_metadata(&mut self) -> Result<(), String> {
        if self.rules.metadata != self.saved_metadata {
            self.directory.write_metadata(&self.rules.metadata)?;
            self.saved_metadata = self.rules.metadata.clone();
        }
        Ok(())
    }

    fn observe(&mut self, input: &DesiredState, received: Instant) -> PostgresAgentObservation {
        let checkpoint = self.poll_checkpoint();
        let server = self.poll_server(input);
        let now_ms = self.ms_since_start(Instant::now());
        let checked = self.primary_check.take_result(&self.directory.data, now_ms);
        self.ready_primary = checked.or(self.ready_primary);
        PostgresAgentObservation {
            now_ms,
            spec_received_ms: self.ms_since_start(received),
            has_data_directory: self.directory.has_data(),
            has_seed_directory: self.directory.staged_data_path(&input.spec.failover.seed).exists(),
            server,
            settings: self.settings.clone(),
            checkpoint,
            ready_primary: self.ready_primary,
            has_disk_failed: self.disk.failure().is_some(),
            is_server_hung: self.unanswered_since.is_some_and(|at| at.elapsed() > ANSWER_TIMEOUT),
            is_locked_out: self.login.error.as_deref().is_some_and(superuser_role::is_lockout),
            wal_end: self.wal_end,
            has_live_receiver: self.login.has_live_receiver(),
            is_program_replaced: self.program.is_replaced,
            free_bytes: self.disk.latest_disk_space().map(|[free, _]| free),
            has_raised_limits: !input.spec.failover.writable
                && control_file::started_with_limit_overrides(
                    &self.directory.data,
                    &input.parameters,
                ),
        }
    }

    fn poll_checkpoint(&mut self) -> Option<RequestedPostgresCheckpoint> {
        let (generation, psql) = self.checkpoint.as_mut()?;
        match psql.as_mut().map(Child::try_wait) {
            None | Some(Ok(None)) => {}
            Some(Ok(Some(status))) if status.success() => *psql = None,
            Some(_) => {
                self.checkpoint = None;
                return None;
            }
        }
        Some(RequestedPostgresCheckpoint { generation: *generation, is_done: psql.is_none() })
    }

    fn close_sessions(&mut self) {
        self.session = None;
        self.login = polling::Login::default();
        self.probe = connection_probe::ConnectionProbe::default();
        self.catalogs = catalog_guard::CatalogGuard::default();
        self.program = program_guard::ProgramGuard::default();
        self.unanswered_since = None;
        self.has_requeued_wal = false;
        self.cancel_checkpoint();
    }

    fn cancel_checkpoint(&mut self) {
        if let Some((_, Some(mut psql))) = self.checkpoint.take() {
            let _ = psql.kill();
            let _ = psql.wait();
        }
    }

    fn status(
        &mut self,
        input: &DesiredState,
        seen: &PostgresAgentObservation,
    ) -> PostgresInstanceStatus {
        let status = self.rules.status(&input.spec, seen);
        let error = (status.role == PostgresInstanceRole::Failed).then(|| {
            let hung = seen.is_server_hung.then(|| "PostgreSQL has not answered for 15 s".into());
            let known = self.disk.failure().or(hung).or_else(|| self.login.error.clone());
            let known = known.or_else(|| self.action_error.clone());
            let logged = known.or_else(|| self.log_offset.last_error(&self.directory.logs));
            logged.unwrap_or_else(|| "PostgreSQL ended without an error message".to_owned())
        });
        let copy_error =
            self.action_error.clone().filter(|_| status.role == PostgresInstanceRole::Rebuilding);
        let refusal = self.primary_check.login_error.as_ref();
        let refusal = refusal.filter(|_| self.rules.stalled_ms(seen) >= LOGIN_ERROR_AFTER_MS);
        let refusal = refusal.map(|error| format!("the primary refuses its login: {error}"));
        let refusal = refusal.filter(|_| input.spec.running);
        let error = error.or(copy_error).or(refusal).or(status.error.clone());
        // Expired copies of old data directories are deleted only while the current data works,
        // that is, on a standby or a writable primary.
        let is_in_use = status.role == PostgresInstanceRole::Standby || status.is_open;
        self.scan_and_prune_old_data_dirs(is_in_use && !input.spec.failover.held);
        PostgresInstanceStatus {
            archiver: self.archiver_status(input, status.role),
            lacks_unarchived_wal: self.backlog.removed.is_some(),
            replay_lag_bytes: self.session.as_ref().and_then(|session| session.replay_lag_bytes),
            loaded: self.session.as_ref().and_then(|session| session.loaded.clone()),
            pid: self.server.running_pid(),
            directory: self.directory.root.clone(),
            sockets: self.directory.sockets.clone(),
            error,
            // Round the disk space down to MiB, so that small changes do not cause a status
            // message.
            disk_bytes: self
                .disk
                .latest_disk_space()
                .map(|pair| pair.map(|bytes| bytes >> 20 << 20)),
            daemon_limit_bytes: self.space.thresholds.daemon,
            kept_wal_bytes: self.space.kept_wal_bytes,
            lockout: self.writers.lockout,
            set_aside: self.set_aside.0.clone(),
            has_import: self.has_import,
            password_revision: self.catalogs.password_revision,
            server_version: self.program.running_version.clone(),
            is_program_replaced: self.program.is_replaced,
            certificate_error: self.certificate.error.clone().filter(|_| !seen.is_stopped()),
            login_error: self.login.error.clone(),
            client_refusal: self.probe.lasting_refusal(),
            hand_edits: if seen.is_stopped() {
                Default::default()
            } else {
                self.files.edits.clone()
            },
            findings: self.catalogs.findings.clone(),
            repairs: self.repairs.unrecorded().to_vec(),
            ..status
        }
    }

    fn scan_and_prune_old_data_dirs(&mut self, may_remove: bool) {
        let (_, scanned) = self.set_aside;
        let import = self.directory.root.join(crate::import::FOLDER);
        self.has_import = self.has_import && import.exists();
        if scanned.is_some_and(|at| at.elapsed() <= DIRECTORY_SCAN_INTERVAL) {
            return;
        }
        self.has_import = import.exists();
        let found = self.directory.list_obsolete_directories();
        let expired = found.iter().filter(|(_, has_expired)| *has_expired);
        let expired: Vec<PathBuf> = expired.map(|(path, _)| path.clone()).collect();
        let is_idle = self.directory_removal.as_ref().is_none_or(|thread| thread.is_finished());
        if may_remove && is_idle && !expired.is_empty() {
            // A large directory takes minutes to delete, and the agent must keep reporting.
            self.directory_removal = Some(std::thread::spawn(move || {
                for path in expired {
                    let _ = remove_tree(&path);
                }
            }));
        }
        let paths = found.into_iter().map(|(path, _)| path).collect();
        self.set_aside = (paths, Some(Instant::now()));
    }
}
