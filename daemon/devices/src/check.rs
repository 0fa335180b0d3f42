//! The result of one check on one device.

pub mod condition;
pub mod kind;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The number of characters to which a string from a device or program is truncated.
const TEXT_CHARS_MAX: usize = 500;

/// The result of a check: a value, null if the check does not apply, or a failure.
pub type CheckResult = Result<Value, Failure>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    /// The device reported a fault.
    Bad,
    /// There was no answer in time.
    Silent,
    /// The device explicitly refused the request.
    Refused,
    /// The device's key or machine identity differs from the pinned value.
    Changed,
    /// The check was skipped, because the login that it needs failed.
    Skipped,
    /// The probe ran out of time before the check finished.
    Late,
    /// The node could not run the check.
    #[serde(other)]
    Failed,
}

/// The reason why a check produced no value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub fault: FailureKind,
    /// One line for the operator.
    pub why: String,
}

impl FailureKind {
    /// The failure's label in the device table.
    pub const fn as_str(self) -> &'static str {
        match self {
            FailureKind::Bad => "bad",
            FailureKind::Silent => "silent",
            FailureKind::Refused | FailureKind::Changed => "refused",
            FailureKind::Skipped => "skipped",
            FailureKind::Late | FailureKind::Failed => "failed",
        }
    }

    /// Creates a failure of this kind with an explanation.
    pub fn into_failure(self, why: impl AsRef<str>) -> Failure {
        Failure { fault: self, why: sanitize_line(why.as_ref()) }
    }
}

/// The prefix of the explanation when a BMC denied the login.
pub const DENIED: &str = "the BMC denied the login";
/// Text that is added to the message about a denied BMC login if the same credential has worked
/// before. The text tells the operator that the login will be retried after only a short pause.
pub const TRIED_AGAIN: &str = "it has worked, and is tried again";
/// The word by which a refusal tells of a closed port or connection, and not of a denied login.
/// Failures are stored as text, and released versions read this word too.
pub const CLOSED: &str = "closed";
pub const SSH_PORT_CLOSED: &str = "the port of ssh is closed";
pub const SSH_CONNECTION_CLOSED: &str = "sshd closed the connection";
/// In the refusal of a power request that the BMC has no reset type for.
pub const OFFERS_ONLY: &str = "offers only";
/// In the output of a power cycle, before a power state that was awaited in vain.
pub const NEVER_READ: &str = "never read";
/// A refusal that begins so is the BMC's own, and a second request would get it too.
pub const THE_BMC: &str = "the BMC";
const UNAVAILABLE: &str = "503 Service Unavailable";

impl Failure {
    pub fn is_closed(&self) -> bool {
        self.fault == FailureKind::Refused && self.why.contains(CLOSED)
    }

    /// Whether a BMC answered with the status 503, as many do while they write firmware.
    pub fn is_unavailable(&self) -> bool {
        self.why.contains(UNAVAILABLE)
    }

    /// Whether a failed BMC poll is permanent. Retrying such a poll is pointless, and could send a
    /// password to the wrong host.
    pub fn is_permanent(&self) -> bool {
        match self.fault {
            // A closed port is not a permanent failure, because a BMC closes its port while it
            // restarts. Neither is a denied login with a credential that has worked before.
            FailureKind::Refused => !self.is_closed() && !self.why.contains(TRIED_AGAIN),
            fault => {
                matches!(fault, FailureKind::Changed | FailureKind::Skipped)
            }
        }
    }

    /// Whether a BMC denied the login.
    pub fn is_login_denied(&self) -> bool {
        self.why.starts_with(DENIED)
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}: {}", self.fault.as_str(), self.why)
    }
}

/// Converts an untrusted string into one short line that is safe for any protocol or terminal.
pub fn sanitize_line(text: &str) -> String {
    printable_chars(text).take(TEXT_CHARS_MAX).collect()
}

/// The end of a text, with `…` in place of the rest. It begins with a whole line if one fits.
pub fn tail(text: &str, bytes_max: usize) -> String {
    let Some(start @ 1..) = text.len().checked_sub(bytes_max) else { return text.to_owned() };
    let end = &text[text.ceil_char_boundary(start)..];
    let line_start = end.find('\n').filter(|at| *at < bytes_max / 2).unwrap_or(0);
    format!("…{}", &end[line_start..])
}

/// The characters of the trimmed string, with control characters replaced by spaces.
pub fn printable_chars(text: &str) -> impl Iterator<Item = char> {
    text.trim().chars().map(|c| if c.is_control() { ' ' } else { c })
}

/// The result of a successful check that has no value to report.
pub fn ok_check_result() -> CheckResult {
    Ok("ok".into())
}

/// Converts an untrusted JSON string into one short line; `None` if it is empty or not a string.
pub fn sanitized_string(value: &Value) -> Option<String> {
    value.as_str().map(sanitize_line).filter(|text| !text.is_empty())
}
