//! Why a job or a call has failed, for programs. Its sentence is for people, and may change.

use crate::Outcome;
use serde::{Deserialize, Serialize};

/// A cause of failure on which a caller may want to act.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FailureCause {
    /// The path has no value.
    Absent,
    /// A path has another revision than the call expects, or a key another index.
    IndexDiffers,
    /// A value or the configuration would exceed its size limit.
    TooLarge,
    /// A freeze has declined the job.
    Frozen,
    /// The cluster no longer knows whether the call's `request_id` has made a job.
    RequestIdExpired,
    /// The call would replace a map, and so remove a secret that it does not name.
    RemovesSecret,
    /// The text of a new key looks like a secret, and no reader would lose it by encryption.
    NewSecret,
    /// A cause that only a newer version knows.
    #[serde(other)]
    Other,
}

impl FailureCause {
    /// The outcome of a job that ends for this cause.
    pub const fn outcome(self) -> Outcome {
        match self {
            FailureCause::IndexDiffers | FailureCause::RequestIdExpired => Outcome::Conflict,
            FailureCause::Frozen => Outcome::Declined,
            FailureCause::Absent
            | FailureCause::TooLarge
            | FailureCause::RemovesSecret
            | FailureCause::NewSecret
            | FailureCause::Other => Outcome::Failed,
        }
    }
}
