//! The form in which the tree stores an encrypted secret.

use super::SEALED;
use serde_json::{Value, json};

/// The secret's digest, if `value` is an encrypted (sealed) secret.
pub fn sealed_secret_digest(value: &Value) -> Option<&str> {
    let object = value.as_object().filter(|object| object.len() == 1)?;
    object.get(SEALED)?.as_array()?.get(1)?.as_str()
}

/// The ciphertext, if `value` is a sealed secret.
pub fn sealed_ciphertext(value: &Value) -> Option<&str> {
    let object = value.as_object().filter(|object| object.len() == 1)?;
    object.get(SEALED)?.as_array()?.first()?.as_str()
}

/// Builds the JSON form in which an encrypted (sealed) secret is stored, from its ciphertext and
/// its digest.
pub fn encode_sealed_secret(text: &str, digest: &str) -> Value {
    json!({ SEALED: [text, digest] })
}
