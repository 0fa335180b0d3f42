//! The file `last-run`, which records how the previous run of this node ended.
//!
//! At startup the daemon writes that it is running, with the machine's boot id. At exit it writes
//! the reason. It also touches the file every 5 s. The next run can thus tell whether its
//! predecessor was stopped, failed, was killed or went down with the machine, and when it was last
//! alive.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tiebeam_proto::time::Time;
use tiebeamd_store::durable_file;

/// The file's name in the data directory.
const NAME: &str = "last-run";
/// Timeout for writing `last-run`. A hung disk may be the reason for the exit.
const WRITE_TIMEOUT: Duration = Duration::from_millis(200);

/// The path of `last-run`.
static FILE: OnceLock<PathBuf> = OnceLock::new();

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PreviousDaemonExit {
    /// There was no previous run.
    None,
    /// The daemon was shut down on request.
    Stopped,
    /// The daemon stopped with this fatal error.
    Failed(String),
    /// The process ended without recording a reason.
    Killed,
    /// The machine crashed or was rebooted while the daemon ran.
    Restarted,
}

impl PreviousDaemonExit {
    /// The machine-readable name.
    pub fn as_str(&self) -> &'static str {
        match self {
            PreviousDaemonExit::None => "first",
            PreviousDaemonExit::Stopped => "stopped",
            PreviousDaemonExit::Failed(_) => "failed",
            PreviousDaemonExit::Killed => "killed",
            PreviousDaemonExit::Restarted => "machine_restarted",
        }
    }

    /// A human-readable description of how the previous run ended.
    pub fn description(&self) -> String {
        match self {
            PreviousDaemonExit::None => "for the first time".to_owned(),
            PreviousDaemonExit::Stopped => "it had been stopped".to_owned(),
            PreviousDaemonExit::Failed(why) => format!("it had failed: {why}"),
            PreviousDaemonExit::Killed => "it had been killed, or had crashed".to_owned(),
            PreviousDaemonExit::Restarted => "its machine was restarted".to_owned(),
        }
    }
}

/// The kernel's boot id, which changes with each boot.
fn boot_id() -> String {
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    id.trim().to_owned()
}

/// Valid only until [`record_start`].
pub fn read(data: &Path) -> PreviousDaemonExit {
    parse_last_run(&std::fs::read_to_string(data.join(NAME)).unwrap_or_default(), &boot_id())
}

/// Records that this run has started. Returns how the previous run ended and when it was last
/// alive.
pub fn record_start(data: &Path) -> (PreviousDaemonExit, Option<Time>) {
    let path = data.join(NAME);
    let last_alive = std::fs::metadata(&path).and_then(|about| about.modified()).ok();
    let last_alive = last_alive.and_then(|last_alive| last_alive.duration_since(UNIX_EPOCH).ok());
    let last_alive = last_alive.and_then(|since| i64::try_from(since.as_micros()).ok()).map(Time);
    let last = read(data);
    // A failed write is ignored. The next start may then misreport how this run ended.
    let _ =
        durable_file::replace_atomically(&path, format!("runs {}\n", boot_id()).as_bytes(), 0o600);
    let _ = FILE.set(path);
    (last, last_alive)
}

/// Updates the file's modification time, to record that this run is still alive.
pub fn record_still_alive() {
    let file = FILE.get().and_then(|path| File::options().append(true).open(path).ok());
    // A failure only makes the next start's last-alive time less precise.
    let _ = file.map(|file| file.set_modified(SystemTime::now()));
}

fn parse_last_run(text: &str, boot: &str) -> PreviousDaemonExit {
    let text = text.trim();
    match text.split_once(' ').unwrap_or((text, "")) {
        ("", _) => PreviousDaemonExit::None,
        ("stopped", _) => PreviousDaemonExit::Stopped,
        ("failed", why) => PreviousDaemonExit::Failed(why.to_owned()),
        (_, recorded_boot) if recorded_boot != boot => PreviousDaemonExit::Restarted,
        _ => PreviousDaemonExit::Killed,
    }
}

/// Records a requested shutdown.
pub fn record_clean_stop() {
    write_last_run_with_timeout("stopped\n".to_owned());
}

/// Records a fatal error.
pub fn record_fatal_error(why: &str) {
    let line: String = why.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    write_last_run_with_timeout(format!("failed {line}\n"));
}

fn write_last_run_with_timeout(text: String) {
    let Some(path) = FILE.get() else { return };
    let (sender, receiver) = std::sync::mpsc::channel();
    let writing = std::thread::Builder::new().spawn(move || {
        let _ = sender.send(durable_file::replace_atomically(path, text.as_bytes(), 0o600).is_ok());
    });
    if writing.is_ok() {
        let _ = receiver.recv_timeout(WRITE_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_run_knows_how_this_one_ended() {
        let failed = PreviousDaemonExit::Failed("fdatasync of log/: Input/output error".into());
        for (text, last) in [
            ("", PreviousDaemonExit::None),
            ("stopped\n", PreviousDaemonExit::Stopped),
            ("failed fdatasync of log/: Input/output error\n", failed),
            ("runs b1\n", PreviousDaemonExit::Killed),
            ("runs b0\n", PreviousDaemonExit::Restarted),
        ] {
            assert_eq!(parse_last_run(text, "b1"), last, "{text}");
        }
    }
}
