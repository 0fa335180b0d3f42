//! JSON-RPC 2.0: parses requests and batches, and returns the responses in the order of the calls.
//!
//! JSON-RPC servers differ in some details, and this one behaves as follows. An id may be a string,
//! any number or null, and is echoed unchanged. A call without `id` is a notification, which runs
//! but gets no response. The calls of a batch run concurrently. A batch over the size limit is
//! refused entirely.
//!
//! The HTTP and WebSocket handlers both use this module, and differ in how they run a single call.

use super::method_table::{SerializedResponse, error_reply};
use crate::http_response;
use futures_util::future::join_all;
use serde_json::{Map, Value};
use std::future::Future;
use tiebeam_proto::json::{self, Reason};
use tiebeam_proto::limits::{BATCH_MAX, CALL_VALUES_MAX, NESTING_MAX};
use tiebeam_proto::{ErrorCode, Params, RpcError};

/// A parsed JSON-RPC request body.
#[derive(Debug)]
pub enum JsonBody {
    /// A single call outside a batch.
    Single(JsonCall),
    /// A batch with at least one member.
    Batch(Vec<JsonCall>),
    /// The body is invalid. The response is one error with a null id.
    Refused(RpcError),
}

/// One call of a message.
#[derive(Debug)]
pub struct JsonCall {
    /// The request id. `None` marks a notification.
    pub id: Option<Value>,
    /// The method and parameters, or the reason that the call is invalid.
    pub call: Result<(String, Params), RpcError>,
}

/// The response. It is empty if there were only notifications.
#[derive(Debug, Default)]
pub struct CombinedResponse {
    /// The JSON text.
    pub json: Option<String>,
    /// The error code, if every call (including notifications) failed with the same code. The
    /// server redirects a batch to the master only if that code is `NoMaster`. Otherwise some calls
    /// may have run, and the client would repeat them.
    pub common_error: Option<ErrorCode>,
}

/// Parses a body, enforcing the nesting and batch size limits.
pub fn parse_message(body: &[u8]) -> JsonBody {
    match parse_json(body) {
        Ok(value) => message_from_value(value),
        Err(error) => JsonBody::Refused(error),
    }
}

/// Parses JSON, enforcing the nesting limit.
///
/// # Errors
///
/// `parse_error` with the position in the input.
pub fn parse_json(body: &[u8]) -> Result<Value, RpcError> {
    json::parse_within(body, NESTING_MAX, CALL_VALUES_MAX).map_err(|error| {
        let wrong = RpcError::new(error.code(), format!("no JSON: {error}"));
        match error.reason {
            Reason::TooDeep(_) => wrong.hint(format!("at most {NESTING_MAX} levels")),
            Reason::TooMany => wrong.hint("send it in several calls"),
            Reason::TooLong => RpcError::new(error.code(), error.to_string())
                .hint("send a text: a number would lose digits"),
            _ => wrong,
        }
    })
}

fn message_from_value(value: Value) -> JsonBody {
    let refused = |code, text: &str| JsonBody::Refused(RpcError::new(code, text));
    match value {
        Value::Array(members) if members.is_empty() => {
            refused(ErrorCode::InvalidRequest, "a batch has at least one call")
        }
        Value::Array(members) if members.len() > BATCH_MAX => {
            refused(ErrorCode::TooLarge, &format!("a batch has at most {BATCH_MAX} calls"))
        }
        Value::Array(members) => JsonBody::Batch(members.into_iter().map(parse_call).collect()),
        other => JsonBody::Single(parse_call(other)),
    }
}

/// Parses one call from its JSON value.
pub fn parse_call(value: Value) -> JsonCall {
    let invalid = |text: &str| Err(RpcError::new(ErrorCode::InvalidRequest, text));
    let Value::Object(mut call) = value else {
        return JsonCall { id: Some(Value::Null), call: invalid("a call is an object") };
    };
    let id = match call.remove("id") {
        None => None,
        Some(id @ (Value::Null | Value::Number(_) | Value::String(_))) => Some(id),
        Some(_) => {
            let call = invalid("an id is a string, a number or null");
            return JsonCall { id: Some(Value::Null), call };
        }
    };
    let call = extract_method_and_params(call);
    // An invalid call always gets an error response, even if it has no id and so looks like a
    // notification. The response then has the id null.
    let id = if call.is_err() { Some(id.unwrap_or_default()) } else { id };
    JsonCall { id, call }
}

fn extract_method_and_params(mut call: Map<String, Value>) -> Result<(String, Params), RpcError> {
    let invalid = |text: &str| Err(RpcError::new(ErrorCode::InvalidRequest, text));
    if call.get("jsonrpc").and_then(Value::as_str) != Some("2.0") {
        return invalid("`jsonrpc` must be \"2.0\"");
    }
    let Some(Value::String(method)) = call.remove("method") else {
        return invalid("`method` must be the name of a method");
    };
    let params = match call.remove("params") {
        None | Some(Value::Null) => Params::none(),
        Some(Value::Array(list)) => Params::Positional(list),
        Some(Value::Object(map)) => Params::Named(map),
        Some(_) => return invalid("`params` must be a list or an object"),
    };
    Ok((method, params))
}

impl JsonBody {
    /// The calls that can be run.
    pub fn valid_calls(&self) -> impl Iterator<Item = &(String, Params)> {
        let members: &[JsonCall] = match self {
            JsonBody::Single(member) => std::slice::from_ref(member),
            JsonBody::Batch(members) => members,
            JsonBody::Refused(_) => &[],
        };
        members.iter().filter_map(|member| member.call.as_ref().ok())
    }

    /// Runs every call with `run` and combines the responses. `run` returns `None` if it has sent
    /// the response itself.
    pub async fn run_calls<F, R>(self, run: F) -> CombinedResponse
    where
        F: Fn(Value, String, Params) -> R,
        R: Future<Output = Option<SerializedResponse>>,
    {
        match self {
            JsonBody::Refused(error) => into_reply(Some(error_reply(&Value::Null, &error))),
            JsonBody::Single(member) => run_single_call(member, &run).await,
            JsonBody::Batch(members) => {
                let running = members.into_iter().map(|member| run_single_call(member, &run));
                combine_replies(join_all(running).await)
            }
        }
    }
}

async fn run_single_call<F, R>(member: JsonCall, run: &F) -> CombinedResponse
where
    F: Fn(Value, String, Params) -> R,
    R: Future<Output = Option<SerializedResponse>>,
{
    let is_notification = member.id.is_none();
    let id = member.id.unwrap_or_default();
    let answered = match member.call {
        Err(error) => Some(error_reply(&id, &error)),
        Ok((method, params)) => run(id, method, params).await,
    };
    let CombinedResponse { json, common_error: every } = into_reply(answered);
    CombinedResponse { json: json.filter(|_text| !is_notification), common_error: every }
}

fn into_reply(answered: Option<SerializedResponse>) -> CombinedResponse {
    answered.map_or_else(CombinedResponse::default, |one| CombinedResponse {
        json: Some(one.json),
        common_error: one.code,
    })
}

fn combine_replies(replies: Vec<CombinedResponse>) -> CombinedResponse {
    let first = replies.first().and_then(|one| one.common_error);
    let common_error =
        first.filter(|code| replies.iter().all(|one| one.common_error == Some(*code)));
    let texts: Vec<String> = replies.into_iter().filter_map(|one| one.json).collect();
    CombinedResponse {
        json: (!texts.is_empty()).then(|| format!("[{}]", texts.join(","))),
        common_error,
    }
}

impl From<CombinedResponse> for http_response::HttpResponse {
    fn from(reply: CombinedResponse) -> http_response::HttpResponse {
        match reply.json {
            Some(json) => http_response::with_body(
                http::StatusCode::OK,
                http_response::JSON,
                json.into_bytes(),
            ),
            None => http_response::no_content(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn partly_executed_batch_is_not_redirected() {
        let run = |id: Value, method: String, _params: Params| async move {
            Some(match method.as_str() {
                "done" => SerializedResponse { json: "done".to_owned(), code: None },
                _ => error_reply(&id, &RpcError::new(ErrorCode::NoMaster, "not here")),
            })
        };
        let notification = |method: &str| format!(r#"{{"jsonrpc":"2.0","method":"{method}"}}"#);
        let lost = r#"{"jsonrpc":"2.0","id":1,"method":"lost"}"#;
        for (body, every) in [
            (format!("[{},{lost}]", notification("done")), None),
            (format!("[{},{lost}]", notification("lost")), Some(ErrorCode::NoMaster)),
            (notification("lost"), Some(ErrorCode::NoMaster)),
            (notification("done"), None),
        ] {
            let reply = parse_message(body.as_bytes()).run_calls(run).await;
            assert_eq!(reply.common_error, every, "{body}");
            assert_eq!(reply.json.is_some(), body.contains(lost), "{body}");
        }
    }
}
