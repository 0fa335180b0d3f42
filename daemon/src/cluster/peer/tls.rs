//! The TLS identity for peers, which can be replaced at run time.
//!
//! Peers always use the node certificate from the cluster's CA, never the certificate shown to
//! clients. Only TLS 1.3 is enabled, because both ends run this program. Session resumption is
//! disabled, because it skips verification and would let a removed member reconnect. This module
//! reads no files.

use super::cert_verifier::PeerCertVerifier;
use crate::local::cert_parsing::{self, CertError};
use crate::local::secret_wrapper::Secret;
use arc_swap::ArcSwap;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::cipher_suite;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ServerConfig};
use std::sync::Arc;
use tiebeamd_front::listener::tls_config::ALPN_PEER;

#[derive(Debug, thiserror::Error)]
pub enum PeerTlsError {
    /// The node certificate or its key cannot be used.
    #[error("the node's certificate and key cannot be used")]
    Certificate(#[source] CertError),
}

/// Node certificate and key in force for new connections to and from peers.
#[derive(Debug)]
pub struct ReloadablePeerTlsConfig(ArcSwap<PeerTlsMaterial>);

/// A node certificate with its key.
#[derive(Debug)]
pub struct PeerTlsMaterial {
    key: Arc<SingleCertAndKey>,
    pub provider: Arc<CryptoProvider>,
}

impl ReloadablePeerTlsConfig {
    /// Takes the node's certificate and key, both PEM.
    ///
    /// # Errors
    /// [`PeerTlsError`] if a PEM input cannot be used, or the certificate and the key do not match.
    pub fn new(
        certificate: &str,
        key: &Secret<String>,
    ) -> Result<ReloadablePeerTlsConfig, PeerTlsError> {
        Ok(ReloadablePeerTlsConfig(ArcSwap::from_pointee(PeerTlsMaterial::new(certificate, key)?)))
    }

    /// Replaces the certificate and key for new connections, for example after a renewal.
    ///
    /// # Errors
    /// As [`ReloadablePeerTlsConfig::new`]. The previous material then stays in use.
    pub fn replace(&self, certificate: &str, key: &Secret<String>) -> Result<(), PeerTlsError> {
        self.0.store(Arc::new(PeerTlsMaterial::new(certificate, key)?));
        Ok(())
    }

    /// The TLS material for the next connection.
    pub(super) fn current_material(&self) -> Arc<PeerTlsMaterial> {
        self.0.load_full()
    }
}

impl PeerTlsMaterial {
    fn new(certificate: &str, key: &Secret<String>) -> Result<PeerTlsMaterial, PeerTlsError> {
        let chain = cert_parsing::chain_from_pem(certificate, "cert");
        let chain = chain.map_err(PeerTlsError::Certificate)?;
        let key =
            cert_parsing::build_certified_key(key, chain).map_err(PeerTlsError::Certificate)?;
        let mut provider = cert_parsing::crypto_provider();
        // Prefer the cipher that is fastest on the target machines. AES-128 is strong enough.
        provider.cipher_suites = vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_AES_256_GCM_SHA384,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ];
        Ok(PeerTlsMaterial { key: Arc::new(key.into()), provider: Arc::new(provider) })
    }

    /// Builds the TLS configuration for one outgoing connection, verified by `verifier`.
    ///
    /// # Errors
    /// Cannot fail with the configured provider.
    pub fn client_config(
        &self,
        verifier: Arc<PeerCertVerifier>,
    ) -> Result<Arc<ClientConfig>, rustls::Error> {
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(Arc::clone(&self.key) as _);
        config.alpn_protocols = vec![ALPN_PEER.to_vec()];
        config.resumption = Resumption::disabled();
        // Members are told apart by their certificate, not by a name.
        config.enable_sni = false;
        Ok(Arc::new(config))
    }

    /// Builds the TLS configuration for one incoming connection, verified by `verifier`.
    ///
    /// # Errors
    /// Cannot fail with the configured provider.
    pub fn server_config(
        &self,
        verifier: Arc<PeerCertVerifier>,
    ) -> Result<Arc<ServerConfig>, rustls::Error> {
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::clone(&self.key) as _);
        config.alpn_protocols = vec![ALPN_PEER.to_vec()];
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }
}
