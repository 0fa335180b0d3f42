//! Hashes and verifies passwords, and validates imported hashes.
//!
//! New hashes use argon2id (19 MiB, t=2, p=1), and the crypt hashes of migrated users can be
//! verified too. A hash takes about 10 ms and 19 MiB, so it runs on a blocking thread, with at most
//! half of the cores hashing at once. An unknown user costs as much as an existing one. The module
//! never reads State. It is on the request path, so it returns errors and never panics.

use crate::local::secret_wrapper::Secret;
use argon2::{
    Argon2, PasswordHasher, PasswordVerifier,
    password_hash::phc::{Output, PasswordHash, Salt},
};
use base64::{Engine, prelude::BASE64_STANDARD_NO_PAD as STANDARD_NO_PAD};
use std::{sync::Arc, time::Duration};
use subtle::ConstantTimeEq;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum password length in bytes. The cost of a crypt hash grows with the length.
pub const PASSWORD_BYTES_MAX: usize = 512;
struct Argon2Cost {
    memory_kib: u32,
    passes: u32,
    lanes: u32,
}

/// The cost of new hashes, and the minimum for imported ones.
const COST: Argon2Cost = Argon2Cost { memory_kib: 19 * 1024, passes: 2, lanes: 1 };
/// The maximum cost of an imported hash, which takes about 0.3 s on one core.
const COST_MAX: Argon2Cost = Argon2Cost { memory_kib: 128 * 1024, passes: 4, lanes: 4 };
/// The allowed rounds of an imported crypt hash, from glibc's minimum to about 0.8 s on one core.
/// The maximum admits hashes from Ansible's `password_hash` filter, which uses 656,000 rounds. That
/// cost is paid only until the user's first login, which replaces the hash with argon2id.
const ROUNDS: std::ops::RangeInclusive<u32> = sha_crypt::Params::ROUNDS_MIN..=800_000;
/// Maximum wait for a hashing slot, chosen so that a login is answered within 2 s.
const QUEUE_TIMEOUT: Duration = Duration::from_millis(1200);

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum PasswordError {
    /// The password is empty or too long.
    #[error("a password must have 1 to {PASSWORD_BYTES_MAX} bytes")]
    Length,
    /// The string is not a hash in a supported format.
    #[error("the hash must be an argon2id PHC string, or a $5$, $6$ or $y$ crypt hash: {0}")]
    Form(&'static str),
    /// A cost parameter of the hash is too low or too high.
    #[error("the hash's {name} is {found}; it must be {min} to {max}")]
    Bounds {
        /// The name of the parameter in the hash.
        name: &'static str,
        found: u64,
        min: u64,
        max: u64,
    },
    /// Too many passwords wait to be verified.
    #[error("too many logins wait to be verified")]
    Busy,
    /// The hash could not be computed.
    #[error("a password hash cannot be computed")]
    Compute,
}

#[derive(Debug, PartialEq, Eq, Clone, Copy)]
pub enum PasswordVerdict {
    /// The password is right.
    Right {
        /// Whether the hash is a legacy one that should be replaced with argon2id.
        rehash_wanted: bool,
    },
    /// The password is wrong, or the user does not exist.
    Wrong,
}

/// A parsed hash in one of the supported formats.
#[derive(Debug)]
enum ParsedPasswordHash<'a> {
    Argon2(Box<PasswordHash>),
    Crypt { sha512: bool, rounds: u32, salt: &'a str, digest: &'a str },
    Yescrypt(&'a str),
}

/// Validates a hash that a caller supplies instead of a password (`encode_passwd: false`).
///
/// # Errors
/// The format is unsupported, or a cost parameter is out of bounds. The error names the parameter
/// and its bounds.
pub fn check_imported_hash(text: &str) -> Result<(), PasswordError> {
    parse_hash(text).map(|_| ())
}

/// Hashes and verifies passwords, a few at a time.
pub struct PasswordService {
    slots: Arc<Semaphore>,
    /// Maximum wait for a free hashing slot.
    queue_timeout: Duration,
    /// A hash that matches no password. It is verified for unknown users, so that their logins take
    /// as long as those of existing users.
    dummy: Arc<str>,
}

impl PasswordService {
    /// Creates a hasher that uses half of the machine's cores, and at least one.
    ///
    /// # Errors
    /// The system's random source failed.
    pub fn new() -> Result<PasswordService, PasswordError> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let dummy = dummy_hash()?;
        let turns = Arc::new(Semaphore::new((cores / 2).max(1)));
        Ok(PasswordService { slots: turns, queue_timeout: QUEUE_TIMEOUT, dummy: dummy.into() })
    }

    /// Hashes a new password into an argon2id PHC string.
    ///
    /// # Errors
    /// The password is empty or too long, or no hashing slot became free in time.
    pub async fn hash(&self, password: Arc<Secret<String>>) -> Result<String, PasswordError> {
        if !(1..=PASSWORD_BYTES_MAX).contains(&password.expose().len()) {
            return Err(PasswordError::Length);
        }
        let permit = self.acquire_slot().await?;
        run_blocking(permit, move || hash_blocking(password.expose().as_bytes())).await?
    }

    /// Verifies a password against a user's hash. If `hash` is `None`, verifies it against a dummy
    /// hash of the same cost.
    ///
    /// # Errors
    /// No hashing slot became free in time.
    pub async fn verify(
        &self,
        password: Arc<Secret<String>>,
        hash: Option<String>,
    ) -> Result<PasswordVerdict, PasswordError> {
        let permit = self.acquire_slot().await?;
        let dummy = Arc::clone(&self.dummy);
        run_blocking(permit, move || verify_blocking(password.expose(), hash.as_deref(), &dummy))
            .await
    }

    async fn acquire_slot(&self) -> Result<OwnedSemaphorePermit, PasswordError> {
        match tokio::time::timeout(self.queue_timeout, Arc::clone(&self.slots).acquire_owned())
            .await
        {
            Ok(Ok(turn)) => Ok(turn),
            _ => Err(PasswordError::Busy),
        }
    }
}

/// Runs `work` on a blocking thread, which holds the permit that limits concurrent password hashes.
/// If the async caller held the permit, cancelling the caller would release it while the hash is
/// still being computed.
async fn run_blocking<T: Send + 'static>(
    permit: OwnedSemaphorePermit,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, PasswordError> {
    let work = move || {
        let result = work();
        drop(permit);
        result
    };
    tokio::task::spawn_blocking(work).await.map_err(|_| PasswordError::Compute)
}

fn new_argon2_hasher() -> Result<Argon2<'static>, PasswordError> {
    let Argon2Cost { memory_kib: memory, passes, lanes } = COST;
    let params = argon2::Params::new(memory, passes, lanes, None);
    let params = params.map_err(|_| PasswordError::Compute)?;
    Ok(Argon2::new(argon2::Algorithm::Argon2id, argon2::Version::V0x13, params))
}

fn hash_blocking(password: &[u8]) -> Result<String, PasswordError> {
    let hash = new_argon2_hasher()?.hash_password(password).map_err(|_| PasswordError::Compute)?;
    Ok(hash.to_string())
}

/// Creates a hash with the standard cost that matches no password. Its digest is random, because
/// computing a real one would delay every start by the time of a login.
fn dummy_hash() -> Result<String, PasswordError> {
    let random: [u8; 48] =
        crate::local::keys::cluster_key::random_bytes().map_err(|_| PasswordError::Compute)?;
    let (salt, digest) = random.split_at(16);
    let Argon2Cost { memory_kib: memory, passes, lanes } = COST;
    let [salt, digest] = [salt, digest].map(|bytes| STANDARD_NO_PAD.encode(bytes));
    Ok(format!("$argon2id$v=19$m={memory},t={passes},p={lanes}${salt}${digest}"))
}

/// Verifies a password on the current thread. A missing or unparsable hash is replaced by the
/// dummy, so that every login does the same work.
fn verify_blocking(password: &str, hash: Option<&str>, dummy: &str) -> PasswordVerdict {
    // An overlong password is truncated and hashed anyway, and rejected afterwards.
    let has_valid_length = (1..=PASSWORD_BYTES_MAX).contains(&password.len());
    let bytes = password.as_bytes().get(..PASSWORD_BYTES_MAX).unwrap_or(password.as_bytes());
    let parsed = hash.and_then(|text| parse_hash(text).ok());
    let is_known = parsed.is_some();
    let right = match parsed.or_else(|| parse_hash(dummy).ok()) {
        Some(ParsedPasswordHash::Argon2(hash)) => {
            new_argon2_hasher().is_ok_and(|argon2| argon2.verify_password(bytes, &*hash).is_ok())
        }
        Some(ParsedPasswordHash::Crypt { sha512, rounds, salt, digest }) => {
            let computed = compute_sha_crypt_digest(sha512, rounds, salt, bytes);
            computed.is_some_and(|text| text.as_bytes().ct_eq(digest.as_bytes()).into())
        }
        Some(ParsedPasswordHash::Yescrypt(hash)) => {
            yescrypt::Yescrypt::default().verify_password(bytes, hash).is_ok()
        }
        None => false,
    };
    if right && is_known && has_valid_length {
        PasswordVerdict::Right {
            rehash_wanted: hash.is_some_and(|text| !text.starts_with("$argon2id$")),
        }
    } else {
        PasswordVerdict::Wrong
    }
}

fn parse_hash(text: &str) -> Result<ParsedPasswordHash<'_>, PasswordError> {
    if text.len() > 512 {
        return Err(PasswordError::Form("it is too long"));
    }
    if let Some(rest) = text.strip_prefix("$5$") {
        parse_sha_crypt_hash(rest, false)
    } else if let Some(rest) = text.strip_prefix("$6$") {
        parse_sha_crypt_hash(rest, true)
    } else if let Some(rest) = text.strip_prefix("$y$") {
        validate_yescrypt_format(rest).map(|()| ParsedPasswordHash::Yescrypt(text))
    } else if text.starts_with("$argon2id$") {
        parse_argon2(text)
    } else {
        Err(PasswordError::Form("it begins with none of $argon2id$, $5$, $6$, $y$"))
    }
}

fn parse_argon2(text: &str) -> Result<ParsedPasswordHash<'_>, PasswordError> {
    let hash = PasswordHash::new(text).map_err(|_| PasswordError::Form("not a PHC string"))?;
    if hash.version != Some(19) {
        return Err(PasswordError::Form("its version is not 19"));
    }
    if hash.params.iter().any(|(name, _)| !matches!(name.as_str(), "m" | "t" | "p")) {
        return Err(PasswordError::Form("it has a parameter beside m, t and p"));
    }
    let bounds = [
        ("m", COST.memory_kib, COST_MAX.memory_kib),
        ("t", COST.passes, COST_MAX.passes),
        ("p", COST.lanes, COST_MAX.lanes),
    ];
    for (name, min, max) in bounds {
        let found =
            hash.params.get_decimal(name).ok_or(PasswordError::Form("it lacks m, t or p"))?;
        check_hash_parameter(name, found.into(), min.into(), max.into())?;
    }
    let length = |bytes: usize| u64::try_from(bytes).unwrap_or(u64::MAX);
    let salt = hash.salt.as_ref().ok_or(PasswordError::Form("it has no salt"))?;
    let output = hash.hash.as_ref().ok_or(PasswordError::Form("it has no hash"))?;
    check_hash_parameter("salt", length(Salt::as_ref(salt).len()), 8, 64)?;
    check_hash_parameter("hash", length(Output::as_bytes(output).len()), 16, 64)?;
    Ok(ParsedPasswordHash::Argon2(Box::new(hash)))
}

/// Validates a yescrypt hash as in crypt(5), which Debian, Ubuntu and Fedora use in /etc/shadow.
fn validate_yescrypt_format(rest: &str) -> Result<(), PasswordError> {
    let [params, salt, digest] = *rest.split('$').collect::<Vec<_>>() else {
        return Err(PasswordError::Form("it has not three parts"));
    };
    let params: yescrypt::Params =
        params.parse().map_err(|_| PasswordError::Form("its parameters cannot be read"))?;
    // Convert to KiB, as for argon2id. Yescrypt uses 128 * N * r bytes.
    let memory = params.n().saturating_mul(params.r().into()) / 8;
    check_hash_parameter("memory in KiB", memory, 1024, COST_MAX.memory_kib.into())?;
    check_hash_parameter("p", params.p().into(), 1, COST_MAX.lanes.into())?;
    let is_text = |text: &str| text.bytes().all(|b| CRYPT_ALPHABET.contains(&b));
    if salt.is_empty()
        || salt.len() > 86
        || digest.len() != 43
        || !is_text(salt)
        || !is_text(digest)
    {
        return Err(PasswordError::Form("its salt or hash has a wrong length or character"));
    }
    Ok(())
}

fn parse_sha_crypt_hash(rest: &str, sha512: bool) -> Result<ParsedPasswordHash<'_>, PasswordError> {
    let (rounds, rest) = match rest.strip_prefix("rounds=") {
        Some(rest) => {
            let (rounds, rest) =
                rest.split_once('$').ok_or(PasswordError::Form("it has no salt"))?;
            let rounds: u64 =
                rounds.parse().map_err(|_| PasswordError::Form("its rounds are no number"))?;
            (rounds, rest)
        }
        None => (sha_crypt::Params::RECOMMENDED_ROUNDS.into(), rest),
    };
    check_hash_parameter("rounds", rounds, (*ROUNDS.start()).into(), (*ROUNDS.end()).into())?;
    let rounds = u32::try_from(rounds).map_err(|_| PasswordError::Form("too many rounds"))?;
    let (salt, digest) = rest.split_once('$').ok_or(PasswordError::Form("it has no hash"))?;
    let salt_fits = |b: u8| b.is_ascii_graphic() && b != b':';
    if salt.is_empty() || salt.len() > 16 || !salt.bytes().all(salt_fits) {
        return Err(PasswordError::Form("its salt is not 1 to 16 characters"));
    }
    let wanted = if sha512 { 86 } else { 43 };
    if digest.len() != wanted || !digest.bytes().all(|b| CRYPT_ALPHABET.contains(&b)) {
        return Err(PasswordError::Form("its hash has a wrong length or character"));
    }
    Ok(ParsedPasswordHash::Crypt { sha512, rounds, salt, digest })
}

fn check_hash_parameter(
    name: &'static str,
    found: u64,
    min: u64,
    max: u64,
) -> Result<(), PasswordError> {
    if (min..=max).contains(&found) {
        Ok(())
    } else {
        Err(PasswordError::Bounds { name, found, min, max })
    }
}

/// The alphabet of crypt(3), which is not that of base64.
const CRYPT_ALPHABET: &[u8; 64] =
    b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Computes the encoded digest of a crypt hash, as specified in Drepper's "Unix crypt using SHA-256
/// and SHA-512".
fn compute_sha_crypt_digest(
    sha512: bool,
    rounds: u32,
    salt: &str,
    password: &[u8],
) -> Option<String> {
    let params = sha_crypt::Params::new(rounds).ok()?;
    let salt = salt.as_bytes();
    if sha512 {
        // The digest is encoded in triples of bytes, whose indexes advance by one and rotate:
        // (0,21,42), (22,43,1), (44,2,23) …
        let digest = sha_crypt::sha512_crypt(password, salt, params);
        encode_crypt_digest(&digest, (0, 21, 42), |(a, b, c)| (b + 1, c + 1, a + 1), 86)
    } else {
        // SHA-256 uses another byte order: (0,10,20), (21,1,11), (12,22,2) …
        let digest = sha_crypt::sha256_crypt(password, salt, params);
        encode_crypt_digest(&digest, (0, 10, 20), |(a, b, c)| (c + 1, a + 1, b + 1), 43)
    }
}

type CryptDigestByteIndexes = (usize, usize, usize);

fn encode_crypt_digest(
    digest: &[u8],
    first: CryptDigestByteIndexes,
    next: fn(CryptDigestByteIndexes) -> CryptDigestByteIndexes,
    length: usize,
) -> Option<String> {
    let mut text = String::with_capacity(length + 3);
    let mut push = |mut bits: u32| {
        for _ in 0..4 {
            text.push(char::from(*CRYPT_ALPHABET.get((bits & 63) as usize).unwrap_or(&b'.')));
            bits >>= 6;
        }
    };
    let word = |a: u8, b: u8, c: u8| u32::from(a) << 16 | u32::from(b) << 8 | u32::from(c);
    let mut triple = first;
    for _ in 0..digest.len() / 3 {
        let (a, b, c) = triple;
        push(word(*digest.get(a)?, *digest.get(b)?, *digest.get(c)?));
        triple = next(triple);
    }
    // The remaining bytes: two of a SHA-256, in reverse order, or one of a SHA-512.
    match digest {
        [.., last] if digest.len() % 3 == 1 => push(word(0, 0, *last)),
        [.., before, last] => push(word(0, *last, *before)),
        _ => return None,
    }
    text.truncate(length);
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    // Made with `openssl passwd -5` and `-6`; those with rounds, and `$y$`, by crypt(3).
    const CRYPT: [(&str, &str); 7] = [
        (
            "Sommer-2026",
            "$y$j9T$F5Jx5fExrKuPp53xLKQ..1$TXVaxhyzB2bASK3/U.NK8qy3c6jiK2Gjtoi3Xf5m659",
        ),
        ("s3cret", "$5$saltstring$9QqUIsp6bPD8uX5rHa8zB21q7JTr9i41vD3jA8fwv68"),
        (
            "pass wörd",
            "$6$a1./$\
             mLk6hYymNalNjhXnoB7olMJE5tY6AgBe/4IMCUIXcgw\
             TbkbVtUDiJ7EdqbBNhN9ERlO6D6N56Sl.gebHwo4ln1",
        ),
        (
            "Hello world!",
            "$5$rounds=10000$saltstringsaltst$3xv.VbSHBb41AL9AvLeujZkZRBAwqFMz2.opqey6IcA",
        ),
        (
            "Hello world!",
            "$6$rounds=10000$saltstringsaltst$\
             OW1/O6BYHV6BcXZu8QVeXbDWra3Oeqh0sbHbbMCVNSn\
             CM/UrjmM0Dp8vOuZeHBy/YTBmSK6H9qs/y3RnOaw5v.",
        ),
        (
            "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx",
            "$5$rounds=1001$ab$AIRE2A2rmHSARJk9YtyphIN/dzH1tHF/6d330OL9v.C",
        ),
        (
            "x",
            "$6$saltstring$\
             nk7Qohr7tOmwY2mX639VRP.Lyvj3uhcgpatqHuLC867\
             qfSHKq1LDuKa/h7Es9Nv0aL08pbF.cnQlRqhaoKT/D.",
        ),
    ];

    // From the tests of the argon2 reference implementation.
    const ARGON2: &str = "$argon2id$v=19$m=65536,t=2,p=1$c29tZXNhbHQ$\
                          CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc";

    fn secret(text: &str) -> Arc<Secret<String>> {
        Arc::new(Secret::new(text.to_owned()))
    }

    fn verify(password: &str, hash: &str) -> PasswordVerdict {
        verify_blocking(password, Some(hash), "")
    }

    #[test]
    fn known_crypt_hashes_are_verified_and_to_be_replaced() {
        for (password, hash) in CRYPT {
            assert_eq!(check_imported_hash(hash), Ok(()), "{hash}");
            assert_eq!(
                verify(password, hash),
                PasswordVerdict::Right { rehash_wanted: true },
                "{hash}"
            );
            assert_eq!(verify(&format!("{password}x"), hash), PasswordVerdict::Wrong, "{hash}");
        }
    }

    #[test]
    fn a_known_argon2_hash_is_verified_and_kept() {
        assert_eq!(check_imported_hash(ARGON2), Ok(()));
        assert_eq!(verify("password", ARGON2), PasswordVerdict::Right { rehash_wanted: false });
        assert_eq!(verify("passwort", ARGON2), PasswordVerdict::Wrong);
    }

    #[tokio::test]
    async fn a_password_that_was_hashed_here_is_verified_here() {
        let passwords = PasswordService::new().expect("passwords");
        let hash = passwords.hash(secret("pass wörd")).await.expect("hashed");
        assert!(hash.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{hash}");
        assert_eq!(check_imported_hash(&hash), Ok(()));
        let verdict = passwords.verify(secret("pass wörd"), Some(hash.clone())).await;
        assert_eq!(verdict, Ok(PasswordVerdict::Right { rehash_wanted: false }));
        assert_eq!(passwords.verify(secret("pass"), Some(hash)).await, Ok(PasswordVerdict::Wrong));
        for length in [0, PASSWORD_BYTES_MAX + 1] {
            let hashed = passwords.hash(secret(&"x".repeat(length))).await;
            assert_eq!(hashed, Err(PasswordError::Length));
        }
    }

    #[tokio::test]
    async fn a_user_without_a_hash_is_wrong_after_the_same_work() {
        let passwords = PasswordService::new().expect("passwords");
        for hash in [None, Some(String::new()), Some("$1$x$y".to_owned())] {
            assert_eq!(passwords.verify(secret("x"), hash).await, Ok(PasswordVerdict::Wrong));
        }
        // The dummy must be a valid hash with the standard cost, so that its verification is never
        // skipped.
        assert!(passwords.dummy.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"));
        assert!(parse_hash(&passwords.dummy).is_ok());
    }

    #[tokio::test]
    async fn a_timeout_in_the_hash_queue_returns_busy() {
        let passwords = PasswordService::new().expect("passwords");
        let passwords = PasswordService { queue_timeout: Duration::from_millis(1), ..passwords };
        let all = u32::try_from(passwords.slots.available_permits()).expect("few");
        let _taken = passwords.slots.acquire_many(all).await.expect("all turns");
        assert_eq!(passwords.verify(secret("x"), None).await, Err(PasswordError::Busy));
    }

    #[test]
    fn a_hostile_or_weak_hash_is_refused_by_the_name_of_its_parameter() {
        let argon2 = |params: &str| ARGON2.replace("m=65536,t=2,p=1", params);
        let digest = "a".repeat(86);
        for (hash, name) in [
            (argon2("m=4194304,t=2,p=1"), "m"),
            (argon2("m=1024,t=2,p=1"), "m"),
            (argon2("m=19456,t=1000,p=1"), "t"),
            (argon2("m=19456,t=1,p=1"), "t"),
            (argon2("m=19456,t=2,p=200"), "p"),
            (format!("$6$rounds=999999999$salt${digest}"), "rounds"),
            (format!("$6$rounds=10$salt${digest}"), "rounds"),
            (format!("$y$jFT$salt${}", &digest[..43]), "memory in KiB"),
        ] {
            let error = check_imported_hash(&hash).expect_err(&hash);
            assert!(matches!(error, PasswordError::Bounds { name: n, .. } if n == name), "{error}");
        }
    }

    #[test]
    fn a_malformed_hash_is_refused() {
        for hash in [
            "",
            "plain",
            "$1$salt$digest",
            "$2y$10$x",
            &ARGON2.replace("argon2id", "argon2i"),
            &ARGON2.replace("v=19", "v=16"),
            &ARGON2.replace(",p=1", ""),
            &ARGON2.replace("p=1", "p=1,keyid=AAAA"),
            ARGON2.rsplit_once('$').expect("parts").0,
            "$6$salt",
            "$6$salt$short",
            "$6$$aaaa",
            "$5$rounds=x$salt$aaaa",
            &format!("$5$salt:${}", "a".repeat(43)),
            &format!("$5${}${}", "s".repeat(17), "a".repeat(43)),
            &"$argon2id$".repeat(100),
        ] {
            let error = check_imported_hash(hash).expect_err(hash);
            assert!(matches!(error, PasswordError::Form(_)), "{hash}: {error}");
        }
    }
}
