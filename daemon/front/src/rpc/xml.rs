//! Handles an XML-RPC call and returns a response or a fault. The codec is in the `proto` crate,
//! and the methods are the same as for JSON-RPC. Used by `rpc::body`.

use super::dispatch::DispatchContext;
use crate::http_response::{self, HttpResponse};
use http::StatusCode;
use serde_json::Value;
use tiebeam_proto::{ErrorCode, Params, RpcError, xml};

/// A parsed XML-RPC call, or its parse error.
pub type XmlCall = Result<(String, Params), RpcError>;

/// Parses an XML-RPC call, enforcing the codec's limits.
pub fn parse(body: &[u8]) -> XmlCall {
    match xml::parse_call(body) {
        Ok(call) => Ok((call.method, Params::Positional(call.params))),
        Err(error) => Err(RpcError::new(error.code(), error.to_string())),
    }
}

/// Runs the call. Faults are sent with HTTP 200. Returns the response and the call's error code, if
/// any.
pub async fn handle_call(
    message: XmlCall,
    context: &DispatchContext,
) -> (HttpResponse, Option<ErrorCode>) {
    let outcome = match message {
        Ok((method, params)) => context.dispatch_rpc_call(&method, params).await,
        Err(error) => Err(error),
    };
    match outcome {
        Ok(value) if client_rejects_nil(context) => {
            (xml_response(xml::write_response(&remove_or_blank_nulls(value))), None)
        }
        Ok(value) => (xml_response(xml::write_response(&value)), None),
        Err(error) => (xml_response(xml::write_error(&error)), Some(error.code)),
    }
}

/// Whether the client is Ruby's standard XML-RPC client, which fails on a response with `<nil/>`.
fn client_rejects_nil(context: &DispatchContext) -> bool {
    let agent = context.facts.user_agent.as_deref();
    agent.is_some_and(|agent| agent.starts_with("XMLRPC::Client (Ruby"))
}

/// Removes null members from objects. Other nulls become empty strings, so that list items keep
/// their positions.
fn remove_or_blank_nulls(value: Value) -> Value {
    match value {
        Value::Null => Value::String(String::new()),
        Value::Array(items) => items.into_iter().map(remove_or_blank_nulls).collect(),
        Value::Object(members) => {
            let given = members.into_iter().filter(|(_, value)| !value.is_null());
            Value::Object(given.map(|(name, value)| (name, remove_or_blank_nulls(value))).collect())
        }
        value => value,
    }
}

fn xml_response(bytes: Vec<u8>) -> HttpResponse {
    http_response::with_body(StatusCode::OK, http_response::XML, bytes)
}
