//! The daemon's front: connections, TLS, HTTP and the protocols on it, up to the call of a method.
//!
//! One request, file by file: `listen` or `unix` accepts and `connection_limits` admits it;
//! `handshake` does TLS by `tls`; `connection` runs hyper with the timers of `idle`; `http` checks
//! `origin`, `login` and `body` in a fixed order; `rpc_body` picks the protocol, one of `jsonrpc`,
//! `xmlrpc` and `rest`; beside them are `ws`, `api_v1` and `health`. `dispatch` and `method_table`
//! bring the call to [`service::Service`]; `request_facts` says what its record keeps; `response`
//! makes the response. `drain` ends all of it. Connections of other members go to the peer
//! acceptor, after the ClientHello and before anything else.
//!
//! The front knows nothing of State, jobs or passwords, reads no file but its socket, and never
//! panics on a request.

mod api_v1;
pub mod body;
pub mod connection;
pub mod connection_limits;
pub mod console;
pub mod dispatch;
pub mod drain;
pub mod handshake;
pub mod health;
pub mod http;
pub mod idle;
pub mod join_endpoint;
mod jsonrpc;
pub mod listen;
pub mod login;
pub mod method_table;
pub mod open_calls;
mod origin;
pub mod request_facts;
pub mod response;
pub mod rest;
pub mod rpc_body;
pub mod service;
pub mod tls;
pub mod unix;
pub mod ws;
pub mod xmlrpc;

#[cfg(test)]
mod tests;

use connection::ConnectionTimeouts;
use connection_limits::ConnectionLimits;
use drain::Drain;
use handshake::PeerAcceptor;
use method_table::MethodTable;
use service::{MethodClass, Service};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use tls::TlsState;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// What all connections share.
pub struct FrontShared {
    /// The rest of the daemon.
    pub service: Arc<dyn Service>,
    /// The methods.
    pub table: MethodTable,
    /// Places for connections, handshakes and bodies.
    pub admission: Arc<ConnectionLimits>,
    /// The end.
    pub drain: Drain,
    /// How long a connection may wait.
    pub timers: ConnectionTimeouts,
    /// Numbers of `/ws` sessions given out.
    pub sessions: AtomicUsize,
    /// Where peers go; empty while this front takes clients only.
    pub peers: OnceLock<Arc<dyn PeerAcceptor>>,
}

impl FrontShared {
    /// A number that no other open `/ws` session has.
    pub fn next_session_id(&self) -> usize {
        self.sessions.fetch_add(1, Ordering::Relaxed)
    }

    /// Whether this is the name of an RPC method.
    pub fn is_method(&self, name: &str) -> bool {
        dispatch::BUILTIN_METHODS.contains(&name)
            || self.service.method_class(name) != MethodClass::Unknown
    }
}

impl std::fmt::Debug for FrontShared {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Shared").field("admission", &self.admission).finish_non_exhaustive()
    }
}

/// Why there is no front.
#[derive(Debug, thiserror::Error)]
pub enum FrontError {
    /// Two methods of the service have one name.
    #[error("a method is registered twice")]
    Methods(#[source] jsonrpsee::core::RegisterMethodError),
    /// The unix socket.
    #[error("the unix socket cannot be served")]
    Socket(#[source] unix::SocketError),
}

/// The front of one daemon. It serves from the first listener given to it until [`Front::drain`].
#[derive(Debug)]
pub struct Front {
    shared: Arc<FrontShared>,
}

/// A listener that serves. It goes on when this is dropped.
#[derive(Debug)]
pub struct ListenerHandle {
    close: CancellationToken,
    ended: CancellationToken,
}

impl ListenerHandle {
    /// Closes this listener; its connections go on.
    pub fn close(&self) {
        self.close.cancel();
    }

    /// The signal by which this listener is closed on purpose.
    pub fn close_token(&self) -> CancellationToken {
        self.close.clone()
    }

    /// Completes when the listener's task has ended, also by a panic.
    pub fn ended(&self) -> impl Future<Output = ()> + use<> {
        self.ended.clone().cancelled_owned()
    }
}

impl Front {
    /// A front for a service, without listeners.
    ///
    /// # Errors
    ///
    /// If the service names a method twice.
    pub fn new(service: Arc<dyn Service>) -> Result<Front, FrontError> {
        Front::with_timers(service, ConnectionTimeouts::default())
    }

    /// A front with other limits on waiting than the wire's: for tests.
    ///
    /// # Errors
    ///
    /// As [`Front::new`].
    pub fn with_timers(
        service: Arc<dyn Service>,
        timers: ConnectionTimeouts,
    ) -> Result<Front, FrontError> {
        let table = MethodTable::new(&service.methods()).map_err(FrontError::Methods)?;
        let shared = FrontShared {
            service,
            table,
            admission: ConnectionLimits::new(),
            drain: Drain::new(),
            timers,
            sessions: AtomicUsize::new(0),
            peers: OnceLock::new(),
        };
        Ok(Front { shared: Arc::new(shared) })
    }

    /// Takes connections of other members on all TLS listeners and hands them to `door`, which the
    /// drain does not wait for. The first door stays.
    pub fn set_peer_acceptor(&self, acceptor: Arc<dyn PeerAcceptor>) {
        if self.shared.peers.set(acceptor).is_err() {
            tracing::debug!("the front takes peers already");
        }
    }

    /// Serves clients on `listener` with the TLS state, which may be replaced at any time. Must be
    /// called inside a tokio runtime, as the two below.
    pub fn serve_tls(&self, listener: TcpListener, tls: Arc<TlsState>) -> ListenerHandle {
        self.accept(listener, listen::ListenerKind::Tls(tls))
    }

    /// Serves `GET /metrics` without TLS and login; the caller sees to it that this is loopback.
    pub fn serve_metrics(&self, listener: TcpListener) -> ListenerHandle {
        self.accept(listener, listen::ListenerKind::Metrics)
    }

    fn accept(&self, listener: TcpListener, kind: listen::ListenerKind) -> ListenerHandle {
        let close = self.shared.drain.listener_token();
        let work = listen::accept_loop(listener, kind, Arc::clone(&self.shared), close.clone());
        ListenerHandle { close, ended: self.shared.drain.spawn_listener(work) }
    }

    /// Makes the unix socket and serves it.
    ///
    /// # Errors
    ///
    /// If the socket cannot be made.
    pub fn serve_unix(&self, path: &Path) -> Result<ListenerHandle, FrontError> {
        let listener = unix::bind(path).map_err(FrontError::Socket)?;
        let close = self.shared.drain.listener_token();
        let shared = Arc::clone(&self.shared);
        let work = unix::accept_loop(listener, path.to_owned(), shared, close.clone());
        Ok(ListenerHandle { close, ended: self.shared.drain.spawn_listener(work) })
    }

    /// Connections that are open, for the metrics.
    pub fn connections_open(&self) -> usize {
        self.shared.admission.connections_open()
    }

    /// Stops: listeners close, idle connections close, open requests are answered; calls that wait
    /// see [`service::Call::stop`]. Returns when the last connection is gone.
    pub async fn drain(&self) {
        self.shared.drain.finish().await;
    }
}
