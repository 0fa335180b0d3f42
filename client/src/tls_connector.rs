//! Connects to a node: TCP to whichever of its IP addresses accepts first, then TLS.
//!
//! The connect timeout does not cover the DNS lookup. `ClientHttpTransport` passes the connector to
//! hyper, which pools the connections.

use crate::dns_resolver::CacheFallbackDnsResolver;
use crate::error::Source;
use crate::tcp_keepalive::{self, Traffic};
use crate::tls_config::ReloadingConfig;
use hyper::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use rustls::AlertDescription;
use rustls::pki_types::ServerName;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Timeout for the TCP connection and the TLS handshake. It is short because nodes are on a nearby
/// network.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before the next IP address of a host is tried in parallel.
const HEAD_START: Duration = Duration::from_millis(250);

/// Makes connections with one TLS configuration.
#[derive(Clone, Debug)]
pub(crate) struct ClientTlsConnector {
    pub(crate) tls: Arc<ReloadingConfig>,
    pub(crate) dns: Arc<CacheFallbackDnsResolver>,
    pub(crate) traffic: Traffic,
}

/// Where a connection leads.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) address: SocketAddr,
    /// The number of addresses that the host's name had.
    pub(crate) address_count: usize,
    /// In TLS 1.3 the refusal comes after the handshake, and HTTP/2 keeps only its text.
    pub(crate) refusal: Arc<OnceLock<ClientCertificateRefused>>,
}

#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the node refuses the client certificate ({0:?}), so this request did not run")]
pub(crate) struct ClientCertificateRefused(AlertDescription);

impl ClientCertificateRefused {
    fn find(error: &io::Error) -> Option<ClientCertificateRefused> {
        let rustls::Error::AlertReceived(alert) = error.get_ref()?.downcast_ref()? else {
            return None;
        };
        let is_about_certificate = matches!(
            alert,
            AlertDescription::BadCertificate
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateRequired
                | AlertDescription::CertificateRevoked
                | AlertDescription::CertificateUnknown
                | AlertDescription::DecryptError
                | AlertDescription::UnknownCA
                | AlertDescription::UnsupportedCertificate
        );
        is_about_certificate.then_some(ClientCertificateRefused(*alert))
    }
}

impl tower_service::Service<Uri> for ClientTlsConnector {
    type Response = ClientTlsStream;
    type Error = Source;
    type Future = Pin<Box<dyn Future<Output = Result<ClientTlsStream, Source>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Source>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

impl ClientTlsConnector {
    async fn connect(self, uri: Uri) -> Result<ClientTlsStream, Source> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned())?;
        let found = self.dns.resolve(host, uri.port_u16().unwrap_or(443)).await?;
        let address_count = found.len();
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let late = |_| io::Error::new(io::ErrorKind::TimedOut, "no connection in 5 s");
        let stream = timeout_at(deadline, race_tcp_connections(found.into_iter()));
        let stream = stream.await.map_err(late)??;
        stream.set_nodelay(true)?;
        // A call must not fail because a sandbox lacks these socket options.
        let _ = tcp_keepalive::enable(&stream, self.traffic);
        let address = stream.peer_addr()?;
        let handshake =
            timeout_at(deadline, TlsConnector::from(self.tls.current()).connect(name, stream));
        let secured = handshake.await.map_err(late).flatten();
        let secured = secured.inspect_err(|_| self.dns.record_failure(address))?;
        self.dns.cache_working_address(host, address);
        let refusal = Arc::default();
        Ok(ClientTlsStream(TokioIo::new(secured), Route { address, address_count, refusal }))
    }
}

/// Races connections to `addresses`, staggered by `HEAD_START`, and returns the first that
/// succeeds.
async fn race_tcp_connections(
    addresses: impl Iterator<Item = SocketAddr>,
) -> io::Result<TcpStream> {
    let mut tries = JoinSet::new();
    for (at, address) in (0..).zip(addresses) {
        tries.spawn(async move {
            tokio::time::sleep(HEAD_START * at).await;
            TcpStream::connect(address).await
        });
    }
    let mut failed = io::Error::from(io::ErrorKind::AddrNotAvailable);
    while let Some(tried) = tries.join_next().await {
        match tried.unwrap_or_else(|error| Err(io::Error::other(error))) {
            Ok(stream) => return Ok(stream),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

/// A TLS connection, adapted for hyper.
#[derive(Debug)]
pub(crate) struct ClientTlsStream(TokioIo<TlsStream<TcpStream>>, Route);

impl Connection for ClientTlsStream {
    fn connected(&self) -> Connected {
        let (_, session) = self.0.inner().get_ref();
        let connected = Connected::new().extra(self.1.clone());
        match session.alpn_protocol() {
            Some(b"h2") => connected.negotiated_h2(),
            _ => connected,
        }
    }
}

impl Read for ClientTlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.0).poll_read(context, into);
        if let Poll::Ready(Err(error)) = &read
            && let Some(refusal) = ClientCertificateRefused::find(error)
        {
            self.1.refusal.get_or_init(|| refusal);
        }
        read
    }
}

impl Write for ClientTlsStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
