//! Status notices that a node sends without a job: a suspect wall clock, or a manual edit of
//! `config/cluster.yaml`.
//!
//! A node reports only about itself. State stores just enough to drop repeated notices, and the
//! clock offsets that an administrator accepted.

use serde::{Deserialize, Serialize};

/// A node's report about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "notice", rename_all = "snake_case")]
pub enum NodeClockOrConfigEditNotice {
    /// The node's wall clock became suspect, or agrees with the cluster again.
    Clock {
        node: u32,
        /// The clock's offset in seconds; `None` if the clock agrees again.
        off_s: Option<i64>,
        /// Whether the node's wall clock itself agrees with the cluster, without any correction. An
        /// administrator may have declared an offset of this clock correct with the job
        /// `clock_accept`. If this flag is set, that offset is obsolete and is cleared.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        right: bool,
    },
    /// The node's copy of the configuration, `config/cluster.yaml`, was edited by hand.
    HandEdit {
        node: u32,
        /// The revision that the file held before the edit.
        revision: u64,
        /// The name of the saved copy of the edited file; `None` if the file was deleted.
        kept: Option<String>,
        /// The first few configuration paths whose values the edit changed.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        paths: Vec<String>,
    },
}

/// The maximum length in bytes of a hand edit's file name and of each of its paths.
pub const NAME_BYTES_MAX: usize = 255;
/// The maximum number of paths that a hand edit lists.
pub const PATHS_MAX: usize = 8;

impl NodeClockOrConfigEditNotice {
    /// Whether the notice is short enough for the log.
    pub fn fits_log_size_limits(&self) -> bool {
        match self {
            NodeClockOrConfigEditNotice::Clock { .. } => true,
            NodeClockOrConfigEditNotice::HandEdit { kept, paths, .. } => {
                let mut names = kept.iter().chain(paths);
                paths.len() <= PATHS_MAX && names.all(|name| name.len() <= NAME_BYTES_MAX)
            }
        }
    }

    /// The node that sent the notice.
    pub fn node(&self) -> u32 {
        match self {
            NodeClockOrConfigEditNotice::Clock { node, .. }
            | NodeClockOrConfigEditNotice::HandEdit { node, .. } => *node,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeClockSkewStatus {
    /// The clock's reported offset in seconds, while it is suspect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspect_s: Option<i64>,
    /// The clock offset, in microseconds, that was declared correct with the job `clock_accept`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted_us: Option<i64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlong_file_name_exceeds_the_limit() {
        let edit = |kept| NodeClockOrConfigEditNotice::HandEdit {
            node: 11,
            revision: 4,
            kept,
            paths: Vec::new(),
        };
        assert!(
            edit(None).fits_log_size_limits() && edit(Some("e".repeat(255))).fits_log_size_limits()
        );
        assert!(!edit(Some("e".repeat(256))).fits_log_size_limits());
        assert!(
            NodeClockOrConfigEditNotice::Clock { node: 11, off_s: Some(i64::MAX), right: false }
                .fits_log_size_limits()
        );
    }
}
