//! Authenticates a peer by its certificate, inside the TLS handshake.
//!
//! The certificate's URI must name a node of this cluster. Its issuer is not checked, because the
//! key's hash proves more, and a node that has missed a rotation of the CA must still connect.
//!
//! That node must be a current member. The certificate's key hash and incarnation number, which
//! rises each time a node id rejoins, must match that member's. On an outgoing connection, the peer
//! must also be the member that was dialled. A certificate outside its validity period is reported
//! but accepted, because a clock that is years off must not exclude a node permanently. A verifier
//! serves one handshake and stores its verdict for the log.

use super::connection_state::is_same_key_hash;
use super::tls::PeerTlsMaterial;
use super::{PeerConnectionManagerState, PeerMembershipSource};
use crate::local::cert_parsing::{CertError, CertSubjectIdentity, CertSummary};
use crate::local::keys::cluster_key::prefixed_sha256_hex;
use crate::local::node_cert_handshake_checks;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use std::sync::{Arc, OnceLock};
use tiebeam_core::membership::RaftId;
use tiebeam_proto::time::Time;

const NAMES_CHARS_MAX: usize = 300;

#[derive(Debug, thiserror::Error)]
pub enum PeerCertRejection {
    /// The certificate cannot be parsed.
    #[error("its certificate cannot be read")]
    Malformed(#[source] CertError),
    #[error("its certificate has no usable key")]
    Key(#[source] rustls::Error),
    /// The certificate names no node of this cluster.
    #[error("its certificate names no node of cluster {cluster}, but {names}")]
    Stranger {
        /// This cluster's id.
        cluster: String,
        /// The names in the certificate.
        names: String,
    },
    /// The node is not a member, or its incarnation number differs from that of the member with
    /// this node id.
    #[error("node {node} with incarnation {incarnation} is not a member; {known}")]
    NoMember { node: u32, incarnation: u32, known: String },
    /// The key differs from the one that the node joined with.
    #[error("node {node} has another key than the one it joined with")]
    WrongKey { node: u32 },
    /// A different member answered than the member that was dialled.
    #[error("node {found} answers where node {wanted} was dialled")]
    WrongNode {
        /// The node that was dialled.
        wanted: u32,
        /// The node that answered.
        found: u32,
    },
}

/// An authenticated peer.
#[derive(Clone, Debug)]
pub struct VerifiedPeer {
    pub raft_id: u64,
    pub validity_problem: Option<String>,
}

/// Verifies the peer's certificate in one handshake.
pub struct PeerCertVerifier {
    material: Arc<PeerTlsMaterial>,
    directory: Arc<dyn PeerMembershipSource>,
    /// The member that was dialled, or `None` for an incoming connection.
    wanted: Option<u64>,
    verdict: OnceLock<Result<VerifiedPeer, Arc<PeerCertRejection>>>,
}

impl std::fmt::Debug for PeerCertVerifier {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Verifier")
            .field("wanted", &self.wanted)
            .field("verdict", &self.verdict)
            .finish_non_exhaustive()
    }
}

impl PeerCertVerifier {
    /// Creates a verifier that accepts only the member with the raft id `wanted`, or any member if
    /// `wanted` is `None`.
    pub fn new(
        shared: &PeerConnectionManagerState,
        material: Arc<PeerTlsMaterial>,
        wanted: Option<u64>,
    ) -> Arc<PeerCertVerifier> {
        let directory = Arc::clone(&shared.directory);
        Arc::new(PeerCertVerifier { material, directory, wanted, verdict: OnceLock::new() })
    }

    /// The result of the certificate verification, or `None` if the handshake failed before that
    /// step.
    pub fn verdict(&self) -> Option<Result<VerifiedPeer, Arc<PeerCertRejection>>> {
        self.verdict.get().cloned()
    }

    fn verify_and_store_verdict(
        &self,
        leaf: &CertificateDer<'_>,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let found = self.authenticate_member(leaf, now);
        let answer = match &found {
            Ok(_) => Ok(()),
            Err(PeerCertRejection::Malformed(_)) => Err(CertificateError::BadEncoding.into()),
            Err(PeerCertRejection::Key(error)) => Err(error.clone()),
            // The other side gets the alert `access_denied`.
            Err(_) => Err(CertificateError::ApplicationVerificationFailure.into()),
        };
        // Ignore a failure to store the result. It could only be set already if a handshake
        // verified two peer certificates, which never happens.
        let _ignored = self.verdict.set(found.map_err(Arc::new));
        answer
    }

    fn authenticate_member(
        &self,
        leaf: &CertificateDer<'_>,
        now: UnixTime,
    ) -> Result<VerifiedPeer, PeerCertRejection> {
        let summary = CertSummary::from_der(leaf).map_err(PeerCertRejection::Malformed)?;
        // Anybody can write this certificate, and two parsers could find two keys in it. Only the
        // one with which rustls verifies the handshake counts.
        let parsed = ParsedCertificate::try_from(leaf).map_err(PeerCertRejection::Key)?;
        let key_hash = prefixed_sha256_hex(&[parsed.subject_public_key_info().as_ref()]);
        let cluster = self.directory.cluster_id();
        let CertSubjectIdentity::Node { node_id, incarnation } = summary.holder(&cluster) else {
            let names = summary.sans.join(", ").escape_default().take(NAMES_CHARS_MAX).collect();
            return Err(PeerCertRejection::Stranger { cluster, names });
        };
        let raft_id = raft_id(node_id, incarnation);
        let members = self.directory.other_members();
        let Some(member) = members.iter().find(|member| Some(member.raft_id) == raft_id) else {
            let same = members.iter().find(|member| RaftId(member.raft_id).node() == node_id);
            let known = match same {
                Some(member) => {
                    format!("that node has incarnation {}", RaftId(member.raft_id).incarnation())
                }
                None => "there is no such node".to_owned(),
            };
            return Err(PeerCertRejection::NoMember { node: node_id, incarnation, known });
        };
        if !is_same_key_hash(&member.key_hash, &key_hash) {
            return Err(PeerCertRejection::WrongKey { node: node_id });
        }
        if let Some(wanted) = self.wanted.filter(|wanted| *wanted != member.raft_id) {
            let wanted = super::PeerId::from_raft_id(wanted).node;
            return Err(PeerCertRejection::WrongNode { wanted, found: node_id });
        }
        Ok(VerifiedPeer {
            raft_id: member.raft_id,
            validity_problem: describe_validity_problem(&summary, now),
        })
    }
}

/// Builds a member's raft id from its node id and its incarnation, the number of times that this
/// node id has joined. Returns `None` if the incarnation does not fit into 16 bits.
fn raft_id(node: u32, incarnation: u32) -> Option<u64> {
    u16::try_from(incarnation).ok().map(|incarnation| RaftId::new(node, incarnation).0)
}

fn describe_validity_problem(summary: &CertSummary, now: UnixTime) -> Option<String> {
    let now = Time(i64::try_from(now.as_secs()).unwrap_or(i64::MAX).saturating_mul(1_000_000));
    if now > summary.not_after {
        Some(format!("it ended at {}", summary.not_after))
    } else if now < summary.not_before {
        Some(format!("it begins at {}", summary.not_before))
    } else {
        None
    }
}

impl ServerCertVerifier for PeerCertVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify_and_store_verdict(leaf, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _leaf: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        node_cert_handshake_checks::reject_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        node_cert_handshake_checks::verify_tls13_handshake_signature(
            &self.material.provider,
            message,
            leaf,
            signature,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        node_cert_handshake_checks::signature_schemes(&self.material.provider)
    }
}

impl ClientCertVerifier for PeerCertVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Send no list of acceptable CA names. A peer has only one certificate, so it does not need
        // the list to choose one.
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.verify_and_store_verdict(leaf, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _leaf: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        node_cert_handshake_checks::reject_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        node_cert_handshake_checks::verify_tls13_handshake_signature(
            &self.material.provider,
            message,
            leaf,
            signature,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        node_cert_handshake_checks::signature_schemes(&self.material.provider)
    }
}
