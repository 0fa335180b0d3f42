//! `/rest`: the two JSON request formats that clients of the legacy ConfD daemon send.
//!
//! The bare format has `method` and `job` keys and returns the result without an envelope. The
//! enveloped format is JSON-RPC whose method is the name of a job, run as `job_exec`.

use super::dispatch::DispatchContext;
use super::json::JsonCall;
use super::method_table::{SerializedResponse, error_reply};
use crate::ApiServerSharedState;
use crate::http_response::{self, HttpResponse};
use http::StatusCode;
use serde_json::{Map, Value, json};
use tiebeam_proto::{ErrorCode, Params, RpcError};

/// The call options that a request may give beside the job's `params`. Together they form the
/// `kwargs` argument of `job_start` and `job_exec`.
const KWARGS: [&str; 11] = [
    "dry_run",
    "volatile",
    "request_id",
    "wait_s",
    "reason",
    "not_before",
    "start_within_s",
    "base_revision",
    "deadline_s",
    "confirm_within_s",
    "plan",
];

/// A parsed `/rest` request body.
#[derive(Debug)]
pub enum RestBody {
    /// A bare request: `method`, `job` and `params` without a JSON-RPC envelope.
    Bare(Result<(String, Params), RpcError>),
    /// A JSON-RPC request, whose method may be the name of a job.
    Enveloped(JsonCall),
}

/// Parses a bare or JSON-RPC body. `shared` is needed to distinguish method names from job names.
pub fn parse(body: &[u8], shared: &ApiServerSharedState) -> RestBody {
    match super::json::parse_json(body) {
        Err(error) => RestBody::Bare(Err(error)),
        Ok(value) if value.get("jsonrpc").is_some() => {
            RestBody::Enveloped(parse_jsonrpc_rest_request(value, shared))
        }
        Ok(value) => RestBody::Bare(parse_plain_json_request(value)),
    }
}

fn parse_plain_json_request(value: Value) -> Result<(String, Params), RpcError> {
    let invalid = |text: &str| Err(RpcError::new(ErrorCode::InvalidRequest, text));
    let Value::Object(mut request) = value else {
        return invalid("the body is one object");
    };
    let Some(Value::String(method)) = request.remove("method") else {
        return invalid("`method` is the name of a method");
    };
    let given = request.remove("params").filter(|params| !params.is_null());
    let job = request.remove("job").filter(|job| !job.is_null());
    // Some clients send a request id. Ignore it, because the bare response has no field for it.
    request.remove("id");
    if let Some(key) = request.keys().next() {
        return Err(unknown_key_error(key));
    }
    let Some(job) = job else {
        return Ok((method, parse_method_params(given)?));
    };
    let mut list = vec![job];
    match given {
        Some(kwargs) if matches!(method.as_str(), "job_start" | "job_exec") => list.push(kwargs),
        // Methods other than `job_start` and `job_exec` take a job's name and no `params`. An empty
        // `params` object is tolerated, because some clients always send one.
        Some(Value::Object(map)) if !map.is_empty() => {
            let error = RpcError::new(
                ErrorCode::InvalidArguments,
                "this method takes a job's name and no `params`",
            );
            return Err(error.field("params").hint("job_start and job_exec take them"));
        }
        _ => {}
    }
    Ok((method, Params::Positional(list)))
}

/// Builds the error for an unknown request key, which must not be silently ignored.
fn unknown_key_error(key: &str) -> RpcError {
    let shown: String = key.chars().filter(|c| !c.is_control()).take(64).collect();
    let message = format!("there is no key {shown:?} beside `method`, `job` and `params`");
    RpcError::new(ErrorCode::InvalidRequest, message)
        .field(shown)
        .hint("a job's parameters, `dry_run` and the like go into `params`")
}

/// Parses the named or positional arguments of a call that has no `job`. ConfD's `job_id` is
/// renamed to `id`.
fn parse_method_params(given: Option<Value>) -> Result<Params, RpcError> {
    match given {
        None => Ok(Params::none()),
        Some(Value::Array(list)) => Ok(Params::Positional(list)),
        Some(Value::Object(mut map)) => {
            // If both `id` and `job_id` are given, leave both. The method then refuses `job_id` as
            // unknown.
            if !map.contains_key("id")
                && let Some(id) = map.remove("job_id")
            {
                map.insert("id".to_owned(), id);
            }
            Ok(Params::Named(map))
        }
        Some(_) => Err(RpcError::new(ErrorCode::InvalidRequest, "`params` is an object or a list")),
    }
}

fn parse_jsonrpc_rest_request(value: Value, shared: &ApiServerSharedState) -> JsonCall {
    let JsonCall { id, call } = super::json::parse_call(value);
    let call = call.and_then(|(name, params)| {
        if shared.is_rpc_method(&name) {
            return Ok((name, params));
        }
        if !shared.service.job_name_exists(&name) {
            let shown: String = name.chars().filter(|c| !c.is_control()).take(64).collect();
            let message = format!("there is no job or method {shown:?}");
            return Err(RpcError::new(ErrorCode::UnknownJob, message)
                .field("method")
                .hint("job_list lists the jobs"));
        }
        let kwargs = to_kwargs(params)?;
        Ok(("job_exec".to_owned(), Params::Positional(vec![name.into(), kwargs])))
    });
    // Respond even to a request without an id, because ConfD's clients wait for a response.
    JsonCall { id: Some(id.unwrap_or_default()), call }
}

/// Wraps a job's parameters in a `kwargs` object, unless they already have exactly that form.
fn to_kwargs(params: Params) -> Result<Value, RpcError> {
    match params {
        Params::Positional(list) if list.is_empty() => Ok(json!({"params": {}})),
        Params::Positional(_) => {
            let message = "the parameters of a job are named: `params` is an object";
            Err(RpcError::new(ErrorCode::InvalidArguments, message).field("params"))
        }
        Params::Named(map) if is_kwargs(&map) => Ok(Value::Object(map)),
        Params::Named(map) => Ok(json!({"params": map})),
    }
}

fn is_kwargs(map: &Map<String, Value>) -> bool {
    map.get("params").is_some_and(Value::is_object)
        && map.keys().all(|key| key == "params" || KWARGS.contains(&key.as_str()))
}

impl RestBody {
    /// The method and its parameters, or `None` if the request is invalid.
    pub fn parsed_call(&self) -> Option<&(String, Params)> {
        match self {
            RestBody::Bare(call) => call.as_ref().ok(),
            RestBody::Enveloped(member) => member.call.as_ref().ok(),
        }
    }

    /// Runs the call. Returns the response and the call's error code, if any.
    pub async fn run(self, context: &DispatchContext) -> (HttpResponse, Option<ErrorCode>) {
        match self {
            RestBody::Bare(call) => {
                let outcome = run_parsed_call(call, context).await;
                let code = outcome.as_ref().err().map(|error| error.code);
                let bare = outcome.unwrap_or_else(|error| json!({"error": error.to_json()}));
                (http_response::json(StatusCode::OK, &bare), code)
            }
            RestBody::Enveloped(JsonCall { id, call }) => {
                let id = id.unwrap_or_default();
                let answered = match run_parsed_call(call, context).await {
                    Ok(result) => SerializedResponse {
                        json: json!({"jsonrpc": "2.0", "id": id, "result": result}).to_string(),
                        code: None,
                    },
                    Err(error) => error_reply(&id, &error),
                };
                let bytes = answered.json.into_bytes();
                (
                    http_response::with_body(StatusCode::OK, http_response::JSON, bytes),
                    answered.code,
                )
            }
        }
    }
}

async fn run_parsed_call(
    call: Result<(String, Params), RpcError>,
    context: &DispatchContext,
) -> Result<Value, RpcError> {
    let (method, params) = call?;
    context.dispatch_rpc_call(&method, params).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn form_1_puts_the_job_first_and_renames_job_id() {
        let body = json!({"method": "job_start", "job": "node_list",
            "params": {"params": {}, "dry_run": false, "volatile": false}});
        let kwargs = json!({"params": {}, "dry_run": false, "volatile": false});
        let expected = Params::Positional(vec!["node_list".into(), kwargs]);
        assert_eq!(parse_plain_json_request(body), Ok(("job_start".to_owned(), expected)));

        let body = json!({"method": "job_result", "params": {"job_id": "11.3"}});
        let map = Map::from_iter([("id".to_owned(), json!("11.3"))]);
        assert_eq!(
            parse_plain_json_request(body),
            Ok(("job_result".to_owned(), Params::Named(map)))
        );

        let body = json!({"method": "job_desc", "job": "user_create", "params": {}});
        let list = Params::Positional(vec!["user_create".into()]);
        assert_eq!(parse_plain_json_request(body), Ok(("job_desc".to_owned(), list)));
    }

    #[test]
    fn form_1_refuses_unknown_keys() {
        for (body, field) in [
            (json!({"method": "job_start", "job": "x", "dry_run": true, "params": {}}), "dry_run"),
            (json!({"method": "job_list", "kwargs": {}}), "kwargs"),
            (json!({"method": "job_desc", "job": "x", "params": {"a": 1}}), "params"),
        ] {
            let error = parse_plain_json_request(body.clone()).expect_err("refused");
            assert_eq!(error.field.as_deref(), Some(field), "{body}");
        }
        let two = json!({"id": "11.3", "job_id": "11.4"});
        let cancel = parse_plain_json_request(json!({"method": "job_cancel", "params": two}));
        let both = two.as_object().cloned().unwrap_or_default();
        assert_eq!(cancel, Ok(("job_cancel".to_owned(), Params::Named(both))));
        let numbered = json!({"method": "job_list", "id": 7, "job": null});
        assert_eq!(parse_plain_json_request(numbered), Ok(("job_list".to_owned(), Params::none())));
    }

    #[test]
    fn parameters_are_kwargs_only_in_exactly_that_form() {
        let convert = |value: Value| match value {
            Value::Object(map) => to_kwargs(Params::Named(map)),
            _ => to_kwargs(Params::none()),
        };
        let own = json!({"params": {"a": 1}, "dry_run": true});
        assert_eq!(convert(own.clone()), Ok(own));
        let mixed = json!({"params": {"a": 1}, "username": "x"});
        assert_eq!(convert(mixed.clone()), Ok(json!({"params": mixed})));
        let flag = json!({"dry_run": true});
        assert_eq!(convert(flag.clone()), Ok(json!({"params": flag})));
        assert_eq!(convert(Value::Null), Ok(json!({"params": {}})));
    }
}
