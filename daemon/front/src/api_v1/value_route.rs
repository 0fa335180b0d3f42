//! `GET /api/v1/values/PATH`, for programs without a client library.

use super::ApiHttpError;
use super::routes::ParsedApiQueryString;
use crate::http_response::{self, HttpResponse};
use crate::rpc::dispatch::DispatchContext;
use http::{HeaderValue, StatusCode};
use serde_json::{Value, json};
use tiebeam_proto::record::{has_hidden_secret, is_hidden_secret};
use tiebeam_proto::{Params, RpcError};

pub(super) const FLAGS: [(&str, &str); 3] = [
    ("reveal", "the secrets in clear, and not their hashes"),
    ("stale", "answer also without a master; the value may then be old"),
    ("raw", "a string without quotes and escapes"),
];

fn flag(query: &ParsedApiQueryString, name: &str) -> Result<bool, RpcError> {
    match query.last_value(name) {
        None | Some("false") => Ok(false),
        Some("" | "true") => Ok(true),
        Some(_) => Err(RpcError::invalid(name, "give it without a value, or as true or false")),
    }
}

pub(super) async fn get(
    context: &DispatchContext,
    path: &str,
    query: &ParsedApiQueryString,
) -> Result<HttpResponse, ApiHttpError> {
    let (is_raw, reveals) = (flag(query, "raw")?, flag(query, "reveal")?);
    let asked = json!({"paths": [path], "stale": flag(query, "stale")?, "reveal": reveals});
    let read = context.dispatch_rpc_call("values", Params::Positional(vec![asked])).await?;
    let entry = &read["paths"][path];
    if entry["hashes"].is_null() {
        if reveals && read["stale"] == true && has_hidden_secret(&entry["value"]) {
            return Err(RpcError::stale_secret().into());
        }
        if is_raw && is_hidden_secret(&entry["value"]) {
            let error = RpcError::invalid("raw", format!("{path} is a secret"));
            return Err(error.hint("add `reveal`, or leave out `raw` to get its hash").into());
        }
    }
    let mut answer = match entry.get("value") {
        Some(Value::String(text)) if is_raw => {
            http_response::text_without_newline(StatusCode::OK, text)
        }
        Some(value) => http_response::json(StatusCode::OK, value),
        None => {
            let error = RpcError::absent("path", path);
            super::response_rendering::error_response(StatusCode::NOT_FOUND, &error, query)
        }
    };
    let headers = answer.headers_mut();
    headers.insert("tiebeam-revision", entry["revision"].as_u64().unwrap_or(0).into());
    if read["stale"] == true {
        headers.insert("tiebeam-stale", HeaderValue::from_static("true"));
    }
    context.charge_response_memory(answer.body_mut());
    Ok(answer)
}
