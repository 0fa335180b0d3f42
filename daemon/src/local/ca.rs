//! The cluster's own CA: its certificate, and the certificates of nodes and users.
//!
//! This module issues certificates and stores them beside the keys. The CA is valid for 20 years,
//! and node certificates for 1 year. Parsing is in [`crate::local::cert_parsing`]. The time is
//! always an argument, and errors never cause a panic. The callers are `init`, `join`, renewal and
//! `dev`. Peers always use these certificates. Clients are served the node certificate until
//! `cert_update` installs a different certificate.

use crate::local::node_identity::{NodeIdentity, is_node_name};
use crate::local::secret_wrapper::Secret;
use crate::local::{cert_parsing, keys};
use base64::{Engine, engine::general_purpose::STANDARD};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
    SanType, SerialNumber, SubjectPublicKeyInfo, date_time_ymd,
};
use std::{collections::BTreeSet, io, net::IpAddr, path::Path, path::PathBuf, time::Duration};
use tiebeam_proto::time::Time;
use tiebeamd_store::durable_file::{self, DurableFileWriteError};

/// The CA's certificate, in the keys folder.
pub const CA_CERTIFICATE: &str = "ca.crt";
/// The node's certificate, in the keys folder.
pub const NODE_CERTIFICATE: &str = "node.crt";
/// The lifetime of the CA certificate, in days.
pub const CA_DAYS: u64 = 20 * 365;
/// The lifetime of a node's or user's certificate, in days.
pub const LEAF_DAYS: u64 = 365;
/// Certificates are backdated by this many days, because machines' clocks differ.
const BACKDATED_DAYS: u64 = 1;
/// The additional days by which the CA certificate is backdated. The CA is never renewed
/// automatically, so it must be valid even if the clock was ahead when `tiebeamd init` created it.
///
/// The value must be less than the one-year lifetime of a node certificate. A node whose clock is
/// far behind may issue a certificate that starts when the CA's validity starts. With a year or
/// more of backdating, that certificate would have expired before the cluster was created.
const CA_BACKDATED_DAYS: u32 = 300;
const DAY: Duration = Duration::from_secs(86_400);

/// A certificate cannot be issued, written or read.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    #[error("the CA's key cannot be made or read")]
    KeyFile(#[from] keys::KeyManagementError),
    #[error("this node does not have the CA key yet")]
    NoKey,
    #[error("ca.crt contains no certificate")]
    NoCertificate,
    #[error("cannot rename or delete {}", .0.display())]
    Remove(PathBuf, #[source] io::Error),
    /// A key is not a private or public key in PEM.
    #[error("the {0} cannot be used")]
    Key(&'static str, #[source] rcgen::Error),
    /// The CA's certificate cannot be used.
    #[error("the CA's certificate cannot be used")]
    Authority(#[source] rcgen::Error),
    /// A name is not valid in a certificate.
    #[error("{0:?} cannot be used as a name in a certificate")]
    Name(String),
    /// The certificate could not be signed.
    #[error("cannot sign a certificate")]
    Sign(#[source] rcgen::Error),
    /// A certificate file could not be written.
    #[error("cannot write a certificate or key")]
    Write(#[source] DurableFileWriteError),
    /// A certificate file could not be read.
    #[error("cannot read {}", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// A new cluster's CA certificate (PEM), signed by its own key.
///
/// # Errors
/// The key cannot be used.
pub fn create_ca_certificate(
    cluster_id: &str,
    ca_key: &Secret<String>,
    now: Time,
) -> Result<String, CaError> {
    let key = parse_key_pair(ca_key, "CA's key")?;
    let mut params =
        certificate_params(&format!("Tiebeam CA {cluster_id}"), Vec::new(), CA_DAYS, now);
    params.not_before -= DAY * CA_BACKDATED_DAYS;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.self_signed(&key).map(|certificate| certificate.pem()).map_err(CaError::Sign)
}

/// The cluster's CA with its private key, for signing certificates.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
}

/// Whether the private key (PEM) matches the certificate (PEM).
pub fn key_matches_cert(key: &Secret<String>, certificate: &str) -> bool {
    let summaries = cert_parsing::summaries_from_pem(certificate).unwrap_or_default();
    let cert_key_hash = summaries.first().map(|summary| &summary.key_hash);
    public_key_hash(key).is_ok_and(|hash| Some(&hash) == cert_key_hash)
}

impl CertificateAuthority {
    /// Loads the CA from its certificate and key (both PEM).
    ///
    /// # Errors
    /// The certificate or the key cannot be used.
    pub fn new(
        ca_certificate: &str,
        ca_key: &Secret<String>,
    ) -> Result<CertificateAuthority, CaError> {
        let key = parse_key_pair(ca_key, "CA's key")?;
        let issuer = Issuer::from_ca_cert_pem(ca_certificate, key).map_err(CaError::Authority)?;
        Ok(CertificateAuthority { issuer })
    }

    /// A node's certificate (PEM) for its public key (PEM), valid for its name and its hosts.
    ///
    /// `hosts` are the addresses or names, without port, that clients and peers dial. Wildcard
    /// addresses are omitted. The certificate allows both server and client authentication, because
    /// peers need both.
    ///
    /// # Errors
    /// The key or a name cannot be used.
    pub fn issue_node_certificate(
        &self,
        public_key: &str,
        node: &NodeIdentity,
        hosts: &[String],
        now: Time,
    ) -> Result<String, CaError> {
        let uri = cert_parsing::node_uri(&node.cluster_id, node.node_id, node.incarnation);
        let mut sans = vec![uri_san(uri)?];
        // Remove duplicates, because the listen address, the advertised address and the node's name
        // are often the same.
        let hosts: BTreeSet<&str> =
            hosts.iter().map(String::as_str).chain([node.name.as_str()]).collect();
        for host in hosts {
            sans.extend(host_san(host)?);
        }
        let usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.issue_leaf_certificate(public_key, &node.name, sans, usages, now)
    }

    /// A user's certificate (PEM) for the user's public key (PEM), to log in with.
    ///
    /// # Errors
    /// The key or the name cannot be used.
    pub fn issue_user_certificate(
        &self,
        public_key: &str,
        cluster_id: &str,
        user: &str,
        now: Time,
    ) -> Result<String, CaError> {
        if !cert_parsing::is_user_name(user) {
            return Err(CaError::Name(user.to_owned()));
        }
        let sans = vec![uri_san(cert_parsing::user_uri(cluster_id, user))?];
        self.issue_leaf_certificate(
            public_key,
            user,
            sans,
            vec![ExtendedKeyUsagePurpose::ClientAuth],
            now,
        )
    }

    fn issue_leaf_certificate(
        &self,
        public_key: &str,
        common_name: &str,
        sans: Vec<SanType>,
        usages: Vec<ExtendedKeyUsagePurpose>,
        now: Time,
    ) -> Result<String, CaError> {
        let public_key = SubjectPublicKeyInfo::from_pem(public_key)
            .map_err(|e| CaError::Key("holder's public key", e))?;
        let mut params = certificate_params(common_name, sans, LEAF_DAYS, now);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        params
            .signed_by(&public_key, &self.issuer)
            .map(|certificate| certificate.pem())
            .map_err(CaError::Sign)
    }
}

/// Derives the public key (PEM) from a private key. A node sends only this to get a certificate.
///
/// # Errors
/// `key` is not a private key.
pub fn derive_public_key(key: &Secret<String>) -> Result<String, CaError> {
    Ok(parse_key_pair(key, "private key")?.public_key_pem())
}

/// The hash of a private key's public key (SubjectPublicKeyInfo), as `sha256:<hex>`. State stores
/// this hash for each member.
///
/// # Errors
/// `key` is not a private key.
pub fn public_key_hash(key: &Secret<String>) -> Result<String, CaError> {
    let pair = parse_key_pair(key, "private key")?;
    Ok(keys::cluster_key::prefixed_sha256_hex(&[&pair.subject_public_key_info()]))
}

/// The public key of a private key, as a SubjectPublicKeyInfo in DER.
///
/// # Errors
/// `key` is not a private key.
pub fn public_key_der(key: &Secret<String>) -> Result<Vec<u8>, CaError> {
    Ok(parse_key_pair(key, "private key")?.subject_public_key_info())
}

/// Signs a message by ECDSA with SHA-256, and returns the signature in DER.
///
/// # Errors
/// `key` is not a private key.
pub fn sign_message(key: &Secret<String>, message: &[u8]) -> Result<Vec<u8>, CaError> {
    rcgen::SigningKey::sign(&parse_key_pair(key, "private key")?, message).map_err(CaError::Sign)
}

/// Creates a certificate signing request (PEM) for this key.
///
/// # Errors
/// `key` is not a private key.
pub fn create_csr(key: &Secret<String>) -> Result<String, CaError> {
    let pair = parse_key_pair(key, "private key")?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let request = params.serialize_request(&pair).map_err(CaError::Sign)?;
    request.pem().map_err(CaError::Sign)
}

/// Verifies a certificate signing request, and returns its public key (PEM) and the key's hash in
/// State's format. The rest of the request is ignored.
///
/// # Errors
/// The request is malformed or its signature is invalid.
pub fn public_key_from_csr(request: &str) -> Result<(String, String), CaError> {
    let read = CertificateSigningRequestParams::from_pem(request);
    let read = read.map_err(|error| CaError::Key("certificate request", error))?;
    let public = read.public_key.subject_public_key_info();
    let hash = keys::cluster_key::prefixed_sha256_hex(&[&public]);
    Ok((encode_pem("PUBLIC KEY", &public), hash))
}

/// Encodes DER as PEM.
pub fn encode_pem(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let mut lines = format!("-----BEGIN {label}-----\n");
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let (line, more) = rest.split_at(rest.len().min(64));
        lines.push_str(line);
        lines.push('\n');
        rest = more;
    }
    lines.push_str(&format!("-----END {label}-----\n"));
    lines
}

/// Writes a certificate (PEM) to the keys directory with mode 0600, replacing any older one.
///
/// # Errors
/// The write failed. The older certificate is then intact.
pub fn write_certificate(data: &Path, name: &str, pem: &str) -> Result<(), CaError> {
    let path = data.join(keys::FOLDER).join(name);
    durable_file::replace_atomically(&path, pem.as_bytes(), 0o600).map_err(CaError::Write)
}

/// Reads a certificate (PEM) from the keys folder.
///
/// # Errors
/// The certificate file cannot be read.
pub fn read_certificate(data: &Path, name: &str) -> Result<String, CaError> {
    let path = data.join(keys::FOLDER).join(name);
    std::fs::read_to_string(&path).map_err(|source| CaError::Read { path, source })
}

/// Whether a certificate is due for renewal: two thirds of its life are over, or it is not valid
/// yet because the signer's clock was ahead.
pub fn is_renewal_due(certificate: &cert_parsing::CertSummary, now: Time) -> bool {
    let begin = certificate.not_before.0;
    let end = certificate.not_after.0;
    let due = begin.saturating_add(end.saturating_sub(begin) / 3 * 2);
    !(begin..due).contains(&now.0)
}

fn parse_key_pair(pem: &Secret<String>, what: &'static str) -> Result<KeyPair, CaError> {
    KeyPair::from_pem(pem.expose()).map_err(|e| CaError::Key(what, e))
}

fn certificate_params(
    common_name: &str,
    sans: Vec<SanType>,
    days: u64,
    now: Time,
) -> CertificateParams {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    let seconds = Duration::from_secs(u64::try_from(now.0 / 1_000_000).unwrap_or(0));
    let day = |count: u64| DAY.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX));
    let mut params = CertificateParams::default();
    params.not_before = date_time_ymd(1970, 1, 1) + seconds.saturating_sub(day(BACKDATED_DAYS));
    params.not_after = date_time_ymd(1970, 1, 1) + seconds.saturating_add(day(days));
    params.distinguished_name = name;
    params.subject_alt_names = sans;
    // Use a random serial number. The default is derived from the key, so a renewed certificate
    // would repeat it, which some clients reject. The number is positive and within the limit of 20
    // bytes.
    params.serial_number = keys::cluster_key::random_bytes::<16>().ok().map(|mut number| {
        number[0] = number[0] & 0x7f | 0x40;
        SerialNumber::from_slice(&number)
    });
    params
}

fn uri_san(uri: String) -> Result<SanType, CaError> {
    uri.as_str().try_into().map(SanType::URI).map_err(|_| CaError::Name(uri))
}

/// The subject alternative name for a host, or `None` for a wildcard address.
fn host_san(host: &str) -> Result<Option<SanType>, CaError> {
    let wrong = || CaError::Name(host.to_owned());
    match host.parse::<IpAddr>() {
        Ok(address) if address.is_unspecified() => Ok(None),
        Ok(address) => Ok(Some(SanType::IpAddress(address))),
        Err(_) if is_node_name(host) || is_dns_name(host) => {
            host.try_into().map(|name| Some(SanType::DnsName(name))).map_err(|_| wrong())
        }
        Err(_) => Err(wrong()),
    }
}

fn is_dns_name(host: &str) -> bool {
    host.len() <= 253 && host.split('.').all(is_node_name)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::local::cert_parsing::summaries_from_pem;
    use crate::local::keys::NodeKeys;
    use tiebeamd_store::durable_file::scratch::ScratchFolder;

    /// A time in November 2026.
    pub const NOW: Time = Time(1_795_147_506_000_000);
    /// The cluster id of the tests.
    pub const CLUSTER: &str = "c1";

    /// A CA and one node's key.
    pub struct Pki {
        pub ca: String,
        pub ca_key: Secret<String>,
        pub node_key: Secret<String>,
    }

    impl Pki {
        pub fn new() -> Pki {
            let data = ScratchFolder::new();
            let keys = NodeKeys::create(data.path()).unwrap_or_else(|e| panic!("{e}"));
            let ca_key = crate::local::keys::generate_private_key().expect("a CA key");
            let ca = create_ca_certificate(CLUSTER, &ca_key, NOW).expect("a CA");
            Pki { ca, ca_key, node_key: keys.node_key }
        }

        pub fn authority(&self) -> CertificateAuthority {
            CertificateAuthority::new(&self.ca, &self.ca_key).unwrap_or_else(|e| panic!("{e}"))
        }

        pub fn node_certificate(&self) -> String {
            let hosts = ["127.0.0.11", "0.0.0.0", "::1", "n11.example"].map(str::to_owned);
            self.authority()
                .issue_node_certificate(
                    &derive_public_key(&self.node_key).expect("public"),
                    &node_identity(),
                    &hosts,
                    NOW,
                )
                .expect("a certificate")
        }
    }

    fn node_identity() -> NodeIdentity {
        NodeIdentity {
            format: 1,
            cluster_id: CLUSTER.to_owned(),
            node_id: 11,
            incarnation: 1,
            name: "n11".to_owned(),
        }
    }

    #[test]
    fn node_certificate_has_the_expected_names_and_validity() {
        let certificate =
            summaries_from_pem(&Pki::new().node_certificate()).expect("read").remove(0);
        let mut sans = certificate.sans.clone();
        sans.sort();
        assert_eq!(
            sans,
            ["DNS:n11", "DNS:n11.example", "IP:127.0.0.11", "IP:::1", "URI:tiebeam://c1/node/11/1"]
        );
        let days = |time: Time| (time.0 - NOW.0) / 86_400_000_000;
        assert_eq!((days(certificate.not_before), days(certificate.not_after)), (-1, 365));
        assert!(!is_renewal_due(&certificate, Time(NOW.0 + 240 * 86_400_000_000)));
        assert!(is_renewal_due(&certificate, Time(NOW.0 + 244 * 86_400_000_000)));
        // The signer's clock was ahead and has since been corrected.
        assert!(is_renewal_due(&certificate, Time(NOW.0 - 2 * 86_400_000_000)));
    }

    #[test]
    fn a_renewed_certificate_keeps_the_key_and_changes_the_rest() {
        let pki = Pki::new();
        let [old, new] = [pki.node_certificate(), pki.node_certificate()]
            .map(|pem| summaries_from_pem(&pem).expect("read").remove(0));
        assert_eq!(old.key_hash, new.key_hash);
        assert_ne!(old.fingerprint, new.fingerprint);
    }

    #[test]
    fn user_certificate_allows_login_but_not_server_auth() {
        let pki = Pki::new();
        let public = derive_public_key(&pki.node_key).expect("public");
        let pem =
            pki.authority().issue_user_certificate(&public, CLUSTER, "alice", NOW).expect("issued");
        let certificate = summaries_from_pem(&pem).expect("read").remove(0);
        let alice = cert_parsing::CertSubjectIdentity::User("alice".to_owned());
        assert_eq!(certificate.holder(CLUSTER), alice);
        assert_eq!(certificate.holder("c2"), cert_parsing::CertSubjectIdentity::Nobody);
        let server = cert_parsing::check_server_certificate(
            &pki.node_key,
            &pem,
            cert_parsing::TrustAnchorPolicy::Authority(&pki.ca),
            &[],
            false,
            NOW,
        );
        assert_eq!(server.expect_err("not for servers").faulty_parameter(), "ca");
        assert!(pki.authority().issue_user_certificate(&public, CLUSTER, "a/b", NOW).is_err());
    }

    #[test]
    fn csr_yields_its_key_and_a_forged_one_is_rejected() {
        let pki = Pki::new();
        let request = create_csr(&pki.node_key).expect("a request");
        let (public, hash) = public_key_from_csr(&request).expect("its key");
        assert_eq!(hash, public_key_hash(&pki.node_key).expect("the key's hash"));
        let issued = pki
            .authority()
            .issue_node_certificate(&public, &node_identity(), &[], NOW)
            .expect("issued");
        let issued = summaries_from_pem(&issued).expect("read").remove(0);
        assert_eq!(issued.key_hash, hash);
        let mut forged = request.into_bytes();
        let at = forged.len() - 60;
        forged[at] = if forged[at] == b'A' { b'B' } else { b'A' };
        assert!(public_key_from_csr(&String::from_utf8_lossy(&forged)).is_err());
        assert!(public_key_from_csr(&public).is_err());
    }

    #[test]
    fn invalid_host_names_are_rejected_and_reported() {
        let pki = Pki::new();
        let public = derive_public_key(&pki.node_key).expect("public");
        for bad in ["a b", "x_y", "host:20003", "", "ä.example"] {
            let hosts = [bad.to_owned()];
            let error =
                pki.authority().issue_node_certificate(&public, &node_identity(), &hosts, NOW);
            assert!(matches!(error, Err(CaError::Name(name)) if name == bad), "{bad}");
        }
    }

    #[test]
    fn certificates_are_stored_beside_the_keys() {
        let data = ScratchFolder::new();
        NodeKeys::create(data.path()).unwrap_or_else(|e| panic!("{e}"));
        let pki = Pki::new();
        for pem in [pki.ca.clone(), pki.node_certificate()] {
            write_certificate(data.path(), NODE_CERTIFICATE, &pem).expect("written");
            assert_eq!(read_certificate(data.path(), NODE_CERTIFICATE).expect("read"), pem);
        }
        assert!(NodeKeys::load(data.path()).is_ok());
    }
}
