//! The words of messages on which other code decides. These messages are stored, or cross between
//! versions, so the words must keep their bytes. Writer and reader both take them from here.

/// In the reason of a child job, before its parent's id.
pub const PART_OF: &str = "part of ";
/// Begins the error of a read whose path is absent. The path follows.
pub const NOTHING_AT: &str = "there is nothing at ";
/// Begins the problem of a node that knows no master.
pub const NO_MASTER: &str = "no master";
/// Begins a sentence of `what_happened` that quotes a present problem.
pub const PROBLEM_NOW: &str = "There is a problem now";
/// In each problem of something that a restore has put on hold.
pub const RESTORE: &str = "restore";
/// Ends the output of a program on a device, if only its ssh connection is known to have ended.
pub const MAY_STILL_RUN: &str = "; it may still run on the device";
/// Ends the line that stands for the middle of a long output. `[` and a number come before it.
pub const BYTES_NOT_SHOWN: &str = " bytes not shown]";

/// In the `why` of a firmware plan's row that needs this parameter.
pub const NEEDS_OLDER: &str = "`older: true`";
/// In the `why` of a firmware plan's row that needs this parameter.
pub const NEEDS_NO_WAY_BACK: &str = "`no_way_back: true`";
/// In the `why` of a firmware plan's row whose target the BMC does not have.
pub const NO_SUCH_TARGET: &str = "no such target";
/// In the `why` of a firmware plan's row whose device cannot be updated.
pub const NO_REDFISH: &str = "no BMC with Redfish";

/// The name of the command by which `device_run` follows a machine's lines.
pub const LINES_COMMAND: &str = "lines";
