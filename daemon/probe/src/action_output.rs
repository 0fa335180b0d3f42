//! The output of an action's probe, which its job reads.

use std::io::Write;
use tiebeam_devices::check_result::CheckFailure;

/// Whether a request completed fully. An error means that nothing was sent.
pub type ActCompletion = Result<bool, CheckFailure>;

/// Prints a line of evidence. Write errors are ignored, so that a closed pipe cannot abort a power
/// cycle halfway.
pub fn print_progress(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}
