//! Runs commands on this node. Each starts at most once, under a shim, and is found again after a
//! crash.
//!
//! Owns `<data>/journal/` and the outputs in `<data>/blobs/`. The node agent calls it with a
//! command that the log holds; it answers with how the command ended, or with what is known if that
//! cannot be told. It never decides *whether* a command should run: that is the agent's, after it
//! has applied the intent entry. Request path: it returns errors, never panics.
//!
//! One start, step by step:
//!
//! 1. the exec policy of the node settings admits it ([`ExecPolicy`]);
//! 2. `intent` is synced into the command's journal;
//! 3. the shim is started in a process group of its own and gets the whole order through its
//!    standard input;
//! 4. the shim takes the attempt over by a synced `running`, and only then starts the program;
//! 5. the program ends, or time or somebody ends it; the shim kills what is left of the tree,
//!    syncs the output, and syncs `ended`;
//! 6. whoever waits reads the journal. A daemon that was started since does the same.
//!
//! A crash after 2 and before 4 left a command that did not run: the next daemon voids the
//! attempt and may start another. After 4 only the journal's `ended` is believed; a shim that
//! went without one leaves a command of which nobody knows, and this module says so.

mod capture;
mod command;
mod command_state;
mod error;
mod exec_program;
mod journal;
pub mod open_files;
mod policy;
mod process;
mod process_tree;
mod shim;
mod start;
mod stdin;
#[cfg(test)]
mod tests;

pub use capture::EXCERPT_BYTES;
pub use command::{
    CommandEnd, CommandResult, CommandSpec, CommandStart, CommandState, FenceResult,
    OUTPUT_BYTES_MAX, ProgramOrigin, STDIN_BYTES_MAX, STOP_GRACE_US,
};
pub use error::HostError;
pub use policy::ExecPolicy;
pub use shim::{SHIM_ARGUMENT, shim_main};
pub use tiebeamd_store::crash_point::crash_point;

use arc_swap::ArcSwap;
use journal::{CommandDir, Journal, JournalLine, list_subdirs, make_folder};
use rustix::process::Signal;
use std::{
    collections::BTreeSet,
    fs::{self, OpenOptions},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicUsize},
    time::Duration,
};
use tiebeamd_store::blobs::BlobStore;
use tiebeamd_store::durable::sync_folder_io;

/// Commands that a node runs at once: each is a shim, a program and two pipes.
pub const COMMANDS_MAX: usize = 256;
/// Time that an archived job's entries stay, microseconds.
pub const JOURNAL_RETENTION_US: i64 = 7 * 24 * 3600 * 1_000_000;
/// Bytes of one [`CommandHost::tail`].
pub const TAIL_BYTES: usize = 64 << 10;
/// How often a shim that has not begun is looked for.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Pause before an attempt is voided again for which the disk had no room.
const VOID_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A command that the journal held when the daemon started.
#[derive(Clone, Debug, PartialEq)]
pub struct RecoveredCommand {
    /// The job.
    pub job: String,
    /// The key.
    pub key: String,
    /// The epoch of the master that had asked; 0 if nobody had.
    pub epoch: u64,
    /// Where it is.
    pub state: RecoveredState,
}

/// Where a command was when the daemon started. What an ended one printed is read on demand
/// ([`CommandHost::wait`]): there may be a week of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveredState {
    /// Nothing of it has run; it may be started.
    NotStarted,
    /// Its shim lives: [`CommandHost::wait`] attaches to it.
    Running,
    /// It ended.
    Ended,
    /// It did not run and never will.
    Refused,
    /// It may have run; only a probe can tell.
    Unknown {
        /// What is known.
        evidence: String,
    },
}

/// New output of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutputChunk {
    /// The bytes from the offset that was asked for.
    pub bytes: Vec<u8>,
    /// The offset to ask for next.
    pub offset: u64,
}

/// The commands of this node. A clone is the same host.
#[derive(Clone)]
pub struct CommandHost {
    inner: Arc<HostInner>,
}

struct HostInner {
    journal: PathBuf,
    blobs: BlobStore,
    shim: PathBuf,
    policy: ArcSwap<ExecPolicy>,
    /// Shims that this daemon started and that have not ended.
    shims: AtomicUsize,
    /// Folders of commands that an earlier daemon had begun to start, and that could not be voided.
    orphans: Mutex<BTreeSet<PathBuf>>,
}

impl CommandHost {
    /// Opens the journal in `data` and finds out about every command in it. What an earlier
    /// daemon had begun to start and no shim has taken over is voided here.
    ///
    /// `shim` is the program to start shims with: the daemon's own binary. Blocks on the disk;
    /// to be called before anything is started.
    ///
    /// # Errors
    /// If the folders cannot be made or read. A single damaged journal is no error: its command
    /// is `Unknown`.
    pub fn open(
        data: &Path,
        shim: PathBuf,
        policy: ExecPolicy,
    ) -> Result<(CommandHost, Vec<RecoveredCommand>), HostError> {
        // The shim works in another folder.
        let data = &std::path::absolute(data).map_err(HostError::file("resolve", data))?;
        let inner = HostInner {
            journal: data.join("journal"),
            blobs: BlobStore::new(data),
            shim,
            policy: ArcSwap::from_pointee(policy),
            shims: AtomicUsize::new(0),
            orphans: Mutex::default(),
        };
        for folder in [inner.journal.as_path(), inner.blobs.folder()] {
            make_folder(folder).map_err(HostError::file("make the folder", folder))?;
        }
        inner.blobs.clear_unfinished().map_err(HostError::Blob)?;
        let found = inner.recover_all()?;
        Ok((CommandHost { inner: Arc::new(inner) }, found))
    }

    /// The whole outputs that records do not hold.
    pub fn blobs(&self) -> &BlobStore {
        &self.inner.blobs
    }

    /// The daemon's own binary.
    pub fn own_program(&self) -> &Path {
        &self.inner.shim
    }

    /// The policy that holds now.
    pub fn policy(&self) -> Arc<ExecPolicy> {
        self.inner.policy.load_full()
    }

    /// Takes another policy, e.g. after the node settings were read again. Running commands go on.
    pub fn set_policy(&self, policy: ExecPolicy) {
        self.inner.policy.store(Arc::new(policy));
    }

    /// Starts a command; returns when its shim has taken it over, durably. Starting the same
    /// (job, key) again does nothing, wherever it is.
    ///
    /// Runs to its end even if the returned future is dropped.
    ///
    /// # Errors
    /// The command did not run after every error but [`HostError::Unknown`].
    pub async fn start(&self, command: CommandStart) -> Result<(), HostError> {
        self.run_blocking(move |inner| start::start_command(inner, &command)).await
    }

    /// Waits until a command ends, whichever daemon started it. A refused one and one of which
    /// nobody knows have ended, with that result.
    ///
    /// # Errors
    /// [`HostError::NotStarted`], or a journal that cannot be read.
    pub async fn wait(&self, job: &str, key: &str) -> Result<CommandEnd, HostError> {
        let dir = self.command_dir(job, key)?;
        loop {
            match self.state(dir.clone()).await? {
                CommandState::Ended(end) => return Ok(*end),
                CommandState::Refused { why } => {
                    return Ok(CommandEnd::without_run(CommandResult::Refused, why));
                }
                CommandState::Unknown { evidence } => {
                    return self
                        .run_blocking(move |_| command_state::indeterminate_end(&dir, evidence))
                        .await;
                }
                CommandState::NotStarted => {
                    return Err(HostError::NotStarted { job: job.into(), key: key.into() });
                }
                CommandState::Starting => tokio::time::sleep(POLL_INTERVAL).await,
                CommandState::Running => self.wait_for_shim_exit(&dir).await?,
            }
        }
    }

    async fn wait_for_shim_exit(&self, dir: &CommandDir) -> Result<(), HostError> {
        let Some((shim, ..)) = dir.read_summary()?.running else {
            return Ok(());
        };
        let pid = shim.pid;
        let watch = |source| HostError::Process { operation: "watch", pid, source };
        shim.exited().await.map_err(watch)
    }

    /// Where a command is. Finds out about a shim that vanished. Of one that an earlier daemon had
    /// begun to start, it tells when the disk has room to void that: no shim will come.
    pub async fn status(&self, job: &str, key: &str) -> Result<CommandState, HostError> {
        let dir = self.command_dir(job, key)?;
        loop {
            let state = self.state(dir.clone()).await?;
            if state != CommandState::Starting || !self.inner.orphans().contains(&dir.folder) {
                return Ok(state);
            }
            tokio::time::sleep(VOID_RETRY_DELAY).await;
        }
    }

    async fn state(&self, dir: CommandDir) -> Result<CommandState, HostError> {
        self.run_blocking(move |inner| {
            inner.retry_void(&dir);
            command_state::resolve_state(inner, &dir)
        })
        .await
    }

    /// Asks a command to end: SIGTERM to its tree, SIGKILL after the grace. Its end is
    /// `cancelled`, or `failed` if there is no room to note who asked. One that has ended stays as
    /// it is; one that has not started is left for [`CommandHost::fence_command`]. Returns at once;
    /// [`CommandHost::wait`] tells when it is over.
    pub async fn stop(&self, job: &str, key: &str) -> Result<(), HostError> {
        let dir = self.command_dir(job, key)?;
        self.run_blocking(move |_| stop_command(&dir)).await
    }

    /// Gives a command up: one that has not run can, from now on, never run here. The answer is
    /// durable. `why` is what a later [`CommandHost::start`] is told.
    pub async fn fence(
        &self,
        job: &str,
        key: &str,
        epoch: u64,
        why: &str,
    ) -> Result<FenceResult, HostError> {
        let dir = self.command_dir(job, key)?;
        let why = why.to_owned();
        self.run_blocking(move |inner| fence_command(inner, &dir, epoch, why)).await
    }

    /// New output from an offset on, at most [`TAIL_BYTES`]; nothing if there is none yet.
    pub async fn tail(&self, job: &str, key: &str, offset: u64) -> Result<OutputChunk, HostError> {
        let dir = self.command_dir(job, key)?;
        self.run_blocking(move |inner| {
            let path = inner.output_path(&dir, &dir.read_summary()?);
            let bytes = capture::read_range(&path, offset, TAIL_BYTES)
                .map_err(HostError::file("read", &path))?;
            Ok(OutputChunk { offset: offset + bytes.len() as u64, bytes })
        })
        .await
    }

    /// The newest output, at most `bytes_max` bytes, and the offset at which it ends: all that is
    /// kept of it so far. Nothing if there is none yet.
    pub async fn latest_output(
        &self,
        job: &str,
        key: &str,
        bytes_max: usize,
    ) -> Result<OutputChunk, HostError> {
        let dir = self.command_dir(job, key)?;
        self.run_blocking(move |inner| {
            let path = inner.output_path(&dir, &dir.read_summary()?);
            let stored = fs::metadata(&path).map_or(0, |file| file.len());
            let from = stored.saturating_sub(bytes_max as u64);
            let bytes = capture::read_range(&path, from, bytes_max)
                .map_err(HostError::file("read", &path))?;
            Ok(OutputChunk { offset: from + bytes.len() as u64, bytes })
        })
        .await
    }

    /// Drops the entries of jobs that were archived [`JOURNAL_RETENTION_US`] ago. `archived_us` gives
    /// the time at which this node applied a job's archive; `None` keeps the job. Returns how
    /// many jobs were dropped; one that cannot be dropped keeps no other. Blocks on the disk.
    pub fn prune_journals(
        &self,
        now_us: i64,
        archived_us: impl Fn(&str) -> Option<i64>,
    ) -> Result<usize, HostError> {
        let journal = &self.inner.journal;
        let jobs = list_subdirs(journal).map_err(HostError::file("list", journal))?;
        let mut dropped = 0;
        for job in jobs.iter().filter(|job| journal::is_job_id(job)) {
            let old =
                archived_us(job).is_some_and(|at| now_us.saturating_sub(at) > JOURNAL_RETENTION_US);
            match old.then(|| self.inner.drop_job(job)) {
                Some(Ok(true)) => dropped += 1,
                Some(Err(error)) => {
                    tracing::warn!(job, error = %error.chain(), "an old command journal stays");
                }
                Some(Ok(false)) | None => {}
            }
        }
        if dropped > 0 {
            sync_folder_io(journal).map_err(HostError::file("sync", journal))?;
        }
        Ok(dropped)
    }

    /// When something was last written to the journals of this job, in microseconds since 1970;
    /// `None` if it has none. Blocks on the disk.
    pub fn last_write_us(&self, job: &str) -> Option<i64> {
        let folder = self.inner.journal.join(job);
        let keys = list_subdirs(&folder).ok()?;
        let journals =
            keys.iter().filter_map(|key| Some(self.command_dir(job, key).ok()?.journal_path()));
        let written = journals.chain([folder]).filter_map(|path| fs::metadata(path).ok());
        written.map(|file| file.mtime().saturating_mul(1_000_000)).max()
    }

    fn command_dir(&self, job: &str, key: &str) -> Result<CommandDir, HostError> {
        CommandDir::new(&self.inner.journal, job, key)
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<HostInner>) -> Result<T, HostError> + Send + 'static,
    ) -> Result<T, HostError> {
        let inner = Arc::clone(&self.inner);
        tokio::task::spawn_blocking(move || work(&inner)).await.map_err(|_| HostError::Stopping)?
    }
}

impl HostInner {
    fn recover_all(&self) -> Result<Vec<RecoveredCommand>, HostError> {
        let mut found = Vec::new();
        for job in list_subdirs(&self.journal).map_err(HostError::file("list", &self.journal))? {
            let folder = self.journal.join(&job);
            for key in list_subdirs(&folder).map_err(HostError::file("list", &folder))? {
                let Ok(dir) = CommandDir::new(&self.journal, &job, &key) else {
                    tracing::warn!(folder = %folder.display(), key, "no command's folder");
                    continue;
                };
                // A full disk or one bad file keeps nobody from starting: who asks for the command
                // looks again.
                let (epoch, state) = self.recover_command(&dir).unwrap_or_else(|error| {
                    let evidence = error.chain();
                    tracing::warn!(job, key, evidence, "what became of a command is not known");
                    (0, RecoveredState::Unknown { evidence })
                });
                found.push(RecoveredCommand { job: job.clone(), key, epoch, state });
            }
        }
        Ok(found)
    }

    fn recover_command(&self, dir: &CommandDir) -> Result<(u64, RecoveredState), HostError> {
        command_state::void_orphan(dir).inspect_err(|_| {
            self.orphans().insert(dir.folder.clone());
        })?;
        let summary = dir.read_summary()?;
        let epoch = summary.intent.as_ref().map_or(0, |intent| intent.1);
        Ok((epoch, self.recovered_state(dir, &summary)?))
    }

    fn orphans(&self) -> MutexGuard<'_, BTreeSet<PathBuf>> {
        self.orphans.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Voids what could not be voided when this daemon started.
    fn retry_void(&self, dir: &CommandDir) {
        // Locked to the end: the next attempt is this daemon's own.
        let mut orphans = self.orphans();
        if orphans.contains(&dir.folder) && command_state::void_orphan(dir).is_ok() {
            orphans.remove(&dir.folder);
        }
    }

    fn recovered_state(
        &self,
        dir: &CommandDir,
        summary: &journal::JournalSummary,
    ) -> Result<RecoveredState, HostError> {
        if summary.ended.is_some() {
            command_state::remove_stale_cgroup(summary);
            return Ok(RecoveredState::Ended);
        }
        Ok(match command_state::resolve_state(self, dir)? {
            CommandState::NotStarted | CommandState::Starting => RecoveredState::NotStarted,
            CommandState::Running => RecoveredState::Running,
            CommandState::Ended(_) => RecoveredState::Ended,
            CommandState::Refused { .. } => RecoveredState::Refused,
            CommandState::Unknown { evidence } => RecoveredState::Unknown { evidence },
        })
    }

    /// Removes the entries of a job; false if a shim of it lives.
    fn drop_job(&self, job: &str) -> Result<bool, HostError> {
        let runs = self.has_running_shim(job)?;
        if !runs {
            let folder = self.journal.join(job);
            fs::remove_dir_all(&folder).map_err(HostError::file("remove", &folder))?;
        }
        Ok(!runs)
    }

    /// Whether a shim of this job lives.
    fn has_running_shim(&self, job: &str) -> Result<bool, HostError> {
        let folder = self.journal.join(job);
        for key in list_subdirs(&folder).map_err(HostError::file("list", &folder))? {
            let Ok(dir) = CommandDir::new(&self.journal, job, &key) else {
                continue;
            };
            if dir.read_summary()?.running.is_some_and(|(shim, ..)| shim.is_running()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Where a command's output is: in its folder, or among the blobs.
    fn output_path(&self, dir: &CommandDir, summary: &journal::JournalSummary) -> PathBuf {
        let own = dir.output_path();
        let digest = summary.ended.as_ref().and_then(|end| end.output_sha256.as_ref());
        match digest {
            Some(digest) if !own.exists() => self.blobs.folder().join(digest),
            _ => own,
        }
    }
}

fn stop_command(dir: &CommandDir) -> Result<(), HostError> {
    let summary = dir.read_summary()?;
    if !summary.may_stop() {
        return Ok(());
    }
    // First the file, then the look at the journal: a shim that begins does it the other way
    // round, so one of the two sees the other.
    let path = dir.stop_marker_path();
    let marker = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path);
    // Without the file, on a full disk say, the command is stopped all the same: it ends as one
    // that somebody else stopped.
    if let Some((shim, ..)) = dir.read_summary()?.running {
        let signal = |source| HostError::Process { operation: "signal", pid: shim.pid, source };
        shim.signal(Signal::TERM).map(drop).map_err(signal)?;
    }
    marker.map(drop).map_err(HostError::file("write", &path))
}

fn fence_command(
    inner: &HostInner,
    dir: &CommandDir,
    epoch: u64,
    why: String,
) -> Result<FenceResult, HostError> {
    dir.create()?;
    {
        let mut journal = Journal::lock(dir)?;
        if journal.summary.may_refuse() {
            journal.append(JournalLine::Refused { epoch, why, at_us: shim::wall_us() })?;
        }
    }
    Ok(match command_state::resolve_state(inner, dir)? {
        CommandState::Ended(end) => FenceResult::Ended(end),
        CommandState::Unknown { evidence } => FenceResult::Unknown { evidence },
        CommandState::Running => FenceResult::Started,
        CommandState::Refused { .. } => FenceResult::Refused,
        // Not reached: the line above excludes both. What is not proven is not claimed.
        CommandState::NotStarted | CommandState::Starting => {
            FenceResult::Unknown { evidence: "the refusal is not in the journal".to_owned() }
        }
    })
}
