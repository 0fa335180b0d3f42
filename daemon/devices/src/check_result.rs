//! The result of one check on one device.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Characters that are kept of a text that a device or program sent.
const TEXT_CHARS_MAX: usize = 500;

/// A value, null where the check does not apply, or the reason why there is no value.
pub type Cell = Result<Value, CheckFailure>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckFailureKind {
    /// The device answered that something is wrong.
    Bad,
    /// There was no answer in time.
    Silent,
    /// There was a definite no.
    Refused,
    /// The key or the machine is not the trusted one.
    Changed,
    /// The check needs a login that did not work.
    Skipped,
    /// The survey ended before the check did.
    Late,
    /// The member could not look.
    #[serde(other)]
    Failed,
}

/// A fault and its explanation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckFailure {
    /// The kind.
    pub fault: CheckFailureKind,
    /// One line for the operator.
    pub why: String,
}

impl CheckFailureKind {
    /// The word in the table.
    pub const fn as_str(self) -> &'static str {
        match self {
            CheckFailureKind::Bad => "bad",
            CheckFailureKind::Silent => "silent",
            CheckFailureKind::Refused | CheckFailureKind::Changed => "refused",
            CheckFailureKind::Skipped => "skipped",
            CheckFailureKind::Late | CheckFailureKind::Failed => "failed",
        }
    }

    /// This fault with an explanation.
    pub fn with_reason(self, why: impl AsRef<str>) -> CheckFailure {
        CheckFailure { fault: self, why: sanitize_line(why.as_ref()) }
    }
}

/// The beginning of the explanation of a login that a BMC denied.
pub const DENIED: &str = "the BMC denied the login";
/// Words in that explanation if the login has worked before, and so gets only a short pause.
pub const TRIED_AGAIN: &str = "it has worked, and is tried again";

impl CheckFailure {
    /// Whether a BMC denied the login.
    pub fn is_denial(&self) -> bool {
        self.why.starts_with(DENIED)
    }
}

impl std::fmt::Display for CheckFailure {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}: {}", self.fault.as_str(), self.why)
    }
}

/// A foreign text as one short line, which every protocol and terminal can carry.
pub fn sanitize_line(text: &str) -> String {
    printable_chars(text).take(TEXT_CHARS_MAX).collect()
}

/// The characters of a trimmed text, with blanks for control characters.
pub fn printable_chars(text: &str) -> impl Iterator<Item = char> {
    text.trim().chars().map(|c| if c.is_control() { ' ' } else { c })
}

/// The cell of a check that has no other value.
pub fn ok() -> Cell {
    Ok("ok".into())
}

/// A foreign value as one short line, if that value is a text and not empty.
pub fn sanitized_string(value: &Value) -> Option<String> {
    value.as_str().map(sanitize_line).filter(|text| !text.is_empty())
}
