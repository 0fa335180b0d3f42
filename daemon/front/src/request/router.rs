//! Routes an HTTP request to its endpoint, and runs the checks on it in order.
//!
//! `Origin` and `Host` are checked first. An RPC call then goes through these steps. The body is
//! read and parsed within its limits. Missing credentials get 401. If the call needs the master and
//! this node is not the master, the response is 302 or 503, without verifying the credentials. The
//! login is verified, and the call runs.
//!
//! If a response is ready before the body was read, the body is drained first. `http_connection`
//! calls [`handle_request`] once per request.

use super::audit_details::request_facts;
use super::body::{self, BodyError, BufferedBody};
use super::credentials::{ParsedCredentials, basic_challenge_response, extract_credentials};
use super::origin_check;
use crate::http_connection::{AcceptedHttpConnection, HttpConnectionEndpointScope};
use crate::http_response::{self, HttpResponse, TIEBEAM_APPLIED};
use crate::rpc::body::RpcRequest;
use crate::rpc::dispatch::DispatchContext;
use crate::service_trait::{
    AuthenticatedCaller, Awaits, CallPolicy, ClientCertificate, LoginError, MasterLocation,
    RequestCredentials, RpcMethodPlacement,
};
use crate::{
    api_v1, bucket_endpoint, consul, fas, join_endpoint, status_endpoints, web_console, websocket,
};
use http::header::{HeaderValue, ORIGIN};
use http::request::Parts;
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use std::sync::Arc;
use tiebeam_proto::ErrorCode;
use tiebeam_proto::limits::{
    BODY_BYTES_BEFORE_LOGIN, CALL_BYTES_MAX, CALL_BYTES_UNVERIFIED, OIDC_BODY_BYTES_MAX,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Endpoint {
    Rpc,
    Rest,
    /// A route of `/api/v1`, with its allowed HTTP methods.
    Facade(&'static str),
    /// A route of HPE's Firmware Action Service.
    Fas,
    /// A route of Consul's API.
    Consul,
    /// A page, file or session endpoint of the console, with its allowed HTTP methods.
    Console(&'static str),
    /// An RPC call from the web console.
    ConsoleRpc,
    Join,
    WebSocket,
    Master,
    IsMaster,
    DatabaseRole,
    Live,
    Ready,
    Metrics,
}

impl Endpoint {
    fn from_path(path: &str) -> Option<Endpoint> {
        Some(match path {
            "" | "/" | "/rpc2" | "/RPC2" | "/rpc" => Endpoint::Rpc,
            "/rest" | "/jrpc" => Endpoint::Rest,
            "/join" => Endpoint::Join,
            "/ws" => Endpoint::WebSocket,
            "/master" => Endpoint::Master,
            "/is_master" => Endpoint::IsMaster,
            "/health/live" => Endpoint::Live,
            "/health/ready" => Endpoint::Ready,
            "/metrics" => Endpoint::Metrics,
            _ if status_endpoints::parse_database_path(path).is_some() => Endpoint::DatabaseRole,
            _ if api_v1::is_api_path(path) => Endpoint::Facade(api_v1::allowed_methods(path)),
            _ if path.starts_with(fas::PREFIX) => Endpoint::Fas,
            _ if path.starts_with(consul::PREFIX) => Endpoint::Consul,
            web_console::RPC => Endpoint::ConsoleRpc,
            _ => Endpoint::Console(web_console::allowed_methods(path)?),
        })
    }

    /// The allowed HTTP methods, formatted for the `Allow` header.
    const fn allowed_methods(self) -> &'static str {
        match self {
            Endpoint::Rpc | Endpoint::Rest | Endpoint::Join | Endpoint::ConsoleRpc => "POST",
            Endpoint::WebSocket => "GET",
            Endpoint::Fas | Endpoint::Consul => "GET, POST, PUT, DELETE",
            Endpoint::Facade(methods) | Endpoint::Console(methods) => methods,
            _ => "GET, HEAD",
        }
    }

    const fn call_policy(self) -> CallPolicy {
        match self {
            // Each read of Consul's API is linearizable, so a majority is enough for its writes.
            Endpoint::Consul => CallPolicy { forwards: true, awaits: Awaits::Majority },
            Endpoint::Facade(_) | Endpoint::Fas | Endpoint::ConsoleRpc => CallPolicy::FORWARD,
            _ => CallPolicy { forwards: false, awaits: Awaits::AllMembers },
        }
    }

    fn allows_method(self, method: &Method) -> bool {
        self.allowed_methods().split(", ").any(|allowed| allowed == method.as_str())
    }
}

/// Answers one request.
pub async fn handle_request(
    connection: &Arc<AcceptedHttpConnection>,
    request: Request<Incoming>,
) -> HttpResponse {
    let origin = request.headers().get(ORIGIN).cloned();
    let is_head = request.method() == Method::HEAD;
    let (parts, body) = request.into_parts();
    let service = connection.shared.service.as_ref();
    let mut answer = match origin_check::check_origin(&parts, service, !connection.peer.is_unix()) {
        Err(refusal) => {
            discard_body_and_respond(&parts, body, http_response::forbidden(refusal.message()))
                .await
        }
        Ok(()) => {
            let mut answer = route_request(connection, parts, body).await;
            if let Some(origin) = origin {
                origin_check::add_cors_headers(&mut answer, origin);
            }
            answer
        }
    };
    if is_head {
        answer.body_mut().clear();
    }
    answer
}

/// Drains the unread request body, then returns `answer`.
pub(crate) async fn discard_body_and_respond(
    parts: &Parts,
    mut body: Incoming,
    answer: HttpResponse,
) -> HttpResponse {
    body::discard_remaining_body(&mut body, &parts.headers).await;
    answer
}

/// The endpoint at this path, if this port serves it.
fn find_endpoint(
    scope: HttpConnectionEndpointScope,
    path: &str,
    has_console: impl Fn() -> bool,
) -> Option<Endpoint> {
    Endpoint::from_path(path).filter(|found| match found {
        Endpoint::Metrics => true,
        _ if scope == HttpConnectionEndpointScope::Metrics => false,
        Endpoint::Console(_) | Endpoint::ConsoleRpc => has_console(),
        _ => true,
    })
}

async fn route_request(
    connection: &Arc<AcceptedHttpConnection>,
    parts: Parts,
    body: Incoming,
) -> HttpResponse {
    if let Some(path) = bucket_endpoint::strip_bucket_url_prefix(connection.role, parts.uri.path())
    {
        let login = extract_credentials(&parts.headers, &connection.peer);
        return Box::pin(bucket_endpoint::handle_request(connection, &parts, path, login, body))
            .await;
    }
    let has_console = || connection.shared.service.console_cookie_name().is_some();
    let Some(found) = find_endpoint(connection.role, parts.uri.path(), has_console) else {
        let line = "not found; calls are POSTed to /rpc2 or /rest";
        return discard_body_and_respond(
            &parts,
            body,
            http_response::text(StatusCode::NOT_FOUND, line),
        )
        .await;
    };
    if connection.role == HttpConnectionEndpointScope::Join && found != Endpoint::Join {
        let line = "a client certificate is required here (ssl.cert_verify)";
        return discard_body_and_respond(&parts, body, http_response::forbidden(line)).await;
    }
    if parts.method == Method::OPTIONS
        && parts.headers.contains_key(ORIGIN)
        && !matches!(found, Endpoint::Facade(_))
    {
        return origin_check::cors_preflight_response(found.allowed_methods());
    }
    if web_console::is_browser_get_of_root_path(&parts) && has_console() {
        return http_response::redirect(web_console::ROOT_FROM_TOP);
    }
    if !found.allows_method(&parts.method) {
        let response = http_response::method_not_allowed(found.allowed_methods());
        return discard_body_and_respond(&parts, body, response).await;
    }
    let (service, policy) = (connection.shared.service.as_ref(), found.call_policy());
    match found {
        Endpoint::Rpc | Endpoint::Rest | Endpoint::ConsoleRpc => {
            handle_rpc(connection, parts, body, found).await
        }
        // Box the larger futures. This function's future is moved several times per call, so it
        // should stay small.
        Endpoint::Console(_) => {
            Box::pin(web_console::handle_request(connection, parts, body)).await
        }
        Endpoint::Facade(_) => {
            let (mut parts, mut body) = (parts, body);
            let response =
                Box::pin(api_v1::handle_request(connection, &mut parts, &mut body, policy)).await;
            discard_body_and_respond(&parts, body, response).await
        }
        Endpoint::Fas => Box::pin(fas::handle_request(connection, parts, body, policy)).await,
        Endpoint::Consul => Box::pin(consul::handle_request(connection, parts, body, policy)).await,
        Endpoint::Join => Box::pin(join_endpoint::handle_join(connection, parts, body)).await,
        Endpoint::WebSocket => Box::pin(websocket::handle_upgrade(connection, parts)).await,
        Endpoint::Master => status_endpoints::master_address_response(service, parts.uri.query()),
        Endpoint::IsMaster => status_endpoints::leadership_check_response(service).await,
        Endpoint::DatabaseRole => {
            status_endpoints::database_role_response(service, parts.uri.path())
        }
        Endpoint::Live => status_endpoints::health_response(service.liveness()),
        Endpoint::Ready => status_endpoints::health_response(service.readiness()),
        Endpoint::Metrics => handle_metrics(connection, &parts).await,
    }
}

async fn handle_metrics(connection: &AcceptedHttpConnection, parts: &Parts) -> HttpResponse {
    let service = connection.shared.service.as_ref();
    if connection.role == HttpConnectionEndpointScope::Metrics {
        return status_endpoints::metrics_response(service, None, &parts.headers);
    }
    let ParsedCredentials::Login(credentials) =
        extract_credentials(&parts.headers, &connection.peer)
    else {
        return basic_challenge_response(parts);
    };
    match authenticate(connection, parts, credentials).await {
        Ok(caller) => status_endpoints::metrics_response(service, Some(&caller), &parts.headers),
        Err(answer) => answer,
    }
}

/// Verifies the credentials on this node.
///
/// # Errors
///
/// The HTTP response for the failed login.
pub(crate) async fn authenticate(
    connection: &AcceptedHttpConnection,
    parts: &Parts,
    credentials: RequestCredentials,
) -> Result<Arc<AuthenticatedCaller>, HttpResponse> {
    let verified = connection
        .shared
        .service
        .login(credentials, connection.peer.login_throttling_source())
        .await;
    verified.map_err(|error| match error {
        LoginError::Wrong if connection.peer.is_unix() => {
            http_response::forbidden("this operating system user is no user of the cluster")
        }
        LoginError::Wrong => basic_challenge_response(parts),
        error => http_response::login_failure(&error),
    })
}

/// Returns a redirect or 503 if the call needs the master, and this node can neither run nor
/// forward it. The call has not been proposed to raft at that point. Calls on the unix socket are
/// never redirected.
pub(crate) fn redirect_if_master_required(
    connection: &AcceptedHttpConnection,
    parts: &Parts,
    class: RpcMethodPlacement,
    scheme: &str,
) -> Option<HttpResponse> {
    if class != RpcMethodPlacement::Master {
        return None;
    }
    let service = &connection.shared.service;
    match service.master_location() {
        MasterLocation::Here => None,
        MasterLocation::NoMaster if !service.accepts_calls_without_master() => {
            Some(http_response::no_master())
        }
        _ if connection.peer.is_unix()
            || service.forwards_to_master()
            || parts.uri.path() == web_console::RPC =>
        {
            None
        }
        MasterLocation::NoMaster => Some(http_response::no_master()),
        MasterLocation::Master { address } => {
            let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
            Some(http_response::redirect(&format!("{scheme}://{address}{path}")))
        }
    }
}

fn extract_rpc_credentials(
    connection: &AcceptedHttpConnection,
    parts: &Parts,
    endpoint: Endpoint,
) -> ParsedCredentials {
    match endpoint {
        Endpoint::ConsoleRpc => web_console::extract_session_credentials(
            &parts.headers,
            connection.shared.service.as_ref(),
        ),
        _ => extract_credentials(&parts.headers, &connection.peer),
    }
}

/// Reads the body of an RPC. A large one is read only after its login, whose caller is returned.
async fn read_call(
    connection: &Arc<AcceptedHttpConnection>,
    parts: &mut Parts,
    mut body: Incoming,
    claim: &ParsedCredentials,
) -> Result<(BufferedBody, Option<Arc<AuthenticatedCaller>>), HttpResponse> {
    use BodyError::{AwaitsContinue, Broken, TimedOut, TooLarge};
    let mut max = match claim {
        ParsedCredentials::Malformed => {
            return Err(
                discard_body_and_respond(parts, body, basic_challenge_response(parts)).await
            );
        }
        ParsedCredentials::None => OIDC_BODY_BYTES_MAX,
        ParsedCredentials::Login(_) => CALL_BYTES_UNVERIFIED,
    };
    let mut buffered = BufferedBody::new(&connection.shared.admission);
    let mut read = buffered.fill(&mut body, parts, max).await;
    let mut verified = None;
    if let (Err(TooLarge), ParsedCredentials::Login(credentials)) = (&read, claim) {
        match Box::pin(authenticate(connection, parts, credentials.clone())).await {
            Ok(caller) => verified = Some(caller),
            Err(refusal) => {
                drop(buffered);
                return Err(discard_body_and_respond(parts, body, refusal).await);
            }
        }
        max = CALL_BYTES_MAX;
        read = buffered.fill(&mut body, parts, max).await;
    }
    let Err(error) = read else { return Ok((buffered, verified)) };
    drop(buffered);
    Err(match (error, claim) {
        // The client waits for `100 Continue` and has not sent its body. Respond with 417, so that
        // it retries without waiting. A 401 could be wrong even if the headers have no credentials,
        // because the unsent body may be a login call.
        (AwaitsContinue, _) => http_response::expectation_failed(),
        (TooLarge | TimedOut | Broken(_), ParsedCredentials::None) => {
            discard_body_and_respond(parts, body, basic_challenge_response(parts)).await
        }
        (error, _) => body_error_response(parts, body, &error, max).await,
    })
}

async fn handle_rpc(
    connection: &Arc<AcceptedHttpConnection>,
    mut parts: Parts,
    body: Incoming,
    endpoint: Endpoint,
) -> HttpResponse {
    if let Some(encoding) = body::content_encoding(&parts.headers) {
        let refusal = http_response::unsupported_encoding(encoding);
        return discard_body_and_respond(&parts, body, refusal).await;
    }
    let claim = extract_rpc_credentials(connection, &parts, endpoint);
    let (buffered, verified) = match read_call(connection, &mut parts, body, &claim).await {
        Ok(read) => read,
        Err(refusal) => return refusal,
    };
    let (message, bytes) = (parse_rpc_body(&buffered, endpoint, connection), buffered.bytes.len());
    drop(buffered);
    let shared = &connection.shared;
    let credentials = match claim {
        // Ignore the client certificate of a login call if it names no cluster user or node, and
        // let the call's arguments authenticate the caller. Such a certificate may be present only
        // because the TLS settings require one from every client, even from one that logs in by
        // password.
        ParsedCredentials::Login(RequestCredentials::Certificate(own))
            if message.is_login_exempt_call() && lacks_cluster_identity_uri(&own) =>
        {
            None
        }
        ParsedCredentials::Login(credentials) => Some(credentials),
        _ if message.is_login_exempt_call() && fits_before_login(&message, bytes) => None,
        _ => return basic_challenge_response(&parts),
    };
    let class = message.strictest_placement(shared);
    if class == RpcMethodPlacement::Master
        && let Some(election) = shared.service.election()
    {
        election.await;
    }
    let runs_locally =
        |(method, params): &(String, _)| shared.service.can_answer_without_master(method, params);
    if let Some(answer) = redirect_if_master_required(connection, &parts, class, "https")
        && !message.single_call().is_some_and(runs_locally)
    {
        return answer;
    }
    let caller = match credentials.filter(|_| verified.is_none()) {
        None => verified,
        Some(credentials) => match authenticate(connection, &parts, credentials).await {
            Ok(caller) => Some(caller),
            Err(_) if may_lack_login(connection, &message) => return http_response::no_master(),
            Err(answer) => return answer,
        },
    };
    run_rpc_message(connection, &parts, message, class, caller, bytes, endpoint.call_policy()).await
}

/// A node that is cut off may not know a new password, so its caller should try another node.
fn may_lack_login(connection: &AcceptedHttpConnection, message: &RpcRequest) -> bool {
    let service = &connection.shared.service;
    message.single_call().is_some_and(|(method, params)| service.needs_majority(method, params))
        && service.master_location() == MasterLocation::NoMaster
}

fn fits_before_login(message: &RpcRequest, bytes: usize) -> bool {
    bytes <= BODY_BYTES_BEFORE_LOGIN
        || message.single_call().is_some_and(|(method, _)| method == "oidc_finish")
}

/// Whether the certificate has no `tiebeam://` URI. The cluster's own certificates name their user
/// or node in such a URI.
fn lacks_cluster_identity_uri(certificate: &ClientCertificate) -> bool {
    !certificate.uris.iter().any(|uri| uri.starts_with("tiebeam://"))
}

fn parse_rpc_body(
    body: &BufferedBody,
    endpoint: Endpoint,
    connection: &AcceptedHttpConnection,
) -> RpcRequest {
    match endpoint {
        Endpoint::Rest => RpcRequest::parse_rest_endpoint_body(&body.bytes, &connection.shared),
        _ => RpcRequest::parse(&body.bytes),
    }
}

/// The error response for a body that could not be read. `max` is the size limit that applied.
pub(crate) async fn body_error_response(
    parts: &Parts,
    body: Incoming,
    error: &BodyError,
    max: usize,
) -> HttpResponse {
    match error {
        BodyError::TooLarge => {
            let line = format!("a body has at most {max} bytes");
            discard_body_and_respond(
                parts,
                body,
                http_response::text(StatusCode::PAYLOAD_TOO_LARGE, line),
            )
            .await
        }
        BodyError::OverBudget => {
            discard_body_and_respond(parts, body, http_response::unavailable("too busy")).await
        }
        BodyError::AwaitsContinue => http_response::expectation_failed(),
        BodyError::TimedOut | BodyError::Broken(_) => {
            http_response::text(StatusCode::BAD_REQUEST, error.to_string())
        }
    }
}

async fn run_rpc_message(
    connection: &Arc<AcceptedHttpConnection>,
    parts: &Parts,
    message: RpcRequest,
    class: RpcMethodPlacement,
    caller: Option<Arc<AuthenticatedCaller>>,
    bytes: usize,
    policy: CallPolicy,
) -> HttpResponse {
    let shared = &connection.shared;
    let service = &shared.service;
    let peer = &connection.peer;
    let node_id = service.node_id();
    let facts =
        request_facts(message.protocol_name(), parts, peer, node_id, caller.as_deref(), bytes);
    let context = Arc::new(DispatchContext::new(connection, caller, Arc::new(facts), policy));
    let is_watch = class == RpcMethodPlacement::Watch && message.single_call().is_some();
    let (mut answer, common_error) = message.run(Arc::clone(&context)).await;
    if let Some(error) = context.sign_on_error.get() {
        return http_response::login_failure(error);
    }
    context.charge_response_memory(answer.body_mut());
    match common_error {
        // A redirect would gather all watchers on the master.
        Some(ErrorCode::NoMaster) if is_watch => http_response::no_master(),
        // This node may have lost its leadership after the earlier routing check. `NoMaster`
        // guarantees that the call proposed nothing to raft, so the client can safely repeat it on
        // the new master.
        Some(ErrorCode::NoMaster) => {
            redirect_if_master_required(connection, parts, RpcMethodPlacement::Master, "https")
                .unwrap_or_else(http_response::no_master)
        }
        Some(ErrorCode::LoginRequired) => basic_challenge_response(parts),
        _ => {
            if class != RpcMethodPlacement::Master {
                answer
                    .headers_mut()
                    .insert(TIEBEAM_APPLIED, HeaderValue::from(service.applied_index()));
            }
            answer
        }
    }
}
