//! The daemon's API server (the front): connections, TLS, HTTP and the RPC protocols, up to the
//! call of a method.
//!
//! A request passes through these modules. `listener::tcp` or `listener::unix` accepts the
//! connection and `connection_limits` admits it. `tls_handshake` sets up TLS with the configuration
//! from `tls_config`. `http_connection` runs hyper with the timers of `idle_timeout`.
//! `request::router` checks `origin_check`, `request::credentials` and `request::body` in a fixed
//! order. `rpc::body` selects the protocol: `json`, `xml` or `confd_rest`. The other endpoints are
//! in `websocket`, `api_v1`, `fas`, `consul`, `bucket_endpoint` and `status_endpoints`.
//! `rpc::dispatch` and `method_table` pass the call to [`service_trait::DaemonApiService`].
//! `request::audit_details` collects the details for the call's record, and `http_response` builds
//! the response. `graceful_shutdown` stops the server.
//!
//! Connections from other nodes go to the peer acceptor right after the ClientHello.
//!
//! This crate knows nothing of the replicated state, jobs or passwords, reads no file but its
//! socket, and never panics on a request.

mod api_v1;
pub mod bucket_endpoint;
pub mod bucket_request_types;
pub mod byte_range;
pub mod call_memory_limit;
pub mod consul;
mod fas;
pub mod graceful_shutdown;
pub mod http_connection;
pub mod http_response;
pub mod join_endpoint;
pub mod listener;
pub mod request;
pub mod rpc;
pub mod service_trait;
pub mod status_endpoints;
pub mod web_console;
pub mod websocket;

#[cfg(test)]
mod tests;

use graceful_shutdown::ServerShutdownSignals;
use http_connection::HttpConnectionTimeouts;
use listener::connection_limits::Limiter;
use listener::tls_config::TlsConfig;
use listener::tls_handshake::PeerConnectionHandler;
use rpc::method_table::MethodTable;
use service_trait::{DaemonApiService, RpcMethodPlacement};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// State shared by all connections.
pub struct ApiServerSharedState {
    /// The daemon's implementation of logins and RPC methods.
    pub service: Arc<dyn DaemonApiService>,
    /// The JSON-RPC method table.
    pub table: MethodTable,
    /// Limits on concurrent connections, handshakes and request bodies.
    pub admission: Arc<Limiter>,
    /// The graceful shutdown signals.
    pub drain: ServerShutdownSignals,
    /// Connection timeouts.
    pub timers: HttpConnectionTimeouts,
    /// The next `/ws` session id.
    pub sessions: AtomicUsize,
    /// The acceptor for connections from other cluster nodes. Unset while the server accepts only
    /// clients.
    pub peers: OnceLock<Arc<dyn PeerConnectionHandler>>,
    recent_alerts: api_v1::recent_alerts::RecentAlerts,
}

impl ApiServerSharedState {
    /// Allocates an id that is unique among the open `/ws` sessions.
    pub fn next_session_id(&self) -> usize {
        self.sessions.fetch_add(1, Ordering::Relaxed)
    }

    /// Whether this is the name of an RPC method.
    pub fn is_rpc_method(&self, name: &str) -> bool {
        rpc::dispatch::BUILTIN_METHODS.contains(&name)
            || self.service.method_placement(name) != RpcMethodPlacement::Unknown
    }
}

impl std::fmt::Debug for ApiServerSharedState {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Shared").field("admission", &self.admission).finish_non_exhaustive()
    }
}

/// An error in starting the API server.
#[derive(Debug, thiserror::Error)]
pub enum ApiServerStartError {
    /// Two RPC methods of the service have the same name.
    #[error("a method is registered twice")]
    Methods(#[source] jsonrpsee::core::RegisterMethodError),
    /// The unix socket cannot be created.
    #[error("the unix socket cannot be served")]
    Socket(#[source] listener::unix::BindError),
}

/// The daemon's API server. It serves requests from the time it gets its first listener until
/// [`ApiServer::shut_down_gracefully`] is called.
#[derive(Debug)]
pub struct ApiServer {
    shared: Arc<ApiServerSharedState>,
}

/// A handle to a running listener. Dropping the handle does not stop the listener.
#[derive(Debug)]
pub struct ApiListenerHandle {
    close: CancellationToken,
    ended: CancellationToken,
}

impl ApiListenerHandle {
    /// Closes this listener. Its connections stay open.
    pub fn close(&self) {
        self.close.cancel();
    }

    /// The token that is cancelled when this listener is closed deliberately.
    pub fn close_token(&self) -> CancellationToken {
        self.close.clone()
    }

    /// Completes when the listener's task has ended, also by a panic.
    pub fn wait_until_ended(&self) -> impl Future<Output = ()> + use<> {
        self.ended.clone().cancelled_owned()
    }
}

impl ApiServer {
    /// Creates an API server for a service, without any listeners.
    ///
    /// # Errors
    ///
    /// If the service names a method twice.
    pub fn new(service: Arc<dyn DaemonApiService>) -> Result<ApiServer, ApiServerStartError> {
        ApiServer::with_timeouts(service, HttpConnectionTimeouts::default())
    }

    /// Creates an API server with custom connection timeouts, for tests.
    ///
    /// # Errors
    ///
    /// As [`ApiServer::new`].
    pub fn with_timeouts(
        service: Arc<dyn DaemonApiService>,
        timers: HttpConnectionTimeouts,
    ) -> Result<ApiServer, ApiServerStartError> {
        let table =
            MethodTable::new(&service.method_names()).map_err(ApiServerStartError::Methods)?;
        let shared = ApiServerSharedState {
            recent_alerts: Default::default(),
            service,
            table,
            admission: Limiter::new(),
            drain: ServerShutdownSignals::new(),
            timers,
            sessions: AtomicUsize::new(0),
            peers: OnceLock::new(),
        };
        Ok(ApiServer { shared: Arc::new(shared) })
    }

    /// Hands connections from other cluster nodes on all TLS listeners to `acceptor`. Graceful
    /// shutdown does not wait for those connections. Only the first call has an effect.
    pub fn set_peer_acceptor(&self, acceptor: Arc<dyn PeerConnectionHandler>) {
        if self.shared.peers.set(acceptor).is_err() {
            tracing::debug!("the front takes peers already");
        }
    }

    /// Serves clients on `listener` over TLS. The configuration in `tls` may be replaced at any
    /// time. Like the other `serve_` methods, this must be called inside a tokio runtime.
    pub fn serve_tls(&self, listener: TcpListener, tls: Arc<TlsConfig>) -> ApiListenerHandle {
        self.spawn_accept_loop(listener, listener::tcp::ListenerKind::Tls(tls))
    }

    /// Serves only the file buckets on `listener`, without the prefix `/files`. Clients of Exasol's
    /// BucketFS expect those paths.
    pub fn serve_bucketfs(&self, listener: TcpListener, tls: Arc<TlsConfig>) -> ApiListenerHandle {
        self.spawn_accept_loop(listener, listener::tcp::ListenerKind::BucketFs(tls))
    }

    /// Serves `GET /metrics` without TLS or login. The caller must ensure that `listener` is bound
    /// to a loopback address.
    pub fn serve_metrics(&self, listener: TcpListener) -> ApiListenerHandle {
        self.spawn_accept_loop(listener, listener::tcp::ListenerKind::Metrics)
    }

    fn spawn_accept_loop(
        &self,
        listener: TcpListener,
        kind: listener::tcp::ListenerKind,
    ) -> ApiListenerHandle {
        let close = self.shared.drain.new_listener_close_token();
        let work =
            listener::tcp::accept_loop(listener, kind, Arc::clone(&self.shared), close.clone());
        ApiListenerHandle { close, ended: self.shared.drain.spawn_stoppable_listener(work) }
    }

    /// Creates the unix socket at `path` and serves clients on it.
    ///
    /// # Errors
    ///
    /// If the socket cannot be made.
    pub fn serve_unix(&self, path: &Path) -> Result<ApiListenerHandle, ApiServerStartError> {
        let listener = listener::unix::bind(path).map_err(ApiServerStartError::Socket)?;
        let close = self.shared.drain.new_listener_close_token();
        let shared = Arc::clone(&self.shared);
        let work = listener::unix::accept_loop(listener, path.to_owned(), shared, close.clone());
        Ok(ApiListenerHandle { close, ended: self.shared.drain.spawn_stoppable_listener(work) })
    }

    /// The number of open connections, for the metrics.
    pub fn connections_open(&self) -> usize {
        self.shared.admission.connections_open()
    }

    /// Shuts down gracefully. Listeners and idle connections close, open requests are answered, and
    /// [`service_trait::RpcCallContext::stop`] fires for waiting calls. Returns when the last
    /// connection has closed.
    pub async fn shut_down_gracefully(&self) {
        self.shared.drain.shut_down_and_wait().await;
    }
}
