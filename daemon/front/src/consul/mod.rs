//! `/v1`: the routes of Consul's API for keys and sessions, on every node.
//!
//! Consul's clients take 404 for an absent key, and some take `false` or a redirect for success.
//! So 404 means only what is absent, `false` only a failed condition, and nothing redirects.

mod backend;
mod reads;
mod request;
mod sessions;
mod txn;
mod writes;

pub use backend::{Answer, Backend, LeaseAnswer, LeaseCall, Plan, SessionInfo};
pub use reads::{Key, KeyListing, KeyQuery, Keys};
pub use writes::{FLAGS, FOLDER, NOT_TEXT};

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
use serde_json::{Value, json};
use tiebeam_proto::limits::{APP_VALUE_BYTES_MAX, BODY_BYTES_MAX, CALL_BYTES_MAX};
use tiebeam_proto::locks::{self, Cause};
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
    let text =
        format!("Tiebeam has no {what}: it serves only Consul's keys, sessions and transactions");
    Refusal(StatusCode::NOT_IMPLEMENTED, text)
}

/// Terraform splits its state when it reads these words.
fn too_large(bytes_max: usize) -> Refusal {
    let text =
        format!("this is too large: the limit is {bytes_max} bytes. Put a file into a bucket");
    Refusal(StatusCode::PAYLOAD_TOO_LARGE, text)
}

fn json_with_index(status: StatusCode, value: &Value, index: u64) -> HttpResponse {
    reads::with_index(http_response::json(status, value), index, None)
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

impl From<locks::Refusal> for Refusal {
    fn from(locks::Refusal { cause, text, .. }: locks::Refusal) -> Refusal {
        match cause {
            // Patroni knows this refusal by its status and its first words.
            Cause::NoSession => {
                Refusal(StatusCode::INTERNAL_SERVER_ERROR, format!("invalid session: {text}"))
            }
            Cause::Unmet => Refusal(StatusCode::CONFLICT, text),
            Cause::Forbidden => Refusal(StatusCode::FORBIDDEN, text),
            Cause::Full => Refusal(StatusCode::PAYLOAD_TOO_LARGE, text),
            Cause::Invalid => invalid(text),
        }
    }
}

/// A request of a caller who is logged in.
struct Call<'a> {
    context: DispatchContext,
    query: Query,
    backend: &'a dyn Backend,
}

impl Call<'_> {
    async fn leases(
        &self,
        request: LeaseCall,
    ) -> Result<std::result::Result<LeaseAnswer, locks::Refusal>> {
        self.context.check_user_limit()?;
        Ok(self.backend.call_leases(self.context.call_context(), request).await?)
    }

    fn describe_agent(&self) -> Value {
        json!({"Config": {
            "NodeName": self.backend.node_name(),
            "Datacenter": self.backend.datacenter(),
            "SessionTTLMin": sessions::TTL.start().as_nanos() as u64,
        }})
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

async fn read_body(
    connection: &AcceptedHttpConnection,
    parts: &mut Parts,
    body: &mut Incoming,
    bytes_max: usize,
) -> Result<body::BufferedBody> {
    if let Some(encoding) = body::content_encoding(&parts.headers) {
        return Err(invalid(format!("the value is sent as {encoding}: send it as it is")));
    }
    let read = body::read_body(body, parts, bytes_max, &connection.shared.admission);
    read.await.map_err(|error| match error {
        BodyError::TooLarge => too_large(bytes_max),
        BodyError::OverBudget => Refusal(StatusCode::INTERNAL_SERVER_ERROR, "too busy".to_owned()),
        error => invalid(error.to_string()),
    })
}

async fn serve(
    connection: &AcceptedHttpConnection,
    parts: &mut Parts,
    body: &mut Incoming,
    policy: CallPolicy,
) -> Result<HttpResponse> {
    let service = &connection.shared.service;
    let ok = |value: Value| Ok(http_response::json(StatusCode::OK, &value));
    // Health checks send no token, and `/master` tells the same without one.
    if parts.method == Method::GET && parts.uri.path() == LEADER {
        return ok(service.master().map(|it| it.endpoint).unwrap_or_default().into());
    }
    let query = Query::of(parts);
    query.move_token(parts);
    let context = log_in(connection, parts, policy).await?;
    let backend = service.consul().ok_or_else(|| unknown_route(parts))?;
    query.check_supported(|| backend.datacenter())?;
    let (call, method, uri) =
        (Call { context, query, backend }, parts.method.clone(), parts.uri.clone());
    let route = &uri.path()[PREFIX.len()..];
    let (kind, rest) = route.split_once('/').unwrap_or((route, ""));
    match (method, kind, rest.split_once('/').unwrap_or((rest, ""))) {
        (Method::GET, "kv", _) => call.get(&KeyName::parse(rest)?).await,
        (Method::PUT, "kv", _) => {
            let (key, value) = (
                KeyName::parse(rest)?,
                read_body(connection, parts, body, APP_VALUE_BYTES_MAX).await?,
            );
            ok(call.put(&key, &value.bytes).await?.into())
        }
        (Method::DELETE, "kv", _) => ok(call.delete(&KeyName::parse(rest)?).await?.into()),
        (Method::PUT, "txn", ("", "")) => {
            call.transact(&read_body(connection, parts, body, CALL_BYTES_MAX).await?.bytes).await
        }
        (Method::PUT, "session", ("create", "")) => {
            call.create_session(&read_body(connection, parts, body, BODY_BYTES_MAX).await?.bytes)
                .await
        }
        (_, "session", ("renew" | "destroy" | "info" | "node", "")) => {
            Err(invalid("the session's id, or the node's name, is missing"))
        }
        (Method::PUT, "session", ("renew", id)) => call.renew_session(id).await,
        (Method::PUT, "session", ("destroy", id)) => call.destroy_session(id).await,
        (Method::GET, "session", ("info", id)) => call.list_sessions(Some(id), None).await,
        (Method::GET, "session", ("node", node)) => call.list_sessions(None, Some(node)).await,
        (Method::GET, "session", ("list", "")) => call.list_sessions(None, None).await,
        (Method::GET, "agent", ("self", "")) => ok(call.describe_agent()),
        (Method::GET, "status", ("peers", "")) => ok(json!(backend.voter_addresses())),
        _ => Err(unknown_route(parts)),
    }
}
