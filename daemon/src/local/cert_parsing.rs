//! Parses a certificate: its names, validity, key hash, and its holder in this cluster.
//!
//! This module only parses and validates. Issuing is in [`crate::local::ca`]. It opens no files,
//! and takes the time as an argument. The listener uses it to identify a verified peer, `cert_info`
//! to show a summary, and `cert_update` to validate a new certificate. Its input is untrusted, so
//! it returns errors and never panics.

use crate::local::keys::cluster_key::prefixed_sha256_hex;
use crate::local::secret_wrapper::Secret;
use rustls::{
    RootCertStore,
    client::{verify_server_cert_signed_by_trust_anchor, verify_server_name},
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::ParsedCertificate,
    sign::CertifiedKey,
};
use serde::Serialize;
use std::{net::IpAddr, time::Duration};
pub use tiebeam_core::config::validation::is_user_name;
use tiebeam_proto::time::Time;
use x509_parser::{extensions::GeneralName, prelude::X509Certificate, x509::X509Version};

/// The maximum number of certificates in a chain. Public CAs send 2 to 4.
pub const CHAIN_MAX: usize = 10;
/// The scheme of the URIs that name nodes and users.
const SCHEME: &str = "tiebeam://";

/// A fault in a certificate, its key or its CA. The method `faulty_parameter` returns the faulty
/// parameter of `cert_update`.
#[derive(Debug, thiserror::Error)]
pub enum CertError {
    /// The key is not a private key in PEM.
    #[error("`key` is not a private key in PEM that can be used")]
    Key,
    /// The certificate (or the CA's) is not a certificate in PEM.
    #[error("`{field}` is not a certificate in PEM: {reason}")]
    Malformed {
        /// `cert` or `ca`.
        field: &'static str,
        reason: String,
    },
    /// The key has a passphrase, which cannot be entered when a node starts.
    #[error("`key` is encrypted: take its passphrase off (`openssl pkey -in KEY -out PLAIN`)")]
    Encrypted,
    /// The key uses the unsupported curve P-521.
    #[error("`key` is for the curve P-521, which is not served: take P-256, P-384, RSA or Ed25519")]
    Curve,
    /// The certificate is older than X.509 version 3, so it lacks the alternative names that
    /// clients check.
    #[error("{subject} is a certificate of version 1: have one of version 3 issued (-extfile)")]
    Version { subject: String },
    /// The issuer is unknown, so clients may be unable to build the chain.
    #[error("{subject} was issued by {issuer}, whose certificate is not in `cert`")]
    Issuer { subject: String, issuer: String },
    /// The key belongs to another certificate.
    #[error("`key` does not belong to the first certificate of `cert`")]
    KeyMismatch,
    /// A certificate has expired.
    #[error("{subject} expired at {at}")]
    Expired { subject: String, at: Time },
    /// A certificate is not valid yet.
    #[error("{subject} is not valid before {at}")]
    NotYetValid {
        subject: String,
        /// The start of the validity period.
        at: Time,
    },
    /// Some members' addresses or names are not in the certificate.
    #[error("the certificate does not cover {}", names.join(", "))]
    Names {
        /// The names that the certificate lacks.
        names: Vec<String>,
    },
    /// The certificates do not lead to the CA.
    #[error("the chain does not lead to `{anchor}`: {reason}")]
    Chain {
        /// The parameter of the job `cert_update` that is at fault: `cert` if the chain itself is
        /// broken, and otherwise `ca`.
        anchor: &'static str,
        reason: String,
    },
}

impl CertError {
    /// The parameter of `cert_update` that caused the error.
    pub fn faulty_parameter(&self) -> &'static str {
        match self {
            CertError::Key | CertError::KeyMismatch | CertError::Encrypted | CertError::Curve => {
                "key"
            }
            CertError::Malformed { field, .. } => field,
            CertError::Chain { anchor, .. } => anchor,
            CertError::Expired { .. }
            | CertError::NotYetValid { .. }
            | CertError::Names { .. }
            | CertError::Version { .. }
            | CertError::Issuer { .. } => "cert",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CertSummary {
    /// The subject's distinguished name.
    pub subject: String,
    /// The subject's common name, if it has exactly one.
    pub common_name: Option<String>,
    /// The issuer's distinguished name.
    pub issuer: String,
    /// Alternative names, each as `DNS:…`, `IP:…` or `URI:…`.
    pub sans: Vec<String>,
    /// The start of the validity period.
    pub not_before: Time,
    /// The end of the validity period.
    pub not_after: Time,
    /// `sha256:<hex>` of the certificate.
    pub fingerprint: String,
    /// `sha256:<hex>` of the public key (SubjectPublicKeyInfo). State stores this hash for each
    /// member.
    pub key_hash: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertSubjectIdentity {
    /// A node. The caller must check in State whether it is still a member.
    Node { node_id: u32, incarnation: u32 },
    /// A user. The caller must check in State whether the user exists.
    User(String),
    /// The certificate identifies no node or user of this cluster. It belongs to another cluster,
    /// names several identities, or has no usable name.
    Nobody,
}

/// The URI that names a node in its certificate.
pub fn node_uri(cluster_id: &str, node_id: u32, incarnation: u32) -> String {
    format!("{SCHEME}{cluster_id}/node/{node_id}/{incarnation}")
}

/// The URI that names a user in a certificate.
pub fn user_uri(cluster_id: &str, user: &str) -> String {
    format!("{SCHEME}{cluster_id}/user/{user}")
}

impl CertSummary {
    /// Whether the subject is also the issuer.
    pub fn is_self_signed(&self) -> bool {
        self.subject == self.issuer
    }

    /// Parses one DER certificate.
    ///
    /// # Errors
    /// The input is not an X.509 certificate. The error blames the parameter `cert` of the job
    /// `cert_update`.
    pub fn from_der(certificate: &CertificateDer<'_>) -> Result<CertSummary, CertError> {
        parse_summary(certificate, "cert")
    }

    /// Returns the node or user that the certificate identifies. The certificate must have been
    /// verified.
    ///
    /// The identity comes from the `tiebeam://` URI among the certificate's alternative names. A
    /// certificate with several such URIs identifies nobody, so a node's certificate that also has
    /// a user's URI cannot log that user in. Without such a URI, the common name is the user name.
    pub fn holder(&self, cluster_id: &str) -> CertSubjectIdentity {
        let mut ours = self
            .sans
            .iter()
            .filter_map(|san| san.strip_prefix("URI:").and_then(|uri| uri.strip_prefix(SCHEME)));
        let Some(path) = ours.next() else {
            let name = self.common_name.as_deref().filter(|name| is_user_name(name));
            return name.map_or(CertSubjectIdentity::Nobody, |name| {
                CertSubjectIdentity::User(name.to_owned())
            });
        };
        if ours.next().is_some() {
            return CertSubjectIdentity::Nobody;
        }
        let parts: Vec<&str> = path.split('/').collect();
        let number = crate::local::keys::cluster_key::parse_canonical_u32;
        match parts.as_slice() {
            [cluster, "user", name] if *cluster == cluster_id && is_user_name(name) => {
                CertSubjectIdentity::User((*name).to_owned())
            }
            [cluster, "node", node, incarnation] if *cluster == cluster_id => {
                match (number(node), number(incarnation)) {
                    (Some(node_id), Some(incarnation)) => {
                        CertSubjectIdentity::Node { node_id, incarnation }
                    }
                    _ => CertSubjectIdentity::Nobody,
                }
            }
            _ => CertSubjectIdentity::Nobody,
        }
    }
}

/// Parses the certificates in a PEM string, leaf first.
///
/// # Errors
/// The string is not PEM, or has no certificate or more than [`CHAIN_MAX`]. The error names
/// `field`.
pub fn chain_from_pem(
    pem: &str,
    field: &'static str,
) -> Result<Vec<CertificateDer<'static>>, CertError> {
    let malformed = |reason: String| CertError::Malformed { field, reason };
    let pem = tiebeam_proto::pem::text(pem.as_bytes());
    let chain = CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|e| malformed(e.to_string()))?;
    match chain.len() {
        0 => Err(malformed("there is no certificate in it".to_owned())),
        1..=CHAIN_MAX => Ok(chain),
        more => Err(malformed(format!("{more} certificates; at most {CHAIN_MAX} are taken"))),
    }
}

/// Summarizes all certificates in a PEM string, leaf first.
///
/// # Errors
/// The string is not a certificate chain.
pub fn summaries_from_pem(pem: &str) -> Result<Vec<CertSummary>, CertError> {
    chain_from_pem(pem, "cert")?.iter().map(CertSummary::from_der).collect()
}

/// The DER encoding of the object identifier of curve P-521, 1.3.132.0.35.
const P521: &[u8] = &[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x23];

fn contains_bytes(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// Parses a private key from PEM.
///
/// # Errors
/// The input is not a private key, or the key has a passphrase.
pub fn parse_private_key(pem: &Secret<String>) -> Result<PrivateKeyDer<'static>, CertError> {
    let text = zeroize::Zeroizing::new(tiebeam_proto::pem::text(pem.expose().as_bytes()));
    let is_encrypted = text.contains("ENCRYPTED");
    PrivateKeyDer::from_pem_slice(text.as_bytes())
        .map_err(|_| if is_encrypted { CertError::Encrypted } else { CertError::Key })
}

/// Builds the TLS key and certificate pair, after checking that the key matches the certificate.
///
/// # Errors
/// The key or the certificate cannot be parsed, or they do not match.
pub fn build_certified_key(
    key_pem: &Secret<String>,
    chain: Vec<CertificateDer<'static>>,
) -> Result<CertifiedKey, CertError> {
    let key = parse_private_key(key_pem)?;
    let is_p521 = chain.first().is_some_and(|leaf| contains_bytes(leaf, P521));
    CertifiedKey::from_der(chain, key, &crypto_provider()).map_err(|e| match e {
        _ if is_p521 => CertError::Curve,
        rustls::Error::InconsistentKeys(_) => CertError::KeyMismatch,
        rustls::Error::InvalidCertificate(_) => {
            CertError::Malformed { field: "cert", reason: e.to_string() }
        }
        _ => CertError::Key,
    })
}

/// The trust anchor of a chain.
#[derive(Clone, Copy, Debug)]
pub enum TrustAnchorPolicy<'a> {
    /// The chain must lead to one of these certificates (PEM).
    Authority(&'a str),
    /// The chain's last certificate is the anchor. Each must be signed by the next, and a single
    /// self-signed certificate is accepted.
    Last,
    /// The chain is not verified.
    Unchecked,
}

/// Builds the certificate chain that is served to clients: `cert`, followed by its intermediates
/// from `ca`. A self-signed root is left out, because clients already have the root.
///
/// # Errors
/// `cert` or `ca` is not a certificate in PEM.
pub fn build_served_chain(cert_pem: &str, ca_pem: Option<&str>) -> Result<String, CertError> {
    let mut served = tiebeam_proto::pem::text(cert_pem.as_bytes());
    let own = chain_from_pem(cert_pem, "cert")?;
    let Some(ca_pem) = ca_pem else { return Ok(served) };
    for link in chain_from_pem(ca_pem, "ca")? {
        if !parse_summary(&link, "ca")?.is_self_signed() && !own.contains(&link) {
            if !served.ends_with('\n') {
                served.push('\n');
            }
            served.push_str(&crate::local::ca::encode_pem("CERTIFICATE", &link));
        }
    }
    Ok(served)
}

/// Validates a certificate before it is served to clients: key match, validity period, chain and
/// names.
///
/// `names` are the addresses or names of all members. `force` skips only the check of the names.
///
/// # Errors
/// The error of the first check that fails. [`CertError::faulty_parameter`] names the parameter.
pub fn check_server_certificate(
    key_pem: &Secret<String>,
    cert_pem: &str,
    anchor: TrustAnchorPolicy<'_>,
    names: &[String],
    force: bool,
    now: Time,
) -> Result<CertSummary, CertError> {
    let chain = chain_from_pem(cert_pem, "cert")?;
    check_x509_version(&chain)?;
    let key = build_certified_key(key_pem, chain)?;
    for certificate in &key.cert {
        check_validity_period(&CertSummary::from_der(certificate)?, now)?;
    }
    let (leaf, intermediates) = match key.cert.split_first() {
        Some((leaf, intermediates)) => (leaf, intermediates),
        None => return Err(CertError::KeyMismatch),
    };
    check_chain(leaf, intermediates, anchor, now)?;
    if !force {
        check_covers_names(leaf, names)?;
    }
    CertSummary::from_der(leaf)
}

/// Requires X.509 version 3. Clients reject older versions, which have no alternative names.
fn check_x509_version(chain: &[CertificateDer<'_>]) -> Result<(), CertError> {
    for certificate in chain {
        let parsed = x509_parser::parse_x509_certificate(certificate);
        if parsed.is_ok_and(|(_, parsed)| parsed.version() != X509Version::V3) {
            return Err(CertError::Version {
                subject: CertSummary::from_der(certificate)?.subject,
            });
        }
    }
    Ok(())
}

fn check_validity_period(summary: &CertSummary, now: Time) -> Result<(), CertError> {
    let subject = summary.subject.clone();
    if now > summary.not_after {
        Err(CertError::Expired { subject, at: summary.not_after })
    } else if now < summary.not_before {
        Err(CertError::NotYetValid { subject, at: summary.not_before })
    } else {
        Ok(())
    }
}

fn check_chain(
    leaf: &CertificateDer<'static>,
    intermediates: &[CertificateDer<'static>],
    anchor: TrustAnchorPolicy<'_>,
    now: Time,
) -> Result<(), CertError> {
    let (anchor, anchors) = match anchor {
        TrustAnchorPolicy::Authority(pem) => ("ca", trust_roots(pem)?),
        TrustAnchorPolicy::Last => ("cert", intermediates.last().cloned().into_iter().collect()),
        TrustAnchorPolicy::Unchecked => return Ok(()),
    };
    if anchors.contains(leaf) {
        return Ok(());
    }
    if anchors.is_empty() {
        // The chain has only one certificate and no CA was given. Accept the certificate if it is
        // self-signed, because clients can be configured to trust that certificate directly.
        let leaf = CertSummary::from_der(leaf)?;
        return match leaf.is_self_signed() {
            true => Ok(()),
            false => Err(CertError::Issuer { subject: leaf.subject, issuer: leaf.issuer }),
        };
    }
    let broken = |e: rustls::Error| CertError::Chain { anchor, reason: e.to_string() };
    let mut roots = RootCertStore::empty();
    for certificate in anchors {
        check_validity_period(&parse_summary(&certificate, anchor)?, now)?;
        roots.add(certificate).map_err(broken)?;
    }
    let seconds = u64::try_from(now.0 / 1_000_000).unwrap_or(0);
    verify_server_cert_signed_by_trust_anchor(
        &ParsedCertificate::try_from(leaf).map_err(broken)?,
        &roots,
        intermediates,
        UnixTime::since_unix_epoch(Duration::from_secs(seconds)),
        crypto_provider().signature_verification_algorithms.all,
    )
    .map_err(broken)
}

/// The trust roots in a PEM string: its self-signed certificates, or all of them if none is
/// self-signed.
fn trust_roots(pem: &str) -> Result<Vec<CertificateDer<'static>>, CertError> {
    let all = chain_from_pem(pem, "ca")?;
    let mut roots = Vec::new();
    for certificate in &all {
        if parse_summary(certificate, "ca")?.is_self_signed() {
            roots.push(certificate.clone());
        }
    }
    Ok(if roots.is_empty() { all } else { roots })
}

/// Returns those of `names` for which the certificate is not valid.
///
/// # Errors
/// The string is not a certificate chain.
pub fn names_missing_from_cert(cert_pem: &str, names: &[String]) -> Result<Vec<String>, CertError> {
    let chain = chain_from_pem(cert_pem, "cert")?;
    match chain.first().map_or(Ok(()), |leaf| check_covers_names(leaf, names)) {
        Err(CertError::Names { names }) => Ok(names),
        checked => checked.map(|()| Vec::new()),
    }
}

fn check_covers_names(leaf: &CertificateDer<'_>, names: &[String]) -> Result<(), CertError> {
    let parsed = ParsedCertificate::try_from(leaf)
        .map_err(|e| CertError::Malformed { field: "cert", reason: e.to_string() })?;
    let covered = |name: &String| {
        ServerName::try_from(name.as_str())
            .is_ok_and(|name| verify_server_name(&parsed, &name).is_ok())
    };
    let missing: Vec<String> = names.iter().filter(|name| !covered(name)).cloned().collect();
    if missing.is_empty() { Ok(()) } else { Err(CertError::Names { names: missing }) }
}

fn parse_summary(
    certificate: &CertificateDer<'_>,
    field: &'static str,
) -> Result<CertSummary, CertError> {
    let malformed = |reason: String| CertError::Malformed { field, reason };
    let (rest, parsed) =
        x509_parser::parse_x509_certificate(certificate).map_err(|e| malformed(e.to_string()))?;
    if !rest.is_empty() {
        return Err(malformed("bytes behind the certificate".to_owned()));
    }
    let mut names = parsed.subject().iter_common_name();
    let common_name = match (names.next(), names.next()) {
        (Some(name), None) => name.as_str().ok().map(str::to_owned),
        _ => None,
    };
    let micros = |seconds: i64| Time(seconds.saturating_mul(1_000_000));
    Ok(CertSummary {
        subject: parsed.subject().to_string(),
        common_name,
        issuer: parsed.issuer().to_string(),
        sans: alternative_names(&parsed).map_err(malformed)?,
        not_before: micros(parsed.validity().not_before.timestamp()),
        not_after: micros(parsed.validity().not_after.timestamp()),
        fingerprint: prefixed_sha256_hex(&[certificate]),
        key_hash: prefixed_sha256_hex(&[parsed.public_key().raw]),
    })
}

fn alternative_names(certificate: &X509Certificate<'_>) -> Result<Vec<String>, String> {
    let extension = certificate.subject_alternative_name().map_err(|e| e.to_string())?;
    let names = extension.map(|found| found.value.general_names.as_slice()).unwrap_or_default();
    Ok(names.iter().filter_map(format_san).collect())
}

/// Formats a DNS, URI or IP alternative name. Returns `None` for other kinds, which are unused.
fn format_san(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some(format!("DNS:{name}")),
        GeneralName::URI(uri) => Some(format!("URI:{uri}")),
        GeneralName::IPAddress(bytes) => {
            let address = <[u8; 4]>::try_from(*bytes)
                .map(IpAddr::from)
                .or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            address.ok().map(|address| format!("IP:{address}"))
        }
        _ => None,
    }
}

/// The daemon's cryptography provider. It is usable before the process-wide default is installed.
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::ca::tests::{CLUSTER, NOW, Pki};

    const DAY: i64 = 86_400_000_000;

    fn names(list: &[&str]) -> Vec<String> {
        list.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn valid_certificate_passes_and_each_error_names_its_field() {
        let pki = Pki::new();
        let other = Pki::new();
        let ca = pki.ca.as_str();
        let cert = pki.node_certificate();
        let all = names(&["127.0.0.11", "n11.example", "n11"]);
        let check =
            |key: &Secret<String>, cert: &str, ca: Option<&str>, names: &[String], force, now| {
                let anchor = ca.map_or(TrustAnchorPolicy::Last, TrustAnchorPolicy::Authority);
                check_server_certificate(key, cert, anchor, names, force, now)
            };
        let good = check(&pki.node_key, &cert, Some(ca), &all, false, NOW).expect("good");
        assert!(good.sans.contains(&"IP:127.0.0.11".to_owned()), "{:?}", good.sans);
        let alone = check(&pki.node_key, &cert, None, &all, false, NOW);
        assert!(matches!(alone, Err(CertError::Issuer { .. })), "clients may not get further");
        assert!(check(&pki.node_key, &format!("{cert}{ca}"), None, &all, false, NOW).is_ok());

        let more = names(&["127.0.0.11", "127.0.0.12"]);
        let late = Time(NOW.0 + 366 * DAY);
        let early = Time(NOW.0 - 30 * DAY);
        let foreign = format!("{cert}{}", other.ca);
        let junk = Secret::new("junk".to_owned());
        let key = &pki.node_key;
        let table = [
            (check(&other.node_key, &cert, None, &all, false, NOW), "key", "belong"),
            (check(&junk, &cert, None, &all, false, NOW), "key", "private key"),
            (check(key, "junk", None, &all, false, NOW), "cert", "no certificate"),
            (check(key, &cert, Some("junk"), &all, false, NOW), "ca", "no certificate"),
            (check(key, &cert, Some(ca), &all, false, late), "cert", "expired"),
            (check(key, &cert, Some(ca), &all, false, early), "cert", "not valid before"),
            (check(key, &cert, Some(ca), &more, false, NOW), "cert", "cover 127.0.0.12"),
            (check(key, &cert, Some(&other.ca), &all, true, NOW), "ca", "chain"),
            (check(key, &foreign, None, &all, true, NOW), "cert", "chain"),
        ];
        for (result, field, word) in table {
            let error = result.expect_err(word);
            assert!(
                error.faulty_parameter() == field && error.to_string().contains(word),
                "{error}"
            );
        }
        assert!(check(key, &cert, Some(ca), &more, true, NOW).is_ok(), "force skips the names");
        assert_eq!(names_missing_from_cert(&cert, &more).expect("a chain"), ["127.0.0.12"]);
        let unchecked =
            check_server_certificate(key, &foreign, TrustAnchorPolicy::Unchecked, &all, false, NOW);
        assert!(unchecked.is_ok(), "only the chain is not checked");
    }

    #[test]
    fn the_holder_is_found_by_the_uri_then_by_the_common_name() {
        let summary_with = |sans: &[&str], common_name: Option<&str>| CertSummary {
            sans: sans.iter().map(|san| (*san).to_owned()).collect(),
            common_name: common_name.map(str::to_owned),
            ..summaries_from_pem(&Pki::new().ca).expect("a summary").remove(0)
        };
        let user = |name: &str| CertSubjectIdentity::User(name.to_owned());
        let node = CertSubjectIdentity::Node { node_id: 11, incarnation: 1 };
        let node_san = "URI:tiebeam://c1/node/11/1";
        let table = [
            (summary_with(&["URI:tiebeam://c1/user/alice"], None), user("alice")),
            (summary_with(&["URI:tiebeam://c1/user/alice"], Some("bob")), user("alice")),
            (
                summary_with(&["URI:tiebeam://c2/user/alice"], Some("alice")),
                CertSubjectIdentity::Nobody,
            ),
            (
                summary_with(&["URI:tiebeam://c1/user/Alice"], Some("alice")),
                CertSubjectIdentity::Nobody,
            ),
            (summary_with(&["URI:tiebeam://c1/user/alice/x"], None), CertSubjectIdentity::Nobody),
            (summary_with(&[node_san], Some("admin")), node),
            (
                summary_with(&[node_san, "URI:tiebeam://c1/user/admin"], None),
                CertSubjectIdentity::Nobody,
            ),
            (
                summary_with(&["URI:tiebeam://c1/node/011/1"], Some("admin")),
                CertSubjectIdentity::Nobody,
            ),
            (summary_with(&["DNS:x", "URI:https://x"], Some("alice")), user("alice")),
            (summary_with(&[], Some("Alice Smith")), CertSubjectIdentity::Nobody),
            (summary_with(&[], None), CertSubjectIdentity::Nobody),
        ];
        for (summary, holder) in table {
            assert_eq!(summary.holder("c1"), holder, "{summary:?}");
        }
    }

    #[test]
    fn a_summary_shows_what_was_issued() {
        let pki = Pki::new();
        let all = summaries_from_pem(&format!("{}{}", pki.node_certificate(), pki.ca));
        let all = all.expect("two certificates");
        assert_eq!(all.len(), 2);
        assert_eq!(all[0].issuer, all[1].subject);
        assert_eq!(all[0].common_name.as_deref(), Some("n11"));
        assert_eq!(
            all[0].holder(CLUSTER),
            CertSubjectIdentity::Node { node_id: 11, incarnation: 1 }
        );
        assert_eq!(
            all[0].key_hash,
            crate::local::ca::public_key_hash(&pki.node_key).expect("a key")
        );
        assert_ne!(all[0].fingerprint, all[1].fingerprint);
    }

    #[test]
    fn user_names_follow_the_protocol_rules() {
        for good in ["root", "_x", "a-b_9", &"a".repeat(32)] {
            assert!(is_user_name(good), "{good}");
        }
        for bad in ["", "-a", "Root", "a b", "ä", "a\0", &"a".repeat(65)] {
            assert!(!is_user_name(bad), "{bad}");
        }
    }
}
