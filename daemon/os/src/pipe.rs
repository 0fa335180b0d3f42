//! Keeps a command's output pipe open for the processes that outlive the command. Without a reader,
//! a service that it started would die of SIGPIPE at its next log line.

use nix::sys::signal::SigSet;
use std::io::PipeReader;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

/// Hands the pipe to a `cat`, which ends with the last writer. It is no `tiebeamd`, so that it
/// survives `pkill tiebeamd`.
pub fn discard_rest(pipe: PipeReader) {
    let _ = rustix::io::ioctl_fionbio(&pipe, false);
    let mut cat = Command::new("cat");
    cat.stdin(pipe).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
    // A child inherits the blocked signals, and a blocked SIGTERM would delay a shutdown.
    let _ = SigSet::empty().thread_set_mask();
    let _ = cat.spawn();
}
