//! The form of a JSON Web Token (RFC 7519). Nothing here verifies one.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

/// How a JSON object begins in Base64.
const OBJECT_START: &str = "eyJ";

/// Whether the text begins as a JWT does.
pub fn is_jwt(text: &str) -> bool {
    text.split('.').take(2).filter(|part| part.starts_with(OBJECT_START)).count() == 2
}

/// What the token claims. Anybody can have written that.
pub fn unverified_claims(token: &str) -> Option<Value> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok()
}

/// A claim that is not null. A name with a leading `/` is a JSON pointer.
pub fn claim<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    let found = if name.starts_with('/') { claims.pointer(name) } else { claims.get(name) };
    found.filter(|value| !value.is_null())
}
