//! Starts an OS command. This module records the attempt in the command's journal, spawns the shim
//! (the command's supervisor process), sends it the request and waits for its confirmation.
//!
//! This is the daemon's side of a start. It blocks on the disk and on a pipe, so it runs on a
//! blocking thread. The shim must be started with `posix_spawn`. Avoid options that make the
//! standard library fork, because copying a large daemon's page tables stalls all its threads.
//! Called only by [`crate::LocalCommandRunner::start`].

use super::journal::{JournalDir, JournalLine, LockedJournal};
use super::shim_supervisor::{RUNNING, SHIM_ARGUMENT, wall_clock_us};
use super::spec::{ShimRequest, StartRequest, write_shim_frame};
use super::state_resolver;
use crate::procfs::ProcessIdentity;
use crate::{COMMANDS_MAX, CommandRunnerError, LocalCommandRunnerInner, NodeCommandProcessState};
use std::{
    fs::OpenOptions,
    io::{BufRead, BufReader, Read},
    os::unix::{fs::OpenOptionsExt, process::CommandExt},
    process::{Child, Command, Stdio},
    sync::{Arc, atomic::Ordering},
};
use tiebeam_executor::command_journal::{CommandStartDecision, FailedCommandStartOutcome};
use tiebeam_executor::fault_injection::NoFaults;
use tiebeamd_store::crash_point::crash_point;

/// The size limit of the confirmation or error line that the shim prints at startup.
const MESSAGE_BYTES_MAX: u64 = 4096;

/// Starts a command, unless it was already started.
pub(crate) fn start_command(
    inner: &Arc<LocalCommandRunnerInner>,
    command: &StartRequest,
) -> Result<(), CommandRunnerError> {
    let dir = JournalDir::new(&inner.journal, &command.job, &command.key)?;
    command.spec.validate()?;
    let launch = inner.policy.load().authorize_command(&command.spec, command.origin)?;
    if inner.shims.load(Ordering::Relaxed) >= COMMANDS_MAX {
        return Err(CommandRunnerError::TooMany { limit: COMMANDS_MAX });
    }
    let request = ShimRequest {
        launch,
        timeout_us: command.spec.timeout_us,
        grace_us: command.spec.grace_us,
        output_bytes_max: command.spec.output_bytes_max,
        secrets: command.spec.secrets.iter().map(|secret| secret.to_string()).collect(),
        stdin_is_secret: command.spec.stdin_is_secret,
        leave: command.spec.leave_running,
    };
    let Some(nonce) = append_start_intent_to_journal(inner, &dir, command)? else {
        return Ok(());
    };
    crash_point("command.intent");
    let begun = launch_and_confirm_shim(inner, &dir, &nonce, &request, &command.spec.stdin);
    match begun {
        Ok(()) => Ok(()),
        Err(error) => void_failed_start(&dir, &nonce, command, error),
    }
}

/// Appends an `intent` line to the command's journal and returns the nonce that identifies this
/// start attempt. Returns `None` if the command is already running or has ended.
fn append_start_intent_to_journal(
    inner: &LocalCommandRunnerInner,
    dir: &JournalDir,
    command: &StartRequest,
) -> Result<Option<String>, CommandRunnerError> {
    dir.create()?;
    let job = command.job.clone();
    let key = command.key.clone();
    let mut journal = LockedJournal::lock(dir)?;
    match journal.summary.decide_command_start(&command.digest, &NoFaults) {
        CommandStartDecision::OtherArguments => {
            return Err(CommandRunnerError::OtherArguments { job, key });
        }
        CommandStartDecision::Begin => {
            let nonce = uuid::Uuid::now_v7().simple().to_string();
            let epoch = command.epoch;
            let digest = command.digest.clone();
            let at_us = wall_clock_us();
            journal.append(JournalLine::Intent { nonce: nonce.clone(), epoch, digest, at_us })?;
            return Ok(Some(nonce));
        }
        CommandStartDecision::Known => {}
    }
    drop(journal);
    match state_resolver::resolve_command_state(inner, dir)? {
        NodeCommandProcessState::Refused { why } => {
            Err(CommandRunnerError::Refused { job, key, why })
        }
        NodeCommandProcessState::Unknown { evidence } => {
            Err(CommandRunnerError::Unknown { job, key, evidence })
        }
        _ => Ok(None),
    }
}

/// Spawns the shim, sends it the request and waits for its confirmation.
fn launch_and_confirm_shim(
    inner: &Arc<LocalCommandRunnerInner>,
    dir: &JournalDir,
    nonce: &str,
    request: &ShimRequest,
    input: &[u8],
) -> Result<(), CommandRunnerError> {
    let mut child = spawn_shim(inner, dir, nonce)?;
    let stdin = child.stdin.take();
    let stdout = child.stdout.take();
    reap_in_background(inner, child);
    if let Some(mut pipe) = stdin {
        crash_point("command.spawned");
        // Ignore write errors. If the shim does not read its input, it has reported an error or
        // died. The shim's output, which is read below, decides the result.
        let _ = write_shim_frame(&mut pipe, request, input);
        crash_point("command.ordered");
    }
    let mut message = String::new();
    if let Some(pipe) = stdout {
        let _ = BufReader::new(pipe.take(MESSAGE_BYTES_MAX)).read_line(&mut message);
    }
    match message.trim() {
        RUNNING => Ok(()),
        "" => Err(CommandRunnerError::ShimFailed {
            reason: "the shim ended without a word".to_owned(),
        }),
        reason => Err(CommandRunnerError::ShimFailed { reason: reason.to_owned() }),
    }
}

fn spawn_shim(
    inner: &LocalCommandRunnerInner,
    dir: &JournalDir,
    nonce: &str,
) -> Result<Child, CommandRunnerError> {
    let path = dir.shim_stderr_path();
    let stderr = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(&path)
        .map_err(CommandRunnerError::wrap_file_error("open", &path))?;
    let mut command = Command::new(&inner.shim);
    command
        .arg0("tiebeamd")
        .args([SHIM_ARGUMENT, "--nonce", nonce, "--dir"])
        .arg(&dir.folder)
        .env_clear()
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(stderr);
    #[cfg(feature = "crash-points")]
    for name in tiebeamd_store::crash_point::VARIABLES {
        command.envs(std::env::var_os(name).map(|value| (name, value)));
    }
    command
        .spawn()
        .map_err(|source| CommandRunnerError::Spawn { program: inner.shim.clone(), source })
}

/// Reaps the shim when it ends, so that no zombie remains. The command's result is read from the
/// journal later.
fn reap_in_background(inner: &Arc<LocalCommandRunnerInner>, mut child: Child) {
    inner.shims.fetch_add(1, Ordering::Relaxed);
    let inner = Arc::clone(inner);
    tokio::spawn(async move {
        if let Ok(identity) =
            ProcessIdentity::from_pid(i32::try_from(child.id()).unwrap_or_default())
        {
            let _ = identity.wait_for_exit().await;
        }
        let _ = tokio::task::spawn_blocking(move || child.wait()).await;
        inner.shims.fetch_sub(1, Ordering::Relaxed);
    });
}

/// Withdraws a failed start attempt by writing a `void` line to the journal. Writes nothing if the
/// supervising shim process started the command despite the error.
fn void_failed_start(
    dir: &JournalDir,
    nonce: &str,
    command: &StartRequest,
    error: CommandRunnerError,
) -> Result<(), CommandRunnerError> {
    let job = command.job.clone();
    let key = command.key.clone();
    let mut journal = LockedJournal::lock(dir)?;
    match journal.summary.classify_failed_start(nonce) {
        FailedCommandStartOutcome::Void => {
            journal.append(JournalLine::Void {
                nonce: nonce.to_owned(),
                why: error.format_with_sources(),
            })?;
            Err(error)
        }
        FailedCommandStartOutcome::Begun => Ok(()),
        FailedCommandStartOutcome::Refused(why) => {
            Err(CommandRunnerError::Refused { job, key, why: why.to_owned() })
        }
        FailedCommandStartOutcome::AlreadyVoid => Err(error),
    }
}
