//! The output of a probe process that performs a device action. The job that started the process
//! reads it.

use std::io::Write;
use tiebeam_devices::check::Failure;

/// Whether a device action completed fully. An error means that nothing was sent to the device.
pub type DeviceActionCompletedResult = Result<bool, Failure>;

/// Prints a progress line to standard output for the job to read. Write errors are ignored, so that
/// a closed pipe cannot abort a power cycle halfway.
pub fn print_progress(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Like [`print_progress`], for text that has its own line ends.
pub fn print_text(text: &str) {
    let mut out = std::io::stdout();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}
