//! TLS to a BMC. The handshake proves that the BMC has the key of its certificate; whether that key
//! is trusted is decided afterwards, before a password is sent.

use crate::net;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
};
use sha2::{Digest, Sha256};
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tiebeam_devices::check::{Failure, FailureKind};
use tiebeam_devices::config::BmcSettings;
use tiebeam_proto::canonical::hex;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::ring::default_provider()));

/// A TLS connection to a server that is not trusted yet.
pub struct UntrustedTlsConnection {
    pub stream: TlsStream<TcpStream>,
    /// The pin of the peer's public key.
    pub key: String,
    /// Whether the certificate is valid for this host and is signed by the CA that is configured in
    /// `bmc.authority`.
    pub is_ca_signed: bool,
}

/// Accepts any certificate, but verifies the handshake signatures.
#[derive(Debug)]
struct SignatureOnlyCertVerifier;

impl ServerCertVerifier for SignatureOnlyCertVerifier {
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
            .or_else(|error| verify_with_raw_key(message, leaf, signed, error))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signed, &PROVIDER.signature_verification_algorithms)
            .or_else(|error| verify_with_raw_key(message, leaf, signed, error))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}

/// Verifies a TLS handshake signature with the raw public key of a certificate that rustls cannot
/// parse, such as an X.509 v1 certificate. The rest of the certificate is not needed, because a BMC
/// is recognized by the pinned hash of its public key. If rustls can parse the certificate, returns
/// `error`, the result of rustls's own verification.
fn verify_with_raw_key(
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    error: Error,
) -> Result<HandshakeSignatureValid, Error> {
    let (Err(_), Ok((_, certificate))) =
        (ParsedCertificate::try_from(leaf), x509_parser::parse_x509_certificate(leaf))
    else {
        return Err(error);
    };
    let key = &certificate.public_key().subject_public_key.data;
    let mut schemes = PROVIDER.signature_verification_algorithms.mapping.iter();
    let scheme = schemes.find(|(scheme, _)| *scheme == signed.scheme);
    let mut algorithms = scheme.into_iter().flat_map(|(_, algorithms)| *algorithms);
    if algorithms.any(|one| one.verify_signature(key, message, signed.signature()).is_ok()) {
        return Ok(HandshakeSignatureValid::assertion());
    }
    Err(CertificateError::BadSignature.into())
}

/// The SHA-256 of a certificate's SubjectPublicKeyInfo.
fn public_key_pin(leaf: &CertificateDer<'_>) -> Result<String, Error> {
    let digest = match ParsedCertificate::try_from(leaf) {
        Ok(parsed) => Sha256::digest(parsed.subject_public_key_info()),
        Err(error) => {
            let (_, certificate) = x509_parser::parse_x509_certificate(leaf).map_err(|_| error)?;
            Sha256::digest(certificate.public_key().raw)
        }
    };
    Ok(format!("sha256:{}", hex(&digest)))
}

/// Connects to the BMC. `limit` is the timeout of the handshake.
pub async fn connect(
    bmc: &BmcSettings,
    address: SocketAddr,
    limit: Duration,
) -> Result<UntrustedTlsConnection, Failure> {
    let builder = ClientConfig::builder_with_provider(PROVIDER.clone());
    let builder =
        builder.with_safe_default_protocol_versions().map_err(|error| tls_failure(&error))?;
    let builder =
        builder.dangerous().with_custom_certificate_verifier(Arc::new(SignatureOnlyCertVerifier));
    let mut config = builder.with_no_client_auth();
    config.resumption = Resumption::disabled();
    let name = ServerName::try_from(bmc.address.host.clone()).unwrap_or(address.ip().into());
    let tcp = net::connect_tcp(address).await?;
    let handshake = TlsConnector::from(Arc::new(config)).connect(name.clone(), tcp);
    let silent =
        |_| FailureKind::Silent.into_failure("the BMC accepts connections and says nothing");
    let stream =
        tokio::time::timeout(limit, handshake).await.map_err(silent)?.map_err(|error| {
            let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
            inner.map_or_else(
                || FailureKind::Failed.into_failure(format!("no TLS: {error}")),
                tls_failure,
            )
        })?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let (leaf, links) =
        chain.split_first().ok_or_else(|| tls_failure(&Error::NoCertificatesPresented))?;
    let key = public_key_pin(leaf).map_err(|error| tls_failure(&error))?;
    let is_vouched_for = bmc.authority.as_deref().and_then(ca_verifier).is_some_and(|verifier| {
        verifier.verify_server_cert(leaf, links, &name, &[], UnixTime::now()).is_ok()
    });
    Ok(UntrustedTlsConnection { stream, key, is_ca_signed: is_vouched_for })
}

fn ca_verifier(authority: &str) -> Option<Arc<WebPkiServerVerifier>> {
    let pem = tiebeam_proto::pem::text(authority.as_bytes());
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
    WebPkiServerVerifier::builder_with_provider(Arc::new(roots), PROVIDER.clone()).build().ok()
}

fn tls_failure(error: &Error) -> Failure {
    use AlertDescription::{HandshakeFailure, InsufficientSecurity, ProtocolVersion};
    const KEYS: &str = "an RSA key of 2,048 bits or more, P-256 or P-384, but not P-521";
    FailureKind::Failed.into_failure(match error {
        Error::PeerIncompatible(_) | Error::AlertReceived(ProtocolVersion) => {
            format!("its TLS is too old; use kind: ipmi ({error})")
        }
        // Name both possible causes in the message, because the BMC's TLS alert does not say
        // whether the key type or the cipher is unsupported.
        Error::AlertReceived(HandshakeFailure | InsufficientSecurity) => format!(
            "the BMC refuses the TLS handshake: its certificate needs {KEYS}, and it needs a \
             cipher with ECDHE and AES-GCM; else use kind: ipmi ({error})"
        ),
        Error::InvalidCertificate(_) => {
            format!("the BMC's certificate cannot be used: it needs {KEYS} ({error})")
        }
        _ => format!("no TLS: {error}"),
    })
}
