//! What clients, the daemon and the history agree on about the locks of applications.

use serde::{Deserialize, Serialize};

/// The record of a new holder.
pub const TAKEN: &str = "lock_taken";
/// The record of a lost holder.
pub const FREED: &str = "lock_freed";
/// The default of the setting `locks.prefixes`, below which the named locks are.
pub const PREFIX: &str = "locks/";
const SUFFIX: &str = "/.lock";

/// The key that `consul lock locks/NAME` takes too.
pub fn key_of(name: &str) -> String {
    format!("{PREFIX}{name}{SUFFIX}")
}

/// The name by which people know the lock at this key.
pub fn name_of(key: &str) -> &str {
    key.strip_prefix(PREFIX).and_then(|it| it.strip_suffix(SUFFIX)).unwrap_or(key)
}

/// Whether a person means this key. `consul lock` and Terraform add the suffix to what they get.
pub fn is_named(key: &str, name: &str) -> bool {
    [Some(key), Some(name_of(key)), key.strip_suffix(SUFFIX)].contains(&Some(name))
}

/// What the maker of a session has asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Terms {
    /// A label for people.
    pub name: String,
    /// The name that the maker has given its machine.
    pub host: String,
    /// With 0, the session lasts until it is destroyed.
    pub ttl_ms: u64,
    /// For so long after its end, nobody can take its keys.
    pub delay_ms: u64,
    /// Whether its end deletes its keys.
    pub deletes: bool,
}

/// The kind of a [`Refusal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// A condition does not hold, or the lock is not free.
    Unmet,
    /// The session has ended, or is broken.
    NoSession,
    /// A right is missing.
    Forbidden,
    /// A limit is reached.
    Full,
    /// The call breaks a rule.
    Invalid,
}

/// Why a call on sessions or keys has changed nothing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Refusal {
    /// It decides on the status.
    pub cause: Cause,
    /// The cause and the way out, for people.
    pub text: String,
    /// The place of the operation in its transaction.
    pub at: usize,
}

impl Cause {
    /// A refusal with this text.
    pub fn because(self, text: impl Into<String>) -> Refusal {
        Refusal { cause: self, text: text.into(), at: 0 }
    }
}

/// The first argument of `lease_acquire`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LockRequest {
    /// The lock is the key `locks/NAME/.lock`.
    pub name: String,
    /// A random text of the caller's, so that a repeated call takes the lock only once.
    pub id: String,
    /// The time in which the lock of a dead holder passes on.
    pub ttl_s: u64,
    /// How many may hold the lock at once.
    pub holders: u32,
    /// The name of the caller's machine.
    #[serde(default)]
    pub host: String,
    /// From the last answer. It keeps the caller's place in the queue.
    #[serde(default)]
    pub ticket: Option<u64>,
}

/// The answer of `lease_acquire`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LockAnswer {
    /// `None` if the time has ended first.
    pub fence: Option<u64>,
    /// The caller's place in the queue.
    pub ticket: u64,
    /// Who or what is in the way.
    pub why: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_known_by_its_name_and_its_key() {
        let key = key_of("shop/report");
        for name in ["shop/report", "locks/shop/report", "locks/shop/report/.lock"] {
            assert!(is_named(&key, name), "{name}");
        }
        assert!(!is_named(&key, "report") && !is_named(&key, "locks/shop"));
        assert_eq!(name_of("service/db/leader"), "service/db/leader");
    }
}
