//! Starts a command: it journals the intent, spawns the shim, sends the request and awaits the
//! confirmation.
//!
//! Owns the daemon's side of a start. It blocks (the disk, a pipe) and therefore runs on a
//! blocking thread; it starts the shim with `posix_spawn` (nothing that would make the standard
//! library fork: a copy of a large daemon's page tables stalls all its threads). Called by
//! [`super::Host::start`] only.

use super::command::{CommandStart, ShimRequest, write_frame};
use super::journal::{CommandDir, Journal, JournalLine};
use super::process::ProcessMark;
use super::shim::{RUNNING, SHIM_ARGUMENT, wall_us};
use super::{COMMANDS_MAX, HostError, Inner, command_state};
use crate::CommandState;
use std::{
    fs::OpenOptions,
    io::{BufRead, BufReader, Read},
    os::unix::{fs::OpenOptionsExt, process::CommandExt},
    process::{Child, Command, Stdio},
    sync::{Arc, atomic::Ordering},
};
use tiebeam_executor::fault_injection::NoFaults;
use tiebeam_executor::journal::{FailedStart, StartDecision};
use tiebeamd_store::crash_point::crash_point;

/// The size limit of a shim's last message.
const WORDS_BYTES_MAX: u64 = 4096;

/// Starts a command, if nothing of it has begun.
pub(super) fn start(inner: &Arc<Inner>, command: &CommandStart) -> Result<(), HostError> {
    let place = CommandDir::new(&inner.journal, &command.job, &command.key)?;
    command.spec.check()?;
    let launch = inner.policy.load().admit(&command.spec, command.authority)?;
    if inner.shims.load(Ordering::Relaxed) >= COMMANDS_MAX {
        return Err(HostError::TooMany { limit: COMMANDS_MAX });
    }
    let order = ShimRequest {
        launch,
        timeout_us: command.spec.timeout_us,
        grace_us: command.spec.grace_us,
        output_bytes_max: command.spec.output_bytes_max,
        secrets: command.spec.secrets.iter().map(|secret| secret.to_string()).collect(),
        stdin_is_secret: command.spec.stdin_is_secret,
        leave: command.spec.leave,
    };
    let Some(nonce) = write_intent(inner, &place, command)? else {
        return Ok(());
    };
    crash_point("command.intent");
    let begun = run_shim(inner, &place, &nonce, &order, &command.spec.stdin);
    match begun {
        Ok(()) => Ok(()),
        Err(error) => give_back(&place, &nonce, command, error),
    }
}

/// Writes the intent; `None` if the command is under way or over.
fn write_intent(
    inner: &Inner,
    place: &CommandDir,
    command: &CommandStart,
) -> Result<Option<String>, HostError> {
    place.create()?;
    let (job, key) = (command.job.clone(), command.key.clone());
    let mut journal = Journal::lock(place)?;
    match journal.summary.admit(&command.digest, &NoFaults) {
        StartDecision::OtherArguments => return Err(HostError::OtherArguments { job, key }),
        StartDecision::Begin => {
            let nonce = uuid::Uuid::now_v7().simple().to_string();
            let (epoch, digest) = (command.epoch, command.digest.clone());
            let at_us = wall_us();
            journal.append(JournalLine::Intent { nonce: nonce.clone(), epoch, digest, at_us })?;
            return Ok(Some(nonce));
        }
        StartDecision::Known => {}
    }
    drop(journal);
    match command_state::state(inner, place)? {
        CommandState::Refused { why } => Err(HostError::Refused { job, key, why }),
        CommandState::Unknown { evidence } => Err(HostError::Unknown { job, key, evidence }),
        _ => Ok(None),
    }
}

/// Starts the shim, gives it the order and waits for its word.
fn run_shim(
    inner: &Arc<Inner>,
    place: &CommandDir,
    nonce: &str,
    order: &ShimRequest,
    input: &[u8],
) -> Result<(), HostError> {
    let mut child = spawn(inner, place, nonce)?;
    let (stdin, stdout) = (child.stdin.take(), child.stdout.take());
    collect(inner, child);
    if let Some(mut pipe) = stdin {
        crash_point("command.spawned");
        // A shim that does not read has said why, or is dead; its word decides.
        let _ = write_frame(&mut pipe, order, input);
        crash_point("command.ordered");
    }
    let mut words = String::new();
    if let Some(pipe) = stdout {
        let _ = BufReader::new(pipe.take(WORDS_BYTES_MAX)).read_line(&mut words);
    }
    match words.trim() {
        RUNNING => Ok(()),
        "" => Err(HostError::ShimFailed { reason: "the shim ended without a word".to_owned() }),
        reason => Err(HostError::ShimFailed { reason: reason.to_owned() }),
    }
}

fn spawn(inner: &Inner, place: &CommandDir, nonce: &str) -> Result<Child, HostError> {
    let path = place.shim_stderr();
    let words = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(&path)
        .map_err(HostError::file("open", &path))?;
    let mut command = Command::new(&inner.shim);
    command
        .arg0("tiebeamd")
        .args([SHIM_ARGUMENT, "--nonce", nonce, "--dir"])
        .arg(&place.folder)
        .env_clear()
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(words);
    #[cfg(feature = "crash-points")]
    for name in tiebeamd_store::crash_point::VARIABLES {
        command.envs(std::env::var_os(name).map(|value| (name, value)));
    }
    command.spawn().map_err(|source| HostError::Spawn { program: inner.shim.clone(), source })
}

/// Reaps the shim when it ends, so that no zombie remains. The command's result is read from the
/// journal later.
fn collect(inner: &Arc<Inner>, mut child: Child) {
    inner.shims.fetch_add(1, Ordering::Relaxed);
    let inner = Arc::clone(inner);
    tokio::spawn(async move {
        if let Ok(mark) = ProcessMark::of(i32::try_from(child.id()).unwrap_or_default()) {
            let _ = mark.exited().await;
        }
        let _ = tokio::task::spawn_blocking(move || child.wait()).await;
        inner.shims.fetch_sub(1, Ordering::Relaxed);
    });
}

/// Takes the attempt back after a failed start, unless the shim had begun after all.
fn give_back(
    place: &CommandDir,
    nonce: &str,
    command: &CommandStart,
    error: HostError,
) -> Result<(), HostError> {
    let (job, key) = (command.job.clone(), command.key.clone());
    let mut journal = Journal::lock(place)?;
    match journal.summary.on_failed_start(nonce) {
        FailedStart::Void => {
            journal.append(JournalLine::Void { nonce: nonce.to_owned(), why: error.chain() })?;
            Err(error)
        }
        FailedStart::Begun => Ok(()),
        FailedStart::Refused(why) => Err(HostError::Refused { job, key, why: why.to_owned() }),
        FailedStart::Gone => Err(error),
    }
}
