//! What the routes of Consul's API and the jobs behind them agree on.

use crate::{FailureCause, ResultObject};

/// In a job's output: the key's present index, which the caller did not expect.
pub const INDEX_OUTPUT: &str = "index";
/// In a job's output: the value exceeds a size limit.
pub const TOO_LARGE_OUTPUT: &str = "too_large";
/// In a job's output: the name of the freeze that has declined it.
pub const FREEZE_OUTPUT: &str = "freeze";

/// The cause of a result that names none, because the cluster still has a node of 0.2.0. Such a
/// node reads the same outputs.
pub fn cause_in_output(result: &ResultObject) -> Option<FailureCause> {
    let output = result.result_output.as_ref()?;
    let all = [
        (INDEX_OUTPUT, FailureCause::IndexDiffers),
        (TOO_LARGE_OUTPUT, FailureCause::TooLarge),
        (FREEZE_OUTPUT, FailureCause::Frozen),
    ];
    let mut found = all.into_iter().filter(|(key, _)| !output[key].is_null());
    found.find(|(_, cause)| result.outcome() == Some(cause.outcome())).map(|(_, cause)| cause)
}

/// Which keys a path stands for. A key is a leaf below `app`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyMatch {
    /// The leaf at the path.
    Key,
    /// The leaves below the path.
    Below,
    /// The leaves whose path begins with its text.
    Prefix,
}

impl KeyMatch {
    /// The value of the parameter `match`.
    pub const fn name(self) -> &'static str {
        match self {
            KeyMatch::Key => "key",
            KeyMatch::Below => "below",
            KeyMatch::Prefix => "prefix",
        }
    }

    /// Reads the value of the parameter `match`.
    pub fn parse(name: &str) -> Option<KeyMatch> {
        [KeyMatch::Key, KeyMatch::Below, KeyMatch::Prefix].into_iter().find(|it| it.name() == name)
    }
}
