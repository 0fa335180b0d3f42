//! Decrypts secrets of the configuration for use on this node.

use super::Engine;
use crate::local::keys::{ClusterKeyRingHandle, KeyManagementError};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;
use tiebeam_core::{State, config};
use tiebeam_jinja::escape_non_ascii;
use zeroize::Zeroizing;

/// Decrypts the secret at these path segments, and parses it. Returns `None` if there is none, or
/// if this node has not fetched the cluster key yet.
pub fn decrypt_secret<T: DeserializeOwned>(
    engine: &Engine,
    state: &State,
    segments: &[&str],
) -> Option<T> {
    let sealed = state.config.get_by_segments(segments)?.to_sealed_value();
    let plain = engine.keys.cluster.open(config::tree::sealed_ciphertext(&sealed)?).ok()?;
    serde_json::from_slice(plain.expose()).ok()
}

/// Adds each string and number in a secret value to `texts`, the list of strings to redact from a
/// command's output. Strings are also added in their JSON-escaped forms.
pub fn collect_strings_to_redact(secret: &Value, texts: &mut Vec<Zeroizing<String>>) {
    match secret {
        Value::String(text) => {
            let quoted = secret.to_string();
            let escaped = quoted.get(1..quoted.len() - 1).unwrap_or_default();
            let spellings = [text.clone(), escaped.to_owned(), escape_non_ascii(escaped)];
            texts.extend(spellings.map(Zeroizing::new));
        }
        Value::Number(number) => texts.push(Zeroizing::new(number.to_string())),
        Value::Array(items) => items.iter().for_each(|item| collect_strings_to_redact(item, texts)),
        Value::Object(members) => {
            members.values().for_each(|it| collect_strings_to_redact(it, texts))
        }
        Value::Null | Value::Bool(_) => {}
    }
}

/// Decrypts all secrets inside a configuration value in place, and adds their plaintexts to `texts`
/// for redaction. Returns `None` if this node lacks a cluster key that is needed.
pub fn decrypt_secrets_in_place(
    engine: &Engine,
    value: &mut Value,
    texts: &mut Vec<Zeroizing<String>>,
) -> Option<()> {
    if let Some(sealed) = config::tree::sealed_ciphertext(value) {
        *value = serde_json::from_slice(engine.keys.cluster.open(sealed).ok()?.expose()).ok()?;
        collect_strings_to_redact(value, texts);
        return Some(());
    }
    let mut members = value.as_object_mut().into_iter().flat_map(|members| members.values_mut());
    members.try_for_each(|member| decrypt_secrets_in_place(engine, member, texts))
}

/// Timeout for a missing cluster key to arrive.
const KEY_WAIT: Duration = Duration::from_secs(10);

/// Waits up to `KEY_WAIT` for the cluster key that decrypts `sealed`. A node that was offline
/// during a key rotation has to fetch the new key before it can decrypt a command or a job's
/// parameters.
pub async fn wait_for_cluster_key(keys: &ClusterKeyRingHandle, sealed: &str) {
    let until = tokio::time::Instant::now() + KEY_WAIT;
    while let Err(KeyManagementError::UnknownKey(_)) = keys.open(sealed)
        && tokio::time::Instant::now() < until
    {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
