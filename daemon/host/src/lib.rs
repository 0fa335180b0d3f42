//! Runs OS commands on this node. Each command starts at most once, runs under a supervisor process
//! (the shim), and is recovered after a daemon crash.
//!
//! This crate owns `<data>/journal/` and the outputs in `<data>/blobs/`. The node agent passes it a
//! command from the raft log. The crate returns the command's result, or the available evidence if
//! the result is unknown. The crate never decides *whether* a command should run. The agent decides
//! that after applying the log entry that announces the command. This code is on the request path,
//! so it returns errors and never panics.
//!
//! To start a command, the daemon (1) checks it against the exec policy in the node settings
//! ([`ExecPolicy`]), (2) syncs an `intent` line to the command's journal, and (3) starts the
//! shim in its own process group and sends the whole request to the shim's standard input.
//!
//! The shim (4) claims the start attempt by syncing a `running` line, and only then starts the
//! program. After the program exits, times out or is stopped, the shim (5) kills the remaining
//! process tree, syncs the output, and syncs an `ended` line. The waiting daemon (6) reads the
//! result from the journal, as does a daemon that was restarted in the meantime.
//!
//! After a crash between steps 2 and 4 the command has not run. The next daemon voids the attempt
//! and may start another. After step 4 only an `ended` line in the journal counts as a result. If
//! the shim exits without writing one, the command's result is reported as unknown.

mod command;
mod error;
pub mod open_file_limit;
pub mod plugin;
mod procfs;
#[cfg(test)]
mod tests;

pub use command::exec_policy::ExecPolicy;
pub use command::launcher::launch_probe;
pub use command::output_capture::EXCERPT_BYTES;
pub use command::shim_supervisor::{SHIM_ARGUMENT, shim_main};
pub use command::spec::{
    CommandFenceResult, CommandOutcomeKind, NodeCommandProcessState, NodeCommandResult,
    OUTPUT_BYTES_MAX, ProgramOrigin, STDIN_BYTES_MAX, STOP_GRACE_US, SpawnSpec, StartRequest,
};
pub use error::CommandRunnerError;
pub use tiebeamd_store::crash_point::crash_point;

use arc_swap::ArcSwap;
use command::journal::{JournalDir, JournalLine, LockedJournal, create_private_dir, list_subdirs};
use parking_lot::Mutex;
use rustix::process::Signal;
use std::{
    collections::BTreeSet,
    fs::{self, OpenOptions},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicUsize},
    time::Duration,
};
use tiebeamd_store::blobs::CommandOutputBlobStore;
use tiebeamd_store::durable_file::sync_folder_io;
use zeroize::Zeroizing;

/// Maximum number of concurrent commands on a node. Each costs a shim, a program and two pipes.
pub const COMMANDS_MAX: usize = tiebeam_executor::command_slots::NODE_LIMIT;
/// The time for which a job's command journals are kept after the ended job was moved from the
/// replicated state to the history, in microseconds.
pub const JOURNAL_RETENTION_US: i64 = 7 * 24 * 3600 * 1_000_000;
/// Maximum number of bytes that one [`LocalCommandRunner::read_output_from`] returns.
pub const TAIL_BYTES: usize = 64 << 10;
/// Interval for polling a command while its supervising shim process has not started the program
/// yet.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The delay before another try to record in a command's journal that an attempt to start the
/// command was abandoned. That write fails while the disk is full.
const VOID_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A command that the journal held when the daemon started.
#[derive(Clone, Debug, PartialEq)]
pub struct RecoveredCommand {
    /// The job's id.
    pub job: String,
    /// The command's key within the job.
    pub key: String,
    /// The raft term in which the master authorized the command's start, or 0 if the journal
    /// records no attempt to start the command.
    pub epoch: u64,
    /// The command's state at startup.
    pub state: RecoveredCommandState,
}

/// A command's state when the daemon started. The output of an ended command is read on demand
/// ([`LocalCommandRunner::wait`]), because the journal may hold a week of commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveredCommandState {
    /// The command has not run and may be started.
    NotStarted,
    /// The shim is still running. [`LocalCommandRunner::wait`] attaches to it.
    Running,
    /// The command has ended.
    Ended,
    /// The command did not run and never will.
    Refused,
    /// The command may have run. Only checking its effects can determine whether it did.
    Unknown {
        /// The known facts about the command.
        evidence: String,
    },
}

/// New output of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandOutputChunk {
    /// The output bytes, starting at the requested offset.
    pub bytes: Vec<u8>,
    /// The offset to ask for next.
    pub offset: u64,
}

/// Runs and tracks this node's commands. Clones share the same state.
#[derive(Clone)]
pub struct LocalCommandRunner {
    inner: Arc<LocalCommandRunnerInner>,
}

struct LocalCommandRunnerInner {
    journal: PathBuf,
    blobs: CommandOutputBlobStore,
    shim: PathBuf,
    policy: ArcSwap<ExecPolicy>,
    /// Shims that this daemon started and that have not ended.
    shims: AtomicUsize,
    /// The directories of commands that an earlier daemon process began to start, and whose start
    /// attempts could not be withdrawn in the journal yet.
    orphans: Mutex<BTreeSet<PathBuf>>,
}

impl LocalCommandRunner {
    /// Opens the journal in `data` and recovers the state of every command in it. Start attempts of
    /// an earlier daemon that no shim has taken over are voided.
    ///
    /// `shim` is the program that runs as the shim, which is the daemon's own binary. Blocks on
    /// disk I/O. Call this before starting any command.
    ///
    /// # Errors
    /// If the folders cannot be made or read. A single damaged journal is no error: its command
    /// is `Unknown`.
    pub fn open(
        data: &Path,
        shim: PathBuf,
        policy: ExecPolicy,
    ) -> Result<(LocalCommandRunner, Vec<RecoveredCommand>), CommandRunnerError> {
        // Make the data directory's path absolute. Paths below it are passed to each command's
        // supervisor process, which has a different working directory.
        let data = &std::path::absolute(data)
            .map_err(CommandRunnerError::wrap_file_error("resolve", data))?;
        let inner = LocalCommandRunnerInner {
            journal: data.join("journal"),
            blobs: CommandOutputBlobStore::new(data),
            shim,
            policy: ArcSwap::from_pointee(policy),
            shims: AtomicUsize::new(0),
            orphans: Mutex::default(),
        };
        for folder in [inner.journal.as_path(), inner.blobs.folder()] {
            create_private_dir(folder)
                .map_err(CommandRunnerError::wrap_file_error("create the directory", folder))?;
        }
        inner.blobs.remove_temp_files().map_err(CommandRunnerError::Blob)?;
        let found = inner.recover_all_commands()?;
        Ok((LocalCommandRunner { inner: Arc::new(inner) }, found))
    }

    /// The store for command outputs that a job's history record cannot hold in full.
    pub fn blobs(&self) -> &CommandOutputBlobStore {
        &self.inner.blobs
    }

    /// The daemon's own binary.
    pub fn daemon_binary_path(&self) -> &Path {
        &self.inner.shim
    }

    /// The current exec policy.
    pub fn policy(&self) -> Arc<ExecPolicy> {
        self.inner.policy.load_full()
    }

    /// Replaces the exec policy, for example after the node settings were reloaded. Running
    /// commands are unaffected.
    pub fn set_policy(&self, policy: ExecPolicy) {
        self.inner.policy.store(Arc::new(policy));
    }

    /// Starts a command, and returns once its shim has durably taken it over. Starting the same job
    /// and key again does not run the command again, whatever its state.
    ///
    /// The start completes even if the returned future is dropped.
    ///
    /// # Errors
    /// Every error except [`CommandRunnerError::Unknown`] guarantees that the command did not run.
    pub async fn start(&self, command: StartRequest) -> Result<(), CommandRunnerError> {
        self.run_blocking(move |inner| command::start::start_command(inner, &command)).await
    }

    /// Waits until a command ends, even if an earlier daemon started it. A refused command, or one
    /// whose result is unknown, counts as ended with that result.
    ///
    /// # Errors
    /// [`CommandRunnerError::NotStarted`], or a journal that cannot be read.
    pub async fn wait(
        &self,
        job: &str,
        key: &str,
    ) -> Result<NodeCommandResult, CommandRunnerError> {
        let dir = self.command_dir(job, key)?;
        loop {
            match self.read_command_state(dir.clone()).await? {
                NodeCommandProcessState::Ended(end) => return Ok(*end),
                NodeCommandProcessState::Refused { why } => {
                    return Ok(NodeCommandResult::without_run_details(
                        CommandOutcomeKind::Refused,
                        why,
                    ));
                }
                NodeCommandProcessState::Unknown { evidence } => {
                    return self
                        .run_blocking(move |_| {
                            command::state_resolver::build_indeterminate_result(&dir, evidence)
                        })
                        .await;
                }
                NodeCommandProcessState::NotStarted => {
                    return Err(CommandRunnerError::NotStarted {
                        job: job.into(),
                        key: key.into(),
                    });
                }
                NodeCommandProcessState::Starting => tokio::time::sleep(POLL_INTERVAL).await,
                NodeCommandProcessState::Running => self.wait_for_shim_exit(&dir).await?,
            }
        }
    }

    async fn wait_for_shim_exit(&self, dir: &JournalDir) -> Result<(), CommandRunnerError> {
        let Some((shim, ..)) = dir.read_summary()?.running else {
            return Ok(());
        };
        let pid = shim.pid;
        let watch = |source| CommandRunnerError::Process { operation: "watch", pid, source };
        shim.wait_for_exit().await.map_err(watch)
    }

    /// Returns a command's state, and detects whether its shim (supervisor process) has vanished.
    ///
    /// If an earlier daemon process exited while starting the command, the journal must first
    /// record that start attempt as abandoned. Otherwise the command could appear to be starting
    /// forever. That write fails on a full disk, so this method retries until it succeeds.
    pub async fn status(
        &self,
        job: &str,
        key: &str,
    ) -> Result<NodeCommandProcessState, CommandRunnerError> {
        let dir = self.command_dir(job, key)?;
        loop {
            let state = self.read_command_state(dir.clone()).await?;
            if state != NodeCommandProcessState::Starting
                || !self.inner.orphans.lock().contains(&dir.folder)
            {
                return Ok(state);
            }
            tokio::time::sleep(VOID_RETRY_DELAY).await;
        }
    }

    async fn read_command_state(
        &self,
        dir: JournalDir,
    ) -> Result<NodeCommandProcessState, CommandRunnerError> {
        self.run_blocking(move |inner| {
            inner.retry_voiding_orphaned_attempt(&dir);
            command::state_resolver::resolve_command_state(inner, &dir)
        })
        .await
    }

    /// Sends SIGTERM to a command's process tree, and SIGKILL after the grace period. The result is
    /// `cancelled`, or `failed` if the stop marker cannot be written. A command that has ended is
    /// unaffected, and one that has not started needs [`LocalCommandRunner::fence`]. Returns
    /// immediately. Use [`LocalCommandRunner::wait`] to wait for the end.
    pub async fn stop(&self, job: &str, key: &str) -> Result<(), CommandRunnerError> {
        let dir = self.command_dir(job, key)?;
        self.run_blocking(move |_| stop_command(&dir)).await
    }

    /// Durably ensures that a command which has not started can never run on this node. A later
    /// [`LocalCommandRunner::start`] fails with `why` as its reason.
    pub async fn fence(
        &self,
        job: &str,
        key: &str,
        epoch: u64,
        why: &str,
    ) -> Result<CommandFenceResult, CommandRunnerError> {
        let dir = self.command_dir(job, key)?;
        let why = why.to_owned();
        self.run_blocking(move |inner| fence_command(inner, &dir, epoch, why)).await
    }

    /// The path of a command's result file. A command that runs a `tiebeamd` subcommand writes its
    /// JSON result there.
    pub fn program_result_path(&self, job: &str, key: &str) -> Result<PathBuf, CommandRunnerError> {
        Ok(self.command_dir(job, key)?.result_path())
    }

    /// The result that an ended command's program wrote, as JSON. It may hold secrets.
    pub fn read_program_result(
        &self,
        job: &str,
        key: &str,
    ) -> Result<Option<Zeroizing<Vec<u8>>>, CommandRunnerError> {
        let path = self.command_dir(job, key)?.result_path();
        match fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            read => read
                .map(|bytes| Some(Zeroizing::new(bytes)))
                .map_err(CommandRunnerError::wrap_file_error("read", &path)),
        }
    }

    /// Removes the JSON result file that a command's program wrote. Call this once the result is
    /// stored in the raft log.
    pub fn remove_program_result(&self, job: &str, key: &str) {
        if let Ok(dir) = self.command_dir(job, key) {
            // Ignore errors. A file that remains is removed later, together with the command's
            // journal.
            let _ = fs::remove_file(dir.result_path());
        }
    }

    /// Reads at most [`TAIL_BYTES`] of a command's output, starting at `offset`. The chunk is empty
    /// if there is no new output.
    pub async fn read_output_from(
        &self,
        job: &str,
        key: &str,
        offset: u64,
    ) -> Result<CommandOutputChunk, CommandRunnerError> {
        let dir = self.command_dir(job, key)?;
        self.run_blocking(move |inner| {
            let path = inner.output_path(&dir, &dir.read_summary()?);
            let bytes = command::output_capture::read_file_range(&path, offset, TAIL_BYTES)
                .map_err(CommandRunnerError::wrap_file_error("read", &path))?;
            Ok(CommandOutputChunk { offset: offset + bytes.len() as u64, bytes })
        })
        .await
    }

    /// Returns the last `bytes_max` bytes of the output stored so far, and the offset of their end.
    /// The chunk is empty if there is no output yet.
    pub async fn latest_output(
        &self,
        job: &str,
        key: &str,
        bytes_max: usize,
    ) -> Result<CommandOutputChunk, CommandRunnerError> {
        let dir = self.command_dir(job, key)?;
        self.run_blocking(move |inner| {
            let path = inner.output_path(&dir, &dir.read_summary()?);
            let stored = fs::metadata(&path).map_or(0, |file| file.len());
            let from = stored.saturating_sub(bytes_max as u64);
            let bytes = command::output_capture::read_file_range(&path, from, bytes_max)
                .map_err(CommandRunnerError::wrap_file_error("read", &path))?;
            Ok(CommandOutputChunk { offset: from + bytes.len() as u64, bytes })
        })
        .await
    }

    /// Removes the journals of jobs that were archived more than [`JOURNAL_RETENTION_US`] ago, and
    /// returns the number of those jobs. `archived_us` returns the time at which this node applied
    /// the log entry that archived a job, or `None` to retain that job's journals. A failure for
    /// one job does not stop the removal of the others. Blocks on disk I/O.
    pub fn prune_journals(
        &self,
        now_us: i64,
        archived_us: impl Fn(&str) -> Option<i64>,
    ) -> Result<usize, CommandRunnerError> {
        let journal = &self.inner.journal;
        let jobs =
            list_subdirs(journal).map_err(CommandRunnerError::wrap_file_error("list", journal))?;
        let mut dropped = 0;
        for job in jobs.iter().filter(|job| command::journal::is_job_id(job)) {
            let old =
                archived_us(job).is_some_and(|at| now_us.saturating_sub(at) > JOURNAL_RETENTION_US);
            match old.then(|| self.inner.remove_job_journals(job)) {
                Some(Ok(true)) => dropped += 1,
                Some(Err(error)) => {
                    let error = error.format_with_sources();
                    tracing::warn!(job, %error, "an old command journal stays");
                }
                Some(Ok(false)) | None => {}
            }
        }
        if dropped > 0 {
            sync_folder_io(journal)
                .map_err(CommandRunnerError::wrap_file_error("sync", journal))?;
        }
        Ok(dropped)
    }

    /// The time of the last write to this job's command journals, in microseconds since 1970.
    /// Returns `None` if the job has no journal. Blocks on disk I/O.
    pub fn last_journal_write_us(&self, job: &str) -> Option<i64> {
        let folder = self.inner.journal.join(job);
        let keys = list_subdirs(&folder).ok()?;
        let journals =
            keys.iter().filter_map(|key| Some(self.command_dir(job, key).ok()?.journal_path()));
        let written = journals.chain([folder]).filter_map(|path| fs::metadata(path).ok());
        written.map(|file| file.mtime().saturating_mul(1_000_000)).max()
    }

    fn command_dir(&self, job: &str, key: &str) -> Result<JournalDir, CommandRunnerError> {
        JournalDir::new(&self.inner.journal, job, key)
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<LocalCommandRunnerInner>) -> Result<T, CommandRunnerError>
        + Send
        + 'static,
    ) -> Result<T, CommandRunnerError> {
        let inner = Arc::clone(&self.inner);
        tokio::task::spawn_blocking(move || work(&inner))
            .await
            .map_err(|_| CommandRunnerError::Stopping)?
    }
}

impl LocalCommandRunnerInner {
    fn recover_all_commands(&self) -> Result<Vec<RecoveredCommand>, CommandRunnerError> {
        let mut found = Vec::new();
        for job in list_subdirs(&self.journal)
            .map_err(CommandRunnerError::wrap_file_error("list", &self.journal))?
        {
            let folder = self.journal.join(&job);
            for key in list_subdirs(&folder)
                .map_err(CommandRunnerError::wrap_file_error("list", &folder))?
            {
                let Ok(dir) = JournalDir::new(&self.journal, &job, &key) else {
                    tracing::warn!(folder = %folder.display(), key, "not a command's directory");
                    continue;
                };
                // A full disk or one bad file must not prevent startup. The command's state is read
                // again when it is queried.
                let (epoch, state) = self.recover_command(&dir).unwrap_or_else(|error| {
                    let evidence = error.format_with_sources();
                    tracing::warn!(job, key, evidence, "what became of a command is not known");
                    (0, RecoveredCommandState::Unknown { evidence })
                });
                found.push(RecoveredCommand { job: job.clone(), key, epoch, state });
            }
        }
        Ok(found)
    }

    fn recover_command(
        &self,
        dir: &JournalDir,
    ) -> Result<(u64, RecoveredCommandState), CommandRunnerError> {
        command::state_resolver::void_orphaned_attempt(dir).inspect_err(|_| {
            self.orphans.lock().insert(dir.folder.clone());
        })?;
        let summary = dir.read_summary()?;
        let epoch = summary.intent.as_ref().map_or(0, |intent| intent.1);
        Ok((epoch, self.command_state_after_restart(dir, &summary)?))
    }

    /// Retries a journal write that failed at startup, for example on a full disk. The write
    /// records that a previous daemon process began to start the command, but that no shim
    /// (supervisor process) took it over. Does nothing for any other command.
    fn retry_voiding_orphaned_attempt(&self, dir: &JournalDir) {
        // Hold the lock during the journal write, so that a start attempt that this daemon has just
        // made is never withdrawn by mistake.
        let mut orphans = self.orphans.lock();
        if orphans.contains(&dir.folder)
            && command::state_resolver::void_orphaned_attempt(dir).is_ok()
        {
            orphans.remove(&dir.folder);
        }
    }

    fn command_state_after_restart(
        &self,
        dir: &JournalDir,
        summary: &command::journal::JournalSummary,
    ) -> Result<RecoveredCommandState, CommandRunnerError> {
        if summary.ended.is_some() {
            command::state_resolver::remove_stale_cgroup(summary);
            return Ok(RecoveredCommandState::Ended);
        }
        Ok(match command::state_resolver::resolve_command_state(self, dir)? {
            NodeCommandProcessState::NotStarted | NodeCommandProcessState::Starting => {
                RecoveredCommandState::NotStarted
            }
            NodeCommandProcessState::Running => RecoveredCommandState::Running,
            NodeCommandProcessState::Ended(_) => RecoveredCommandState::Ended,
            NodeCommandProcessState::Refused { .. } => RecoveredCommandState::Refused,
            NodeCommandProcessState::Unknown { evidence } => {
                RecoveredCommandState::Unknown { evidence }
            }
        })
    }

    /// Removes a job's journals. Returns false, and removes nothing, if one of its shims is still
    /// running.
    fn remove_job_journals(&self, job: &str) -> Result<bool, CommandRunnerError> {
        let runs = self.has_running_shim(job)?;
        if !runs {
            let folder = self.journal.join(job);
            fs::remove_dir_all(&folder)
                .map_err(CommandRunnerError::wrap_file_error("remove", &folder))?;
        }
        Ok(!runs)
    }

    /// Whether any shim of this job is still running.
    fn has_running_shim(&self, job: &str) -> Result<bool, CommandRunnerError> {
        let folder = self.journal.join(job);
        for key in
            list_subdirs(&folder).map_err(CommandRunnerError::wrap_file_error("list", &folder))?
        {
            let Ok(dir) = JournalDir::new(&self.journal, job, &key) else {
                continue;
            };
            if dir.read_summary()?.running.is_some_and(|(shim, ..)| shim.is_running()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The path of a command's output, in its directory or in the blob store.
    fn output_path(&self, dir: &JournalDir, summary: &command::journal::JournalSummary) -> PathBuf {
        let own = dir.output_path();
        let digest = summary.ended.as_ref().and_then(|end| end.output_sha256.as_ref());
        match digest {
            Some(digest) if !own.exists() => self.blobs.folder().join(digest),
            _ => own,
        }
    }
}

fn stop_command(dir: &JournalDir) -> Result<(), CommandRunnerError> {
    let summary = dir.read_summary()?;
    if !summary.has_active_attempt() {
        return Ok(());
    }
    // Create the file that marks a stop request before reading the journal. A starting shim (the
    // command's supervisor process) does the reverse: it records itself in the journal and then
    // looks for that file. So either the shim finds the file, or this function finds the shim and
    // signals it.
    let path = dir.stop_marker_path();
    let marker = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path);
    // Signal the shim (the command's supervisor process) even if the stop marker file could not be
    // written, for example on a full disk. Without that file, the shim assumes that another process
    // sent the signal, and reports the command as failed instead of cancelled.
    if let Some((shim, ..)) = dir.read_summary()?.running {
        let signal =
            |source| CommandRunnerError::Process { operation: "signal", pid: shim.pid, source };
        shim.signal(Signal::TERM).map(drop).map_err(signal)?;
    }
    marker.map(drop).map_err(CommandRunnerError::wrap_file_error("write", &path))
}

fn fence_command(
    inner: &LocalCommandRunnerInner,
    dir: &JournalDir,
    epoch: u64,
    why: String,
) -> Result<CommandFenceResult, CommandRunnerError> {
    dir.create()?;
    {
        let mut journal = LockedJournal::lock(dir)?;
        if journal.summary.can_fence_command() {
            journal.append(JournalLine::Refused {
                epoch,
                why,
                at_us: command::shim_supervisor::wall_clock_us(),
            })?;
        }
    }
    Ok(match command::state_resolver::resolve_command_state(inner, dir)? {
        NodeCommandProcessState::Ended(end) => CommandFenceResult::Ended(end),
        NodeCommandProcessState::Unknown { evidence } => CommandFenceResult::Unknown { evidence },
        NodeCommandProcessState::Running => CommandFenceResult::Started,
        NodeCommandProcessState::Refused { .. } => CommandFenceResult::Refused,
        // `NotStarted` and `Starting` should be impossible, because the code above wrote the
        // refusal to the journal. If one occurs anyway, report an unknown result, because nothing
        // proves that the command will never run.
        NodeCommandProcessState::NotStarted | NodeCommandProcessState::Starting => {
            CommandFenceResult::Unknown { evidence: "the refusal is not in the journal".to_owned() }
        }
    })
}
