//! Parses join tokens: `tbj1.<id>.<secret>.<fingerprint>`.
//!
//! The fingerprint is a prefix of the SHA-256 of the CA certificate. It lets a new node
//! authenticate the cluster. The job `node_token` creates the tokens.

use crate::local::secret_wrapper::Secret;
use subtle::ConstantTimeEq;
use tiebeam_proto::canonical::hex;

/// The prefix of every join token.
const PREFIX: &str = "tbj1";
/// The number of hex digits of the CA fingerprint that a join token contains.
const PIN_DIGITS: usize = 32;
/// The maximum length of a token's id or secret.
const PART_BYTES_MAX: usize = 64;

/// A prefix of the CA certificate's fingerprint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PinnedCaFingerprint(String);

impl PinnedCaFingerprint {
    /// Builds a pin from a hex fingerprint, with or without the `sha256:` prefix. Returns `None` if
    /// the fingerprint is too short or not hex.
    pub fn from_fingerprint(text: &str) -> Option<PinnedCaFingerprint> {
        let digits = text.trim_start_matches("sha256:").get(..PIN_DIGITS)?;
        let is_hex = digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        is_hex.then(|| PinnedCaFingerprint(digits.to_owned()))
    }

    /// Whether a DER certificate has this fingerprint.
    pub fn matches_certificate(&self, certificate: &[u8]) -> bool {
        let digest = ring::digest::digest(&ring::digest::SHA256, certificate);
        hex(digest.as_ref()).starts_with(&self.0)
    }
}

pub struct ParsedJoinToken {
    /// The id under which State stores the hash of the secret.
    pub id: String,
    pub secret: Secret<String>,
    /// The fingerprint of the cluster's CA.
    pub pin: PinnedCaFingerprint,
}

impl ParsedJoinToken {
    /// Parses a token. Returns `None` if it is malformed.
    pub fn parse(text: &str) -> Option<ParsedJoinToken> {
        let mut parts = text.trim().split('.');
        let prefix = parts.next()?;
        let id = parts.next()?;
        let secret = parts.next()?;
        let pin = parts.next()?;
        let plain = |part: &str| {
            (1..=PART_BYTES_MAX).contains(&part.len())
                && part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
        };
        let is_well_formed = parts.next().is_none() && prefix == PREFIX && pin.len() == PIN_DIGITS;
        if !is_well_formed || !plain(id) || !plain(secret) {
            return None;
        }
        let pin = PinnedCaFingerprint::from_fingerprint(pin)?;
        Some(ParsedJoinToken { id: id.to_owned(), secret: Secret::new(secret.to_owned()), pin })
    }

    /// Whether the secret has this hash. The comparison takes constant time.
    pub fn secret_matches_hash(&self, hash: &str) -> bool {
        let own = crate::local::keys::hash_one_time_secret(self.secret.expose());
        own.as_bytes().ct_eq(hash.as_bytes()).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FINGERPRINT: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn a_token_is_read_and_compared() {
        let token =
            ParsedJoinToken::parse(&format!(" tbj1.0a1b.S-_9.{FINGERPRINT}\n")).expect("a token");
        assert_eq!((token.id.as_str(), token.secret.expose().as_str()), ("0a1b", "S-_9"));
        assert!(token.secret_matches_hash(&crate::local::keys::hash_one_time_secret("S-_9")));
        assert!(
            !token.secret_matches_hash(&crate::local::keys::hash_one_time_secret("S-_8"))
                && !token.secret_matches_hash("")
        );
        for bad in [
            "",
            "tbj1",
            "tbj1.a.b.0123",
            &format!("tbj2.a.b.{FINGERPRINT}"),
            &format!("tbj1..b.{FINGERPRINT}"),
            &format!("tbj1.a.b c.{FINGERPRINT}"),
            &format!("tbj1.a.b.{FINGERPRINT}.x"),
            &format!("tbj1.a.b.{}", FINGERPRINT.to_uppercase()),
        ] {
            assert!(ParsedJoinToken::parse(bad).is_none(), "{bad}");
        }
    }

    #[test]
    fn a_pin_matches_only_its_certificate() {
        let digest = hex(ring::digest::digest(&ring::digest::SHA256, b"der").as_ref());
        let pin =
            PinnedCaFingerprint::from_fingerprint(&format!("sha256:{digest}")).expect("a pin");
        assert!(pin.matches_certificate(b"der") && !pin.matches_certificate(b"DER"));
        assert_eq!(PinnedCaFingerprint::from_fingerprint("sha256:01"), None);
    }
}
