//! The API server's TLS configuration: server certificate, client certificates and ALPN. It can be
//! replaced at run time.
//!
//! [`TlsConfig`] holds one complete rustls configuration, and each handshake uses the current one.
//! A replacement invalidates the session tickets of the old configuration. This module reads
//! neither files nor State. The daemon passes in certificates, keys and the mode.

use crate::service_trait::ClientCertificate;
use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// ALPN of node-to-node traffic.
pub const ALPN_PEER: &[u8] = b"tiebeam-peer/1";
/// ALPN of HTTP/2.
pub const ALPN_H2: &[u8] = b"h2";
/// The ALPN protocol name that a node sends when it asks to join the cluster. The server then
/// speaks HTTP/1.1 and presents its node certificate, even if another certificate is configured for
/// clients. The joining node can thus verify the server against the cluster CA's fingerprint in its
/// join token.
pub const ALPN_JOIN: &[u8] = b"tiebeam-join/1";
/// ALPN of HTTP/1.1.
pub const ALPN_HTTP1: &[u8] = b"http/1.1";

/// The client certificate requirement, from `ssl.cert_verify`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientCertMode {
    /// No certificate is asked for.
    #[default]
    None,
    /// A certificate is optional, and is verified if presented.
    Optional,
    /// A certificate is required.
    Required,
}

#[derive(Debug, thiserror::Error)]
pub enum TlsConfigError {
    /// A client CA certificate is not usable as a trust anchor.
    #[error("a CA certificate for clients cannot be used")]
    Authority(#[source] rustls::Error),
    /// The client certificate verifier cannot be built, for example because there is no CA
    /// certificate.
    #[error("client certificates cannot be verified")]
    Verifier(#[source] VerifierBuilderError),
    /// The certificate chain and the key do not go together, or one of them is unusable.
    #[error("the certificate chain and its key cannot be used")]
    Certificate(#[source] rustls::Error),
    /// The crypto provider lacks a protocol version.
    #[error("the TLS versions cannot be set")]
    Versions(#[source] rustls::Error),
}

/// The current TLS configuration of client connections.
#[derive(Debug)]
pub struct TlsConfig {
    served: Mutex<Served>,
    joining: ArcSwapOption<ServerConfig>,
}

/// What one handshake uses. It is read as a whole, so that `issuer_change` belongs to the
/// certificate that a client sees, also during a replacement.
#[derive(Clone, Debug)]
pub(crate) struct Served {
    pub(crate) config: Arc<ServerConfig>,
    pub(crate) mode: ClientCertMode,
    issuer: Vec<u8>,
    /// Cancelled once a certificate of another issuer is served.
    pub(crate) issuer_change: CancellationToken,
}

fn issuer_of(chain: &[CertificateDer<'_>]) -> Vec<u8> {
    let leaf = chain.first().and_then(|leaf| X509Certificate::from_der(leaf).ok());
    leaf.map(|(_, leaf)| leaf.issuer().as_raw().to_vec()).unwrap_or_default()
}

impl TlsConfig {
    /// Creates a configuration that serves `chain` (leaf first). Client certificates are requested
    /// according to `mode` and verified against `client_ca`.
    ///
    /// # Errors
    /// [`TlsConfigError`] if the arguments do not form a valid configuration.
    pub fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        client_ca: &[CertificateDer<'static>],
        mode: ClientCertMode,
    ) -> Result<TlsConfig, TlsConfigError> {
        let issuer = issuer_of(&chain);
        let config = Arc::new(build_server_config(chain, key, client_ca, mode)?);
        let served = Served { config, mode, issuer, issuer_change: CancellationToken::new() };
        Ok(TlsConfig { served: Mutex::new(served), joining: ArcSwapOption::empty() })
    }

    /// Replaces the client configuration for future handshakes.
    ///
    /// # Errors
    ///
    /// Returns [`TlsConfigError`] if the arguments are invalid. The previous configuration
    /// then stays in use.
    pub fn replace_config(
        &self,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        client_ca: &[CertificateDer<'static>],
        mode: ClientCertMode,
    ) -> Result<(), TlsConfigError> {
        let issuer = issuer_of(&chain);
        let config = Arc::new(build_server_config(chain, key, client_ca, mode)?);
        let mut served = self.served.lock();
        if served.issuer != issuer {
            std::mem::take(&mut served.issuer_change).cancel();
        }
        *served = Served { config, mode, issuer, issuer_change: served.issuer_change.clone() };
        Ok(())
    }

    /// Sets the chain that is served to joining nodes. It ends in the cluster's CA certificate.
    ///
    /// # Errors
    ///
    /// [`TlsConfigError`]. The previous chain then stays in use.
    pub fn set_join_certificate_chain(
        &self,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<(), TlsConfigError> {
        let mut config = build_server_config(chain, key, &[], ClientCertMode::None)?;
        config.alpn_protocols = vec![ALPN_JOIN.to_vec()];
        self.joining.store(Some(Arc::new(config)));
        Ok(())
    }

    /// The TLS configuration for the next handshake. `joins` means that the client is a node that
    /// asks to join the cluster. Such a node gets the separate configuration for joining, if one is
    /// set.
    pub(crate) fn for_handshake(&self, joins: bool) -> Served {
        let served = self.served.lock().clone();
        match joins.then(|| self.joining.load_full()).flatten() {
            Some(config) => Served { config, ..served },
            None => served,
        }
    }
}

fn build_server_config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    client_ca: &[CertificateDer<'static>],
    mode: ClientCertMode,
) -> Result<ServerConfig, TlsConfigError> {
    // Select the provider explicitly. Auto-detection panics if the process contains two providers.
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let versions = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
        .map_err(TlsConfigError::Versions)?;
    let verified = if mode == ClientCertMode::None {
        versions.with_no_client_auth()
    } else {
        let mut roots = RootCertStore::empty();
        for authority in client_ca {
            roots.add(authority.clone()).map_err(TlsConfigError::Authority)?;
        }
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
        let verifier = match mode {
            ClientCertMode::Optional => verifier.allow_unauthenticated(),
            ClientCertMode::None | ClientCertMode::Required => verifier,
        };
        versions.with_client_cert_verifier(verifier.build().map_err(TlsConfigError::Verifier)?)
    };
    let mut config = verified.with_single_cert(chain, key).map_err(TlsConfigError::Certificate)?;
    config.alpn_protocols = vec![ALPN_H2.to_vec(), ALPN_HTTP1.to_vec()];
    Ok(config)
}

/// Extracts the subject and alternative names from the leaf of a verified chain. Returns `None`
/// if it does not parse as X.509.
pub fn parse_client_certificate(chain: &[CertificateDer<'_>]) -> Option<ClientCertificate> {
    let (leaf, above) = chain.split_first()?;
    let (_rest, certificate) = X509Certificate::from_der(leaf.as_ref()).ok()?;
    let subject = certificate.subject();
    let mut read = ClientCertificate {
        subject: subject.to_string(),
        common_name: subject
            .iter_common_name()
            .next()
            .and_then(|name| name.as_str().ok())
            .map(str::to_owned),
        ..ClientCertificate::default()
    };
    read.issuers.push(certificate.issuer().to_string());
    for link in above {
        let (_rest, link) = X509Certificate::from_der(link.as_ref()).ok()?;
        // A client may send all of `ca.crt` along, which says nothing about its own certificate.
        if link.issuer().as_raw() != link.subject().as_raw() {
            read.issuers.push(link.issuer().to_string());
        }
    }
    let names = certificate.subject_alternative_name().ok().flatten();
    for name in names.iter().flat_map(|extension| &extension.value.general_names) {
        match name {
            GeneralName::URI(uri) => read.uris.push((*uri).to_owned()),
            GeneralName::DNSName(dns) => read.dns_names.push((*dns).to_owned()),
            GeneralName::RFC822Name(mail) => read.emails.push((*mail).to_owned()),
            _ => {}
        }
    }
    Some(read)
}
