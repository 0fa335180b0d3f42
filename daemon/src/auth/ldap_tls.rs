//! Decides which certificates an LDAP server may have.

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use std::sync::Arc;

pub fn config(authority: Option<&str>) -> Result<Arc<ClientConfig>, String> {
    let pem = tiebeam_proto::pem::text(authority.unwrap_or_default().as_bytes());
    let given = Vec::from_iter(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(match authority {
        Some(_) => given.clone(),
        None => rustls_native_certs::load_native_certs().certs,
    });
    let provider = Arc::new(crate::local::cert_parsing::crypto_provider());
    let builder = ClientConfig::builder_with_provider(provider.clone());
    let builder = builder.with_safe_default_protocol_versions().map_err(|it| it.to_string())?;
    if authority.is_none() {
        return Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()));
    }
    let chains = WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build();
    let chains = chains.map_err(|_| "`authority` has no certificate that can be read")?;
    let verifier = Arc::new(Verifier { chains, given });
    Ok(Arc::new(
        builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth(),
    ))
}

/// Also accepts a certificate that is itself in `authority`. One from `openssl req -x509` is marked
/// as a CA's, which the check of a chain refuses in a server's certificate.
#[derive(Debug)]
struct Verifier {
    chains: Arc<WebPkiServerVerifier>,
    given: Vec<CertificateDer<'static>>,
}

fn is_current(certificate: &CertificateDer<'_>, now: UnixTime) -> bool {
    x509_parser::parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| {
        let validity = parsed.validity();
        (validity.not_before.timestamp()..=validity.not_after.timestamp())
            .contains(&now.as_secs().cast_signed())
    })
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.given.contains(own) || !is_current(own, now) {
            return self.chains.verify_server_cert(own, intermediates, name, ocsp, now);
        }
        rustls::client::verify_server_name(&ParsedCertificate::try_from(own)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, own, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, own, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}
