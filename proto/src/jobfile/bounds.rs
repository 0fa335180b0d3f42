//! Which job files a folder must have. A file that is missing outside these bounds went by rule;
//! one that is missing within them was removed.

use serde::{Deserialize, Serialize};

/// The file at the top of the folder. A released `tiebeam verify` reads every `.yaml` as a job.
pub const NAME: &str = "bounds.json";

/// Numbers of records. The default demands no file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// Files of older jobs may have gone.
    pub files_from: u64,
    /// Files of newer jobs may not be written yet.
    pub files_to: u64,
    /// Files of older reads may have gone.
    pub reads_from: u64,
}

impl Bounds {
    /// Whether the job of this record must have its file.
    pub fn demand(&self, index: u64, is_read: bool) -> bool {
        (self.files_from..=self.files_to).contains(&index) && !(is_read && index < self.reads_from)
    }
}
