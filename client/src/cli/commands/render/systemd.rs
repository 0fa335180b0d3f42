//! Tells systemd how a watcher is, and gives its log lines their priority.

use crate::cli::output::output_settings::print_stderr;
use sd_notify::NotifyState;

/// The levels of syslog(3).
#[derive(Clone, Copy)]
pub(super) enum Priority {
    Error = 3,
    Warning = 4,
}

pub(crate) fn notify_ready() {
    let _ = sd_notify::notify(&[NotifyState::Ready]);
}

pub(super) fn set_status(text: &str) {
    let _ = sd_notify::notify(&[NotifyState::Status(text.lines().next().unwrap_or_default())]);
}

/// Children inherit the variable, so systemd.exec(5) asks to compare it with the stream.
fn logs_to_journal() -> bool {
    let stream =
        rustix::fs::fstat(std::io::stderr()).map(|it| format!("{}:{}", it.st_dev, it.st_ino));
    stream.is_ok_and(|stream| std::env::var("JOURNAL_STREAM") == Ok(stream))
}

/// Gives the next line, which somebody else prints, its priority.
pub(super) fn announce(priority: Priority) {
    if logs_to_journal() {
        print_stderr(&format!("<{}>", priority as u8));
    }
}

pub(super) fn log(priority: Priority, text: &str) {
    let prefix = if logs_to_journal() { format!("<{}>", priority as u8) } else { String::new() };
    text.lines().for_each(|line| print_stderr(&format!("{prefix}{line}\n")));
}
