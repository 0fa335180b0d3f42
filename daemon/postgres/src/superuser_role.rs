//! The SQL role with which agents and standbys log in, and its repair.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};
use std::num::NonZeroU32;
use tiebeam_databases::config::SUPERUSER_ROLE;

/// A verifier with more rounds counts as wrong, because checking it would stall the agent.
const ITERATIONS_MAX: u32 = 1_000_000;

/// The SQL condition that selects the role's row in `pg_authid`. A renamed role still has the oid
/// that `initdb` gave it.
pub(crate) fn is_own_row() -> String {
    format!("oid = coalesce(to_regrole('{SUPERUSER_ROLE}')::oid, 10)")
}

/// The SQL condition that the role has its name and attributes.
pub(crate) fn is_intact() -> String {
    format!(
        "(rolname = '{SUPERUSER_ROLE}' AND rolsuper AND rolcanlogin AND rolreplication \
         AND rolvaliduntil IS NULL)"
    )
}

/// The statement that gives the role its name and attributes back, and otherwise writes nothing.
/// `ALTER ROLE` can neither rename the session's user nor remove a date of expiry.
pub(crate) fn repair_statement() -> String {
    format!(
        "UPDATE pg_catalog.pg_authid SET rolname = '{SUPERUSER_ROLE}', rolsuper = true, \
         rolcanlogin = true, rolreplication = true, rolvaliduntil = NULL WHERE {} AND NOT {}",
        is_own_row(),
        is_intact()
    )
}

/// Whether a login was refused because the role has lost its name or an attribute.
pub(crate) fn is_lockout(login_error: &str) -> bool {
    let signs = ["not permitted to log in", "permission denied", "must be superuser"];
    signs.iter().any(|sign| login_error.contains(sign))
        || login_error.contains(&format!("role \"{SUPERUSER_ROLE}\" does not exist"))
}

/// Whether a SCRAM verifier, as RFC 5803 writes it, belongs to this ASCII password.
pub(crate) fn is_verifier_of(verifier: &str, password: &str) -> bool {
    let matches = || {
        let (iterations, rest) = verifier.strip_prefix("SCRAM-SHA-256$")?.split_once(':')?;
        let iterations = iterations.parse().ok().filter(|count| *count <= ITERATIONS_MAX)?;
        let (salt, keys) = rest.split_once('$')?;
        let mut salted = [0; digest::SHA256_OUTPUT_LEN];
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            NonZeroU32::new(iterations)?,
            &STANDARD.decode(salt).ok()?,
            password.as_bytes(),
            &mut salted,
        );
        let key = hmac::Key::new(hmac::HMAC_SHA256, &salted);
        let stored = digest::digest(&digest::SHA256, hmac::sign(&key, b"Client Key").as_ref());
        let server = hmac::sign(&key, b"Server Key");
        Some(keys == format!("{}:{}", STANDARD.encode(stored), STANDARD.encode(server)))
    };
    matches() == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verifier_matches_only_its_password() {
        // The password, salt and rounds are those of the example in RFC 7677.
        let verifier = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$\
            WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:\
            wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";
        assert!(is_verifier_of(verifier, "pencil"));
        assert!(!is_verifier_of(verifier, "pen"));
        for other in ["", "md5abc", "SCRAM-SHA-256$0:AA==$a:b", "SCRAM-SHA-256$4000000000:AA==$a"] {
            assert!(!is_verifier_of(other, "pencil"), "{other}");
        }
    }
}
