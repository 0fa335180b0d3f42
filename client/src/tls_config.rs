//! The TLS settings of a client. The only trusted roots are those in one CA file.
//!
//! Every connection uses these pinned roots, including the connection to a redirect's target. This
//! keeps credentials within the cluster.

use crate::error::{Error, Source};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;
use tiebeam_proto::pem;

/// A client certificate and its key, as PEM files.
#[derive(Clone, Debug)]
pub(crate) struct ClientCertificatePaths {
    pub(crate) certificate: std::path::PathBuf,
    pub(crate) key: std::path::PathBuf,
}

/// The inode, size and time of each regular file. A pipe cannot be read twice.
type Stamps = Vec<Option<(u64, u64, SystemTime)>>;

/// Reads the files again when one has changed, so that a new CA needs no restart.
#[derive(Debug)]
pub(crate) struct ReloadingConfig {
    ca_file: std::path::PathBuf,
    certificate: Option<ClientCertificatePaths>,
    loaded: parking_lot::Mutex<(Stamps, Arc<ClientConfig>)>,
}

fn stamps(ca_file: &Path, certificate: Option<&ClientCertificatePaths>) -> Stamps {
    let stamp = |path: &Path| {
        let facts = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
        Some((facts.ino(), facts.len(), facts.modified().ok()?))
    };
    let pair = certificate.into_iter().flat_map(|it| [it.certificate.as_path(), &it.key]);
    pair.chain([ca_file]).map(stamp).collect()
}

impl ReloadingConfig {
    pub(crate) fn new(
        ca_file: &Path,
        certificate: Option<&ClientCertificatePaths>,
    ) -> Result<ReloadingConfig, Error> {
        let loaded = (stamps(ca_file, certificate), Arc::new(client_config(ca_file, certificate)?));
        // The program may change its working directory.
        let whole = |path: &Path| std::path::absolute(path).unwrap_or_default();
        let certificate = certificate.map(|it| ClientCertificatePaths {
            certificate: whole(&it.certificate),
            key: whole(&it.key),
        });
        Ok(ReloadingConfig { ca_file: whole(ca_file), certificate, loaded: loaded.into() })
    }

    /// While a file is missing or half written, the last good configuration stays.
    pub(crate) fn current(&self) -> Arc<ClientConfig> {
        let mut loaded = self.loaded.lock();
        let now = stamps(&self.ca_file, self.certificate.as_ref());
        if now != loaded.0
            && now.iter().chain(&loaded.0).all(Option::is_some)
            && let Ok(config) = client_config(&self.ca_file, self.certificate.as_ref())
        {
            *loaded = (now, Arc::new(config));
        }
        loaded.1.clone()
    }
}

/// Builds a configuration for TLS 1.2 and 1.3 that trusts only the CA file's certificates, and
/// offers HTTP/2 and HTTP/1.1.
fn client_config(
    ca_file: &Path,
    certificate: Option<&ClientCertificatePaths>,
) -> Result<ClientConfig, Error> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = PinnedCaServerVerifier::new(ca_file, provider.clone())?;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::Tls { source: error.into() })?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match certificate {
        None => builder.with_no_client_auth(),
        Some(pair) => {
            let chain = read_certificates("client certificate", &pair.certificate)?;
            let key = read_pem("client key", &pair.key)?;
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
                .map_err(|error| file_error("client key", &pair.key, error))?;
            builder
                .with_client_auth_cert(chain, key)
                .map_err(|error| Error::Tls { source: error.into() })?
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// Accepts a server certificate that chains to a certificate in the CA file, or is itself in that
/// file.
///
/// The second case covers self-signed certificates from `openssl req -x509`, which are marked as CA
/// certificates. The inner verifier rejects those as server certificates, although OpenSSL, Java
/// and Go accept them.
#[derive(Debug)]
struct PinnedCaServerVerifier {
    verifier: Arc<WebPkiServerVerifier>,
    certificates: Vec<CertificateDer<'static>>,
}

impl PinnedCaServerVerifier {
    fn new(
        ca_file: &Path,
        provider: Arc<rustls::crypto::CryptoProvider>,
    ) -> Result<PinnedCaServerVerifier, Error> {
        let certificates = read_certificates("CA file", ca_file)?;
        let mut roots = RootCertStore::empty();
        for certificate in &certificates {
            let added = roots.add(certificate.clone());
            added.map_err(|error| file_error("CA file", ca_file, error))?;
        }
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        let verifier = verifier.build().map_err(|error| Error::Tls { source: error.into() })?;
        Ok(PinnedCaServerVerifier { verifier, certificates })
    }

    /// Whether rustls's standard verifier rejected the server's certificate only for being a CA
    /// certificate, and that certificate is itself in the CA file. An expired certificate does not
    /// qualify, because the verifier checks the validity period before it reports this error.
    fn is_pinned_ca_certificate(
        &self,
        certificate: &CertificateDer<'_>,
        error: &rustls::Error,
    ) -> bool {
        let rustls::Error::InvalidCertificate(CertificateError::Other(reason)) = error else {
            return false;
        };
        reason.to_string().contains("CaUsedAsEndEntity") && self.certificates.contains(certificate)
    }
}

impl ServerCertVerifier for PinnedCaServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = self.verifier.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        match verified {
            Err(error) if self.is_pinned_ca_certificate(end_entity, &error) => {
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

fn read_pem(what: &'static str, path: &Path) -> Result<String, Error> {
    let bytes = std::fs::read(path).map_err(|error| file_error(what, path, error))?;
    Ok(pem::text(&bytes))
}

fn read_certificates(
    what: &'static str,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, Error> {
    let text = read_pem(what, path)?;
    let found = CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| file_error(what, path, error))?;
    if found.is_empty() {
        return Err(Error::File { what, path: path.into(), source: "no certificate in it".into() });
    }
    Ok(found)
}

fn file_error(what: &'static str, path: &Path, error: impl Into<Source>) -> Error {
    Error::File { what, path: path.into(), source: error.into() }
}
