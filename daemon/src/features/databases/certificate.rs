//! Reads the site's certificate for this node's PostgreSQL instances.
//!
//! The agents get the chain and the key encoded anew, because OpenSSL reads PEM more strictly, and
//! takes the first key that it finds.

use crate::engine::Engine;
use crate::engine::database_statuses::SiteCertificate;
use crate::local::ca::encode_pem;
use crate::local::cert_parsing::{
    CertSummary, build_certified_key, chain_from_pem, parse_private_key,
};
use crate::local::secret_wrapper::Secret;
use rustls::pki_types::PrivateKeyDer;
use std::path::Path;
use tiebeam_proto::time::Time;
use x509_parser::oid_registry as oid;

const WARNING_US: i64 = 14 * 86_400 * 1_000_000;

/// Channel binding hashes the certificate as its signature does, so it fails with Ed25519. OpenSSL
/// refuses SHA-1.
fn has_usable_signature(certificate: &[u8], is_leaf: bool) -> bool {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else { return false };
    let algorithm = &parsed.signature_algorithm.algorithm;
    let with_sha2 = [
        oid::OID_PKCS1_SHA256WITHRSA,
        oid::OID_PKCS1_SHA384WITHRSA,
        oid::OID_PKCS1_SHA512WITHRSA,
        oid::OID_PKCS1_RSASSAPSS,
        oid::OID_SIG_ECDSA_WITH_SHA256,
        oid::OID_SIG_ECDSA_WITH_SHA384,
        oid::OID_SIG_ECDSA_WITH_SHA512,
    ];
    let is_harmless = *algorithm == oid::OID_SIG_ED25519 || parsed.subject() == parsed.issuer();
    with_sha2.contains(algorithm) || !is_leaf && is_harmless
}

fn read(certificate: &Path, key: &Path) -> Result<SiteCertificate, String> {
    let text = |path: &Path| match std::fs::read(path) {
        Ok(bytes) => Ok(Secret::new(tiebeam_proto::pem::text(&zeroize::Zeroizing::new(bytes)))),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    };
    let certificates = text(certificate)?;
    let key = text(key)?;
    let chain =
        chain_from_pem(certificates.expose(), "certificate").map_err(|it| it.to_string())?;
    let leaf = CertSummary::from_der(&chain[0]).map_err(|it| it.to_string())?;
    if !chain.iter().enumerate().all(|(place, it)| has_usable_signature(it, place == 0)) {
        let why = "it must be signed by RSA or ECDSA with SHA-2: Ed25519 breaks channel binding";
        return Err(why.to_owned());
    }
    let encoded = String::from_iter(chain.iter().map(|it| encode_pem("CERTIFICATE", it)));
    build_certified_key(&key, chain).map_err(|it| it.to_string())?;
    let key = parse_private_key(&key).map_err(|it| it.to_string())?;
    let label = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    // A short-lived certificate is renewed when a third of its time is left.
    let warning_us = WARNING_US.min((leaf.not_after.0 - leaf.not_before.0) / 4);
    Ok(SiteCertificate {
        pem: Secret::new(encoded + &encode_pem(label, key.secret_der())),
        warn_from: Time(leaf.not_after.0 - warning_us),
        expires: leaf.not_after,
    })
}

/// Call this at the start, and after the settings were read again.
pub fn reload(engine: &Engine) {
    let settings = engine.settings.load();
    let found = match (&settings.databases.certificate, &settings.databases.key) {
        (Some(certificate), key) => {
            read(certificate, key.as_ref().unwrap_or(certificate)).map(Some)
        }
        (None, Some(_)) => Err("only databases.key is set".to_owned()),
        (None, None) => Ok(None),
    };
    let mut loaded = engine.database_statuses.certificate.lock();
    match found {
        Ok(certificate) => *loaded = (certificate, None),
        Err(error) => {
            tracing::error!(error, "databases.certificate cannot be used");
            loaded.1 = Some(error);
        }
    }
}

pub(super) fn pem(engine: &Engine) -> Option<String> {
    Some(engine.database_statuses.certificate.lock().0.as_ref()?.pem.expose().clone())
}

pub(super) fn problem(engine: &Engine) -> Option<String> {
    let (certificate, error) = &*engine.database_statuses.certificate.lock();
    if let Some(error) = error {
        return Some(format!(
            "databases.certificate cannot be used, and the instances keep their old one: {error}. \
             Correct it, and reload tiebeamd"
        ));
    }
    let now = engine.proposer.wall_now();
    let expires = certificate.as_ref().filter(|it| it.warn_from <= now)?.expires;
    let verb = if expires <= now { "expired" } else { "expires" };
    Some(format!("databases.certificate {verb} at {expires}: renew it, and reload tiebeamd"))
}
