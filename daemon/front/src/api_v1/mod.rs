//! `/api/v1`: a plain HTTP API for dashboards and scripts that do not speak RPC.
//!
//! `routes` maps a URL to a call, with the same login and rights as any other call. GETs run as
//! unrecorded (volatile) reads, so a dashboard adds nothing to the history. `post_routes` starts
//! the jobs for POSTs. `response_rendering` formats the response as JSON, text or HTML.

mod alerts;
mod openapi;
mod post_routes;
pub(crate) mod recent_alerts;
mod response_rendering;
mod routes;
mod value_route;

use super::http_connection::AcceptedHttpConnection;
use super::http_response::{self, HttpResponse};
use super::request::audit_details::request_facts;
use super::request::credentials::{
    ParsedCredentials, basic_challenge_response, extract_credentials,
};
use super::request::origin_check;
use super::request::router::authenticate;
use super::rpc::dispatch::DispatchContext;
use super::rpc::job_calls::JobCall;
use super::service_trait::CallPolicy;
use super::web_console;
use http::header::{ALLOW, HeaderValue, RETRY_AFTER};
use http::request::Parts;
use http::{Method, StatusCode};
use hyper::body::Incoming;
use routes::{ApiRouteAction, ApiV1Route, ParsedApiQueryString};
use serde_json::{Value, json};
use std::sync::Arc;
use tiebeam_proto::outcome::UNFINISHED;
use tiebeam_proto::{ErrorCode, Outcome, Params, RpcError};

/// The protocol that the record of a call by these routes names.
const PROTOCOL: &str = "api";
/// The prefix of all routes.
pub const PREFIX: &str = "/api/v1";
/// The prefix of `/api/v2/reboot`, the only route outside `/api/v1`. It exists for compatibility
/// with scripts that reboot devices through that URL.
const V2_PREFIX: &str = "/api/v2";

/// An error response: its HTTP status and the error.
pub(crate) struct ApiHttpError(pub StatusCode, pub RpcError);

impl From<RpcError> for ApiHttpError {
    fn from(error: RpcError) -> ApiHttpError {
        let status = match error.code {
            _ if error.is_no_such() => StatusCode::NOT_FOUND,
            ErrorCode::UnknownJobId => StatusCode::NOT_FOUND,
            ErrorCode::LoginRequired => StatusCode::UNAUTHORIZED,
            ErrorCode::Forbidden | ErrorCode::CodeRequired => StatusCode::FORBIDDEN,
            ErrorCode::Conflict => StatusCode::CONFLICT,
            ErrorCode::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            // During a rolling upgrade, the jobs behind these routes do not exist until every node
            // has the new version. `UnknownJob` is therefore a temporary error here.
            ErrorCode::NoMaster
            | ErrorCode::TooBusy
            | ErrorCode::OutcomeUnknown
            | ErrorCode::UnknownJob => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        ApiHttpError(status, error)
    }
}

/// Whether a path is below [`PREFIX`], or is `/api/v2/reboot`.
pub fn is_api_path(path: &str) -> bool {
    path.strip_prefix(PREFIX).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        || path.strip_prefix(V2_PREFIX) == Some("/reboot")
}

/// The value of the `Allow` header for a path. An unknown path allows all methods, so that a
/// request for it passes the method check and gets 404 rather than 405.
pub fn allowed_methods(path: &str) -> &'static str {
    ApiV1Route::find(path)
        .map_or("GET, HEAD, POST, DELETE, OPTIONS", |(route, _)| route.allowed_methods())
}

/// Whether the request is a top-level browser navigation, from the address bar or a link. These are
/// safe, because the linking page cannot read the response and a GET changes nothing.
pub fn is_browser_navigation(parts: &Parts) -> bool {
    let header = |name: &str| parts.headers.get(name).map(HeaderValue::as_bytes);
    parts.method == Method::GET
        && (is_api_path(parts.uri.path())
            || web_console::allowed_methods(parts.uri.path()).is_some()
            || web_console::is_browser_get_of_root_path(parts))
        && header("sec-fetch-mode") == Some(b"navigate")
        && header("sec-fetch-dest").is_none_or(|destination| destination == b"document")
}

/// Handles a request to the API.
pub async fn handle_request(
    connection: &AcceptedHttpConnection,
    parts: &mut Parts,
    body: &mut Incoming,
    policy: CallPolicy,
) -> HttpResponse {
    if parts.method == Method::OPTIONS {
        let methods = allowed_methods(parts.uri.path());
        let mut answer = origin_check::cors_preflight_response(methods);
        *answer.status_mut() = StatusCode::OK;
        answer.headers_mut().insert(ALLOW, HeaderValue::from_static(methods));
        return answer;
    }
    let service = connection.shared.service.as_ref();
    let context = match log_in(connection, parts, policy).await {
        Ok(context) => context,
        Err(answer) => {
            if parts.headers.contains_key(http::header::AUTHORIZATION) {
                alerts::note_refusal(
                    service,
                    parts,
                    "its login has failed; the token may have expired",
                );
            }
            return answer;
        }
    };
    let query = ParsedApiQueryString::from_request(parts);
    match serve_route(&context, parts, body, &query).await {
        Ok(answer) => answer,
        Err(ApiHttpError(StatusCode::UNAUTHORIZED, _)) => basic_challenge_response(parts),
        Err(ApiHttpError(status, error)) => {
            alerts::note_refusal(service, parts, &error.message);
            let mut answer = response_rendering::error_response(status, &error, &query);
            if status == StatusCode::SERVICE_UNAVAILABLE {
                answer.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
            }
            answer
        }
    }
}

/// Verifies the request's credentials.
pub(crate) async fn log_in(
    connection: &AcceptedHttpConnection,
    parts: &Parts,
    policy: CallPolicy,
) -> Result<DispatchContext, HttpResponse> {
    let ParsedCredentials::Login(credentials) =
        extract_credentials(&parts.headers, &connection.peer)
    else {
        return Err(basic_challenge_response(parts));
    };
    let caller = authenticate(connection, parts, credentials).await?;
    let node_id = connection.shared.service.node_id();
    let bytes = super::request::body::content_length(&parts.headers).unwrap_or(0);
    let facts = request_facts(PROTOCOL, parts, &connection.peer, node_id, Some(&caller), bytes);
    Ok(DispatchContext::new(connection, Some(caller), Arc::new(facts), policy))
}

async fn serve_route(
    context: &DispatchContext,
    parts: &mut Parts,
    body: &mut Incoming,
    query: &ParsedApiQueryString,
) -> Result<HttpResponse, ApiHttpError> {
    let (route, name) = ApiV1Route::find(parts.uri.path())?;
    if route.source != ApiRouteAction::Alerts {
        post_routes::reject_post_body(parts)?;
    }
    route.validate_query(query)?;
    let status = |devices: &str, checks: &str| {
        let params = query.device_status_params(devices, checks);
        run_unrecorded_read_job(context, "device_status", params)
    };
    let table = match route.source {
        ApiRouteAction::Status { devices, checks } => {
            status(devices, &checks.replace("{}", &name)).await?
        }
        ApiRouteAction::CheckOrDevice => match status("", &name).await {
            Err(ApiHttpError(_, error))
                if error.field.as_deref() == Some("checks") && !query.has_device_filter() =>
            {
                status(&name, "").await?
            }
            table => table?,
        },
        ApiRouteAction::List(by) => {
            run_unrecorded_read_job(context, "device_list", json!({"by": by})).await?
        }
        ApiRouteAction::Start(_) => return post_routes::start_job_from_post(context, query).await,
        ApiRouteAction::Alerts => return alerts::post(context, query, parts, body).await,
        ApiRouteAction::Job if parts.method == Method::DELETE => {
            context.dispatch_rpc_call("job_cancel", Params::Positional(vec![name.into()])).await?;
            return Ok(http_response::no_content());
        }
        ApiRouteAction::Job => {
            return Ok(response_rendering::object_response(
                route,
                &fetch_job_status(context, &name).await?,
                query,
            ));
        }
        ApiRouteAction::Value => return value_route::get(context, &name, query).await,
        ApiRouteAction::OpenApi => {
            return Ok(http_response::json(StatusCode::OK, &openapi::build_openapi_document()));
        }
    };
    Ok(response_rendering::table_response(route, &table, query)?)
}

/// Runs a read-only job without writing a history record, and returns the job's output.
pub(crate) async fn run_unrecorded_read_job(
    context: &DispatchContext,
    job: &str,
    params: Value,
) -> Result<Value, ApiHttpError> {
    let result = context.run_job(JobCall { volatile: true, ..JobCall::new(job, params) }).await?;
    if result.outcome() != Some(Outcome::Ok) {
        let error = RpcError::new(ErrorCode::Internal, result.result_desc);
        return Err(ApiHttpError(StatusCode::BAD_GATEWAY, error));
    }
    Ok(result.result_output.unwrap_or_default())
}

async fn fetch_job_status(context: &DispatchContext, id: &str) -> Result<Value, RpcError> {
    let info = context.job_info(id).await?;
    let is_running = info["outcome"].is_null() || info.result.result_code == UNFINISHED;
    Ok(json!({
        "status": if is_running { "RUNNING" } else { "COMPLETE" },
        "outcome": info["outcome"],
        "result": info.result.result_output,
        "error": info.result.result_desc,
    }))
}
