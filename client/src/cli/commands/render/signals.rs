//! The signals that reload or stop a watcher.

use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::ffi::c_int;
use std::future::pending;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{sleep, timeout};

/// The loss of a terminal and its SIGHUP can come in either order, within this time.
const HANGUP_WINDOW: Duration = Duration::from_secs(2);

fn listen(number: c_int) -> Result<Signal, CliError> {
    signal(SignalKind::from_raw(number))
        .map_err(|source| CliError::Terminal { what: "handle signals", source })
}

pub(super) fn hangups() -> Result<Signal, CliError> {
    listen(SIGHUP)
}

fn is_ignored(number: c_int) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok());
    mask.is_some_and(|bits| bits & (1 << (number - 1)) != 0)
}

fn has_terminal() -> bool {
    std::fs::File::open("/dev/tty").is_ok()
}

/// The signals that stop a watcher. One that was ignored at the start, as under `nohup`, is `None`.
pub(super) struct Stop {
    terminate: Option<Signal>,
    interrupt: Option<Signal>,
    /// A watcher without a terminal takes SIGHUP only as a reload.
    hangup: Option<Signal>,
}

impl Stop {
    /// Call this before [`hangups`], whose handler hides that SIGHUP was ignored.
    pub fn listen() -> Result<Stop, CliError> {
        let unless_ignored = |number| (!is_ignored(number)).then(|| listen(number)).transpose();
        Ok(Stop {
            terminate: unless_ignored(SIGTERM)?,
            interrupt: unless_ignored(SIGINT)?,
            hangup: if has_terminal() { unless_ignored(SIGHUP)? } else { None },
        })
    }

    pub async fn wait(&mut self) -> c_int {
        tokio::select! {
            () = receive(&mut self.terminate) => SIGTERM,
            () = receive(&mut self.interrupt) => SIGINT,
            () = terminal_closed(&mut self.hangup) => SIGHUP,
        }
    }
}

async fn receive(signal: &mut Option<Signal>) {
    match signal {
        Some(signal) => drop(signal.recv().await),
        None => pending().await,
    }
}

/// A watcher that its shell has disowned loses its terminal without a signal, and goes on.
async fn terminal_closed(hangup: &mut Option<Signal>) {
    while hangup.is_some() {
        let had_terminal = has_terminal();
        if timeout(HANGUP_WINDOW, receive(hangup)).await.is_ok() {
            if has_terminal() {
                sleep(HANGUP_WINDOW).await;
            }
            if !has_terminal() {
                return;
            }
        } else if !had_terminal {
            break;
        }
    }
    pending().await
}

/// Ends the process as the signal would have, so that systemd and shells see the usual status.
pub(super) fn end_by(number: c_int) -> Result<CliExitStatus, CliError> {
    // No signal ends the first process of a container.
    if std::process::id() != 1 {
        signal_hook::low_level::emulate_default_handler(number)
            .map_err(|source| CliError::Terminal { what: "end by its signal", source })?;
    }
    Ok(CliExitStatus::Ok)
}
