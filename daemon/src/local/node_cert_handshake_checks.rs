//! Checks of a node certificate in a TLS handshake: its chain, and TLS 1.3 signatures.
//!
//! The peer channel looks the certificate up among the members, and needs no chain. A joining node
//! compares a fingerprint, and checks the chain.

use crate::local::cert_parsing::CertSummary;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::time::Duration;

/// Checks that one of the roots signed the certificate, ignoring its validity period. There are no
/// intermediates, because the cluster's CA signs node certificates directly.
///
/// # Errors
/// No root signed the certificate, or it cannot be parsed.
pub fn check_chain(
    leaf: &CertificateDer<'_>,
    summary: &CertSummary,
    roots: &RootCertStore,
    provider: &CryptoProvider,
) -> Result<(), Error> {
    let begin = u64::try_from(summary.not_before.0 / 1_000_000).unwrap_or(0);
    verify_server_cert_signed_by_trust_anchor(
        &ParsedCertificate::try_from(leaf)?,
        roots,
        &[],
        UnixTime::since_unix_epoch(Duration::from_secs(begin)),
        provider.signature_verification_algorithms.all,
    )
}

/// Rejects a TLS 1.2 signature, because nodes use only TLS 1.3 with each other.
///
/// # Errors
/// Always.
pub fn reject_tls12() -> Result<HandshakeSignatureValid, Error> {
    Err(Error::General("nodes speak TLS 1.3".to_owned()))
}

/// Verifies a TLS 1.3 handshake signature.
///
/// # Errors
/// The signature was not made with the certificate's key.
pub fn verify_tls13_handshake_signature(
    provider: &CryptoProvider,
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let algorithms = &provider.signature_verification_algorithms;
    rustls::crypto::verify_tls13_signature(message, leaf, signature, algorithms)
}

/// The supported signature schemes.
pub fn signature_schemes(provider: &CryptoProvider) -> Vec<SignatureScheme> {
    provider.signature_verification_algorithms.supported_schemes()
}
