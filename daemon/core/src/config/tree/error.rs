//! Errors from changing the configuration tree.
//!
//! The messages must never change. The state machine writes them into hashed history records, which
//! must be identical on nodes of different versions.

use crate::config::path::ConfigPath;
use tiebeam_proto::limits::{CONFIG_LIMITS, DIFF_BYTES_MAX, VALUES_BYTES_MAX};

/// The reason why a change of the tree is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TreeError {
    /// An ancestor of the path is a leaf rather than a map.
    #[error("{0} is a value, not a map: nothing can stand below it")]
    NotAMap(ConfigPath),
    #[error("the value at {at} has {bytes} bytes; at most {bytes_max} are allowed")]
    ValueTooLarge { at: ConfigPath, bytes: usize, bytes_max: usize },
    /// The tree would be too large.
    #[error("the configuration would have {bytes} bytes of {bytes_max} allowed")]
    TreeTooLarge { bytes: usize, bytes_max: usize },
    #[error("the configuration would have {values} values of {values_max} allowed")]
    TooManyValues { values: usize, values_max: usize },
    /// Its undo would not fit into an entry of the log.
    #[error(
        "one change may add or take away {} MiB of values, and its diff may have {} MiB",
        VALUES_BYTES_MAX >> 20,
        DIFF_BYTES_MAX >> 20
    )]
    ChangeTooLarge,
    /// The tree would be too deep.
    #[error("{0} is nested deeper than {max} levels", max = CONFIG_LIMITS.2)]
    TooDeep(ConfigPath),
    /// A key in a map is empty or contains a control character.
    #[error("a name below {0} is empty or holds a control character")]
    BadName(ConfigPath),
    /// The root cannot be a value or be removed.
    #[error("the root of the configuration must be a map")]
    Root,
    /// A user's value contains the key that is reserved for sealed secrets.
    #[error("the value at {0} uses the reserved name `$sealed`")]
    Reserved(ConfigPath),
}
