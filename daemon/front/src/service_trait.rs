//! The trait through which the API server (the front) calls the rest of the daemon. It keeps the
//! replicated state out of this crate.
//!
//! The front handles connections, requests and protocols. It knows nothing of State, jobs or
//! passwords, and reaches them only through [`DaemonApiService`]. The daemon implements the trait
//! once, and tests use a small double. This module holds only declarations.

use super::bucket_request_types::{
    BucketEndpointErrorResponse, BucketHttpReply, IncomingBucketUploadBody,
    IncomingFileBucketHttpRequest,
};
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::net::IpAddr;
use std::sync::Arc;
use tiebeam_proto::record::RequestFacts;
use tiebeam_proto::{ErrorCode, Params, RpcError, sign_on};
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthMethod {
    /// User name and password with every request.
    Basic,
    /// A bearer token issued by `user_login`.
    Bearer {
        /// The token's id, by which `user_logout` revokes it.
        token_id: String,
        /// The number of the cluster key that signed it, if a newer key is to end this login.
        key: Option<u32>,
    },
    /// An API token, issued by the job `token_create`.
    ApiToken {
        /// The token's id in the replicated state.
        id: String,
        /// The name that its creator gave it.
        name: String,
    },
    /// The signed token of a pod or pipeline.
    Workload(Arc<Workload>),
    /// A verified client certificate.
    Certificate {
        /// The certificate's subject, as in [`ClientCertificate::subject`].
        subject: String,
        /// As [`ClientCertificate::issuers`].
        issuers: Vec<String>,
    },
    /// The unix socket.
    Unix {
        /// The peer's user id.
        uid: u32,
        /// The peer's process id, or 0 if the kernel did not report it.
        pid: i32,
    },
}

/// A JWT whose signature is verified.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workload {
    /// The name of the issuer whose key has signed it.
    pub issuer: String,
    /// `ISSUER:SUB`, which records have in place of an API token's name.
    pub name: String,
    pub claims: Value,
}

impl AuthMethod {
    /// The name of an API token, or of a workload, which has the same limits.
    pub fn token_name(&self) -> Option<&str> {
        match self {
            AuthMethod::ApiToken { name, .. } => Some(name),
            AuthMethod::Workload(workload) => Some(&workload.name),
            _ => None,
        }
    }

    /// The method's name in `user_state` and in the audit trail.
    pub const fn name(&self) -> &'static str {
        match self {
            AuthMethod::Basic => "basic",
            AuthMethod::Bearer { .. } => "bearer",
            AuthMethod::ApiToken { .. } => "api_token",
            AuthMethod::Workload(_) => "workload",
            AuthMethod::Certificate { .. } => "certificate",
            AuthMethod::Unix { .. } => "unix",
        }
    }
}

/// A user who is logged in, for the length of one request or one `/ws` connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthenticatedCaller {
    /// The user's name in the cluster.
    pub user: String,
    /// The method of authentication.
    pub via: AuthMethod,
    /// The token's expiry, if a token was used, in microseconds of cluster time. That clock is the
    /// same on every node and never jumps.
    pub expires_us: Option<u64>,
    /// The revision of the user's credentials when the login was verified. A comparison with the
    /// current revision shows whether the credentials have changed since.
    pub credential_revision: u64,
}

impl AuthenticatedCaller {
    /// Whether the caller has logged in with a token of `token_create`, or with a JWT.
    pub fn has_api_token(&self) -> bool {
        self.via.token_name().is_some()
    }

    /// The text that a record shows in place of the header `Authorization`.
    pub fn redacted_authorization_header(&self, scheme: &str) -> String {
        match self.via.token_name() {
            Some(name) => format!(
                "{scheme} {}",
                tiebeam_proto::request_headers::token_login(&self.user, name)
            ),
            _ => format!("{scheme} {}", self.user),
        }
    }
}

/// The contents of a client certificate whose chain is verified. [`CallerAuthenticator::login`]
/// maps it to a user, and a node's certificate maps to none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientCertificate {
    /// The subject, as in `CN=alice, O=example`.
    pub subject: String,
    /// The issuers in its chain. The CA that has vouched for it is among them.
    pub issuers: Vec<String>,
    /// The subject's first common name.
    pub common_name: Option<String>,
    /// Subject alternative names of type URI.
    pub uris: Vec<String>,
    /// Subject alternative names of type DNS.
    pub dns_names: Vec<String>,
    /// Subject alternative names of type e-mail.
    pub emails: Vec<String>,
}

/// The unverified credentials of a request. The type has no `Debug`, because it holds secrets.
#[derive(Clone)]
pub enum RequestCredentials {
    /// `Authorization: Basic`.
    Basic {
        /// The user name, as sent.
        user: String,
        /// The password, as sent; it may contain `:` and any UTF-8.
        password: Zeroizing<String>,
    },
    /// `Authorization: Bearer`.
    Bearer(Zeroizing<String>),
    /// A session of the web console.
    Session {
        /// The session token from the cookie.
        token: Zeroizing<String>,
        /// A secret that the web console's page sends in a header with each request. The session
        /// token in the cookie is valid only together with this key.
        key: Zeroizing<String>,
    },
    /// A client certificate whose chain was verified, on a request without `Authorization`.
    Certificate(Arc<ClientCertificate>),
    /// The process at the other end of the unix socket.
    Unix {
        /// The process's user id.
        uid: u32,
        /// The process id, or 0 if the kernel did not report it.
        pid: i32,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LoginSourceAddress {
    /// A TCP peer; failures are counted per address.
    Address(IpAddr),
    /// The unix socket of this node.
    Unix,
}

/// The reason for a failed login.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The user, the password, the token or the certificate is wrong, disabled or expired. The
    /// client gets HTTP 401, or 403 on the unix socket.
    #[error("the login is not valid")]
    Wrong,
    /// The login cannot be verified, because there is no master or this node cannot serve requests.
    /// The client gets HTTP 503.
    #[error("the login cannot be verified now")]
    NoMaster,
    /// A provider has confirmed who the person is, so HTTP 401 may have the reason.
    #[error("{}: {}", sign_on::REFUSED, .0)]
    Refused(String),
    /// The directory or the provider fails. The client gets HTTP 503.
    #[error("{}: {}", sign_on::UNAVAILABLE, .0)]
    Unavailable(String),
    /// The password is right, but no login by itself. The client gets HTTP 401.
    #[error(
        "{}: this user needs a second factor. Run `tiebeam login`, or give a token as the password",
        sign_on::REFUSED
    )]
    CodeRequired,
}

impl LoginError {
    /// The error of a method that logs in.
    pub fn to_rpc_error(&self) -> RpcError {
        match self {
            LoginError::Wrong | LoginError::Refused(_) | LoginError::CodeRequired => {
                RpcError::new(ErrorCode::LoginRequired, self.to_string())
            }
            LoginError::NoMaster => RpcError::new(ErrorCode::TooBusy, "too many logins wait"),
            LoginError::Unavailable(_) => RpcError::new(ErrorCode::TooBusy, self.to_string()),
        }
    }

    /// Reads those errors of [`LoginError::to_rpc_error`] back that have a reason.
    pub(crate) fn of_sign_on(error: &RpcError) -> Option<LoginError> {
        match error.message.split_once(": ")? {
            (sign_on::REFUSED, why) => Some(LoginError::Refused(why.to_owned())),
            (sign_on::UNAVAILABLE, why) => Some(LoginError::Unavailable(why.to_owned())),
            _ => None,
        }
    }
}

/// The location of the master, as this node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MasterLocation {
    /// This node.
    Here,
    /// Another node, which is the master.
    Master {
        /// The master's address as `host:port`, with IPv6 in brackets. It is copied verbatim into
        /// `Location`.
        address: String,
    },
    /// This node knows no master.
    NoMaster,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RpcMethodPlacement {
    /// There is no such method.
    Unknown,
    /// The method runs on any node.
    Here,
    /// The method runs on any node and waits there, for thousands of callers at once.
    Watch,
    /// The method runs only on the master.
    Master,
}

/// Whether the login that opened a `/ws` session is still valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WebSocketLoginValidity {
    /// The login is still valid.
    Valid,
    /// The token has expired. Calls fail with -32008 until the client reconnects.
    Expired,
    /// The user's rights, password or `login_enabled` changed, or the token was revoked. The
    /// session is closed.
    Revoked,
}

/// How the endpoint at which a call has arrived wants it served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallPolicy {
    /// Whether a follower forwards the call to the master, whatever its settings say.
    pub forwards: bool,
    pub awaits: Awaits,
}

/// Who must have a change before its caller gets the result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Awaits {
    #[default]
    AllMembers,
    Majority,
}

impl CallPolicy {
    /// For clients that would drop their credentials on a redirect.
    pub const FORWARD: CallPolicy = CallPolicy { forwards: true, awaits: Awaits::AllMembers };
}

/// The context of an RPC call: its caller, request details, source and cancellation token.
#[derive(Clone)]
pub struct RpcCallContext {
    /// The caller; `None` only for the methods that need no login.
    pub caller: Option<Arc<AuthenticatedCaller>>,
    /// The request's details for the job's history record. The service fills in `request_id`.
    pub facts: Arc<RequestFacts>,
    pub source: LoginSourceAddress,
    pub policy: CallPolicy,
    /// Cancelled when this node drains, or on `/ws` when the session's login is revoked. A waiting
    /// call then returns immediately.
    pub stop: CancellationToken,
}

impl RpcCallContext {
    /// Whether the caller has logged in with a token of `token_create`.
    pub fn has_api_token(&self) -> bool {
        self.caller.as_ref().is_some_and(|caller| caller.has_api_token())
    }
}

/// What has become of an alert that was posted to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlertState {
    Started,
    Skipped,
    Refused,
}

impl AlertState {
    pub const ALL: [AlertState; 3] =
        [AlertState::Started, AlertState::Skipped, AlertState::Refused];

    pub const fn name(self) -> &'static str {
        match self {
            AlertState::Started => "started",
            AlertState::Skipped => "skipped",
            AlertState::Refused => "refused",
        }
    }
}

/// What a method returns.
pub enum RpcResult {
    Tree(Value),
    /// JSON text, which JSON-RPC sends as it is.
    Encoded(String),
}

impl RpcResult {
    /// # Errors
    /// `internal` if the text is not JSON.
    pub fn into_tree(self) -> Result<Value, RpcError> {
        match self {
            RpcResult::Tree(value) => Ok(value),
            RpcResult::Encoded(json) => serde_json::from_str(&json).map_err(|error| {
                RpcError::new(tiebeam_proto::ErrorCode::Internal, error.to_string())
            }),
        }
    }
}

/// A node's request to join (`/join`). The type has no `Debug`, because it holds a token.
pub struct NodeJoinHttpRequest {
    /// The raw request body.
    pub body: Zeroizing<Vec<u8>>,
    pub facts: RequestFacts,
    pub source: LoginSourceAddress,
    /// Cancelled when this node begins a graceful shutdown.
    pub stop: CancellationToken,
}

/// The master's host and name, as reported by the `/master` endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasterHostAndName {
    /// The master's host, without the port.
    pub host: String,
    /// The master's node name.
    pub name: String,
    /// The master's `HOST:PORT`, as a redirect names it.
    pub endpoint: String,
}

/// A subscriber's events, pulled one by one.
///
/// The API server pulls the next event only after handing the previous one to the connection, so a
/// slow subscriber costs no memory here. If the daemon has already discarded events that the
/// subscriber has not read, the stream yields `{"gap": {"from", "to"}}` and continues. The stream
/// ends, or yields an error, when the subscriber has no right to any further event.
pub type SubscriberEventStream = BoxStream<'static, Result<Value, RpcError>>;

/// The operations that the daemon provides to its API server: logins, RPC methods and node status.
///
/// Futures may be dropped at any await point when the client disconnects. The implementation must
/// therefore propose to raft, or spawn as a task, any work that must not be lost. A panic in
/// [`DaemonApiService::call`] is logged and answered with -32603, and the connection stays open.
pub trait DaemonApiService:
    CallerAuthenticator + NodeHealthReporter + RpcMethodDirectory + Send + Sync + 'static
{
    /// This node's id. History records use it in the peer address `unix:<node>:<uid>:<pid>`.
    fn node_id(&self) -> u32;
    /// The location of the master, as this node knows it. Called once per request; must not block.
    fn master_location(&self) -> MasterLocation;
    /// During an election, a short wait for its end.
    fn election(&self) -> Option<BoxFuture<'_, ()>> {
        None
    }
    /// Whether [`DaemonApiService::call`] forwards calls of class [`RpcMethodPlacement::Master`] to
    /// the master (`rpc.on_follower: forward`). Calls on the unix socket go to the service even if
    /// this returns false.
    fn forwards_to_master(&self) -> bool {
        false
    }
    /// Whether a call that needs the master is passed to the daemon even while no master is known,
    /// instead of getting HTTP 503 at once. The daemon then waits briefly for an election, and
    /// forwards the call to the new master.
    fn accepts_calls_without_master(&self) -> bool {
        false
    }
    /// Whether there is currently no master, and the call is one of the few history queries that
    /// this node then answers from its own data.
    fn can_answer_without_master(&self, _method: &str, _params: &Params) -> bool {
        false
    }
    /// Whether any node answers the call, but only while it knows a master.
    fn needs_majority(&self, _method: &str, _params: &Params) -> bool {
        false
    }

    /// Runs a method.
    ///
    /// # Errors
    ///
    /// Returns the error to send to the client. `NoMaster` guarantees that the call proposed
    /// nothing to raft, and maps to HTTP 302 or 503. `LoginRequired` from `user_login` maps to HTTP
    /// 401.
    fn call(
        &self,
        call: RpcCallContext,
        method: String,
        params: Params,
    ) -> BoxFuture<'static, Result<RpcResult, RpcError>>;
    /// Starts a subscription on `/ws`; `filter` is the argument of `subscribe`, an object.
    ///
    /// # Errors
    ///
    /// If the filter is invalid or asks for too much.
    fn subscribe(
        &self,
        caller: Arc<AuthenticatedCaller>,
        filter: Value,
    ) -> BoxFuture<'static, Result<SubscriberEventStream, RpcError>>;

    /// The keys and sessions behind Consul's API.
    fn consul(&self) -> Option<&dyn super::consul::Backend> {
        None
    }

    fn count_alert(&self, _state: AlertState) {}

    /// Whether the job of this request id was declined, or has failed before its first command.
    fn has_done_nothing(&self, _user: &str, _request_id: &str) -> bool {
        false
    }
    fn is_plugin_job(&self, _name: &str) -> bool {
        false
    }

    /// Handles a node's join request, and returns the HTTP status and JSON body. Called on the
    /// master only.
    fn handle_join_request(
        &self,
        call: NodeJoinHttpRequest,
    ) -> BoxFuture<'static, Result<crate::http_response::ByteStream, (StatusCode, Value)>> {
        drop(call);
        Box::pin(async { Err((StatusCode::NOT_FOUND, Value::Null)) })
    }

    /// Serves an HTTP request to the file buckets. Only an upload reads `body`.
    fn handle_bucket_request<'a>(
        &self,
        _request: IncomingFileBucketHttpRequest,
        _body: &'a mut IncomingBucketUploadBody,
    ) -> BoxFuture<'a, Result<BucketHttpReply, BucketEndpointErrorResponse>> {
        Box::pin(async {
            Err(BucketEndpointErrorResponse::unavailable("this node serves no files"))
        })
    }
    /// Returns a command's output for a browser download. `code` identifies and authorizes the
    /// download, and was issued by the RPC method `console_code`.
    fn download_command_output(
        &self,
        _code: String,
    ) -> BoxFuture<'static, Result<Vec<u8>, String>> {
        Box::pin(async { Err("this node has no console".to_owned()) })
    }
}

/// Checks the credentials, origin and host of a request, and opens console sessions.
pub trait CallerAuthenticator {
    /// Verifies credentials. The implementation throttles failures and caches successes.
    fn login(
        &self,
        credentials: RequestCredentials,
        source: LoginSourceAddress,
    ) -> BoxFuture<'static, Result<Arc<AuthenticatedCaller>, LoginError>>;
    /// Whether a login is still valid. Checked for each call on `/ws`.
    fn login_status(&self, caller: &AuthenticatedCaller) -> WebSocketLoginValidity;
    /// Resolves when the login is revoked, and otherwise stays pending. Used for `/ws` sessions.
    /// Calls that wait over HTTP check for revocation themselves.
    fn wait_until_revoked(&self, caller: Arc<AuthenticatedCaller>) -> BoxFuture<'static, ()>;
    /// Resolves at the next step of a rotation of the CA.
    fn wait_for_ca_change(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }

    /// Whether a browser's `Origin` is in `rpc.origins`.
    fn origin_allowed(&self, origin: &str) -> bool;
    /// Whether `host` is allowed in a request's `Host` header. `host` is lower-case and has no
    /// port.
    fn host_allowed(&self, host: &str) -> bool;

    /// The name of the console's cookie; `None` if this node has no console.
    fn console_cookie_name(&self) -> Option<String> {
        None
    }
    /// Whether the console offers single sign-on.
    fn has_oidc(&self) -> bool {
        false
    }
    /// Opens a web console session. `_key` is a secret that the browser page sends in a header with
    /// each request. Returns the session token, which is valid only together with that key, and the
    /// session details for the page.
    fn open_console_session(
        &self,
        _: WebConsoleLoginCredential,
        _key: Zeroizing<String>,
        _: LoginSourceAddress,
    ) -> BoxFuture<'static, Result<(Zeroizing<String>, Value), LoginError>> {
        Box::pin(async { Err(LoginError::Wrong) })
    }
}

/// Answers the HTTP routes for health checks, load balancers and metrics.
pub trait NodeHealthReporter {
    /// The master of the newest term this node knows.
    fn master(&self) -> Option<MasterHostAndName>;
    /// Whether this node is the master and a quorum confirmed that within one election timeout.
    fn confirm_leadership_with_quorum(&self) -> BoxFuture<'static, bool>;
    /// Whether this node's instance of the database takes writes.
    fn is_database_primary(&self, _name: &str) -> bool {
        false
    }
    /// Whether this node's instance of the database streams from its primary, and keeps up.
    fn is_database_standby(&self, _name: &str) -> bool {
        false
    }

    /// `/health/live`: whether the node is alive, and a JSON object with details.
    fn liveness(&self) -> (bool, Value);
    /// `/health/ready`: whether the node is ready to serve, and a JSON object with details.
    fn readiness(&self) -> (bool, Value);
    /// This node's applied log index. Responses to calls that any node can serve carry it in the
    /// `Tiebeam-Applied` header.
    fn applied_index(&self) -> u64;
    /// Whether a caller may read `/metrics`.
    fn may_read_metrics(&self, caller: &AuthenticatedCaller) -> bool;
    /// The metrics in Prometheus text format.
    fn metrics_text(&self) -> String;
}

/// Describes the RPC methods and jobs, so that the server can route and document calls.
pub trait RpcMethodDirectory {
    /// Whether the call changes nothing. The server may replace the response to such a call with an
    /// error if the user is over the memory limit, because the client can safely retry it.
    fn is_read_only(&self, _method: &str, _params: &Params) -> bool {
        false
    }
    /// All RPC methods except `system.*`, `rpc.discover` and the `subscribe` of `/ws`. Called once.
    fn method_names(&self) -> Vec<&'static str>;
    /// Whether a method runs on any node or only on the master.
    fn method_placement(&self, method: &str) -> RpcMethodPlacement;
    /// The text of `system.methodHelp`; `None` if there is no such method.
    fn method_help(&self, method: &str) -> Option<String>;
    /// The method's signatures, for `system.methodSignature`. Each signature lists XML-RPC type
    /// names: first the result's type, then the arguments' types.
    fn method_signatures(&self, method: &str) -> Option<Vec<Vec<&'static str>>>;
    /// The OpenRPC document of `rpc.discover`.
    fn openrpc_document(&self) -> Value;
    /// Whether a job of this name exists. `/rest` accepts job names as JSON-RPC methods.
    fn job_name_exists(&self, name: &str) -> bool;
}

pub enum WebConsoleLoginCredential {
    /// A user name and password, or the credentials of an existing session that is to be renewed.
    Login(RequestCredentials),
    /// A code issued by the `console_code` method.
    Code(String),
}
