//! Errors of changes to the tree. Apply writes their texts into records, so the texts never change.

use crate::path::Path;
use tiebeam_proto::limits::CONFIG_LIMITS;

/// The reason why a change of the tree is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TreeError {
    /// A name of the path leads through a value that is no map.
    #[error("{0} is a value, not a map: nothing can stand below it")]
    NotAMap(Path),
    /// One value is too large.
    #[error("the value at {0} has {1} bytes; at most {max} are allowed", max = CONFIG_LIMITS.0)]
    ValueTooLarge(Path, usize),
    /// The tree would be too large.
    #[error("the configuration would have {0} bytes of {max} allowed", max = CONFIG_LIMITS.1)]
    TreeTooLarge(usize),
    /// The tree would be too deep.
    #[error("{0} is nested deeper than {max} levels", max = CONFIG_LIMITS.2)]
    TooDeep(Path),
    /// A map has an empty name or one with a control character.
    #[error("a name below {0} is empty or holds a control character")]
    BadName(Path),
    /// The root cannot be a value or be removed.
    #[error("the root of the configuration must be a map")]
    Root,
    /// A user's value uses the form that is kept for sealed secrets.
    #[error("the value at {0} uses the reserved name `$sealed`")]
    Reserved(Path),
}
