//! The trait through which the front calls the rest of the daemon. It keeps State out of the front.
//!
//! The front knows connections, requests and protocols; it knows nothing of State, jobs or
//! passwords. Whatever it needs from there is asked through [`Service`]. The daemon implements the
//! trait once; tests implement it with a small double. Nothing here does any work.

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use http::StatusCode;
use serde_json::Value;
use std::net::IpAddr;
use std::sync::Arc;
use tiebeam_proto::record::RequestFacts;
use tiebeam_proto::{Params, RpcError};
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

/// The protocol of calls that come from `/api/v1`. The service passes those on to the master,
/// because clients drop their login at a redirect.
pub const API_V1_PROTOCOL: &str = "api";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthMethod {
    /// User name and password with every request.
    Basic,
    /// A token of `user_login`.
    Bearer {
        /// The token's id, by which `user_logout` revokes it.
        token_id: String,
    },
    /// A verified client certificate.
    Certificate {
        /// Its subject, as [`ClientCertificate::subject`].
        subject: String,
    },
    /// The unix socket.
    Unix {
        /// The peer's user id.
        uid: u32,
        /// The peer's process id; 0 if the kernel did not say.
        pid: i32,
    },
}

impl AuthMethod {
    /// The word in `user_state` and in the audit trail.
    pub const fn name(&self) -> &'static str {
        match self {
            AuthMethod::Basic => "basic",
            AuthMethod::Bearer { .. } => "bearer",
            AuthMethod::Certificate { .. } => "certificate",
            AuthMethod::Unix { .. } => "unix",
        }
    }
}

/// A user who is logged in, for the length of one request or one `/ws` connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The user's name in the cluster.
    pub user: String,
    /// The method of authentication.
    pub via: AuthMethod,
    /// When the proof ends, for a token: microseconds of cluster time, which is the same on every
    /// node and never jumps.
    pub expires_us: Option<u64>,
    /// The user's credential revision in State when he was verified.
    pub credential_revision: u64,
}

/// The contents of a client certificate whose chain is verified. [`Service::login`] maps it to a
/// user, and a node's certificate maps to none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientCertificate {
    /// The subject, as in `CN=alice, O=example`.
    pub subject: String,
    /// The subject's first common name.
    pub common_name: Option<String>,
    /// Subject alternative names of type URI.
    pub uris: Vec<String>,
    /// Subject alternative names of type DNS.
    pub dns_names: Vec<String>,
    /// Subject alternative names of type e-mail.
    pub emails: Vec<String>,
}

/// A claim of a request, not yet verified. It has no `Debug`: it holds secrets.
pub enum Credentials {
    /// `Authorization: Basic`.
    Basic {
        /// The user name, as sent.
        user: String,
        /// The password, as sent; it may contain `:` and any UTF-8.
        password: Zeroizing<String>,
    },
    /// `Authorization: Bearer`.
    Bearer(Zeroizing<String>),
    /// A session of the console.
    Session {
        /// From the cookie.
        token: Zeroizing<String>,
        /// The page's key.
        key: Zeroizing<String>,
    },
    /// A client certificate whose chain was verified, on a request without `Authorization`.
    Certificate(Arc<ClientCertificate>),
    /// The process at the other end of the unix socket.
    Unix {
        /// Its user id.
        uid: u32,
        /// Its process id; 0 if the kernel did not say.
        pid: i32,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RequestSource {
    /// A TCP peer; failures are counted per address.
    Address(IpAddr),
    /// The unix socket of this node.
    Unix,
}

/// The reason for a failed login. Clients see all but [`LoginError::NoMaster`] alike: as 401, or
/// 403 on the unix socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The user, the password, the token or the certificate is wrong, disabled or expired.
    #[error("the login is not valid")]
    Wrong,
    /// The login cannot be checked now: there is no master, or this node cannot serve. 503.
    #[error("the login cannot be verified now")]
    NoMaster,
}

/// The node that answers calls on replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Routing {
    /// This node.
    Here,
    /// Another node.
    Master {
        /// Its address as `host:port`, IPv6 in brackets: it is put into `Location` as it is.
        address: String,
    },
    /// This node knows no master.
    NoMaster,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MethodClass {
    /// There is no such method.
    Unknown,
    /// On every node.
    Here,
    /// On the master only.
    Master,
}

/// Whether a login that was good when `/ws` was opened is still good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginStatus {
    /// The login is still valid.
    Valid,
    /// Its token expired: calls are answered with -32008 until the client connects again.
    Expired,
    /// Its user's rights, password or `login_enabled` changed, or the token was ended: closed.
    Revoked,
}

/// Everything about a call but its method and arguments.
#[derive(Clone)]
pub struct Call {
    /// The caller; `None` only for `user_login` and `user_init` without credentials.
    pub caller: Option<Arc<Caller>>,
    /// The request's details for the record. The callee adds `request_id`.
    pub facts: Arc<RequestFacts>,
    pub source: RequestSource,
    /// Fires when this node drains, on `/ws` also when the session's login is revoked: a call that
    /// waits then answers at once.
    pub stop: CancellationToken,
}

/// A node's request to join (`/join`). It has no `Debug`: it holds a token.
pub struct JoinCall {
    /// The body, as it came.
    pub body: Zeroizing<Vec<u8>>,
    pub facts: RequestFacts,
    pub source: RequestSource,
    /// Fires when this node drains.
    pub stop: CancellationToken,
}

/// The master, as `/master` names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasterInfo {
    /// Its host, without port.
    pub host: String,
    /// Its node name.
    pub name: String,
}

/// A subscriber's events, pulled one by one.
///
/// The front pulls the next event when the last one was handed to the connection. So a slow
/// subscriber costs no memory here: a stream that has fallen behind the retained window yields
/// `{"gap": {"from", "to"}}` and goes on. It ends when the subscriber may see nothing more.
pub type Events = BoxStream<'static, Value>;

/// What the front asks of the daemon.
///
/// Futures may be dropped at any await point when the client goes away: what must not be lost is
/// to be proposed or spawned by the callee. A panic in [`Service::call`] is answered with -32603
/// and logged; the connection lives on.
pub trait Service: Send + Sync + 'static {
    /// This node's id, for the record's `unix:<node>:<uid>:<pid>`.
    fn node_id(&self) -> u32;
    /// The node that answers calls on replicated state. Called once per request; must not block.
    fn routing(&self) -> Routing;
    /// Whether [`Service::call`] passes calls of class [`MethodClass::MasterInfo`] on to the master by
    /// itself (`rpc.on_follower: forward`). Calls of the unix socket are always given to it.
    fn forwards_to_master(&self) -> bool {
        false
    }
    /// Whether calls that it passes on may be given to it while there is no master: it waits a
    /// little for one.
    fn waits_for_master(&self) -> bool {
        false
    }
    /// Whether this node takes the call by itself, because there is no master now.
    fn can_answer_locally(&self, _method: &str, _params: &Params) -> bool {
        false
    }
    /// Whether the call changes nothing, so that its answer may be dropped and asked for again.
    fn is_read_only(&self, _method: &str, _params: &Params) -> bool {
        false
    }
    /// Every RPC method, without `system.*`, `rpc.discover`, `subscribe` of `/ws`. Asked once.
    fn methods(&self) -> Vec<&'static str>;
    /// The class of a method, which decides where it runs.
    fn method_class(&self, method: &str) -> MethodClass;
    /// The text of `system.methodHelp`; `None` if there is no such method.
    fn method_help(&self, method: &str) -> Option<String>;
    /// The signatures of `system.methodSignature`, each result type first, in XML-RPC's names.
    fn method_signatures(&self, method: &str) -> Option<Vec<Vec<&'static str>>>;
    /// The OpenRPC document of `rpc.discover`.
    fn openrpc(&self) -> Value;
    /// Whether there is a job of this name, for `/rest` form 2.
    fn is_job(&self, name: &str) -> bool;

    /// Verifies a login. Slow-down of failures is inside; a success is cached inside.
    fn login(
        &self,
        credentials: Credentials,
        source: RequestSource,
    ) -> BoxFuture<'static, Result<Arc<Caller>, LoginError>>;
    /// Whether a login is still good, for each call on `/ws`.
    fn login_status(&self, caller: &Caller) -> LoginStatus;
    /// Resolves when a login is revoked; never, if it is not. Asked for `/ws` sessions; calls that
    /// wait over HTTP look for themselves.
    fn revoked(&self, caller: Arc<Caller>) -> BoxFuture<'static, ()>;

    /// Runs a method.
    ///
    /// # Errors
    ///
    /// The error for the client. `NoMaster` promises that nothing of the call was proposed: a call
    /// over HTTP is then answered with 302 or 503. `LoginRequired` of `user_login` is answered with
    /// 401.
    fn call(
        &self,
        call: Call,
        method: String,
        params: Params,
    ) -> BoxFuture<'static, Result<Value, RpcError>>;
    /// Starts a subscription on `/ws`; `filter` is the argument of `subscribe`, an object.
    ///
    /// # Errors
    ///
    /// A filter that is wrong or asks for too much.
    fn subscribe(
        &self,
        caller: Arc<Caller>,
        filter: Value,
    ) -> BoxFuture<'static, Result<Events, RpcError>>;

    /// Lets a node join: the status and the JSON of the answer. Called on the master only.
    fn join(&self, call: JoinCall) -> BoxFuture<'static, (StatusCode, Value)> {
        drop(call);
        Box::pin(async { (StatusCode::NOT_FOUND, Value::Null) })
    }

    /// The master of the newest term this node knows.
    fn master(&self) -> Option<MasterInfo>;
    /// Whether this node is the master and a quorum said so within one election timeout.
    fn confirm_master(&self) -> BoxFuture<'static, bool>;
    /// `/health/live`: whether the node lives, and one object about it.
    fn liveness(&self) -> (bool, Value);
    /// `/health/ready`: whether the node serves, and one object about it.
    fn readiness(&self) -> (bool, Value);
    /// The applied index, for the header `Tiebeam-Applied` of calls that any node answers.
    fn applied_index(&self) -> u64;
    /// Whether a caller may read `/metrics`.
    fn may_read_metrics(&self, caller: &Caller) -> bool;
    /// The Prometheus text.
    fn metrics_text(&self) -> String;

    /// Whether a browser's `Origin` is in `rpc.origins`.
    fn origin_allowed(&self, origin: &str) -> bool;
    /// Whether a request may name this host, lower-case and without port.
    fn host_allowed(&self, host: &str) -> bool;

    /// The name of the console's cookie; `None` if this node has no console.
    fn console_cookie(&self) -> Option<String> {
        None
    }
    /// A token that counts only with the page's key, and what the page has to know.
    fn open_session(
        &self,
        _: SessionCredential,
        _key: Zeroizing<String>,
        _: RequestSource,
    ) -> BoxFuture<'static, Result<(Zeroizing<String>, Value), LoginError>> {
        Box::pin(async { Err(LoginError::Wrong) })
    }
    /// The output that a code of `console_code` stands for.
    fn download(&self, _code: String) -> BoxFuture<'static, Result<Vec<u8>, String>> {
        Box::pin(async { Err("this node has no console".to_owned()) })
    }
}

pub enum SessionCredential {
    /// A password, or the session that is to be renewed.
    Login(Credentials),
    /// A code of `console_code`.
    Code(String),
}
