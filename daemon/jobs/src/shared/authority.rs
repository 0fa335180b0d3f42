//! Checks the parameter `authority`: the CA certificates by which a job trusts a server.

use super::secret_warnings::has_private_key;
use rustls_pki_types::{CertificateDer, pem::PemObject};
use tiebeam_proto::RpcError;

/// The check belongs before admission, because the job's record shows `authority` in clear.
pub(crate) fn check(given: Option<&str>) -> Result<(), RpcError> {
    let Some(given) = given else { return Ok(()) };
    let pem = tiebeam_proto::pem::text(given.as_bytes());
    let begun = pem.matches("BEGIN CERTIFICATE-").count();
    let remedy = if has_private_key(&pem) {
        "it has a private key. Give only the certificates"
    } else if begun == 0 {
        "give the certificate itself, in PEM format"
    } else if count_readable(&pem) != begun {
        "a certificate is damaged. Give the whole PEM file, with its line breaks and no indentation"
    } else {
        return Ok(());
    };
    Err(RpcError::invalid("authority", remedy))
}

fn count_readable(pem: &str) -> usize {
    let blocks = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten();
    blocks.filter(|der| x509_parser::parse_x509_certificate(der).is_ok()).count()
}
