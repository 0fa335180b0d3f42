//! What a key says about its value.

/// From the weakest sign of a secret to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub(super) enum Name {
    Ordinary,
    /// It is a secret only with a random value, because caches and sorting have keys too.
    Key,
    /// A number is mostly a count here.
    Token,
    Secret,
    Password,
}

/// How a name ends, without its separators. The first entry that fits decides.
const ENDINGS: [(Name, &str); 6] = [
    (Name::Password, "password passwd"),
    // Directives of nginx, and keys that are meant to be seen.
    (
        Name::Ordinary,
        "bypass compass proxypass fastcgipass uwsgipass scgipass grpcpass memcachedpass sitekey \
         publishablekey",
    ),
    // These mostly name an object of Kubernetes.
    (
        Name::Key,
        "pullsecret fromsecret tlssecret certsecret certificatesecret configsecret envsecret \
         credentialssecret keysecret",
    ),
    (Name::Secret, "pass passphrase pwd secret"),
    (
        Name::Token,
        "token apikey privatekey appkey encryptionkey masterkey signingkey secretkey \
         secretaccesskey",
    ),
    (Name::Key, "key credential salt"),
];

/// Plurals that mostly count or list something else, unlike `API_KEYS`.
const WEAK_PLURALS: [&str; 4] = ["_secrets", "_secret_keys", "_tokens", "_headers"];

/// The same for last words that are too short to be told from the end of a longer word.
const LAST_WORDS: [(Name, &str); 2] = [(Name::Secret, "pw"), (Name::Key, "auth pat psk sig")];

/// Last words that point to a secret or describe it, as in `secret_name`.
const POINTERS: &str = "algorithm annotation arn backend dir enabled engine file filename format \
    header id label length location manager mount name namespace path policy prefix provider ref \
    region selector store suffix template ttl type uri url version";

/// Last words that name a stage, and say nothing about the value.
const STAGES: &str = "dev development live local preprod prod production qa stage staging test uat";

/// A key is ordinary unless it has one of these texts whole, in some case of its letters.
pub(super) fn signs() -> impl Iterator<Item = &'static str> {
    let words = ENDINGS.iter().chain(&LAST_WORDS).flat_map(|(_, words)| words.split(' '));
    words.chain(WEAK_PLURALS.map(|it| it.trim_start_matches('_')))
}

fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|it| it == word)
}

/// The key's words in lower case, each after a `_`. A final number or stage is left out, as in
/// `db.password.0` or `API_TOKEN_PROD`.
fn stem(key: &str) -> String {
    let mut words = String::from("_");
    let mut previous = '_';
    for letter in key.chars() {
        if previous.is_lowercase() && letter.is_uppercase() {
            words.push('_');
        }
        words.push(if letter.is_alphanumeric() { letter.to_ascii_lowercase() } else { '_' });
        previous = letter;
    }
    loop {
        words.truncate(words.trim_end_matches(|it: char| it == '_' || it.is_ascii_digit()).len());
        match words.rsplit_once('_') {
            Some((before, last)) if is_in(STAGES, last) => words.truncate(before.len()),
            _ => return words,
        }
    }
}

impl Name {
    pub(super) fn of(key: &str) -> Name {
        if super::has_sign(key) { Name::by_words(key) } else { Name::Ordinary }
    }

    pub(super) fn by_words(key: &str) -> Name {
        let plural = stem(key);
        let stem = plural.strip_suffix('s').filter(|it| !it.ends_with('s')).unwrap_or(&plural);
        let (joined, last) = (stem.replace('_', ""), stem.rsplit('_').next().unwrap_or_default());
        let by_ending = ENDINGS.iter().find(|it| it.1.split(' ').any(|end| joined.ends_with(end)));
        let by_word = || LAST_WORDS.iter().find(|it| is_in(it.1, last));
        let has_secret = stem.contains("_secret_");
        let is_pointer = is_in(POINTERS, last) || stem.contains("_existing_");
        match by_ending.or_else(by_word).map(|(name, _)| *name) {
            Some(name @ (Name::Password | Name::Ordinary)) => name,
            _ if WEAK_PLURALS.iter().any(|it| plural.ends_with(it)) => Name::Key,
            None if is_pointer && !has_secret => Name::Ordinary,
            _ if is_pointer => Name::Key,
            Some(Name::Key) if stem.contains("_public_") => Name::Ordinary,
            Some(Name::Key) | None if has_secret => Name::Token,
            name => name.unwrap_or(Name::Ordinary),
        }
    }
}

/// The name that says what a key holds. That of its map decides for `password/prod`, and for the
/// keys of `passwords` or `secrets`.
pub(crate) fn deciding_key(parent: &str, key: &str) -> String {
    match parent {
        "passwords" => "password".to_owned(),
        "secrets" => format!("secret_{key}"),
        "tls" => format!("tls_{key}"),
        _ if stem(key).is_empty() || key == "value" => parent.to_owned(),
        _ if parent.starts_with("existing") => format!("existing_{key}"),
        _ => key.to_owned(),
    }
}
