//! The rules by which one setting is a likely secret. The first rule that applies decides.

use super::forms;
use super::names::Name;

/// A `.env` file has these as texts.
const WORDS: [&str; 10] = ["", "true", "false", "yes", "no", "on", "off", "null", "none", "~"];

pub(super) struct Rule {
    pub is_secret: bool,
    pub applies: fn(Name, &str) -> bool,
    /// A key and a value that this rule decides, and a similar pair with the other verdict.
    #[cfg_attr(not(test), expect(dead_code, reason = "only the tests run the examples"))]
    pub examples: [(&'static str, &'static str); 2],
}

pub(super) static RULES: [Rule; 18] = [
    Rule {
        is_secret: true,
        applies: |_, text| forms::has_private_key(text),
        examples: [("a", "-----BEGIN EC PRIVATE KEY-----"), ("a", "-----BEGIN PUBLIC KEY-----")],
    },
    Rule {
        is_secret: true,
        applies: |_, text| forms::has_vendors_token(text),
        examples: [("a", "tba_x1Y2z3x1Y2z3x1Y2z3x1"), ("a", "sk-learn-pipeline-of-2027")],
    },
    Rule {
        is_secret: true,
        applies: |_, text| forms::has_web_token(text),
        examples: [("a", "eyJhIjoxfQ.eyJiIjoyfQ.c2lnbg"), ("a", "eyJwYWdlIjoyLCJzaXplIjo1MH0")],
    },
    Rule {
        is_secret: true,
        applies: |_, text| forms::has_authorization(text),
        examples: [("a", "Bearer x1Y2z3x1Y2z3"), ("a", "Basic configuration")],
    },
    Rule {
        is_secret: true,
        applies: |_, text| forms::is_url_with_password(text),
        examples: [("a", "redis://:word@cache"), ("a", "redis://:${WORD}@cache")],
    },
    Rule {
        is_secret: true,
        applies: |_, text| forms::is_url_with_random_user(text),
        examples: [("a", "https://7d1f0c9ab34e56f8a90b@log.test/4"), ("a", "ssh://git@code.test")],
    },
    Rule {
        is_secret: true,
        applies: |_, text| forms::is_webhook(text),
        examples: [
            ("a", "https://chat.test/hooks/x1Y2z3x1Y2z3x1Y2z3x1"),
            ("a", "https://shop.test/hooks/orders"),
        ],
    },
    Rule {
        is_secret: true,
        applies: |_, text| forms::has_password_option(text),
        examples: [("a", "Server=db;Password=$x"), ("a", "Server=db;Password=$(WORD)")],
    },
    Rule {
        is_secret: false,
        applies: |name, _| name == Name::Ordinary,
        examples: [("fastcgi_pass", "web:9000"), ("mail_pass", "web:9000")],
    },
    Rule {
        is_secret: false,
        applies: |_, text| WORDS.iter().any(|word| text.eq_ignore_ascii_case(word)),
        examples: [("password", "None"), ("password", "nine")],
    },
    Rule {
        is_secret: false,
        applies: |_, text| forms::is_reference(text),
        examples: [("password", "${DB_PASSWORD:}"), ("password", "${DB_PASSWORD:word}")],
    },
    Rule {
        is_secret: false,
        applies: |name, text| name <= Name::Token && is_location(text),
        examples: [("private_key", "/etc/ssl/shop.key"), ("password", "/etc/ssl/shop.key")],
    },
    Rule {
        is_secret: false,
        applies: |name, text| name == Name::Token && is_name_of_secret(text),
        examples: [("secretKey", "redis-password"), ("secretKey", "redis-7")],
    },
    Rule {
        is_secret: false,
        applies: |name, text| name == Name::Token && is_number(text, 12),
        examples: [("MAX_TOKEN", "4096"), ("token", "407020000009")],
    },
    Rule {
        is_secret: false,
        applies: |name, text| name == Name::Secret && is_number(text, 4),
        examples: [("ENCODER_PASS", "2"), ("DB_PASS", "7391")],
    },
    Rule {
        is_secret: true,
        applies: |name, text| {
            name == Name::Key && (forms::looks_random(text) || is_short_key(text))
        },
        examples: [("AUTH_KEY", "q7Zs!k2%vL@9x&Wm4t(B"), ("ROUTING_KEY", "Orders.Created.V2.EU")],
    },
    Rule {
        is_secret: false,
        applies: |name, _| name == Name::Key,
        examples: [("existingSecret", "shop-redis"), ("clientSecret", "shop-redis")],
    },
    Rule {
        is_secret: true,
        applies: |_, _| true,
        examples: [("SECRET_KEY_BASE", "word"), ("secretNamespace", "word")],
    },
];

/// A file's path, or a URL without a query.
fn is_location(text: &str) -> bool {
    let is_path = ["/", "./", "../", "~/", "file:"].iter().any(|start| text.starts_with(start))
        || [".pem", ".key"].iter().any(|end| text.ends_with(end));
    let is_url = text.contains("://") && !text.contains('?');
    (is_path || is_url) && !text.contains(char::is_whitespace) && !forms::is_jumbled(text)
}

/// Helm names the key within a secret of Kubernetes so.
fn is_name_of_secret(text: &str) -> bool {
    text.bytes().all(|it| it.is_ascii_lowercase() || b"-_".contains(&it))
        && Name::of(text) > Name::Ordinary
}

fn is_short_key(text: &str) -> bool {
    text.len() >= 16 && text.bytes().all(|it| it.is_ascii_alphanumeric()) && forms::is_jumbled(text)
}

fn is_number(text: &str, digits_end: usize) -> bool {
    text.len() < digits_end && text.parse::<f64>().is_ok()
}

pub(super) fn is_secret(name: Name, text: &str) -> bool {
    let text = text.trim();
    RULES.iter().find(|rule| (rule.applies)(name, text)).is_some_and(|rule| rule.is_secret)
}
