//! The cluster key, which all members share, and the three keys derived from it.
//!
//! `cluster.key` holds numbered keys of 32 random bytes. A rotation adds a line, and older keys
//! remain so that values encrypted with them can be decrypted. HKDF-SHA256 derives three subkeys
//! from each key: `seal` (secret values at rest), `commit` (salts of the hash commitments in
//! records) and `token` (bearer tokens, one-time secrets). This module does no I/O and never
//! panics.
//!
//! A sealed value is `sealed1.<key number>.<base64url of salt ‖ ciphertext ‖ tag>`. Each value has
//! a 32-byte random salt, and thus its own AES-256-GCM key. The nonce can be zero, because no key
//! is used twice. The part before the last dot is authenticated too.

use super::{CLUSTER_KEY, KeyManagementError};
use crate::local::secret_wrapper::Secret;
use arc_swap::ArcSwap;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use ring::{aead, digest, hkdf, hmac, rand::SecureRandom};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use tiebeam_proto::canonical;

/// First line of `cluster.key`.
const HEADER: &str = "tiebeam cluster key 1";
/// Bytes of a key, of a salt and of a SHA-256 digest.
const KEY_BYTES: usize = 32;
/// The length of the truncated HMAC that `keyed_digest` returns, in bytes.
const DIGEST_BYTES: usize = 16;
/// The maximum number of cluster keys. Rotations are rare, because they follow a node's removal.
const KEYS_MAX: usize = 1000;
const TOO_MANY: KeyManagementError =
    KeyManagementError::Malformed { file: CLUSTER_KEY, reason: "there are too many keys" };
/// The size limit of a value to encrypt. It is large enough for all parameters of an RPC call.
pub const SEALED_BYTES_MAX: usize = 2 * tiebeam_proto::limits::CALL_BYTES_MAX;

/// One cluster key and the subkeys derived from it.
struct ClusterKey {
    root: Secret<[u8; KEY_BYTES]>,
    seal: hkdf::Prk,
    commit: hmac::Key,
    token: hmac::Key,
    fingerprint: String,
}

/// The cluster keys that this node has. New values are encrypted with the newest key, and keys can
/// be added concurrently. The second field is the number of the last key that `open` needed for
/// decryption but did not find.
pub struct ClusterKeyRingHandle(ArcSwap<ClusterKeyRing>, AtomicU32);

/// An immutable set of cluster keys, by number.
struct ClusterKeyRing {
    newest: u32,
    keys: BTreeMap<u32, Arc<ClusterKey>>,
}

impl ClusterKeyRing {
    fn key(&self, number: u32) -> Result<&ClusterKey, KeyManagementError> {
        self.keys.get(&number).map(AsRef::as_ref).ok_or(KeyManagementError::UnknownKey(number))
    }
}

impl ClusterKeyRingHandle {
    fn from_keys(keys: BTreeMap<u32, Arc<ClusterKey>>) -> Option<ClusterKeyRingHandle> {
        let (newest, _) = keys.last_key_value().filter(|_| keys.len() <= KEYS_MAX)?;
        let ring = ClusterKeyRing { newest: *newest, keys };
        Some(ClusterKeyRingHandle(ArcSwap::from_pointee(ring), AtomicU32::new(0)))
    }

    fn generate_with_key_number(number: u32) -> Result<ClusterKeyRingHandle, KeyManagementError> {
        let key = ClusterKey::new(Secret::new(random_bytes::<KEY_BYTES>()?))?;
        ClusterKeyRingHandle::from_keys(BTreeMap::from([(number, Arc::new(key))])).ok_or(TOO_MANY)
    }

    /// The first key of a new cluster; its number is 1.
    ///
    /// # Errors
    /// The system gives no random bytes.
    pub fn generate() -> Result<ClusterKeyRingHandle, KeyManagementError> {
        ClusterKeyRingHandle::generate_with_key_number(1)
    }

    /// Returns these keys plus a new key, which encrypts all new values. A node that was removed
    /// from the cluster still has the old keys, and the new key keeps it from decrypting later
    /// secrets.
    ///
    /// # Errors
    /// The system gives no random bytes, or there are too many keys.
    pub fn with_rotated_key(&self) -> Result<ClusterKeyRingHandle, KeyManagementError> {
        self.merged_with(&self.generate_next(0)?)
    }

    /// Generates a set with a single new key, numbered above both `least` and all existing keys.
    ///
    /// # Errors
    /// As [`ClusterKeyRingHandle::with_rotated_key`].
    pub fn generate_next(&self, least: u32) -> Result<ClusterKeyRingHandle, KeyManagementError> {
        ClusterKeyRingHandle::generate_with_key_number(
            self.newest_key_number().max(least).checked_add(1).ok_or(TOO_MANY)?,
        )
    }

    /// The union of both key sets. If a number is in both, the key from `others` wins.
    ///
    /// # Errors
    /// There are too many keys.
    pub(super) fn merged_with(
        &self,
        others: &ClusterKeyRingHandle,
    ) -> Result<ClusterKeyRingHandle, KeyManagementError> {
        let mut keys = self.0.load().keys.clone();
        keys.extend(others.0.load().keys.iter().map(|(number, key)| (*number, key.clone())));
        ClusterKeyRingHandle::from_keys(keys).ok_or(TOO_MANY)
    }

    /// Atomically replaces the keys with those of `newer`, for all holders of this value.
    pub(super) fn replace(&self, newer: &ClusterKeyRingHandle) {
        self.0.store(newer.0.load_full());
    }

    /// Returns the key with this number and all earlier keys, for a member that lacks that key. The
    /// earlier keys are included because the member may have missed several rotations.
    pub fn keys_up_to(&self, number: u32) -> Option<ClusterKeyRingHandle> {
        let ring = self.0.load();
        ring.keys.get(&number)?;
        ClusterKeyRingHandle::from_keys(
            ring.keys.range(..=number).map(|(n, key)| (*n, key.clone())).collect(),
        )
    }

    /// A fingerprint that distinguishes a key from others with the same number, without revealing
    /// it.
    pub fn fingerprint(&self, number: u32) -> Option<String> {
        self.0.load().keys.get(&number).map(|key| key.fingerprint.clone())
    }

    /// The content of `cluster.key`: a header, then `<number> <base64url>` per key, newest last.
    pub fn to_text(&self) -> Secret<String> {
        // Preallocate, so that no reallocation leaves a partial copy of the keys in memory.
        let ring = self.0.load();
        let mut text = String::with_capacity(HEADER.len() + 1 + 56 * ring.keys.len());
        text.push_str(HEADER);
        text.push('\n');
        for (number, key) in &ring.keys {
            text.push_str(&format!("{number} "));
            BASE64.encode_string(key.root.expose(), &mut text);
            text.push('\n');
        }
        Secret::new(text)
    }

    /// Reads the content of `cluster.key`.
    ///
    /// # Errors
    /// The content is malformed.
    pub fn from_text(text: &Secret<String>) -> Result<ClusterKeyRingHandle, KeyManagementError> {
        let malformed = |reason| KeyManagementError::Malformed { file: CLUSTER_KEY, reason };
        let mut lines = text.expose().lines();
        if lines.next() != Some(HEADER) {
            return Err(malformed("its first line is not `tiebeam cluster key 1`"));
        }
        let mut keys = BTreeMap::new();
        for line in lines {
            let (number, root) = line.split_once(' ').ok_or(malformed("a line without a key"))?;
            let number = parse_canonical_u32(number).ok_or(malformed("a key without a number"))?;
            let mut bytes = Secret::new([0; KEY_BYTES]);
            let length = BASE64
                .decode_slice(root, bytes.expose_mut())
                .map_err(|_| malformed("a key that is not 32 bytes in base64url"))?;
            if length != KEY_BYTES {
                return Err(malformed("a key that is not 32 bytes in base64url"));
            }
            if keys.insert(number, Arc::new(ClusterKey::new(bytes)?)).is_some() {
                return Err(malformed("two keys with one number"));
            }
        }
        ClusterKeyRingHandle::from_keys(keys).ok_or(malformed("no key in it, or too many"))
    }

    /// The number of an older cluster key that a decryption (`open`) needed and that this node
    /// still lacks, or 0 if there is none.
    pub fn missing_key_number(&self) -> u32 {
        let missed = self.1.load(Relaxed);
        let ring = self.0.load();
        if missed < ring.newest && !ring.keys.contains_key(&missed) { missed } else { 0 }
    }

    /// The number of the key that seals new values.
    pub fn newest_key_number(&self) -> u32 {
        self.0.load().newest
    }

    /// Encrypts a secret value for storage in State, the log and the history.
    ///
    /// # Errors
    /// The value exceeds [`SEALED_BYTES_MAX`] bytes, or the system's random generator fails.
    pub fn seal(&self, plain: &[u8]) -> Result<String, KeyManagementError> {
        if plain.len() > SEALED_BYTES_MAX {
            return Err(KeyManagementError::Sealed("the value is too large"));
        }
        let ring = self.0.load();
        let prefix = format!("sealed1.{}", ring.newest);
        let salt = random_bytes::<KEY_BYTES>()?;
        let key = ring.key(ring.newest)?.derive_value_key(&salt)?;
        // Reserve capacity for the tag, so that no reallocation leaves the plaintext in memory.
        let mut value = Secret::new(Vec::with_capacity(plain.len() + aead::MAX_TAG_LEN));
        value.expose_mut().extend_from_slice(plain);
        key.seal_in_place_append_tag(zero_nonce(), aead::Aad::from(&prefix), value.expose_mut())
            .map_err(|_| KeyManagementError::Crypto("seal a value"))?;
        let sealed = [&salt[..], value.expose()].concat();
        Ok(format!("{prefix}.{}", BASE64.encode(sealed)))
    }

    /// Whether a value was sealed with the newest key.
    pub fn is_sealed_with_newest_key(&self, sealed: &str) -> bool {
        sealed.starts_with(&format!("sealed1.{}.", self.newest_key_number()))
    }

    /// Decrypts a sealed value.
    ///
    /// # Errors
    /// The value is malformed or was tampered with, or this node lacks its key.
    pub fn open(&self, sealed: &str) -> Result<Secret<Vec<u8>>, KeyManagementError> {
        let malformed = KeyManagementError::Sealed("it is not of the form sealed1.<number>.<text>");
        let Some((prefix, text)) = sealed.rsplit_once('.') else { return Err(malformed) };
        let Some(number) = prefix.strip_prefix("sealed1.").and_then(parse_canonical_u32) else {
            return Err(malformed);
        };
        let mut bytes = BASE64.decode(text).map_err(|_| malformed)?;
        let Some((salt, value)) = bytes.split_first_chunk_mut::<KEY_BYTES>() else {
            return Err(KeyManagementError::Sealed("it is too short"));
        };
        let ring = self.0.load();
        let key = ring.key(number).inspect_err(|_| self.1.store(number, Relaxed))?;
        let plain = key
            .derive_value_key(salt)?
            .open_in_place(zero_nonce(), aead::Aad::from(prefix), value)
            .map_err(|_| {
                KeyManagementError::Sealed("it was changed, or sealed by another cluster")
            })?;
        let opened = Secret::new(plain.to_vec());
        zeroize::Zeroize::zeroize(&mut bytes);
        Ok(opened)
    }

    /// Derives the salt for the hash that a job record stores in place of a secret. The salt is
    /// HMAC(`commit` subkey, `nonce` ‖ 0 ‖ `path`), where `nonce` is a value unique to the job
    /// and `path` names the secret. Each secret thus has its own salt. Someone who is given one
    /// salt can verify that secret against its hash, but cannot test guesses for other secrets.
    ///
    /// # Errors
    /// Cannot fail in practice, because the key set always contains its newest key.
    pub fn commitment_salt(
        &self,
        nonce: &str,
        path: &str,
    ) -> Result<[u8; KEY_BYTES], KeyManagementError> {
        let ring = self.0.load();
        let mut salt = hmac::Context::with_key(&ring.key(ring.newest)?.commit);
        salt.update(nonce.as_bytes());
        salt.update(&[0]);
        salt.update(path.as_bytes());
        digest_to_array(salt.sign().as_ref())
    }

    /// The hash commitment that replaces a secret in records: `sha256:<hex>` of salt ‖ canonical
    /// JSON.
    ///
    /// # Errors
    /// As [`ClusterKeyRingHandle::commitment_salt`].
    pub fn secret_commitment(
        &self,
        job: &str,
        path: &str,
        value: &[u8],
    ) -> Result<String, KeyManagementError> {
        let salt = self.commitment_salt(job, path)?;
        Ok(prefixed_sha256_hex(&[&salt, value]))
    }

    /// Computes a keyed hex digest for comparing secret strings in State. The digest is keyed
    /// because a plain hash would allow guessing passwords. The oldest cluster key is used, so that
    /// a rotation does not change the digest.
    pub fn keyed_digest(&self, plain: &[u8]) -> String {
        let ring = self.0.load();
        let oldest = ring.keys.first_key_value().map(|(_, key)| &key.commit);
        let mac = oldest.map(|key| {
            let mut mac = hmac::Context::with_key(key);
            // The same HMAC key also derives the salts for the hashes of secrets in job records.
            // This prefix ensures that the HMAC input of a digest never equals that of a salt.
            mac.update(b"digest\0");
            mac.update(plain);
            mac.sign()
        });
        let bytes = mac.as_ref().and_then(|mac| mac.as_ref().first_chunk::<DIGEST_BYTES>());
        bytes.map(|bytes| canonical::hex(bytes)).unwrap_or_default()
    }

    /// Generates a nonce for [`ClusterKeyRingHandle::derive_one_time_secret`]: `<key
    /// number>.<random>`. The nonce is not secret.
    ///
    /// # Errors
    /// The system gives no random bytes.
    pub fn generate_nonce(&self) -> Result<String, KeyManagementError> {
        Ok(format!("{}.{}", self.newest_key_number(), BASE64.encode(random_bytes::<16>()?)))
    }

    /// Derives a one-time secret, such as a join token or a first password, from a cluster key. The
    /// secret is never stored, and is derived again whenever it is needed.
    ///
    /// `nonce` comes from [`ClusterKeyRingHandle::generate_nonce`] and includes the number of the
    /// cluster key to use. The same nonce therefore gives the same secret even after a key
    /// rotation.
    ///
    /// # Errors
    /// The nonce is malformed, or this node lacks its key.
    pub fn derive_one_time_secret(
        &self,
        purpose: &str,
        id: &str,
        nonce: &str,
    ) -> Result<Secret<String>, KeyManagementError> {
        let number = nonce.split_once('.').and_then(|(number, _)| parse_canonical_u32(number));
        let number = number.ok_or(KeyManagementError::Sealed("its nonce names no key"))?;
        let mut mac = hmac::Context::with_key(&self.0.load().key(number)?.token);
        // The same HMAC key also signs bearer tokens. A token's MAC input begins with `tb1.` and
        // this input never does, so a one-time secret can never serve as a token's MAC.
        for part in ["one-time secret", purpose, id, nonce] {
            mac.update(&(part.len() as u64).to_be_bytes());
            mac.update(part.as_bytes());
        }
        Ok(Secret::new(BASE64.encode(mac.sign())))
    }

    /// Computes the MAC of a bearer token's payload.
    ///
    /// # Errors
    /// This node lacks the key.
    pub fn token_mac(
        &self,
        number: u32,
        text: &str,
    ) -> Result<[u8; KEY_BYTES], KeyManagementError> {
        digest_to_array(hmac::sign(&self.0.load().key(number)?.token, text.as_bytes()).as_ref())
    }

    /// Verifies the MAC of a bearer token's payload, in constant time.
    pub fn verify_token_mac(&self, number: u32, text: &str, mac: &[u8]) -> bool {
        let ring = self.0.load();
        ring.key(number).is_ok_and(|key| hmac::verify(&key.token, text.as_bytes(), mac).is_ok())
    }
}

impl ClusterKey {
    fn new(root: Secret<[u8; KEY_BYTES]>) -> Result<ClusterKey, KeyManagementError> {
        let salt = hkdf::Salt::new(hkdf::HKDF_SHA256, HEADER.as_bytes());
        let prk = salt.extract(root.expose());
        let derived = |name: &'static str| -> Result<Secret<[u8; KEY_BYTES]>, KeyManagementError> {
            let mut bytes = Secret::new([0; KEY_BYTES]);
            prk.expand(&[name.as_bytes()], hkdf::HKDF_SHA256)
                .and_then(|okm| okm.fill(bytes.expose_mut()))
                .map_err(|_| KeyManagementError::Crypto("derive a key"))?;
            Ok(bytes)
        };
        Ok(ClusterKey {
            seal: hkdf::Prk::new_less_safe(hkdf::HKDF_SHA256, derived("seal")?.expose()),
            commit: hmac::Key::new(hmac::HMAC_SHA256, derived("commit")?.expose()),
            token: hmac::Key::new(hmac::HMAC_SHA256, derived("token")?.expose()),
            fingerprint: prefixed_sha256_hex(&[derived("fingerprint")?.expose()]),
            root,
        })
    }

    /// Derives the encryption key for one sealed value from its salt.
    fn derive_value_key(
        &self,
        salt: &[u8; KEY_BYTES],
    ) -> Result<aead::LessSafeKey, KeyManagementError> {
        self.seal
            .expand(&[b"sealed value 1", salt], &aead::AES_256_GCM)
            .map(|okm| aead::LessSafeKey::new(aead::UnboundKey::from(okm)))
            .map_err(|_| KeyManagementError::Crypto("derive a key"))
    }
}

/// The hex SHA-256 of a one-time secret, such as a join token or a first password. Only this hash
/// is stored. The secret is long and random, so a slow password hash would add no security.
pub fn hash_one_time_secret(secret: &str) -> String {
    tiebeam_proto::canonical::hex(digest::digest(&digest::SHA256, secret.as_bytes()).as_ref())
}

/// Returns random bytes from the operating system.
///
/// # Errors
/// The system's random generator fails.
pub fn random_bytes<const N: usize>() -> Result<[u8; N], KeyManagementError> {
    let mut bytes = [0; N];
    ring::rand::SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| KeyManagementError::Crypto("give random bytes"))?;
    Ok(bytes)
}

/// `sha256:<hex>` of the concatenated parts.
pub(crate) fn prefixed_sha256_hex(parts: &[&[u8]]) -> String {
    let mut hash = digest::Context::new(&digest::SHA256);
    for part in parts {
        hash.update(part);
    }
    let hex: String = hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{hex}")
}

/// Parses a number in canonical form, without a sign or leading zeros.
pub(crate) fn parse_canonical_u32(text: &str) -> Option<u32> {
    text.parse::<u32>().ok().filter(|number| number.to_string() == text)
}

fn digest_to_array(digest: &[u8]) -> Result<[u8; KEY_BYTES], KeyManagementError> {
    digest.try_into().map_err(|_| KeyManagementError::Crypto("make a digest of 32 bytes"))
}

fn zero_nonce() -> aead::Nonce {
    aead::Nonce::assume_unique_for_key([0; aead::NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Keys that every run of these tests shares.
    fn fixed_keys() -> ClusterKeyRingHandle {
        let line = |n: u32, byte: u8| format!("{n} {}\n", BASE64.encode([byte; 32]));
        let text = format!("{HEADER}\n{}{}", line(1, 1), line(2, 2));
        ClusterKeyRingHandle::from_text(&Secret::new(text)).unwrap_or_else(|e| panic!("{e}"))
    }

    /// A retry after a rotation must have the same digest, and the digest must not allow guessing a
    /// password.
    #[test]
    fn digest_survives_rotation_and_depends_on_the_key() {
        let keys = fixed_keys();
        let digest = keys.keyed_digest(b"hunter2");
        assert_eq!(digest.len(), 2 * DIGEST_BYTES);
        let rotated = keys.with_rotated_key().unwrap_or_else(|e| panic!("{e}"));
        assert_eq!(rotated.keyed_digest(b"hunter2"), digest);
        assert_ne!(keys.keyed_digest(b"hunter3"), digest);
        let others = ClusterKeyRingHandle::generate().unwrap_or_else(|e| panic!("{e}"));
        assert_ne!(others.keyed_digest(b"hunter2"), digest);
    }

    proptest! {
        #![proptest_config(tiebeam_testkit::proptest_config(1))]
        #[test]
        fn what_is_sealed_opens_again(plain in proptest::collection::vec(any::<u8>(), 0..300)) {
            let keys = fixed_keys();
            let sealed = keys.seal(&plain).unwrap_or_else(|e| panic!("{e}"));
            prop_assert!(sealed.starts_with("sealed1.2."));
            let opened = keys.open(&sealed).unwrap_or_else(|e| panic!("{e}"));
            prop_assert_eq!(opened.expose(), &plain);
        }

        #[test]
        fn no_text_makes_open_panic(text in ".{0,200}", tail in "[A-Za-z0-9_-]{0,90}") {
            let keys = fixed_keys();
            prop_assert!(keys.open(&text).is_err());
            let close = format!("sealed1.1.{tail}");
            prop_assert!(keys.open(&close).is_err());
        }
    }

    #[test]
    fn a_sealed_value_changed_in_any_byte_does_not_open() {
        let keys = fixed_keys();
        let sealed = keys.seal(b"bmc password").unwrap_or_else(|e| panic!("{e}"));
        for position in 0..sealed.len() {
            for byte in [b'A', b'B', b'1', b'9', b'.', b'_'] {
                let mut bytes = sealed.clone().into_bytes();
                if bytes[position] == byte {
                    continue;
                }
                bytes[position] = byte;
                let text = String::from_utf8(bytes).expect("ascii");
                assert!(keys.open(&text).is_err(), "byte {position} as {}", byte as char);
            }
        }
        for cut in 0..sealed.len() {
            assert!(keys.open(&sealed[..cut]).is_err());
        }
        assert!(keys.open(&format!("{sealed}A")).is_err());
        assert!(keys.open(&sealed.replace("sealed1.2.", "sealed1.02.")).is_err());
    }

    #[test]
    fn equal_values_are_sealed_to_different_texts() {
        let keys = fixed_keys();
        assert_ne!(keys.seal(b"x").ok(), keys.seal(b"x").ok());
        assert!(keys.seal(&vec![0; SEALED_BYTES_MAX + 1]).is_err());
    }

    #[test]
    fn after_a_rotation_old_values_open_and_new_ones_use_the_new_key() {
        let old = fixed_keys();
        let sealed = old.seal(b"x").unwrap_or_else(|e| panic!("{e}"));
        let nonce = old.generate_nonce().unwrap_or_else(|e| panic!("{e}"));
        let new = old.with_rotated_key().unwrap_or_else(|e| panic!("{e}"));
        assert_eq!(new.newest_key_number(), 3);
        assert!(new.open(&sealed).is_ok());
        let newer = new.seal(b"x").unwrap_or_else(|e| panic!("{e}"));
        assert!(matches!(old.open(&newer), Err(KeyManagementError::UnknownKey(3))));
        assert_eq!(new.fingerprint(2), old.fingerprint(2));
        assert_ne!(
            new.fingerprint(3),
            old.generate_next(0).ok().and_then(|one| one.fingerprint(3))
        );
        let derive = |keys: &ClusterKeyRingHandle| {
            keys.derive_one_time_secret("join", "12", &nonce).map(|s| s.expose().clone()).ok()
        };
        assert!(derive(&old).is_some());
        assert_eq!(derive(&old), derive(&new));
    }

    #[test]
    fn a_commitment_is_bound_to_job_path_and_value() {
        let keys = fixed_keys();
        let one = |job, path, value: &str| keys.secret_commitment(job, path, value.as_bytes()).ok();
        let base = one("11.1", "users/a", "\"x\"");
        assert!(base.as_deref().is_some_and(|t| t.starts_with("sha256:") && t.len() == 71));
        assert_eq!(base, one("11.1", "users/a", "\"x\""));
        for other in [
            one("11.2", "users/a", "\"x\""),
            one("11.1", "users/b", "\"x\""),
            one("11.1", "users/a", "\"y\""),
        ] {
            assert_ne!(base, other);
        }
        // Given the salt, plain SHA-256 is enough to verify this one value.
        let salt = keys.commitment_salt("11.1", "users/a").unwrap_or_else(|e| panic!("{e}"));
        assert_eq!(base, Some(prefixed_sha256_hex(&[&salt, b"\"x\""])));
    }

    #[test]
    fn one_time_secrets_differ_by_purpose_id_and_nonce() {
        let keys = fixed_keys();
        let get = |p, i, n| keys.derive_one_time_secret(p, i, n).map(|s| s.expose().clone()).ok();
        let all = [
            get("join", "12", "1.a"),
            get("join", "12", "2.a"),
            get("join", "1", "1.a"),
            get("join1", "2", "1.a"),
            get("user_init", "12", "1.a"),
        ];
        let different: std::collections::BTreeSet<_> = all.iter().flatten().collect();
        assert_eq!(different.len(), all.len());
        assert!(get("join", "12", "7.a").is_none() && get("join", "12", "x").is_none());
        // Plain SHA-256, as the job `user_init` compares it.
        let of_a = "ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb";
        assert_eq!(hash_one_time_secret("a"), of_a);
    }

    #[test]
    fn a_damaged_cluster_key_is_refused() {
        let good = fixed_keys().to_text();
        let good = good.expose().as_str();
        let line = good.lines().nth(1).expect("a key").to_owned();
        for bad in [
            String::new(),
            HEADER.to_owned(),
            good.replace("key 1\n", "key 2\n"),
            good.replace("1 ", "x "),
            good.replace("1 ", "01 "),
            format!("{good}{line}\n"),
            format!("{good}3 AAAA\n"),
            format!("{good}3\n"),
        ] {
            assert!(ClusterKeyRingHandle::from_text(&Secret::new(bad.clone())).is_err(), "{bad}");
        }
    }
}
