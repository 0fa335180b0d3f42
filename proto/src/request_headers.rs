//! What the daemon adds to `request.headers` of a job's record.
//!
//! Records store these names and words, and apply decides on some of them, so they must keep their
//! bytes. A client cannot forge them, because only a fixed list of its headers is kept.

use std::collections::BTreeMap;

/// Why the daemon has started the job.
pub const TRIGGER: &str = "tiebeam-trigger";
/// The due times that a schedule has missed before this run.
pub const MISSED: &str = "tiebeam-missed";
/// The entries that the job depends on, as of its submission.
pub const USES: &str = "tiebeam-uses";
/// Why the job has run under the two-person rule without an approval.
pub const EXEMPT: &str = "tiebeam-exempt";
/// A warning of the admission, which the job repeats.
pub const WARNING: &str = "tiebeam-warning";
/// Marks each run of a schedule that an API token has written.
pub const SCHEDULED_BY_TOKEN: &str = "tiebeam-scheduled-by-token";
/// Who has issued the API token that has made a plan.
pub const TOKEN_ISSUER: &str = "tiebeam-token-issuer";
/// The person for whom a pipeline has made a plan, as its signed token says.
pub const ACTOR: &str = "tiebeam-actor";
/// Marks a call of a session whose last code of the second factor is not fresh.
pub const STALE_CODE: &str = "tiebeam-stale-code";
/// The size and digest of a read's output that the record does not keep.
pub const OUTPUT: &str = "tiebeam-output";
/// See [`crate::whole_floats`].
pub const WHOLE_FLOATS: &str = "whole-floats";

const BEFORE_TOKEN: &str = " (token ";

/// The login as a record shows it in the header `authorization`, after the scheme.
pub fn token_login(user: &str, token: &str) -> String {
    format!("{user}{BEFORE_TOKEN}{token})")
}

/// The name of the API token that has made the request.
pub fn token_name(headers: &BTreeMap<String, String>) -> Option<&str> {
    let (_, rest) = headers.get("authorization")?.split_once(BEFORE_TOKEN)?;
    rest.strip_suffix(')')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_words_keep_their_bytes() {
        assert_eq!(
            [TRIGGER, MISSED, USES, EXEMPT, WARNING, SCHEDULED_BY_TOKEN, WHOLE_FLOATS].join(" "),
            "tiebeam-trigger tiebeam-missed tiebeam-uses tiebeam-exempt tiebeam-warning \
             tiebeam-scheduled-by-token whole-floats"
        );
        assert_eq!(token_login("deploy", "laptop"), "deploy (token laptop)");
        assert_eq!(crate::phrases::NOTHING_AT, "there is nothing at ");
    }

    #[test]
    fn only_the_login_of_a_token_has_a_name() {
        for (login, name) in
            [("Bearer deploy (token laptop)", Some("laptop")), ("Basic token", None)]
        {
            let headers = BTreeMap::from([("authorization".to_owned(), login.to_owned())]);
            assert_eq!(token_name(&headers), name);
        }
        assert_eq!(token_name(&BTreeMap::new()), None);
    }
}
