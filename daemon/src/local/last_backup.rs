//! The file `last-backup`, which has the time of the last backup that was made on this node.
//!
//! `tiebeamd backup` reads the data directory beside the daemon, so a file is its only way to tell
//! the daemon. A backup that fails leaves the file as it is, and the time grows old.

use std::path::Path;
use tiebeam_proto::time::Time;
use tiebeamd_store::durable_file::{self, DurableFileWriteError};

const NAME: &str = "last-backup";

/// # Errors
/// The file cannot be written.
pub fn write(data: &Path, made: Time) -> Result<(), DurableFileWriteError> {
    durable_file::replace_atomically(&data.join(NAME), format!("{made}\n").as_bytes(), 0o600)
}

pub fn read(data: &Path) -> Option<Time> {
    Time::parse(std::fs::read_to_string(data.join(NAME)).ok()?.trim())
}
