//! Runs a step for `tiebeam render`, on a server without a daemon.
//!
//! The step gets a process of its own. So a text that exhausts memory or stack does not end the
//! watcher, and the watcher stays small. Request and report use one socket as standard input,
//! because a service that `reload` starts would keep a pipe on standard output open.

use crate::hook_commands::AS_USER;
use crate::{Hook, RenderInput, Report, SUBCOMMAND};
use nix::unistd::{Uid, User};
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitCode};

const STEP: &str = "--step";
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Whether this process is a child that must go straight to [`crate::main`].
pub fn is_child() -> bool {
    let mut words = std::env::args_os().skip(1);
    words.next().is_some_and(|word| word == SUBCOMMAND)
        && words.next().is_some_and(|word| word == STEP || word == AS_USER)
}

/// `None` for an empty command.
///
/// # Errors
/// The user is unknown.
pub fn hook(argv: Vec<String>, user: Option<&str>) -> Result<Option<Hook>, String> {
    let Some(program) = argv.first().map(Into::into) else { return Ok(None) };
    let find = |name| User::from_name(name).ok().flatten().ok_or(format!("no user {name:?}"));
    let other = user.map(find).transpose()?.filter(|user| user.uid != Uid::effective());
    let account = other.map(|user| (user.uid.as_raw(), user.gid.as_raw()));
    let search = std::env::var("PATH").unwrap_or_else(|_| DEFAULT_PATH.to_owned());
    Ok(Some(Hook { program, argv, account, search }))
}

/// The commands' output goes to standard error.
///
/// # Errors
/// The process could not start, or has died.
pub fn run(request: &RenderInput) -> io::Result<Report> {
    let (mut socket, other_end) = UnixStream::pair()?;
    let mut child = Command::new("/proc/self/exe")
        .arg0("tiebeam")
        .args([SUBCOMMAND, STEP])
        .stdin(OwnedFd::from(other_end))
        .stdout(io::stderr())
        // Ctrl-C must not end the step between its rename and its check.
        .process_group(0)
        .spawn()?;
    let sent = socket.write_all(&serde_json::to_vec(request)?);
    let sent = sent.and(socket.shutdown(std::net::Shutdown::Write));
    let report = sent.and_then(|()| io::read_to_string(socket));
    let status = child.wait()?;
    serde_json::from_str(&report.unwrap_or_default()).map_err(|_| {
        let has_aborted = status.signal() == Some(nix::sys::signal::Signal::SIGABRT as i32);
        let limit = if has_aborted { "; a text may take 256 MiB of memory" } else { "" };
        io::Error::other(format!("it ended with {status}{limit}"))
    })
}

pub(crate) fn send_report(report: &Report) -> ExitCode {
    let socket = io::stdin().as_fd().try_clone_to_owned().map(UnixStream::from);
    let json = serde_json::json!(report).to_string();
    let sent = socket.and_then(|mut socket| socket.write_all(json.as_bytes()));
    sent.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}
