//! What daemon and clients agree on for logins by LDAP and OpenID Connect.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};

/// Begins the body of a 401 that has its reason.
pub const REFUSED: &str = "sign-on is refused";
/// Begins the body of a 503 for a directory or provider that fails. The cluster has a master then.
pub const UNAVAILABLE: &str = "sign-on is unavailable";

/// The S256 challenge of a PKCE verifier (RFC 7636, section 4.2).
pub fn challenge(verifier: &str) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(verifier))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_challenge_is_that_of_rfc_7636_appendix_b() {
        let challenge = super::challenge("dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk");
        assert_eq!(challenge, "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM");
    }
}
