//! Restarts this daemon at a job's request. The daemon only exits, and systemd starts the currently
//! installed program. A restart therefore needs no root privileges, and also works under
//! `tiebeamd-unprivileged.service`.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// The exit status on which the systemd units restart the daemon: `EX_TEMPFAIL`.
pub const EXIT_STATUS: u8 = 75;

static IS_REQUESTED: AtomicBool = AtomicBool::new(false);

/// A unique id for this run of the daemon.
pub fn run_id() -> &'static str {
    static ID: LazyLock<String> =
        LazyLock::new(|| format!("{}-{}", std::process::id(), super::wall_clock::wall_now().0));
    &ID
}

/// Whether systemd runs this daemon.
pub fn is_run_by_systemd() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Whether systemd runs this daemon and an upgrade has replaced its executable.
pub fn needs_restart_after_upgrade() -> bool {
    is_run_by_systemd()
        && std::env::current_exe().is_ok_and(|path| path.to_string_lossy().ends_with(" (deleted)"))
}

/// Starts a graceful shutdown for a restart, if `run` is this run's id. Repeated calls do nothing.
pub fn request_restart(run: &str) {
    if run == run_id() && is_run_by_systemd() && !IS_REQUESTED.swap(true, SeqCst) {
        // Ignore the result, because a process is always allowed to signal itself.
        let _ =
            rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::TERM);
    }
}

/// Whether the shutdown was requested in order to restart.
pub fn is_restart_requested() -> bool {
    IS_REQUESTED.load(SeqCst)
}
