//! The errors that a job function can return, and the job outcome for each error.

use serde_json::Value;
use tiebeam_core::config::tree::TreeError;
use tiebeam_core::config::validation::Violation;
use tiebeam_core::job::live::GiveUpReason;
use tiebeam_proto::{ErrorCode, FailureCause, Outcome, RpcError};

/// The error of a job function. The message is shown to the caller. It names the problem and the
/// remedy, and never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JobError {
    /// The job could not do its work.
    #[error("{0}")]
    Failed(String),
    /// A precondition that the caller specified is not met.
    #[error("{0}")]
    Conflict(String),
    /// The job was cancelled while it ran.
    #[error("{0}")]
    Cancelled(String),
    /// The job's deadline passed, and none of its work is still running.
    #[error("{0}")]
    Timeout(String),
    /// It is unknown whether the job took effect.
    #[error("{0}")]
    Indeterminate(String),
    /// A command never started, because its node stayed offline until the wait timed out.
    #[error("{0}")]
    NotRun(String),
    /// A command never started, because its node was suspended meanwhile.
    #[error("is suspended and runs no commands")]
    Suspended,
    /// A command's node stopped responding. It is not known yet whether the command took effect.
    #[error("{0}")]
    Silent(String),
    /// Access rights or cluster rules refuse the change.
    #[error("{0}")]
    Declined(String),
    /// A failure on which programs act. The cause decides the outcome.
    #[error("{text}")]
    Caused { cause: FailureCause, text: String, output: Option<Value> },
    /// The job did not succeed, but has an output, such as the result of each node or device.
    #[error("{text}")]
    Partly {
        /// The outcome of the worst child job.
        outcome: Outcome,
        /// The failed child jobs, with their errors.
        text: String,
        /// The job's output despite the error.
        output: Value,
    },
}

impl JobError {
    /// The job's outcome for this error.
    pub fn outcome(&self) -> Outcome {
        match self {
            JobError::Failed(_) | JobError::NotRun(_) | JobError::Suspended => Outcome::Failed,
            JobError::Conflict(_) => Outcome::Conflict,
            JobError::Cancelled(_) => Outcome::Cancelled,
            JobError::Timeout(_) => Outcome::Timeout,
            JobError::Indeterminate(_) | JobError::Silent(_) => Outcome::Indeterminate,
            JobError::Declined(_) => Outcome::Declined,
            JobError::Caused { cause, .. } => cause.outcome(),
            JobError::Partly { outcome, .. } => *outcome,
        }
    }

    /// The partial output of a job that did not succeed.
    pub fn partial_output(&self) -> Option<&Value> {
        match self {
            JobError::Partly { output, .. } => Some(output),
            JobError::Caused { output, .. } => output.as_ref(),
            _ => None,
        }
    }

    pub fn cause(&self) -> Option<FailureCause> {
        if let JobError::Caused { cause, .. } = self { Some(*cause) } else { None }
    }

    pub(crate) fn caused(cause: FailureCause, text: String) -> JobError {
        JobError::Caused { cause, text, output: None }
    }

    /// The error with which a cancelled or timed-out job ends.
    pub fn from_cancel_or_deadline(job: &tiebeam_core::Job, clock_us: u64) -> Option<JobError> {
        if let Some(by) = &job.cancel {
            return Some(JobError::Cancelled(format!("cancelled by {by}")));
        }
        (job.deadline_us <= clock_us).then(|| JobError::Timeout("the job's deadline passed".into()))
    }

    /// Creates a `Failed` error with this message.
    pub fn failed(text: impl Into<String>) -> JobError {
        JobError::Failed(text.into())
    }
}

impl From<GiveUpReason> for JobError {
    fn from(refusal: GiveUpReason) -> JobError {
        match refusal {
            GiveUpReason::NotRun(text) => JobError::NotRun(text),
            GiveUpReason::Suspended => JobError::Suspended,
            GiveUpReason::Silent(text) => JobError::Silent(text),
            GiveUpReason::Denied(text) => JobError::Declined(text),
            GiveUpReason::Cancelled(text) => JobError::Cancelled(text),
            GiveUpReason::Late(text) => JobError::Timeout(text),
            GiveUpReason::Indeterminate(text) => JobError::Indeterminate(text),
        }
    }
}

/// Converts a parameter validation error into a job failure. A check that passed at submission can
/// fail in the job function, because the replicated state may have changed since.
impl From<RpcError> for JobError {
    fn from(error: RpcError) -> JobError {
        match error.cause.or((error.code == ErrorCode::TooLarge).then_some(FailureCause::TooLarge))
        {
            Some(cause) => JobError::caused(cause, error.with_hint()),
            None => JobError::Failed(error.with_hint()),
        }
    }
}

impl From<TreeError> for JobError {
    fn from(error: TreeError) -> JobError {
        let hint = match &error {
            TreeError::TreeTooLarge { .. } | TreeError::TooManyValues { .. } => "delete values",
            TreeError::ChangeTooLarge => "it could not be undone, so change smaller paths in turn",
            TreeError::ValueTooLarge { at, .. } if at.section() == "app" => {
                "a list or a string is one value: store its items in a map, or put it into a \
                 bucket as a file"
            }
            _ => return JobError::Failed(error.to_string()),
        };
        JobError::caused(FailureCause::TooLarge, format!("{error}; {hint}"))
    }
}

impl From<Violation> for JobError {
    fn from(violation: Violation) -> JobError {
        JobError::Declined(violation.to_string())
    }
}

/// Creates the error that rejects a parameter before the job is submitted. The error never contains
/// the parameter's value.
pub(crate) fn invalid_param(field: impl Into<String>, message: impl Into<String>) -> RpcError {
    RpcError::new(ErrorCode::InvalidParameter, message).field(field)
}

/// Lists the first `named_max` items for a message, and counts the others.
pub(crate) fn list_some(items: &[impl ToString], named_max: usize) -> String {
    let named = Vec::from_iter(items.iter().take(named_max).map(ToString::to_string)).join(", ");
    match items.len().saturating_sub(named_max) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}
