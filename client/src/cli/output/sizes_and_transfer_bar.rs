//! Formats byte counts as readable sizes, and shows the progress bar of a file transfer.

use super::progress_bar::is_stderr_interactive;
use indicatif::{ProgressBar, ProgressStyle};
use std::time::Duration;

const BAR: &str = "{spinner} [{wide_bar}] {bytes} of {total_bytes} {msg}";
const COUNTER: &str = "{spinner} {bytes}, {bytes_per_sec}";

/// Rounds down to the largest unit that fits, such as `3 MiB`.
pub fn format_bytes(bytes: u64) -> String {
    let units = [("GiB", 1u64 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match units.into_iter().find(|(_, size)| bytes >= *size) {
        Some((unit, size)) => format!("{} {unit}", bytes / size),
        None => format!("{bytes} B"),
    }
}

/// A bar on standard error, if that is a terminal. Dropping it clears it.
#[derive(Debug)]
pub struct TransferProgressBar {
    bar: ProgressBar,
    /// The message shown after the last byte is transferred, while the command still waits.
    last_step: &'static str,
}

impl TransferProgressBar {
    /// Creates the progress bar. `last_step` is the message to show once all bytes are transferred.
    pub fn new(last_step: &'static str) -> TransferProgressBar {
        if !is_stderr_interactive() {
            return TransferProgressBar { bar: ProgressBar::hidden(), last_step };
        }
        let transfer = TransferProgressBar { bar: ProgressBar::no_length(), last_step };
        transfer.set_template(COUNTER);
        transfer.bar.enable_steady_tick(Duration::from_millis(200));
        transfer
    }

    fn set_template(&self, template: &str) {
        if let Ok(style) = ProgressStyle::with_template(template) {
            self.bar.set_style(style);
        }
    }

    /// Shows that `done` bytes are transferred. `total` is `None` if the size is unknown, as for a
    /// pipe.
    pub fn update(&self, done: u64, total: Option<u64>) {
        if let (Some(total), None) = (total, self.bar.length()) {
            self.bar.set_length(total);
            self.set_template(BAR);
        }
        self.bar.set_position(done);
        self.bar.set_message(match total == Some(done) {
            true => self.last_step.to_owned(),
            false => format!("{}/s", format_bytes(self.bar.per_sec() as u64)),
        });
    }
}

impl Drop for TransferProgressBar {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
