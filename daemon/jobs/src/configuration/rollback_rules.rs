//! Decides which values of an old revision a rollback may restore. Revoked logins are not
//! restored, and neither are the secrets of other sections than `app`.
//!
//! These pure functions compute the restored value from the old value (`then`) and the current one
//! (`now`). Everything that is not restored is reported in `left_out`, for the job's warnings.
//! `then` holds only a hash of each secret that `restored_secrets` has not filled in, while
//! `now` holds the encrypted secrets.

use crate::shared::app_config_writes::secret_commitment_digest;
use serde_json::{Map, Value, json};
use tiebeam_core::ConfigPath;
use tiebeam_core::access::workloads::{TRUSTS, is_within};
use tiebeam_core::config::tree::sealed_secret_digest;

/// The keys of the `ssl` section that form one certificate and are restored only together.
pub(crate) const CERTIFICATE_KEYS: [&str; 3] = ["certificate", "authority", "key"];

/// Computes the value that a rollback writes at the path `at`. `None` means that the path is
/// deleted.
pub(crate) fn value_after_rollback(
    at: &ConfigPath,
    then: Option<&Value>,
    now: Option<&Value>,
    left_out: &mut Vec<String>,
) -> Option<Value> {
    let then = then?;
    if sealed_secret_digest(then).is_some() {
        return Some(then.clone());
    }
    let sealed = now.filter(|now| sealed_secret_digest(now).is_some());
    match (secret_commitment_digest(then), sealed) {
        (Some(digest), Some(sealed)) => {
            if sealed_secret_digest(sealed) != Some(digest) {
                left_out.push(format!("{at}: the secret stays the one of now"));
            }
            return Some(sealed.clone());
        }
        (Some(_), None) if now == Some(then) => return now.cloned(),
        (Some(_), None) => {
            left_out.push(format!("{at}: a secret is not brought back; set it again"));
            return None;
        }
        (None, Some(sealed)) => {
            left_out.push(format!("{at}: is a secret now and stays the one of now"));
            return Some(sealed.clone());
        }
        (None, None) => {}
    }
    let Some(object) = then.as_object() else { return Some(then.clone()) };
    let children = object.iter().filter_map(|(name, then)| {
        let now = now.and_then(|now| now.get(name));
        value_after_rollback(&at.child(name), Some(then), now, left_out)
            .map(|value| (name.clone(), value))
    });
    Some(Value::Object(children.collect()))
}

/// Computes the `ssl` section that a rollback writes. An old certificate is restored only if its
/// private key is still the current key.
pub(crate) fn ssl_section_after_rollback(
    at: &ConfigPath,
    then: Option<&Value>,
    now: Option<&Value>,
    left_out: &mut Vec<String>,
) -> Option<Value> {
    let key_then = then.and_then(|then| secret_commitment_digest(then.get("key")?));
    let key_now = now.and_then(|now| sealed_secret_digest(now.get("key")?));
    if key_then.is_none() || key_then == key_now {
        return value_after_rollback(at, then, now, left_out);
    }
    left_out.push(format!("{at}: the certificate of then, whose key is not brought back"));
    let mut then = then.and_then(Value::as_object).cloned().unwrap_or_default();
    CERTIFICATE_KEYS.iter().for_each(|name| drop(then.remove(*name)));
    let mut restored = match value_after_rollback(at, Some(&Value::Object(then)), now, left_out) {
        Some(Value::Object(object)) => object,
        _ => Map::new(),
    };
    for name in CERTIFICATE_KEYS {
        if let Some(kept) = now.and_then(|now| now.get(name)) {
            restored.insert(name.to_owned(), kept.clone());
        }
    }
    Some(Value::Object(restored))
}

/// Computes the user entry that a rollback writes. The entry grants no access that has been
/// revoked. A deleted user is restored with login disabled, and removed ssh keys stay removed.
pub(crate) fn user_after_rollback(
    at: &ConfigPath,
    then: &Value,
    now: Option<&Value>,
    left_out: &mut Vec<String>,
) -> Option<Value> {
    let Some(now) = now else {
        left_out.push(format!("{at}: comes back without password, keys and login"));
        let mut entry = then.as_object().cloned().unwrap_or_default();
        entry.remove("credential");
        entry.remove(TRUSTS);
        entry.insert("login_enabled".to_owned(), json!(false));
        entry.insert("authorized_keys".to_owned(), json!([]));
        return Some(Value::Object(entry));
    };
    if then["id"] != now["id"] {
        left_out.push(format!("{at}: is another user now, with another id, and stays as it is"));
        return Some(now.clone());
    }
    let mut entry = then.as_object().cloned().unwrap_or_default();
    match now.get("credential") {
        Some(kept) => entry.insert("credential".to_owned(), kept.clone()),
        None => entry.remove("credential"),
    };
    if then["login_enabled"] == true && now["login_enabled"] != true {
        left_out.push(format!("{at}/login_enabled: stays false"));
        entry.insert("login_enabled".to_owned(), json!(false));
    }
    if let Some(Value::Array(mut trusts)) = entry.remove(TRUSTS) {
        let count = trusts.len();
        trusts.retain(|trust| {
            now[TRUSTS].as_array().is_some_and(|all| all.iter().any(|it| is_within(trust, it)))
        });
        if trusts.len() < count {
            left_out.push(format!("{at}/{TRUSTS}: trusts that were taken out stay out"));
        }
        entry.extend((!trusts.is_empty()).then(|| (TRUSTS.to_owned(), trusts.into())));
    }
    let keys = |entry: &Value| entry["authorized_keys"].as_array().cloned().unwrap_or_default();
    let old = keys(then);
    let current = keys(now);
    let kept: Vec<Value> = old.iter().filter(|key| current.contains(key)).cloned().collect();
    if kept.len() < old.len() {
        left_out.push(format!("{at}/authorized_keys: keys that were taken out stay out"));
    }
    entry.insert("authorized_keys".to_owned(), json!(kept));
    Some(Value::Object(entry))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::config::path::path;
    use tiebeam_core::config::tree::encode_sealed_secret;

    #[test]
    fn no_secret_comes_back_and_none_is_lost() {
        let at = path(&["app", "db"]);
        let shown = |digest: &str| json!({"secret": format!("sha256:{digest}")});
        let held = |digest: &str| encode_sealed_secret("sealed text", &format!("sha256:{digest}"));
        let then = json!({"same": shown("a"), "other": shown("b"), "gone": shown("c"),
            "clear": 5, "host": "h"});
        let now =
            json!({"same": held("a"), "other": held("x"), "clear": held("y"), "new": held("z")});
        let mut left_out = Vec::new();
        let restored = value_after_rollback(&at, Some(&then), Some(&now), &mut left_out).unwrap();
        let expected =
            json!({"same": held("a"), "other": held("x"), "clear": held("y"), "host": "h"});
        assert_eq!(restored, expected);
        let named: Vec<&str> = left_out.iter().filter_map(|l| l.split(':').next()).collect();
        assert_eq!(named, ["app/db/clear", "app/db/gone", "app/db/other"]);
    }

    #[test]
    fn a_certificate_comes_back_only_with_its_key() {
        let at = path(&["ssl"]);
        let shown = |digest: &str| json!({"secret": digest});
        let key = encode_sealed_secret("t", "sha256:n");
        let now = json!({"certificate": "NEW", "key": key, "cert_verify": "none"});
        let then = json!({"certificate": "OLD", "authority": "A", "key": shown("sha256:o"),
            "cert_verify": "optional"});
        let mut left_out = Vec::new();
        let restored =
            ssl_section_after_rollback(&at, Some(&then), Some(&now), &mut left_out).unwrap();
        assert_eq!(restored["certificate"], "NEW");
        assert_eq!(restored["cert_verify"], "optional");
        assert_eq!((restored.get("authority"), left_out.len()), (None, 1));
        let same_key = json!({"certificate": "OLD", "key": shown("sha256:n")});
        let restored =
            ssl_section_after_rollback(&at, Some(&same_key), Some(&now), &mut left_out).unwrap();
        assert_eq!(
            restored,
            json!({"certificate": "OLD", "key": encode_sealed_secret("t", "sha256:n")})
        );
    }
}
