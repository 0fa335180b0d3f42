//! Exit statuses. Scripts depend on them, so the meaning of a number must never change.

use crate::error::Error;
use std::process::ExitCode;
use tiebeam_proto::ErrorCode;
use tiebeam_proto::outcome::UNFINISHED;

/// The program's exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CliExitStatus {
    /// Success, with or without warnings.
    Ok = 0,
    /// The job failed, was declined, cancelled, timed out, or conflicted.
    JobFailed = 1,
    /// Wrong usage, or a parameter that the daemon refuses.
    Usage = 2,
    /// Forbidden, or no login.
    Forbidden = 3,
    /// No node is reachable, there is no master, or the master is too busy.
    Unreachable = 4,
    /// The job still runs.
    Unfinished = 5,
    /// It is unknown whether the job took effect.
    Indeterminate = 6,
    /// `cluster diff` has found a difference.
    Differs = 7,
}

impl From<CliExitStatus> for ExitCode {
    fn from(exit: CliExitStatus) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

impl CliExitStatus {
    /// The exit status for a job's `result_code`.
    pub fn from_result_code(code: i64) -> CliExitStatus {
        match code {
            0 => CliExitStatus::Ok,
            UNFINISHED => CliExitStatus::Unfinished,
            7 => CliExitStatus::Indeterminate,
            _ => CliExitStatus::JobFailed,
        }
    }

    /// The exit status for a failed call.
    pub fn from_error(error: &Error) -> CliExitStatus {
        match error {
            Error::Job(result) => CliExitStatus::from_result_code(result.result_code),
            Error::NoAddress
            | Error::NoUser
            | Error::Settings { .. }
            | Error::Type { .. }
            | Error::Address { .. }
            | Error::File { .. }
            | Error::Tls { .. } => CliExitStatus::Usage,
            Error::Unreachable { .. }
            | Error::Redirect { .. }
            | Error::Status { .. }
            | Error::Answer { .. } => CliExitStatus::Unreachable,
            Error::Transfer { status: 400 | 413, .. } => CliExitStatus::Usage,
            Error::Transfer { status: 503, .. } => CliExitStatus::Unreachable,
            Error::RpcUnknown { .. }
            | Error::EventGap { .. }
            | Error::Transfer { .. }
            | Error::Write(_) => CliExitStatus::JobFailed,
            Error::NoMaster { .. }
            | Error::AnswerLost { .. }
            | Error::Login { .. }
            | Error::Refused { .. }
            | Error::Rpc(_) => {
                error.code().map_or(CliExitStatus::JobFailed, CliExitStatus::from_error_code)
            }
        }
    }

    fn from_error_code(code: ErrorCode) -> CliExitStatus {
        match code {
            ErrorCode::ParseError
            | ErrorCode::InvalidRequest
            | ErrorCode::UnknownMethod
            | ErrorCode::InvalidArguments
            | ErrorCode::UnknownJob
            | ErrorCode::InvalidParameter
            | ErrorCode::UnknownJobId
            | ErrorCode::TooLarge => CliExitStatus::Usage,
            ErrorCode::Forbidden | ErrorCode::LoginRequired | ErrorCode::CodeRequired => {
                CliExitStatus::Forbidden
            }
            ErrorCode::NoMaster | ErrorCode::TooBusy => CliExitStatus::Unreachable,
            ErrorCode::Internal | ErrorCode::Conflict => CliExitStatus::JobFailed,
            ErrorCode::OutcomeUnknown => CliExitStatus::Indeterminate,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_proto::{Outcome, RpcError};

    #[test]
    fn outcomes_have_the_statuses_of_the_table() {
        let statuses: Vec<u8> =
            Outcome::ALL.iter().map(|o| CliExitStatus::from_result_code(o.code()) as u8).collect();
        assert_eq!(statuses, [0, 1, 1, 1, 1, 1, 6]);
        assert_eq!(CliExitStatus::from_result_code(UNFINISHED) as u8, 5);
    }

    #[test]
    fn error_replies_have_the_statuses_of_the_table() {
        for (code, status) in [
            (ErrorCode::InvalidParameter, 2),
            (ErrorCode::UnknownJob, 2),
            (ErrorCode::Forbidden, 3),
            (ErrorCode::LoginRequired, 3),
            (ErrorCode::NoMaster, 4),
            (ErrorCode::OutcomeUnknown, 6),
        ] {
            let error = Error::Rpc(RpcError::new(code, "x"));
            assert_eq!(CliExitStatus::from_error(&error) as u8, status, "{code:?}");
        }
    }
}
