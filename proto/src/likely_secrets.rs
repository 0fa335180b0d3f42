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

/// Words at the end of a key that name a stage, and say nothing about its value.
const STAGES: [&str; 12] = [
    "dev",
    "development",
    "live",
    "local",
    "preprod",
    "prod",
    "production",
    "qa",
    "stage",
    "staging",
    "test",
    "uat",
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

/// The key without a final number or stage, as in `db.password.0` or `API_TOKEN_PROD`.
fn stem(key: &str) -> String {
    let words = words(key);
    let mut rest = words.as_str();
    loop {
        rest = rest.trim_end_matches(|it: char| it == '_' || it.is_ascii_digit());
        match rest.rsplit_once('_') {
            Some((before, last)) if STAGES.contains(&last) => rest = before,
            _ => return rest.to_owned(),
        }
    }
}

/// A number is mostly a limit or a time, so it counts only as a password.
fn is_secret_setting(key: &str, text: &str) -> bool {
    let (key, text) = (stem(key), text.trim());
    if text.parse::<f64>().is_ok() {
        return key.ends_with("password") || key.ends_with("passwd");
    }
    let is_word = ["true", "false", "yes", "no", "on", "off", "null", "none", "~"]
        .iter()
        .any(|word| text.eq_ignore_ascii_case(word));
    // These begin a reference, a placeholder, a file's path, or a block of YAML.
    let is_elsewhere = text.starts_with(['$', '{', '[', '<', '/', '|', '>', '#']);
    !text.is_empty() && !is_word && !is_elsewhere && is_name_of_secret(&key)
}

/// Whether a text, such as a whole file, has a secret as `NAME: VALUE` or `NAME=VALUE`.
fn has_secret_setting(text: &str) -> bool {
    let is_quote = |it: char| it == '"' || it == '\'';
    let is_secret = |field: &str| {
        let field = field.trim_start_matches([' ', '\t', '-', '{', '[']);
        let field = field.strip_prefix("export ").unwrap_or(field);
        let Some((name, value)) = field.split_once([':', '=']) else { return false };
        // A URL or an ARN has no space after its colon.
        let is_setting = field[name.len()..].starts_with('=')
            || value.starts_with([' ', '\t'])
            || name.ends_with(is_quote);
        let name = name.trim().trim_matches(is_quote);
        let is_name = name.chars().all(|it| it.is_alphanumeric() || "._-[]".contains(it));
        let value = value.trim().trim_end_matches('}').trim_matches(is_quote);
        is_setting && is_name && is_secret_setting(name, value)
    };
    text.lines().filter(|line| !line.trim_start().starts_with('#')).any(|line| {
        let mut fields = line.split([',', ';', '&', '?']);
        is_url_with_password(line)
            || fields.any(|field| {
                is_secret(field) || field.split('{').skip(1).any(is_secret) && !field.contains("${")
            })
    })
}

/// A wider guess than [`looks_secret`], which errs more often. It also looks into a value that is a
/// whole file, and ignores a number or stage at the end of a key.
pub fn may_be_secret(key: &str, value: &Value) -> bool {
    match value {
        Value::String(text) => {
            looks_secret(key, value) || is_secret_setting(key, text) || has_secret_setting(text)
        }
        Value::Number(number) => is_secret_setting(key, &number.to_string()),
        Value::Array(items) => items.iter().any(|item| may_be_secret(key, item)),
        Value::Object(members) if !is_hidden_secret(value) => {
            members.iter().any(|(key, member)| may_be_secret(key, member))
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
    fn the_wider_guess_looks_into_texts_and_past_suffixes() {
        for (key, value, expected) in [
            ("data", json!("db:\n  user: shop\n  password: first\n"), true),
            ("data", json!("smtp.host=mx\nsmtp.password = second"), true),
            ("data", json!("export API_TOKEN='abc'"), true),
            ("data", json!(r#"{"db":{"password":"x"}}"#), true),
            ("data", json!("a: https://a.test/\nb: amqp://shop:word@mq/"), true),
            ("data", json!("password: 12345678"), true),
            ("db.password.0", json!("x"), true),
            ("DB_PASSWORD_PROD", json!("x"), true),
            ("apiTokenStaging2", json!("x"), true),
            ("password", json!(12_345_678), true),
            ("data", json!("password: ${WEB_PASSWORD}\ntoken: '{{ token }}'"), false),
            ("data", json!("# password: example\npassword:\nsecret: true"), false),
            ("data", json!("password_file: /etc/word\ntoken: 3600"), false),
            ("data", json!("secret://vault/shop"), false),
            ("motd", json!("Forgot your password: call us"), false),
            ("token", json!(3600), false),
            ("password_min_length", json!(8), false),
            ("stage", json!("prod"), false),
        ] {
            assert_eq!(may_be_secret(key, &value), expected, "{key}: {value}");
            assert!(!looks_secret(key, &value), "the released guess ends a dry run: {key}");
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
