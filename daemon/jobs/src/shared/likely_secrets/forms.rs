//! The forms by which a text is a secret, or stands for one that is kept elsewhere.

const RANDOM_BYTES_MIN: usize = 20;
const TOKEN_BYTES_MAX: usize = 1000;

/// How tokens begin: Tiebeam's own, and those of code hosts, registries, chats, clouds, payment
/// and mail services, and providers of language models.
const TOKEN_PREFIXES: &str = "tba_ ghp_ gho_ ghu_ ghs_ ghr_ github_pat_ glpat- gldt- glrt- glptt- \
    ATATT lin_api_ ntn_ PMAK- npm_ pypi- dckr_pat_ xoxb- xoxp- xoxa- xoxr- xapp- GOCSPX- AIza \
    ya29. dop_v1_ hvs. hvb. tskey- glsa_ glc_ sntrys_ sntryu_ NRAK- sb_secret_ sbp_ \
    AGE-SECRET-KEY-1 sk_live_ sk_test_ rk_live_ rk_test_ whsec_ shpat_ shpss_ SG. xkeysib- sk- \
    hf_ gsk_ r8_";

/// Each form of a secret in this file has one of these texts, in some case of its letters.
pub(super) fn signs() -> impl Iterator<Item = &'static str> {
    let others = ["private key", "eyJ", "bearer ", "basic ", "://", "@tcp(", "password"];
    TOKEN_PREFIXES.split(' ').chain(others)
}

/// How a value begins and ends that a program replaces or decrypts.
const REFERENCES: [(&str, &str); 17] = [
    ("$(", ")"),
    ("${{", "}}"),
    ("{{", "}}"),
    ("{%", "%}"),
    ("<%", "%>"),
    ("%env(", ")%"),
    ("%(", ")s"),
    ("$__", "}"),
    ("ENC(", ")"),
    ("ENC[", "]"),
    ("{cipher}", ""),
    ("$ANSIBLE_VAULT;", ""),
    ("vault:", ""),
    ("ref+", ""),
    ("op://", ""),
    ("arn:aws:", ""),
    ("os.environ/", ""),
];

/// The default in `${NAME:word}` is a literal, unless it is empty or a reference too.
pub(super) fn is_reference(text: &str) -> bool {
    if REFERENCES.iter().any(|(start, end)| text.starts_with(start) && text.ends_with(end))
        || text.starts_with('<') && text.ends_with('>') && !is_jumbled(text)
    {
        return true;
    }
    let Some(inner) = text.strip_prefix("${").and_then(|it| it.strip_suffix('}')) else {
        let is_variable = |name: &str| {
            name.contains('_') && name.bytes().all(|it| it.is_ascii_uppercase() || it == b'_')
        };
        return text.strip_prefix('$').is_some_and(is_variable);
    };
    let default = inner.split_once(':').map_or("", |(_, it)| it.trim_start_matches('-'));
    default.is_empty()
        || default.starts_with('?')
        || default.starts_with("${") && lacks_default(default)
}

/// A reference within a reference. Its depth is not followed, so no text exhausts the stack.
fn lacks_default(reference: &str) -> bool {
    reference
        .rsplit("${")
        .next()
        .is_some_and(|last| !last.trim_end_matches([':', '}']).contains(':'))
}

fn is_literal(text: &str) -> bool {
    !text.is_empty() && !is_reference(text)
}

/// Words rarely change between letters and digits, or into capitals. Random characters do so at
/// two of five places.
pub(super) fn is_jumbled(text: &str) -> bool {
    let is_jump = |pair: &&[u8]| match (pair[0], pair[1]) {
        (_, next) if next.is_ascii_punctuation() => !b"._-/:,".contains(&next),
        (last, next) if !last.is_ascii_alphanumeric() || !next.is_ascii_alphanumeric() => false,
        (last, next) if last.is_ascii_digit() != next.is_ascii_digit() => true,
        (last, next) => last.is_ascii_lowercase() && next.is_ascii_uppercase(),
    };
    text.contains(|it: char| it.is_ascii_digit())
        && 5 * text.as_bytes().windows(2).filter(is_jump).count() >= text.len()
}

pub(super) fn looks_random(text: &str) -> bool {
    let is_encoded = || {
        let is_long = |part: &str| {
            part.len() >= RANDOM_BYTES_MIN / 2 && part.contains(|it: char| it.is_ascii_digit())
        };
        text.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-+/=:,".contains(&it))
            && text.split(['_', '-', '/', ':', ',']).any(is_long)
    };
    text.len() >= RANDOM_BYTES_MIN
        && !text.contains(char::is_whitespace)
        && (is_jumbled(text) || is_encoded())
}

/// The parts of a text that are long enough for a token.
fn long_words(text: &str) -> impl Iterator<Item = &str> {
    let runs = text.split(|it: char| !it.is_ascii_alphanumeric() && !"_-.+/".contains(it));
    // Enough binary data in Base64 has the prefix of a token by chance.
    let runs = runs.filter(|run| run.len() <= TOKEN_BYTES_MAX || run.contains(['_', '-', '.']));
    runs.flat_map(|run| run.split(['+', '/'])).filter(|word| word.len() >= RANDOM_BYTES_MIN)
}

pub(super) fn has_vendors_token(text: &str) -> bool {
    long_words(text).any(|word| {
        TOKEN_PREFIXES.split(' ').any(|prefix| word.starts_with(prefix)) && looks_random(word)
    })
}

/// The header and the claims are maps in Base64 (RFC 7519), and a signature follows.
pub(super) fn has_web_token(text: &str) -> bool {
    long_words(text).any(|word| {
        word.starts_with("eyJ") && word.split('.').filter(|part| !part.is_empty()).count() >= 3
    })
}

pub(super) fn has_authorization(text: &str) -> bool {
    let is_end = |it: char| it.is_whitespace() || "\"',;".contains(it);
    ["Bearer ", "bearer ", "Basic "].iter().any(|scheme| {
        let mut credentials = text.split(scheme).skip(1).filter_map(|it| it.split(is_end).next());
        credentials
            .any(|it| is_literal(it) && (looks_random(it) || it.len() > 10 && is_jumbled(it)))
    })
}

/// Whether a text has a private key in PEM form.
pub(crate) fn has_private_key(text: &str) -> bool {
    text.contains("-----BEGIN ")
        && ["PRIVATE KEY-----", "PRIVATE KEY BLOCK-----"].iter().any(|it| text.contains(it))
}

/// Each URL of a text, without its scheme.
fn urls(text: &str) -> impl Iterator<Item = &str> {
    text.split("://").skip(1).filter_map(|rest| rest.split(char::is_whitespace).next())
}

fn logins(text: &str) -> impl Iterator<Item = &str> {
    let of_urls = urls(text).filter_map(|url| url.split('/').next()?.rsplit_once('@'));
    // Go's MySQL driver has no scheme.
    of_urls.chain(text.split_once("@tcp(")).map(|(login, _)| login)
}

/// Whether a text has a URL with a password.
pub(crate) fn is_url_with_password(text: &str) -> bool {
    logins(text).any(|login| {
        // The user may be `${NAME:default}`.
        let user_end = if login.starts_with("${") { login.find('}').unwrap_or(0) } else { 0 };
        login[user_end..].split_once(':').is_some_and(|(_, password)| is_literal(password))
    })
}

pub(super) fn is_url_with_random_user(text: &str) -> bool {
    logins(text).any(|login| is_literal(login) && !login.contains("${") && looks_random(login))
}

/// Whoever knows the URL of a chat's webhook or bot can post there.
pub(super) fn is_webhook(text: &str) -> bool {
    urls(text).any(|url| {
        let is_hook = |part: &str| ["hook", "hooks"].contains(&part) || part.starts_with("webhook");
        (url.split(['.', '/']).any(is_hook) || url.starts_with("api.telegram.org/bot"))
            && url.split(['/', '?', '"', '\'']).skip(1).any(looks_random)
    })
}

/// As in a JDBC URL or an ADO.NET connection string.
pub(super) fn has_password_option(text: &str) -> bool {
    let mut options = text.split(['?', '&', ';']).skip(1).filter_map(|it| it.split_once('='));
    options.any(|(name, value)| name.trim().eq_ignore_ascii_case("password") && is_literal(value))
}
