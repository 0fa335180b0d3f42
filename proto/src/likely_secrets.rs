//! Guesses from its key or its form that a value is a secret. Such a value is not stored until
//! its caller has said whether it is one, so a false alarm costs one answer.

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

/// Words at the end of a key that point to a secret or describe it, as in `secret_name`.
const POINTERS: [&str; 9] =
    ["dir", "file", "header", "length", "name", "path", "ref", "ttl", "type"];
/// A `.env` file has these as texts.
const WORDS: [&str; 9] = ["true", "false", "yes", "no", "on", "off", "null", "none", "~"];
const LONG_NUMBER_DIGITS: usize = 12;
const RANDOM_BYTES_MIN: usize = 20;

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
    options.any(|(name, value)| name.trim().eq_ignore_ascii_case("password") && is_literal(value))
}

/// Spring and shells write `${NAME}` for a secret that comes from elsewhere.
fn is_literal(text: &str) -> bool {
    let name = text.strip_prefix("${").and_then(|it| it.strip_suffix('}'));
    !text.is_empty() && name.is_none_or(|name| name.contains(':'))
}

/// Whether a text has a URL with a password.
pub fn is_url_with_password(text: &str) -> bool {
    let is_end = |letter: char| letter == '/' || letter.is_whitespace();
    let authority = text.split_once("://").and_then(|(_, rest)| rest.split(is_end).next());
    // Go's MySQL driver has no scheme.
    let login = authority.and_then(|it| it.rsplit_once('@')).or(text.split_once("@tcp("));
    let login = login.and_then(|(login, _)| login.split_once(':'));
    login.is_some_and(|(_, password)| is_literal(password))
}

/// Whether a text has a private key in PEM form.
pub fn has_private_key(text: &str) -> bool {
    text.contains("-----BEGIN ") && text.contains("PRIVATE KEY-----")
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

/// What a key says about its value.
#[derive(Clone, Copy, PartialEq)]
enum Name {
    Ordinary,
    /// It ends with `key`, as those of caches and of sorting do too.
    Key,
    Secret,
    Password,
}

impl Name {
    fn of(key: &str) -> Name {
        let stem = stem(key);
        let last = stem.rsplit('_').next().unwrap_or_default();
        if stem.ends_with("password") || stem.ends_with("passwd") {
            Name::Password
        } else if POINTERS.contains(&last) || stem.contains("_public_") {
            Name::Ordinary
        } else if is_name_of_secret(&stem) {
            Name::Secret
        } else if last == "key" && !stem.ends_with("_site_key") {
            Name::Key
        } else {
            Name::Ordinary
        }
    }

    fn fits(self, text: &str) -> bool {
        let text = text.trim();
        let is_word = || WORDS.iter().any(|word| text.eq_ignore_ascii_case(word));
        match self {
            Name::Ordinary => false,
            Name::Key => looks_random(text),
            // A short number is mostly a limit or a time.
            Name::Secret if text.len() < LONG_NUMBER_DIGITS && text.parse::<f64>().is_ok() => false,
            Name::Secret | Name::Password => is_literal(text) && !is_word(),
        }
    }
}

fn looks_random(text: &str) -> bool {
    text.len() >= RANDOM_BYTES_MIN
        && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-+/=:".contains(&it))
        && !text.starts_with('/')
        && text.split(['_', '-', '/', ':']).any(|part| {
            part.len() >= RANDOM_BYTES_MIN / 2 && part.bytes().any(|it| it.is_ascii_digit())
        })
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
        // These begin a reference, a placeholder, a file's path, or a block of YAML.
        let is_elsewhere = value.starts_with(['$', '{', '[', '<', '/', '|', '>', '#']);
        is_setting && is_name && !is_elsewhere && Name::of(name).fits(value)
    };
    text.lines().filter(|line| !line.trim_start().starts_with('#')).any(|line| {
        let mut fields = line.split([',', ';', '&', '?']);
        // A command line and libpq's connection string have spaces between their settings.
        let mut words = line.split_whitespace().filter(|word| word.contains('='));
        is_url_with_password(line)
            || words.any(is_secret)
            || fields.any(|field| {
                is_secret(field) || field.split('{').skip(1).any(is_secret) && !field.contains("${")
            })
    })
}

/// The name that says what a key holds. That of its map decides for `password/prod`, and for all
/// keys of `passwords` or `secrets`.
pub fn deciding_key<'a>(parent: &'a str, key: &'a str) -> &'a str {
    match parent {
        "passwords" => "password",
        "secrets" => "secret",
        _ if stem(key).is_empty() => parent,
        _ => key,
    }
}

/// Whether the value at this key is a likely secret in clear, or has one.
pub fn looks_secret(key: &str, value: &Value) -> bool {
    has_secret(Name::of(key), value)
}

fn has_secret(name: Name, value: &Value) -> bool {
    match value {
        Value::String(text) => {
            name.fits(text)
                || has_private_key(text)
                || has_password_option(text)
                || text.contains([':', '=']) && has_secret_setting(text)
        }
        Value::Number(number) => name != Name::Ordinary && name.fits(&number.to_string()),
        Value::Array(items) => items.iter().any(|item| has_secret(name, item)),
        Value::Object(members) if !is_hidden_secret(value) => {
            // Kubernetes and Helm list variables as `{name, value}`.
            let variable = value["name"].as_str().zip(members.get("value"));
            let members = members.iter().map(|(key, member)| (key.as_str(), member));
            members.chain(variable).any(|(key, member)| looks_secret(key, member))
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
    fn the_guess_looks_into_texts_and_past_suffixes() {
        for (key, value, expected) in [
            ("data", json!("db:\n  user: shop\n  password: first\n"), true),
            ("data", json!("smtp.host=mx\nsmtp.password = second"), true),
            ("data", json!("export API_TOKEN='abc'"), true),
            ("data", json!(r#"{"db":{"password":"x"}}"#), true),
            ("data", json!("a: https://a.test/\nb: amqp://shop:word@mq/"), true),
            ("data", json!("password: 12345678"), true),
            ("dsn", json!("host=db user=shop password=x dbname=shop"), true),
            ("dsn", json!("shop:word@tcp(db:3306)/shop"), true),
            ("dsn", json!("Server=db; User Id=sa; Password=$x"), true),
            ("cmd", json!("mysql -uroot --password=x"), true),
            ("JAVA_OPTS", json!("-Xmx1g -Ddb.password=x"), true),
            ("env", json!([{"name": "DB_PASSWORD", "value": "x"}]), true),
            (deciding_key("password", "prod"), json!("x"), true),
            (deciding_key("passwords", "alice"), json!("x"), true),
            (deciding_key("password", "policy"), json!("x"), false),
            ("dsn", json!("shop@tcp(db:3306)/shop"), false),
            ("cmd", json!("mysql --password=$WORD --password-file=/etc/word --user=x"), false),
            ("env", json!([{"name": "DB_HOST", "value": "x"}, {"name": "DB_PASSWORD"}]), false),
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
            assert_eq!(looks_secret(key, &value), expected, "{key}: {value}");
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
            ("MAPS_KEY", json!("7d1f0c9ab34e56f8a90b12cd"), true),
            ("cache_key", json!("orders-by-customer-2027"), false),
            ("publicKey", json!("7d1f0c9ab34e56f8a90b12cd"), false),
            ("secretName", json!("shop-tls"), false),
            ("REDIS_PASSWORD", json!("null"), false),
            ("TOKEN", json!("3600"), false),
            ("secretKey", json!("4070200000000009"), true),
            ("password", json!("$tr0ng"), true),
        ] {
            assert_eq!(looks_secret(key, &value), expected, "{key}: {value}");
        }
    }
}
