//! `/v1`: the routes of Consul's API for keys, on every node.
//!
//! Consul's clients take 404 for an absent key, and some take `false` or a redirect for success.
//! So 404 means only an absent key, `false` only a failed `cas`, and nothing redirects.

mod reads;
mod request;
mod writes;

pub use reads::{Key, KeyListing, KeyQuery, Keys};

use crate::api_v1;
use crate::http_connection::AcceptedHttpConnection;
use crate::http_response::{self, HttpResponse};
use crate::request::body::{self, BodyError};
use crate::request::router::discard_body_and_respond;
use crate::rpc::dispatch::DispatchContext;
use crate::service_trait::CallPolicy;
use http::request::Parts;
use http::{Method, StatusCode};
use hyper::body::Incoming;
use request::{KeyName, Query};
use serde_json::json;
use tiebeam_proto::limits::APP_VALUE_BYTES_MAX;
use tiebeam_proto::{ErrorCode, RpcError};

/// The prefix of all routes.
pub const PREFIX: &str = "/v1/";
const LEADER: &str = "/v1/status/leader";

/// A status, and the cause with its way out.
struct Refusal(StatusCode, String);

type Result<T> = std::result::Result<T, Refusal>;

fn invalid(text: impl Into<String>) -> Refusal {
    Refusal(StatusCode::BAD_REQUEST, text.into())
}

fn unsupported(what: &str) -> Refusal {
    let text = format!("Tiebeam has no {what}: it serves only Consul's keys, below /v1/kv/");
    Refusal(StatusCode::NOT_IMPLEMENTED, text)
}

fn unknown_route(parts: &Parts) -> Refusal {
    unsupported(&format!("route {} {}", parts.method, parts.uri.path()))
}

impl From<RpcError> for Refusal {
    fn from(error: RpcError) -> Refusal {
        let status = match error.code {
            ErrorCode::LoginRequired | ErrorCode::Forbidden => StatusCode::FORBIDDEN,
            ErrorCode::Conflict => StatusCode::CONFLICT,
            ErrorCode::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            ErrorCode::NoMaster
            | ErrorCode::TooBusy
            | ErrorCode::OutcomeUnknown
            | ErrorCode::UnknownJob
            | ErrorCode::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::BAD_REQUEST,
        };
        Refusal(status, error.with_hint())
    }
}

pub(crate) async fn handle_request(
    connection: &AcceptedHttpConnection,
    mut parts: Parts,
    mut body: Incoming,
    policy: CallPolicy,
) -> HttpResponse {
    let served = serve(connection, &mut parts, &mut body, policy).await;
    let answer = served.unwrap_or_else(|Refusal(status, text)| {
        http_response::text_without_newline(status, &text.replace(char::is_control, " "))
    });
    discard_body_and_respond(&parts, body, answer).await
}

async fn log_in(
    connection: &AcceptedHttpConnection,
    parts: &Parts,
    policy: CallPolicy,
) -> Result<DispatchContext> {
    api_v1::log_in(connection, parts, policy).await.map_err(|answer| {
        let (status, text) = match answer.status().is_server_error() {
            true => (StatusCode::INTERNAL_SERVER_ERROR, "this node cannot check the login now"),
            false => (
                StatusCode::FORBIDDEN,
                "the token is missing, wrong or expired: `tiebeam token create` makes one",
            ),
        };
        Refusal(status, text.to_owned())
    })
}

async fn read_text(
    connection: &AcceptedHttpConnection,
    parts: &mut Parts,
    body: &mut Incoming,
) -> Result<String> {
    if let Some(encoding) = body::content_encoding(&parts.headers) {
        return Err(invalid(format!("the value is sent as {encoding}: send it as it is")));
    }
    let read = body::read_body(body, parts, APP_VALUE_BYTES_MAX, &connection.shared.admission);
    let read = read.await.map_err(|error| match error {
        BodyError::TooLarge => Refusal(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("a value has at most {APP_VALUE_BYTES_MAX} bytes: put a file into a bucket"),
        ),
        BodyError::OverBudget => Refusal(StatusCode::INTERNAL_SERVER_ERROR, "too busy".to_owned()),
        error => invalid(error.to_string()),
    })?;
    let text = std::str::from_utf8(&read.bytes).map(str::to_owned);
    text.map_err(|_| invalid("the value is not UTF-8: encode it, or put it into a bucket"))
}

async fn serve(
    connection: &AcceptedHttpConnection,
    parts: &mut Parts,
    body: &mut Incoming,
    policy: CallPolicy,
) -> Result<HttpResponse> {
    // Health checks send no token, and `/master` tells the same without one.
    if parts.method == Method::GET && parts.uri.path() == LEADER {
        let master = connection.shared.service.master().map(|it| it.endpoint);
        return Ok(http_response::json(StatusCode::OK, &master.unwrap_or_default().into()));
    }
    let query = Query::of(parts);
    query.move_token(parts);
    let context = log_in(connection, parts, policy).await?;
    let (route, service) = (&parts.uri.path()[PREFIX.len()..], &context.shared.service);
    query.check_supported(|| service.datacenter())?;
    let Some(key) = route.strip_prefix("kv/").or((route == "kv").then_some("")) else {
        let answer = match (parts.method == Method::GET, route) {
            (true, "agent/self") => {
                let (node, datacenter) = (service.node_name(), service.datacenter());
                json!({"Config": {"NodeName": node, "Datacenter": datacenter}})
            }
            (true, "status/peers") => json!(service.voter_addresses()),
            _ => return Err(unknown_route(parts)),
        };
        return Ok(http_response::json(StatusCode::OK, &answer));
    };
    let key = KeyName::parse(key)?;
    let is_done = match parts.method {
        Method::GET => return reads::get(&context, &key, &query).await,
        Method::PUT => {
            let text = read_text(connection, parts, body).await?;
            writes::put(&context, &key, &query, text).await?
        }
        Method::DELETE => writes::delete(&context, &key, &query).await?,
        _ => return Err(unknown_route(parts)),
    };
    Ok(http_response::json(StatusCode::OK, &is_done.into()))
}
