//! The range of job files that a directory must contain. A file that is missing outside these
//! bounds was deleted by retention. A file that is missing within them was deleted illegitimately.

use serde::{Deserialize, Serialize};

/// The name of the file that stores the [`Bounds`] at the top of a directory of job files. The file
/// is JSON and not YAML, because released versions of `tiebeam verify` would mistake any `.yaml`
/// file for a job file.
pub const NAME: &str = "bounds.json";

/// The record indexes between which job files must exist. The default requires no files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// Files of jobs below this index may have been deleted.
    pub files_from: u64,
    /// Files of jobs above this index may not be written yet.
    pub files_to: u64,
    /// Files of read jobs below this index may have been deleted.
    pub reads_from: u64,
}

impl Bounds {
    /// Whether the job file of record `index` must exist.
    pub fn demand(&self, index: u64, is_read: bool) -> bool {
        (self.files_from..=self.files_to).contains(&index) && !(is_read && index < self.reads_from)
    }
}
