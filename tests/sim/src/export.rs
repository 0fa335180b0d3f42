//! Calls as JSON lines, for a linearizability checker that is not ours.
//!
//! One line a call: `{client, call_ns, return_ns|null, op, path, in, out}`. `return_ns` is null if
//! the client never learned what became of the call: it may have taken effect at any time after
//! `call_ns`, once, or never.

use super::linearizability::{RegisterOp, RegisterResult};
use serde::Serialize;
use serde_json::{Value, json};

/// A call of a client on one register.
#[derive(Clone, Debug, Serialize)]
pub struct ExportedCall {
    /// The client.
    pub client: usize,
    /// When it called, in nanoseconds of the simulation.
    pub call_ns: u64,
    /// When it was answered.
    pub return_ns: Option<u64>,
    /// `read`, `set` or `delete`.
    pub op: &'static str,
    /// The register.
    pub path: &'static str,
    /// The input: `{value, expect_revision}`.
    #[serde(rename = "in")]
    pub given: Value,
    /// The response: `{value}`, `{revision}` or `{conflict: true}`. Null if there was none.
    #[serde(rename = "out")]
    pub told: Value,
}

impl ExportedCall {
    /// A call as the client saw it.
    pub(super) fn new(
        (client, path): (usize, &'static str),
        (call_ns, return_ns): (u64, u64),
        act: &RegisterOp,
        result: &RegisterResult,
    ) -> ExportedCall {
        let (op, given) = match act {
            RegisterOp::Read => ("read", Value::Null),
            RegisterOp::Delete => ("delete", Value::Null),
            RegisterOp::Set { value, expect } => {
                ("set", json!({"value": value, "expect_revision": expect}))
            }
        };
        let told = match result {
            RegisterResult::Done(revision) => json!({"revision": revision}),
            RegisterResult::Value(value) => json!({"value": value}),
            RegisterResult::Conflict => json!({"conflict": true}),
            RegisterResult::Unknown => Value::Null,
        };
        let return_ns = (*result != RegisterResult::Unknown).then_some(return_ns);
        ExportedCall { client, call_ns, return_ns, op, path, given, told }
    }
}
