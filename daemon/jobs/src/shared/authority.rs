//! Checks the parameter `authority`: the CA certificates by which a job trusts a server.

use crate::shared::likely_secrets::has_private_key;
use rustls_pki_types::{CertificateDer, pem::PemObject};
use serde_json::Value;
use tiebeam_core::job::declaration::{Declaration, Params, Redaction};
use tiebeam_proto::RpcError;

/// Many PEM files have the key beside the certificate, and a record shows `authority` in clear.
///
/// # Errors
/// An `authority` has a private key, at any depth of the parameters, as in a device's `bmc`.
pub fn refuse_private_key(job: &Declaration, params: &Params) -> Result<(), RpcError> {
    fn has_key(name: &str, value: &Value) -> bool {
        match value {
            Value::String(text) => name.ends_with("authority") && has_private_key(text),
            Value::Array(items) => items.iter().any(|item| has_key(name, item)),
            Value::Object(members) => members.iter().any(|(name, it)| has_key(name, it)),
            _ => false,
        }
    }
    // Values below `app` have a rule of their own, and may be secrets.
    if job.group == "configuration" {
        return Ok(());
    }
    let mut open = job.params.iter().filter(|param| param.secrecy == Redaction::Open);
    open.find(|param| params.get(param.name).is_some_and(|value| has_key(param.name, value)))
        .map_or(Ok(()), |param| Err(private_key_error(param.name)))
}

pub(crate) fn private_key_error(field: &str) -> RpcError {
    RpcError::invalid(field, "it has a private key. Give only the certificates as `authority`")
}

pub(crate) fn check(given: Option<&str>) -> Result<(), RpcError> {
    let Some(given) = given else { return Ok(()) };
    let pem = tiebeam_proto::pem::text(given.as_bytes());
    let begun = pem.matches("BEGIN CERTIFICATE-").count();
    let remedy = if begun == 0 {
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
