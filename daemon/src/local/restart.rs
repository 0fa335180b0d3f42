//! The restart of this daemon by a job. The daemon only stops, and systemd starts the program that
//! is installed by then. So the unit without privileges can do it too.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// The exit status after which the units start the daemon again: `EX_TEMPFAIL`.
pub const EXIT_STATUS: u8 = 75;

static IS_REQUESTED: AtomicBool = AtomicBool::new(false);

/// Tells this run of the daemon from every other one.
pub fn run_id() -> &'static str {
    static ID: LazyLock<String> =
        LazyLock::new(|| format!("{}-{}", std::process::id(), super::clock::wall_now().0));
    &ID
}

/// Whether systemd runs this daemon.
pub fn is_supervised() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Whether an upgrade has replaced the program's file under a daemon that systemd runs.
pub fn is_binary_replaced() -> bool {
    is_supervised()
        && std::env::current_exe().is_ok_and(|path| path.to_string_lossy().ends_with(" (deleted)"))
}

/// Begins an orderly stop, once, if this is the run that is meant.
pub fn request_restart(run: &str) {
    if run == run_id() && is_supervised() && !IS_REQUESTED.swap(true, SeqCst) {
        // A process may always signal itself.
        let _ =
            rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::TERM);
    }
}

/// Whether the daemon has stopped in order to start again.
pub fn is_requested() -> bool {
    IS_REQUESTED.load(SeqCst)
}
