//! Routes an HTTP request to its endpoint, and runs the checks on it in order.
//!
//! `Origin` and `Host`; then, for a call: no login, 401; the body, read and parsed under its
//! limits; a call for the master on another node, 302 or 503 with the login not looked at; the
//! login; the call. Whatever comes before the end of a body drains it. `connection` calls
//! [`answer`] once per request.

use super::api_v1;
use super::body::{self, BodyError, Charged};
use super::connection::{Connection, Role};
use super::console;
use super::dispatch::Context;
use super::health;
use super::joining;
use super::login::{Claim, challenge, claim};
use super::message::Message;
use super::origin;
use super::request_facts::facts;
use super::response::{self, HttpResponse, TIEBEAM_APPLIED};
use super::service::{Caller, ClientCertificate, Credentials, LoginError, MethodClass, Routing};
use super::ws;
use http::header::{HeaderValue, ORIGIN};
use http::request::Parts;
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use std::sync::Arc;
use tiebeam_proto::ErrorCode;
use tiebeam_proto::limits::{BODY_BYTES_BEFORE_LOGIN, BODY_BYTES_MAX};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Endpoint {
    Rpc,
    Rest,
    /// With the methods of the route.
    Facade(&'static str),
    /// A page, file or session of the console, with its methods.
    Console(&'static str),
    /// A call of the console.
    ConsoleRpc,
    Join,
    WebSocket,
    Master,
    IsMaster,
    Live,
    Ready,
    Metrics,
}

impl Endpoint {
    fn of(path: &str) -> Option<Endpoint> {
        Some(match path {
            "" | "/" | "/rpc2" | "/RPC2" | "/rpc" => Endpoint::Rpc,
            "/rest" => Endpoint::Rest,
            "/join" => Endpoint::Join,
            "/ws" => Endpoint::WebSocket,
            "/master" => Endpoint::Master,
            "/is_master" => Endpoint::IsMaster,
            "/health/live" => Endpoint::Live,
            "/health/ready" => Endpoint::Ready,
            "/metrics" => Endpoint::Metrics,
            _ if api_v1::covers(path) => Endpoint::Facade(api_v1::methods(path)),
            console::RPC => Endpoint::ConsoleRpc,
            _ => Endpoint::Console(console::methods(path)?),
        })
    }

    /// As the `Allow` header names them.
    const fn methods(self) -> &'static str {
        match self {
            Endpoint::Rpc | Endpoint::Rest | Endpoint::Join | Endpoint::ConsoleRpc => "POST",
            Endpoint::WebSocket => "GET",
            Endpoint::Facade(methods) | Endpoint::Console(methods) => methods,
            _ => "GET, HEAD",
        }
    }

    fn allows(self, method: &Method) -> bool {
        self.methods().split(", ").any(|allowed| allowed == method.as_str())
    }
}

/// Answers one request.
pub async fn answer(connection: &Arc<Connection>, request: Request<Incoming>) -> HttpResponse {
    let origin = request.headers().get(ORIGIN).cloned();
    let is_head = request.method() == Method::HEAD;
    let (parts, body) = request.into_parts();
    let service = connection.shared.service.as_ref();
    let mut answer = match origin::check(&parts, service, !connection.peer.is_unix()) {
        Err(refusal) => refused(&parts, body, response::forbidden(refusal.line())).await,
        Ok(()) => {
            let mut answer = endpoint(connection, parts, body).await;
            if let Some(origin) = origin {
                origin::permit(&mut answer, origin);
            }
            answer
        }
    };
    if is_head {
        answer.body_mut().clear();
    }
    answer
}

/// An answer that does not wait for the body's end still drains it.
pub(super) async fn refused(
    parts: &Parts,
    mut body: Incoming,
    answer: HttpResponse,
) -> HttpResponse {
    body::drain(&mut body, &parts.headers).await;
    answer
}

async fn endpoint(connection: &Arc<Connection>, parts: Parts, body: Incoming) -> HttpResponse {
    let has_console = || connection.shared.service.console_cookie().is_some();
    let found = Endpoint::of(parts.uri.path())
        .filter(|found| {
            !matches!(found, Endpoint::Console(_) | Endpoint::ConsoleRpc) || has_console()
        })
        .filter(|found| connection.role != Role::Metrics || *found == Endpoint::Metrics);
    let Some(found) = found else {
        let line = "not found; calls are POSTed to /rpc2 or /rest";
        return refused(&parts, body, response::text(StatusCode::NOT_FOUND, line)).await;
    };
    if connection.role == Role::Join && found != Endpoint::Join {
        let line = "a client certificate is required here (ssl.cert_verify)";
        return refused(&parts, body, response::forbidden(line)).await;
    }
    if parts.method == Method::OPTIONS
        && parts.headers.contains_key(ORIGIN)
        && !matches!(found, Endpoint::Facade(_))
    {
        return origin::preflight(found.methods());
    }
    if console::is_browser_at_root(&parts) && has_console() {
        return response::redirect(console::ROOT);
    }
    if !found.allows(&parts.method) {
        return refused(&parts, body, response::wrong_method(found.methods())).await;
    }
    let service = connection.shared.service.as_ref();
    match found {
        Endpoint::Rpc | Endpoint::Rest | Endpoint::ConsoleRpc => {
            call(connection, parts, body, found).await
        }
        // Boxes keep the future of every call small, which is moved several times.
        Endpoint::Console(_) => Box::pin(console::answer(connection, parts, body)).await,
        // No route reads a body.
        Endpoint::Facade(_) => {
            refused(&parts, body, Box::pin(api_v1::answer(connection, &parts)).await).await
        }
        Endpoint::Join => Box::pin(joining::join(connection, parts, body)).await,
        Endpoint::WebSocket => Box::pin(ws::open(connection, parts)).await,
        Endpoint::Master => health::master(service, parts.uri.query()),
        Endpoint::IsMaster => health::is_master(service).await,
        Endpoint::Live => health::health(service.live()),
        Endpoint::Ready => health::health(service.ready()),
        Endpoint::Metrics => metrics(connection, &parts).await,
    }
}

async fn metrics(connection: &Connection, parts: &Parts) -> HttpResponse {
    let service = connection.shared.service.as_ref();
    if connection.role == Role::Metrics {
        return health::metrics(service, None, &parts.headers);
    }
    let Claim::Login(credentials) = claim(&parts.headers, &connection.peer) else {
        return challenge(parts);
    };
    match login(connection, parts, credentials).await {
        Ok(caller) => health::metrics(service, Some(&caller), &parts.headers),
        Err(answer) => answer,
    }
}

/// Verifies a claim here.
///
/// # Errors
///
/// The answer to give instead.
pub(super) async fn login(
    connection: &Connection,
    parts: &Parts,
    credentials: Credentials,
) -> Result<Arc<Caller>, HttpResponse> {
    let verified = connection.shared.service.login(credentials, connection.peer.source()).await;
    verified.map_err(|error| match error {
        LoginError::Wrong if connection.peer.is_unix() => {
            response::forbidden("this operating system user is no user of the cluster")
        }
        LoginError::Wrong => challenge(parts),
        LoginError::NoMaster => response::unavailable(&error.to_string()),
    })
}

/// The answer to a call of `class` that does not run on this node, if so: nothing of it was
/// proposed yet. The unix socket is never redirected.
pub(super) fn elsewhere(
    connection: &Connection,
    parts: &Parts,
    class: MethodClass,
    scheme: &str,
) -> Option<HttpResponse> {
    if class != MethodClass::Master {
        return None;
    }
    let service = &connection.shared.service;
    match service.place() {
        Routing::Here => None,
        Routing::NoMaster if !service.finds_master() => Some(response::no_master()),
        _ if connection.peer.is_unix()
            || service.forwards()
            || parts.uri.path() == console::RPC =>
        {
            None
        }
        Routing::NoMaster => Some(response::no_master()),
        Routing::Master { address } => {
            let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
            Some(response::redirect(&format!("{scheme}://{address}{path}")))
        }
    }
}

async fn call(
    connection: &Arc<Connection>,
    mut parts: Parts,
    mut body: Incoming,
    endpoint: Endpoint,
) -> HttpResponse {
    if let Some(encoding) = body::encoding(&parts.headers) {
        return refused(&parts, body, response::encoded(encoding)).await;
    }
    let claim = match endpoint {
        Endpoint::ConsoleRpc => console::claim(&parts.headers, connection.shared.service.as_ref()),
        _ => claim(&parts.headers, &connection.peer),
    };
    let max = match claim {
        Claim::Malformed => {
            return refused(&parts, body, challenge(&parts)).await;
        }
        Claim::None => BODY_BYTES_BEFORE_LOGIN,
        Claim::Login(_) => BODY_BYTES_MAX,
    };
    let shared = &connection.shared;
    let read = body::read(&mut body, &mut parts, max, &shared.admission).await;
    let (message, bytes) = match (read, &claim) {
        (Ok(charged), _) => (parse(&charged, endpoint, connection), charged.bytes.len()),
        // A body that was not read may have been a login, so the request cannot be judged.
        (Err(BodyError::Withheld), _) => return response::expectation_failed(),
        (Err(BodyError::TooLarge | BodyError::Slow | BodyError::Broken(_)), Claim::None) => {
            return refused(&parts, body, challenge(&parts)).await;
        }
        (Err(error), _) => return unread(&parts, body, &error, max).await,
    };
    let credentials = match claim {
        // If TLS requires certificates, every request has one, so the call's own credentials are
        // the login.
        Claim::Login(Credentials::Certificate(own)) if message.is_login() && is_any(&own) => None,
        Claim::Login(credentials) => Some(credentials),
        _ if message.is_login() => None,
        _ => return challenge(&parts),
    };
    let class = message.class(shared);
    let alone = |(method, params): &(String, _)| shared.service.answers_alone(method, params);
    if let Some(answer) = elsewhere(connection, &parts, class, "https")
        && !message.single().is_some_and(alone)
    {
        return answer;
    }
    let caller = match credentials {
        None => None,
        Some(credentials) => match login(connection, &parts, credentials).await {
            Ok(caller) => Some(caller),
            Err(answer) => return answer,
        },
    };
    run(connection, &parts, message, class, caller, bytes).await
}

/// Whether a certificate may be that of any machine: one of a cluster names its user or node.
fn is_any(certificate: &ClientCertificate) -> bool {
    !certificate.uris.iter().any(|uri| uri.starts_with("tiebeam://"))
}

fn parse(body: &Charged, endpoint: Endpoint, connection: &Connection) -> Message {
    match endpoint {
        Endpoint::Rest => Message::parse_rest(&body.bytes, &connection.shared),
        _ => Message::parse(&body.bytes),
    }
}

/// The answer to a body that was not read; `max` is its limit.
pub(super) async fn unread(
    parts: &Parts,
    body: Incoming,
    error: &BodyError,
    max: usize,
) -> HttpResponse {
    match error {
        BodyError::TooLarge => {
            let line = format!("a body has at most {max} bytes");
            refused(parts, body, response::text(StatusCode::PAYLOAD_TOO_LARGE, line)).await
        }
        BodyError::Crowded => refused(parts, body, response::unavailable("too busy")).await,
        BodyError::Withheld => response::expectation_failed(),
        BodyError::Slow | BodyError::Broken(_) => {
            response::text(StatusCode::BAD_REQUEST, error.to_string())
        }
    }
}

async fn run(
    connection: &Arc<Connection>,
    parts: &Parts,
    message: Message,
    class: MethodClass,
    caller: Option<Arc<Caller>>,
    bytes: usize,
) -> HttpResponse {
    let shared = &connection.shared;
    let service = &shared.service;
    let (peer, node_id) = (&connection.peer, service.node_id());
    let facts = facts(message.protocol(), parts, peer, node_id, caller.as_deref(), bytes);
    let context = Arc::new(Context::new(connection, caller, Arc::new(facts)));
    let (mut answer, every) = message.run(Arc::clone(&context)).await;
    context.charge_body(answer.body_mut());
    match every {
        // Nothing was proposed: the master may have moved while the call was looked at.
        Some(ErrorCode::NoMaster) => elsewhere(connection, parts, MethodClass::Master, "https")
            .unwrap_or_else(response::no_master),
        Some(ErrorCode::LoginRequired) => challenge(parts),
        _ => {
            if class != MethodClass::Master {
                answer.headers_mut().insert(TIEBEAM_APPLIED, HeaderValue::from(service.applied()));
            }
            answer
        }
    }
}
