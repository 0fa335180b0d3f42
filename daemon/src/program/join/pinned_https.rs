//! A TLS connection to a node that is authenticated only by the fingerprint of its CA certificate.
//!
//! The server must present a chain with the pinned CA certificate and a node certificate signed by
//! that CA. The host name is not checked, because any node of the cluster may respond. Nothing is
//! sent before the chain is verified. `tiebeamd join` uses the connection to join, and `tiebeamd
//! dev` to run its setup jobs.

use crate::local::cert_parsing::{CertSummary, crypto_provider};
use crate::local::node_cert_handshake_checks;
use crate::service::joining::token::PinnedCaFingerprint;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, LOCATION};
use http::{Method, Request};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use std::sync::Arc;
use std::time::Duration;
use tiebeamd_front::listener::tls_config::ALPN_JOIN;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Timeout for the TCP connection and the TLS handshake together.
const CONNECT_WAIT: Duration = Duration::from_secs(10);
/// Timeout for a response. It is long enough for the cluster to add a node or run a job.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum size of a response. A join response contains a base64-encoded snapshot of the whole
/// replicated state, which must fit.
const RESPONSE_BYTES_MAX: usize = 512 << 20;

#[derive(Debug, thiserror::Error)]
pub enum PinnedHttpsError {
    /// The address is not `host:port`.
    #[error("{0:?} is not HOST:PORT")]
    Address(String),
    /// The connection failed, or the peer closed it during the handshake.
    #[error("cannot connect to {0}")]
    Connect(String, #[source] std::io::Error),
    /// The connection or the response timed out.
    #[error("{0} did not answer in time")]
    Timeout(String),
    /// The peer is not a node of the intended cluster.
    #[error("{0} did not prove to be a node of the cluster, or the token is older than its CA")]
    Tls(String, #[source] std::io::Error),
    /// TLS cannot be set up here.
    #[error("TLS cannot be set up")]
    Setup(#[source] rustls::Error),
    /// The connection broke.
    #[error("the connection to {0} broke")]
    Http(String, #[source] hyper::Error),
    /// The HTTP request cannot be built, for example because a header value is invalid.
    #[error("the request cannot be written")]
    Request(#[source] http::Error),
    /// The response body was truncated or too long.
    #[error("the answer of {0} broke off")]
    Body(String, #[source] Box<dyn std::error::Error + Send + Sync>),
}

pub struct PinnedHttpsResponse {
    pub status: u16,
    /// The target of a redirect.
    pub location: Option<String>,
    pub body: Bytes,
}

/// An HTTPS request to a node that is authenticated by the fingerprint of its CA.
pub struct PinnedHttpsRequest<'a> {
    /// `host:port`.
    pub address: &'a str,
    /// The fingerprint of the CA that must have signed the server's certificate.
    pub pin: &'a PinnedCaFingerprint,
    pub method: Method,
    pub path: &'a str,
    /// The header `Authorization`.
    pub authorization: Option<String>,
    pub body: Bytes,
}

/// Sends the request on a new connection.
///
/// # Errors
/// See [`PinnedHttpsError`]. Nothing was sent if the error is an `Address`, `Connect`, `Tls` or
/// `Setup` error.
pub async fn post(post: PinnedHttpsRequest<'_>) -> Result<PinnedHttpsResponse, PinnedHttpsError> {
    let address = post.address.to_owned();
    let late = |_| PinnedHttpsError::Timeout(address.clone());
    let connected = tokio::time::timeout(CONNECT_WAIT, connect_pinned_tls(&address, post.pin));
    let stream = connected.await.map_err(late)??;
    let mut request = Request::builder()
        .method(post.method)
        .uri(post.path)
        .header(HOST, &address)
        .header(CONTENT_TYPE, "application/json");
    if let Some(login) = post.authorization {
        request = request.header(AUTHORIZATION, login);
    }
    let request = request.body(Full::new(post.body)).map_err(PinnedHttpsError::Request)?;
    let broke = |error| PinnedHttpsError::Http(address.clone(), error);
    let exchange = async {
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(broke)?;
        let driven = tokio::spawn(connection);
        let answer = sender.send_request(request).await.map_err(broke)?;
        let status = answer.status().as_u16();
        let location = answer.headers().get(LOCATION).and_then(|l| l.to_str().ok());
        let location = location.map(str::to_owned);
        let body = Limited::new(answer.into_body(), RESPONSE_BYTES_MAX).collect().await;
        let body = body.map_err(|error| PinnedHttpsError::Body(address.clone(), error))?.to_bytes();
        driven.abort();
        Ok(PinnedHttpsResponse { status, location, body })
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await.map_err(late)?
}

async fn connect_pinned_tls(
    address: &str,
    pin: &PinnedCaFingerprint,
) -> Result<tokio_rustls::client::TlsStream<TcpStream>, PinnedHttpsError> {
    let wrong = || PinnedHttpsError::Address(address.to_owned());
    let (host, port) = crate::local::settings::split_host_port(address).ok_or_else(wrong)?;
    let name = ServerName::try_from(host.to_owned()).map_err(|_| wrong())?;
    let tcp = TcpStream::connect((host, port)).await;
    let tcp = tcp.map_err(|error| PinnedHttpsError::Connect(address.to_owned(), error))?;
    let pinned = PinnedCaVerifier { pin: pin.clone() };
    let mut config = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(PinnedHttpsError::Setup)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(pinned))
        .with_no_client_auth();
    config.alpn_protocols = vec![ALPN_JOIN.to_vec()];
    let connected = TlsConnector::from(Arc::new(config)).connect(name, tcp).await;
    let is_refusal =
        |error: &std::io::Error| error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>());
    connected.map_err(|error| match is_refusal(&error) {
        true => PinnedHttpsError::Tls(address.to_owned(), error),
        // The peer closed the connection during the handshake. Report a connection error and not an
        // authentication failure, because a genuine node may be stopping or overloaded.
        false => PinnedHttpsError::Connect(address.to_owned(), error),
    })
}

/// Verifies the server's certificate chain against the pinned CA.
#[derive(Debug)]
struct PinnedCaVerifier {
    pin: PinnedCaFingerprint,
}

impl ServerCertVerifier for PinnedCaVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        more: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let authority = more.iter().find(|one| self.pin.matches_certificate(one.as_ref()));
        let authority = authority.ok_or(CertificateError::UnknownIssuer)?;
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        let summary = CertSummary::from_der(leaf).map_err(|_| CertificateError::BadEncoding)?;
        node_cert_handshake_checks::check_chain(leaf, &summary, &roots, &crypto_provider())?;
        let is_node = summary.sans.iter().any(|name| {
            name.strip_prefix("URI:tiebeam://").is_some_and(|rest| rest.contains("/node/"))
        });
        match is_node {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _leaf: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        node_cert_handshake_checks::reject_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        node_cert_handshake_checks::verify_tls13_handshake_signature(
            &crypto_provider(),
            message,
            leaf,
            signature,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        node_cert_handshake_checks::signature_schemes(&crypto_provider())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::ca;
    use crate::local::ca::tests::{CLUSTER, NOW, Pki};
    use crate::local::cert_parsing::chain_from_pem;

    fn is_accepted(pin: &PinnedCaFingerprint, chain: &[CertificateDer<'static>]) -> bool {
        let name = ServerName::try_from("127.0.0.99").expect("a name");
        let now = UnixTime::since_unix_epoch(Duration::ZERO);
        let pinned = PinnedCaVerifier { pin: pin.clone() };
        pinned.verify_server_cert(&chain[0], &chain[1..], &name, &[], now).is_ok()
    }

    #[tokio::test]
    async fn closed_connection_is_not_a_tls_error() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        tokio::spawn(async move { drop(listener.accept().await) });
        let pin = PinnedCaFingerprint::from_fingerprint(&"0".repeat(64)).expect("a pin");
        let error = connect_pinned_tls(&address, &pin).await.expect_err("nobody there");
        assert!(matches!(error, PinnedHttpsError::Connect(..)), "{error:?}");
    }

    #[test]
    fn accepts_only_nodes_of_the_pinned_ca() {
        let pki = Pki::new();
        let other = Pki::new();
        let chain =
            |leaf: &str, ca: &str| chain_from_pem(&format!("{leaf}{ca}"), "cert").expect("a chain");
        let own = chain(&pki.node_certificate(), &pki.ca);
        let fingerprint = CertSummary::from_der(&own[1]).expect("the authority").fingerprint;
        let pin = PinnedCaFingerprint::from_fingerprint(&fingerprint).expect("a pin");
        assert!(is_accepted(&pin, &own));
        assert!(
            !is_accepted(&pin, &chain(&other.node_certificate(), &other.ca)),
            "another cluster"
        );
        assert!(
            !is_accepted(&pin, &chain(&other.node_certificate(), &pki.ca)),
            "a borrowed authority"
        );
        assert!(!is_accepted(&pin, &own[..1]), "no authority in the chain");
        let public = ca::derive_public_key(&pki.node_key).expect("a key");
        let user =
            pki.authority().issue_user_certificate(&public, CLUSTER, "alice", NOW).expect("issued");
        assert!(!is_accepted(&pin, &chain(&user, &pki.ca)), "a user's certificate serves nobody");
        assert!(!is_accepted(&pin, &chain(&pki.ca, &pki.ca)), "the authority is no node");
    }
}
