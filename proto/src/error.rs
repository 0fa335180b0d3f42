//! Errors as a client sees them: a stable integer code, a stable name, a sentence, and data.
//!
//! A JSON-RPC error and an XML-RPC fault carry the same code.
//! An error never contains a parameter's value. It names the field and gives a hint.

use crate::FailureCause;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The stable error codes of the RPC protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(i32)]
pub enum ErrorCode {
    /// The body is not JSON or XML, or is nested too deeply.
    ParseError = -32700,
    /// The body is JSON or XML but not a request.
    InvalidRequest = -32600,
    /// No such method.
    UnknownMethod = -32601,
    /// The arguments of the RPC method, as opposed to the job's parameters, are invalid.
    InvalidArguments = -32602,
    /// An internal error of the daemon.
    Internal = -32603,
    /// No job of that name.
    UnknownJob = -32001,
    /// A job parameter is wrong, missing or unknown.
    InvalidParameter = -32002,
    /// The caller may not do this.
    Forbidden = -32003,
    /// No such job id, or one the caller may not see.
    UnknownJobId = -32004,
    /// The cluster has no master. Sent only over `/ws`. Other endpoints return HTTP 503.
    NoMaster = -32005,
    /// A limit of the daemon is reached; try again later.
    TooBusy = -32006,
    /// The call conflicts with an earlier use of its idempotency key, or with the dry-run plan that
    /// it refers to.
    Conflict = -32007,
    /// The login has expired. Sent only over `/ws`. Other endpoints return HTTP 401.
    LoginRequired = -32008,
    /// A batch, body or value is over its limit.
    TooLarge = -32009,
    /// The call was proposed to the raft log, but this node does not know whether it took effect.
    OutcomeUnknown = -32010,
    /// The call needs a code of the user's second factor. The field `secret` asks to enrol first.
    CodeRequired = -32011,
}

impl ErrorCode {
    /// Every error code, in the order in which the protocol lists them.
    pub const ALL: [ErrorCode; 16] = [
        ErrorCode::ParseError,
        ErrorCode::InvalidRequest,
        ErrorCode::UnknownMethod,
        ErrorCode::InvalidArguments,
        ErrorCode::Internal,
        ErrorCode::UnknownJob,
        ErrorCode::InvalidParameter,
        ErrorCode::Forbidden,
        ErrorCode::UnknownJobId,
        ErrorCode::NoMaster,
        ErrorCode::TooBusy,
        ErrorCode::Conflict,
        ErrorCode::LoginRequired,
        ErrorCode::TooLarge,
        ErrorCode::OutcomeUnknown,
        ErrorCode::CodeRequired,
    ];

    /// The integer on the wire.
    pub const fn number(self) -> i32 {
        self as i32
    }

    /// The stable name in `data.name`.
    pub const fn name(self) -> &'static str {
        match self {
            ErrorCode::ParseError => "parse_error",
            ErrorCode::InvalidRequest => "invalid_request",
            ErrorCode::UnknownMethod => "unknown_method",
            ErrorCode::InvalidArguments => "invalid_arguments",
            ErrorCode::Internal => "internal",
            ErrorCode::UnknownJob => "unknown_job",
            ErrorCode::InvalidParameter => "invalid_parameter",
            ErrorCode::Forbidden => "forbidden",
            ErrorCode::UnknownJobId => "unknown_job_id",
            ErrorCode::NoMaster => "no_master",
            ErrorCode::TooBusy => "too_busy",
            ErrorCode::Conflict => "conflict",
            ErrorCode::LoginRequired => "login_required",
            ErrorCode::TooLarge => "too_large",
            ErrorCode::OutcomeUnknown => "outcome_unknown",
            ErrorCode::CodeRequired => "code_required",
        }
    }

    /// The code with this number, if there is one.
    pub fn from_number(number: i64) -> Option<ErrorCode> {
        ErrorCode::ALL.into_iter().find(|code| i64::from(code.number()) == number)
    }

    /// Whether the same call may succeed later without being changed.
    pub const fn retryable(self) -> bool {
        matches!(self, ErrorCode::NoMaster | ErrorCode::TooBusy)
    }
}

/// The prefix of the error for an unknown name.
const NO_SUCH: &str = "there is no ";
/// Maximum number of names that a hint lists.
const OFFERED_MAX: usize = 24;

/// Sanitizes a name from a request for an error message, by removing control characters and
/// truncating it.
pub fn shown(name: &str) -> String {
    name.chars().filter(|c| !c.is_control()).take(64).collect()
}

/// The error response to a request that created no job.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct RpcError {
    /// The stable code.
    #[serde(with = "code_as_number")]
    pub code: ErrorCode,
    /// A human-readable sentence.
    pub message: String,
    /// Tells errors with the same code apart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<FailureCause>,
    /// The name of the offending argument, parameter or key.
    pub field: Option<String>,
    /// A suggestion for fixing the error.
    pub hint: Option<String>,
    /// Whether the same call may succeed later.
    pub retryable: bool,
    /// The call's idempotency key, where it had one.
    pub request_id: Option<String>,
    /// The paths of the values that look like secrets, if the call is refused for those.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub paths: Box<[String]>,
}

impl RpcError {
    /// Creates an error. The code determines whether the error is retryable.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> RpcError {
        RpcError {
            code,
            message: message.into(),
            cause: None,
            field: None,
            hint: None,
            retryable: code.retryable(),
            request_id: None,
            paths: Box::default(),
        }
    }

    /// Sets the name of the offending field.
    #[must_use]
    pub fn field(mut self, field: impl Into<String>) -> RpcError {
        self.field = Some(field.into());
        self
    }

    /// Sets a suggestion for fixing the error.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> RpcError {
        self.hint = Some(hint.into());
        self
    }

    /// The error of a read whose path has no value.
    pub fn absent(field: &str, path: &str) -> RpcError {
        let error = RpcError::invalid(field, format!("{}{path}", crate::phrases::NOTHING_AT));
        RpcError { cause: Some(FailureCause::Absent), ..error }
    }

    /// An error for an invalid parameter. The message is the parameter's name, followed by the
    /// reason.
    pub fn invalid(field: &str, why: impl std::fmt::Display) -> RpcError {
        let field = shown(field);
        // Sanitize the reason, because JSON and YAML parsers quote unknown keys from the input.
        let why: String = why.to_string().chars().filter(|c| !c.is_control()).take(400).collect();
        RpcError::new(ErrorCode::InvalidParameter, format!("`{field}`: {why}")).field(field)
    }

    /// An error for an unknown name of the given kind. The hint suggests known names.
    pub fn no_such<'a>(
        field: &str,
        kind: &str,
        name: &str,
        known: impl IntoIterator<Item = &'a str>,
    ) -> RpcError {
        let name = shown(name);
        let known = Vec::from_iter(known);
        let hint = match (crate::nearest::nearest(&name, known.iter().copied()), known.len()) {
            (Some(meant), _) => format!("did you mean `{meant}`?"),
            (None, 0) => "there is none yet".to_owned(),
            (None, ..=OFFERED_MAX) => format!("there are {}", known.join(", ")),
            (None, count) => format!("there are {count}, such as {}", known[..3].join(", ")),
        };
        let message = format!("{NO_SUCH}{kind} {name:?}");
        RpcError::new(ErrorCode::InvalidParameter, message).field(field).hint(hint)
    }

    /// Whether [`RpcError::no_such`] created this error, on this or another node.
    pub fn is_no_such(&self) -> bool {
        self.code == ErrorCode::InvalidParameter && self.message.starts_with(NO_SUCH)
    }

    /// An error for a feature that this version does not implement.
    pub fn not_in_this_version(field: impl Into<String>) -> RpcError {
        let field = field.into();
        RpcError::new(
            ErrorCode::InvalidParameter,
            format!("`{field}` is not available in this version"),
        )
        .field(field)
        .hint("not in this version")
    }

    /// The error for a job id that does not exist or is hidden from the caller. Both cases look the
    /// same.
    pub fn unknown_job_id(id: &str) -> RpcError {
        let shown = shown(id);
        RpcError::new(ErrorCode::UnknownJobId, format!("there is no job with the id {shown:?}"))
            .field("id")
            .hint("job_history lists your jobs")
    }

    /// The error for a read that wants a secret in clear from a node without a master.
    pub fn stale_secret() -> RpcError {
        RpcError::new(ErrorCode::NoMaster, "this node has no master, so it reveals no secret")
            .hint("call another node")
    }

    /// The message followed by the hint, as one string.
    pub fn with_hint(&self) -> String {
        self.hint.iter().fold(self.message.clone(), |text, hint| format!("{text}; {hint}"))
    }

    /// The object in `error.data`.
    pub fn data(&self) -> Value {
        let mut data = json!({"name": self.code.name(), "retryable": self.retryable});
        for (key, value) in
            [("field", &self.field), ("hint", &self.hint), ("request_id", &self.request_id)]
        {
            if let Some(text) = value {
                data[key] = json!(text);
            }
        }
        if let Some(cause) = self.cause {
            data["cause"] = json!(cause);
        }
        if !self.paths.is_empty() {
            data["paths"] = json!(self.paths);
        }
        data
    }

    /// The JSON-RPC `error` member.
    pub fn to_json(&self) -> Value {
        json!({"code": self.code.number(), "message": self.message, "data": self.data()})
    }

    /// Parses a JSON-RPC `error` member. Returns `None` if it is not a Tiebeam error.
    pub fn from_json(error: &Value) -> Option<RpcError> {
        let text = |key: &str| error["data"][key].as_str().map(str::to_owned);
        Some(RpcError {
            code: ErrorCode::from_number(error["code"].as_i64()?)?,
            message: error["message"].as_str()?.to_owned(),
            cause: Deserialize::deserialize(&error["data"]["cause"]).unwrap_or_default(),
            field: text("field"),
            hint: text("hint"),
            retryable: error["data"]["retryable"].as_bool().unwrap_or(false),
            request_id: text("request_id"),
            paths: Deserialize::deserialize(&error["data"]["paths"]).unwrap_or_default(),
        })
    }
}

mod code_as_number {
    use super::ErrorCode;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub fn serialize<S: Serializer>(code: &ErrorCode, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_i32(code.number())
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<ErrorCode, D::Error> {
        let number = i64::deserialize(input)?;
        ErrorCode::from_number(number)
            .ok_or_else(|| D::Error::custom(format!("unknown error code {number}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_have_one_number_and_one_name_each() {
        let numbers: std::collections::BTreeSet<_> =
            ErrorCode::ALL.iter().map(|c| c.number()).collect();
        let names: std::collections::BTreeSet<_> =
            ErrorCode::ALL.iter().map(|c| c.name()).collect();
        assert_eq!((numbers.len(), names.len()), (16, 16));
    }

    #[test]
    fn error_round_trips_through_json() {
        let error = RpcError::new(ErrorCode::TooBusy, "full").field("jobs").hint("later");
        assert_eq!(RpcError::from_json(&error.to_json()), Some(error));
    }

    #[test]
    fn a_hidden_id_is_shown_without_control_characters() {
        assert!(!RpcError::unknown_job_id("1\n2\u{0}").message.contains('\n'));
    }
}
