//! The output of an action's probe, which its job reads.

use std::io::Write;
use tiebeam_devices::check_result::CheckFailure;

/// Whether a step did all that it should. An error means that nothing was sent.
pub type ActCompletion = Result<bool, CheckFailure>;

/// Prints a line of evidence. A reader that has gone must not end a cycle half way.
pub fn print_line(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}
