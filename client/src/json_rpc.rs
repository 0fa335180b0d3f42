//! The envelope of JSON-RPC 2.0: builds a request, and takes the result or error out of a response.

use crate::error::Error;
use serde_json::{Value, json};
use tiebeam_proto::RpcError;

pub(crate) fn build_json_rpc_request(method: &str, params: &Value, id: usize) -> Value {
    json!({"jsonrpc": "2.0", "id": id, "method": method, "params": params})
}

pub(crate) fn request_body(method: &str, params: &Value) -> Vec<u8> {
    build_json_rpc_request(method, params, 1).to_string().into_bytes()
}

pub(crate) fn extract_rpc_result(
    mut answer: Value,
    method: &str,
    address: &str,
) -> Result<Value, Error> {
    if let Some(error) = answer.get("error").filter(|error| !error.is_null()) {
        return Err(match (RpcError::from_json(error), error["code"].as_i64()) {
            (Some(known), _) => Error::Rpc(known),
            (None, Some(code)) => Error::RpcUnknown {
                code,
                message: error["message"].as_str().unwrap_or("unknown error").to_owned(),
            },
            (None, None) => malformed_response(method, address, "an error without a code"),
        });
    }
    match answer.get_mut("result") {
        Some(result) => Ok(result.take()),
        None => Err(malformed_response(method, address, "neither result nor error")),
    }
}

fn malformed_response(method: &str, address: &str, reason: &str) -> Error {
    Error::Answer {
        address: address.to_owned(),
        method: method.to_owned(),
        reason: reason.to_owned(),
    }
}
