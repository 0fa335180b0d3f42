//! Connects to a node: TCP to whichever of its IP addresses accepts first, then TLS.
//!
//! The connect timeout does not cover the DNS lookup. `ClientHttpTransport` passes the connector to
//! hyper, which pools the connections.

use crate::dns_resolver::CacheFallbackDnsResolver;
use crate::error::Source;
use hyper::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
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
    pub(crate) tls: Arc<ClientConfig>,
    pub(crate) dns: Arc<CacheFallbackDnsResolver>,
}

impl tower_service::Service<Uri> for ClientTlsConnector {
    type Response = ClientTlsStream;
    type Error = Source;
    type Future = Pin<Box<dyn Future<Output = Result<ClientTlsStream, Source>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Source>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let tls = Arc::clone(&self.tls);
        let dns = Arc::clone(&self.dns);
        Box::pin(async move {
            let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
            let found = dns.resolve(&host, uri.port_u16().unwrap_or(443)).await?;
            let connected =
                tokio::time::timeout(CONNECT_TIMEOUT, connect_tls(&host, found, tls)).await;
            let (stream, peer) = connected.map_err(|_late| "no connection in 5 s")??;
            dns.cache_working_address(&host, peer);
            Ok(stream)
        })
    }
}

async fn connect_tls(
    host: &str,
    found: Vec<SocketAddr>,
    tls: Arc<ClientConfig>,
) -> Result<(ClientTlsStream, SocketAddr), Source> {
    let stream = race_tcp_connections(found.into_iter()).await?;
    stream.set_nodelay(true)?;
    let peer = stream.peer_addr()?;
    let name = ServerName::try_from(host.to_owned())?;
    let secured = TlsConnector::from(tls).connect(name, stream).await?;
    Ok((ClientTlsStream(TokioIo::new(secured)), peer))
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
pub(crate) struct ClientTlsStream(TokioIo<TlsStream<TcpStream>>);

impl Connection for ClientTlsStream {
    fn connected(&self) -> Connected {
        let (_, session) = self.0.inner().get_ref();
        match session.alpn_protocol() {
            Some(b"h2") => Connected::new().negotiated_h2(),
            _ => Connected::new(),
        }
    }
}

impl Read for ClientTlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, into)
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
