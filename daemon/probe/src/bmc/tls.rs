//! TLS to a BMC. The handshake proves that the BMC has the key of its certificate; whether that key
//! is trusted is decided afterwards, before a password is sent.

use crate::net;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{AlertDescription, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use sha2::{Digest, Sha256};
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tiebeam_devices::cell::{Fault, Miss};
use tiebeam_devices::entry::Bmc;
use tiebeam_proto::canonical::hex;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::ring::default_provider()));

/// A connection to somebody who is not trusted yet.
pub struct Peer {
    /// The connection.
    pub stream: TlsStream<TcpStream>,
    /// The pin of the peer's public key.
    pub key: String,
    /// Whether `bmc.authority` signed the certificate for this address.
    pub is_vouched_for: bool,
}

/// Takes any certificate, and checks the signatures of the handshake.
#[derive(Debug)]
struct ProofOfKey;

impl ServerCertVerifier for ProofOfKey {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signed, &PROVIDER.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signed, &PROVIDER.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}

/// Connects; the handshake may take `limit`.
pub async fn connect(bmc: &Bmc, address: SocketAddr, limit: Duration) -> Result<Peer, Miss> {
    let builder = ClientConfig::builder_with_provider(PROVIDER.clone());
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| failure(&error))?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(ProofOfKey));
    let mut config = builder.with_no_client_auth();
    config.resumption = Resumption::disabled();
    let name = ServerName::try_from(bmc.address.host.clone()).unwrap_or(address.ip().into());
    let tcp = net::connect(address).await?;
    let handshake = TlsConnector::from(Arc::new(config)).connect(name.clone(), tcp);
    let silent = |_| Fault::Silent.because("the BMC accepts connections and says nothing");
    let stream =
        tokio::time::timeout(limit, handshake).await.map_err(silent)?.map_err(|error| {
            let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
            inner.map_or_else(|| Fault::Failed.because(format!("no TLS: {error}")), failure)
        })?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let (leaf, links) =
        chain.split_first().ok_or_else(|| failure(&Error::NoCertificatesPresented))?;
    let parsed = ParsedCertificate::try_from(leaf).map_err(|error| failure(&error))?;
    let key = format!("sha256:{}", hex(&Sha256::digest(parsed.subject_public_key_info())));
    let is_vouched_for = bmc.authority.as_deref().and_then(verifier).is_some_and(|verifier| {
        verifier.verify_server_cert(leaf, links, &name, &[], UnixTime::now()).is_ok()
    });
    Ok(Peer { stream, key, is_vouched_for })
}

fn verifier(authority: &str) -> Option<Arc<WebPkiServerVerifier>> {
    let pem = tiebeam_proto::pem::text(authority.as_bytes());
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
    WebPkiServerVerifier::builder_with_provider(Arc::new(roots), PROVIDER.clone()).build().ok()
}

fn failure(error: &Error) -> Miss {
    use AlertDescription::{HandshakeFailure, InsufficientSecurity, ProtocolVersion};
    Fault::Failed.because(match error {
        Error::PeerIncompatible(_)
        | Error::InvalidCertificate(_)
        | Error::AlertReceived(HandshakeFailure | InsufficientSecurity | ProtocolVersion) => {
            format!("its TLS is too old; use kind: ipmi ({error})")
        }
        _ => format!("no TLS: {error}"),
    })
}
