//! Status notices that a node sends without a job: a suspect wall clock, or a hand edit of the
//! published file.
//!
//! A node reports only about itself. State stores just enough to drop repeated notices, and the
//! clock offsets that an administrator accepted.

use serde::{Deserialize, Serialize};

/// A node's report about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "notice", rename_all = "snake_case")]
pub enum Notice {
    /// Its wall clock became suspect, or agrees again.
    Clock {
        /// The node.
        node: u32,
        /// By how many seconds it is off; `None` if it agrees again.
        off_s: Option<i64>,
        /// Whether the clock is right without an offset. That ends an offset from `clock_accept`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        right: bool,
    },
    /// The published configuration was edited by hand.
    HandEdit {
        /// The node.
        node: u32,
        /// The revision that was published there.
        revision: u64,
        /// The name under which the edit is kept; `None` if the file was gone.
        kept: Option<String>,
        /// The first paths whose values differ in the edit.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        paths: Vec<String>,
    },
}

/// Bytes of the name of a kept file, and of each path of a hand edit.
pub const NAME_BYTES_MAX: usize = 255;
/// Paths that a hand edit names.
pub const PATHS_MAX: usize = 8;

impl Notice {
    /// Whether the notice is short enough for the log.
    pub fn is_within_limits(&self) -> bool {
        match self {
            Notice::Clock { .. } => true,
            Notice::HandEdit { kept, paths, .. } => {
                let mut names = kept.iter().chain(paths);
                paths.len() <= PATHS_MAX && names.all(|name| name.len() <= NAME_BYTES_MAX)
            }
        }
    }

    /// The node that it is about.
    pub fn node(&self) -> u32 {
        match self {
            Notice::Clock { node, .. } | Notice::HandEdit { node, .. } => *node,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockOffsets {
    /// The clock's reported offset in seconds, while it is suspect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspect_s: Option<i64>,
    /// By how many microseconds it was off when `clock_accept` took it as right.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted_us: Option<i64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlong_file_name_exceeds_the_limit() {
        let edit = |kept| Notice::HandEdit { node: 11, revision: 4, kept, paths: Vec::new() };
        assert!(edit(None).is_within_limits() && edit(Some("e".repeat(255))).is_within_limits());
        assert!(!edit(Some("e".repeat(256))).is_within_limits());
        assert!(Notice::Clock { node: 11, off_s: Some(i64::MAX), right: false }.is_within_limits());
    }
}
