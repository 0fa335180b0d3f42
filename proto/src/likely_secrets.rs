//! Guesses from its key or its form that a value is a secret. The daemon and the command line warn
//! of the same values.

use crate::record::is_hidden_secret;
use serde_json::Value;

const ENDINGS: [&str; 14] = [
    "password",
    "passwd",
    "pwd",
    "secret",
    "token",
    "apikey",
    "accesskey",
    "privatekey",
    "appkey",
    "encryptionkey",
    "masterkey",
    "signingkey",
    "secretkey",
    "passphrase",
];

/// The key in lower case, with `_` before each word and after the last.
fn words(key: &str) -> String {
    let mut words = String::from("_");
    let mut previous = '_';
    for letter in key.chars() {
        if previous.is_lowercase() && letter.is_uppercase() {
            words.push('_');
        }
        words.push(if letter.is_alphanumeric() { letter.to_ascii_lowercase() } else { '_' });
        previous = letter;
    }
    words + "_"
}

fn is_name_of_secret(key: &str) -> bool {
    let words = words(key);
    let joined = words.replace('_', "");
    let is_ordinary =
        ["_bypass_", "_compass_", "_proxy_pass_"].iter().any(|it| words.ends_with(it));
    words.contains("_secret_")
        || words.ends_with("_pw_")
        || joined.ends_with("pass") && !is_ordinary
        || ENDINGS.iter().any(|ending| joined.ends_with(ending))
}

/// As in a JDBC URL or an ADO.NET connection string.
fn has_password_option(text: &str) -> bool {
    let mut options = text.split(['?', '&', ';']).skip(1).filter_map(|it| it.split_once('='));
    options.any(|(name, value)| name.eq_ignore_ascii_case("password") && is_literal(value))
}

/// Spring and shells write `${NAME}` for a secret that comes from elsewhere.
fn is_literal(text: &str) -> bool {
    let name = text.strip_prefix("${").and_then(|it| it.strip_suffix('}'));
    !text.is_empty() && name.is_none_or(|name| name.contains(':'))
}

fn is_url_with_password(text: &str) -> bool {
    let is_end = |letter: char| letter == '/' || letter.is_whitespace();
    let authority = text.split_once("://").and_then(|(_, rest)| rest.split(is_end).next());
    let login = authority.and_then(|it| it.rsplit_once('@')?.0.split_once(':'));
    login.is_some_and(|(_, password)| is_literal(password))
}

/// Whether a text has a private key in PEM form.
pub fn has_private_key(text: &str) -> bool {
    text.contains("-----BEGIN ") && text.contains("PRIVATE KEY-----")
}

/// Whether the value at this key is a likely secret in clear, or has one.
pub fn looks_secret(key: &str, value: &Value) -> bool {
    match value {
        Value::String(text) if is_literal(text) => {
            is_name_of_secret(key)
                || has_private_key(text)
                || is_url_with_password(text)
                || has_password_option(text)
        }
        Value::Array(items) => items.iter().any(|item| looks_secret(key, item)),
        Value::Object(members) if !is_hidden_secret(value) => {
            members.iter().any(|(key, member)| looks_secret(key, member))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_url_is_a_secret_only_with_a_password() {
        for (url, expected) in [
            ("postgres://shop:hunter2@db:5432/shop", true),
            ("redis://:hunter2@cache", true),
            ("postgres://shop@db:5432/shop", false),
            ("postgres://shop:${PASSWORD}@db/shop", false),
            ("https://example.org:8443/@ann", false),
        ] {
            assert_eq!(looks_secret("DATABASE_URL", &url.into()), expected, "{url}");
        }
    }

    #[test]
    fn a_secret_is_known_by_its_key_or_its_form() {
        let pem = "-----BEGIN EC PRIVATE KEY-----\nAA==\n-----END EC PRIVATE KEY-----";
        for (key, value, expected) in [
            ("DB_Password", json!("x"), true),
            ("passwd", json!("x"), true),
            ("clientSecret", json!("x"), true),
            ("api-key", json!("x"), true),
            ("ssh_private_key", json!("x"), true),
            ("token", json!(["x"]), true),
            ("users", json!([{"name": "a", "password": "x"}]), true),
            ("blob", json!(pem), true),
            ("blob", json!(pem.replace("EC PRIVATE", "PUBLIC")), false),
            ("password", json!(""), false),
            ("password", json!(true), false),
            ("password", json!({"secret": "sha256:00"}), false),
            ("password_file", json!("/etc/x"), false),
            ("DB_PASS", json!("x"), true),
            ("dbPwd", json!("x"), true),
            ("SECRET_KEY_BASE", json!("x"), true),
            ("awsSecretKey", json!("x"), true),
            ("S3_ACCESS_KEY", json!("x"), true),
            ("APP_KEY", json!("x"), true),
            ("DB_PW", json!("x"), true),
            ("url", json!("jdbc:mysql://h/d?user=a&password=b"), true),
            ("password", json!("${MYSQL_PASS}"), false),
            ("secretary", json!("x"), false),
            ("cache_bypass", json!("x"), false),
            ("key", json!("x"), false),
        ] {
            assert_eq!(looks_secret(key, &value), expected, "{key}: {value}");
        }
    }
}
