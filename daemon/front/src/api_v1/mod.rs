//! `/api/v1`: plain URLs for dashboards and scripts that know no RPC.
//!
//! `routes` makes a call of a URL, with the same login and rights as any other call. GETs are
//! volatile, so a dashboard writes no records; POSTs `start` jobs. `render` gives the answer as
//! JSON, text or a page.

mod openapi;
mod render;
mod routes;
mod start;

use super::connection::Connection;
use super::console;
use super::dispatch::Context;
use super::http::login;
use super::login::{Claim, challenge, claim};
use super::origin;
use super::request_facts::facts;
use super::response::{self, HttpResponse};
use super::service::FACADE;
use http::header::{ALLOW, HeaderValue, RETRY_AFTER};
use http::request::Parts;
use http::{Method, StatusCode};
use routes::{Query, Route, Source};
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_proto::outcome::UNFINISHED;
use tiebeam_proto::{ErrorCode, Params, RpcError};

/// The prefix of all routes.
pub const PREFIX: &str = "/api/v1";
/// Existing scripts ask for reboots there.
const SECOND_PREFIX: &str = "/api/v2";

/// A status and the error that explains it.
struct Refusal(StatusCode, RpcError);

impl From<RpcError> for Refusal {
    fn from(error: RpcError) -> Refusal {
        let status = match error.code {
            _ if error.is_no_such() => StatusCode::NOT_FOUND,
            ErrorCode::UnknownJobId => StatusCode::NOT_FOUND,
            ErrorCode::LoginRequired => StatusCode::UNAUTHORIZED,
            ErrorCode::Forbidden => StatusCode::FORBIDDEN,
            ErrorCode::Conflict => StatusCode::CONFLICT,
            ErrorCode::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            // The jobs are unknown until an upgrade has reached every member.
            ErrorCode::NoMaster
            | ErrorCode::TooBusy
            | ErrorCode::OutcomeUnknown
            | ErrorCode::UnknownJob => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        Refusal(status, error)
    }
}

/// Whether a path is below [`PREFIX`].
pub fn covers(path: &str) -> bool {
    path.strip_prefix(PREFIX).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        || path.strip_prefix(SECOND_PREFIX) == Some("/reboot")
}

/// The methods of a path, as the `Allow` header names them. An unknown path gets its 404 by any.
pub fn methods(path: &str) -> &'static str {
    Route::find(path).map_or("GET, HEAD, POST, DELETE, OPTIONS", |(route, _)| route.methods())
}

/// Whether a person opens a route in a browser, by its address or by a link. The page that has the
/// link cannot read the answer, and a GET changes nothing.
pub fn is_visit(parts: &Parts) -> bool {
    let header = |name: &str| parts.headers.get(name).map(HeaderValue::as_bytes);
    parts.method == Method::GET
        && (covers(parts.uri.path())
            || console::methods(parts.uri.path()).is_some()
            || console::is_browser_at_root(parts))
        && header("sec-fetch-mode") == Some(b"navigate")
        && header("sec-fetch-dest").is_none_or(|destination| destination == b"document")
}

/// Answers one request.
pub async fn answer(connection: &Connection, parts: &Parts) -> HttpResponse {
    if parts.method == Method::OPTIONS {
        let methods = methods(parts.uri.path());
        let mut answer = origin::preflight(methods);
        *answer.status_mut() = StatusCode::OK;
        answer.headers_mut().insert(ALLOW, HeaderValue::from_static(methods));
        return answer;
    }
    let Claim::Login(credentials) = claim(&parts.headers, &connection.peer) else {
        return challenge(parts);
    };
    let caller = match login(connection, parts, credentials).await {
        Ok(caller) => caller,
        Err(answer) => return answer,
    };
    let node_id = connection.shared.service.node_id();
    let facts = facts(FACADE, parts, &connection.peer, node_id, Some(&caller), 0);
    let context = Context::new(connection, Some(caller), Arc::new(facts));
    let query = Query::of(parts);
    match serve(&context, parts, &query).await {
        Ok(answer) => answer,
        Err(Refusal(StatusCode::UNAUTHORIZED, _)) => challenge(parts),
        Err(Refusal(status, error)) => {
            let mut answer = render::error(status, &error, &query);
            if status == StatusCode::SERVICE_UNAVAILABLE {
                answer.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
            }
            answer
        }
    }
}

async fn serve(context: &Context, parts: &Parts, query: &Query) -> Result<HttpResponse, Refusal> {
    let (route, name) = Route::find(parts.uri.path())?;
    start::refuse_body(parts)?;
    route.check(query)?;
    let status = |devices: &str, checks: &str| {
        let params = query.status_params(devices, checks);
        exec(context, "device_status", params)
    };
    let table = match route.source {
        Source::Status { devices, checks } => status(devices, &checks.replace("{}", &name)).await?,
        Source::CheckOrDevice => match status("", &name).await {
            Err(Refusal(_, error))
                if error.field.as_deref() == Some("checks") && !query.names_devices() =>
            {
                status(&name, "").await?
            }
            table => table?,
        },
        Source::Groups => exec(context, "device_list", json!({"by": "group"})).await?,
        Source::Start(_) => return start::post(context, query).await,
        Source::Job if parts.method == Method::DELETE => {
            context.call("job_cancel", Params::Positional(vec![name.into()])).await?;
            return Ok(response::no_content());
        }
        Source::Job => return Ok(render::object(route, &job(context, &name).await?, query)),
        Source::OpenApi => return Ok(response::json(StatusCode::OK, &openapi::document())),
    };
    Ok(render::table(route, &table, query)?)
}

/// The output of a volatile job.
async fn exec(context: &Context, job: &str, params: Value) -> Result<Value, Refusal> {
    let arguments = vec![job.into(), json!({"params": params, "volatile": true})];
    let mut result = context.call("job_exec", Params::Positional(arguments)).await?;
    if result["result_code"] != 0 {
        let why = result["result_desc"].as_str().unwrap_or_default();
        return Err(Refusal(StatusCode::BAD_GATEWAY, RpcError::new(ErrorCode::Internal, why)));
    }
    Ok(result["result_output"].take())
}

async fn job(context: &Context, id: &str) -> Result<Value, RpcError> {
    let record = context.call("job_info", Params::Positional(vec![id.into()])).await?;
    let result = &record["result"];
    let is_running = record["outcome"].is_null() || result["result_code"] == UNFINISHED;
    Ok(json!({
        "status": if is_running { "RUNNING" } else { "COMPLETE" },
        "outcome": record["outcome"],
        "result": result["result_output"],
        "error": result["result_desc"],
    }))
}
