//! Encrypts the cluster's keys with a passphrase, for a backup.
//!
//! argon2id derives an AES-256-GCM key from the passphrase and a random salt. Each backup has its
//! own salt and therefore its own key, so the nonce can be zero. The cost and the salt are
//! authenticated as associated data. The only I/O is reading the passphrase file.

use crate::local::keys::cluster_key::random_bytes;
use crate::local::keys::{ClusterKeyRingHandle, KeyManagementError};
use crate::local::secret_wrapper::Secret;
use argon2::{Algorithm, Argon2, Params, Version};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use ring::aead;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The argon2id cost: memory in KiB, passes, lanes. It is much higher than for a login, because a
/// backup is decrypted only once and a thief has unlimited time to attack it.
const COST: (u32, u32, u32) = (256 * 1024, 4, 1);
/// The highest cost accepted from a backup: 1 GiB, 16 passes, 8 lanes.
const COST_MAX: (u32, u32, u32) = (1024 * 1024, 16, 8);
/// The minimum passphrase length in bytes. The passphrase is the only protection of the keys.
const PASSPHRASE_BYTES_MIN: usize = 12;

/// The byte that separates the cluster's keys from the CA's key in the plaintext. Both are text, so
/// neither contains a zero byte.
const SEPARATOR: u8 = 0;

#[derive(Debug, thiserror::Error)]
pub enum BackupKeyEncryptionError {
    /// The passphrase's file cannot be read.
    #[error("cannot read the passphrase file {}", .0.display())]
    PassphraseFile(PathBuf, #[source] std::io::Error),
    /// The passphrase is too short.
    #[error("the first line of {} must be a passphrase of 12 bytes or more", .0.display())]
    Passphrase(PathBuf),
    /// The backup's archive entry with the encrypted keys is malformed.
    #[error("the keys in the backup cannot be read: {0}")]
    Format(&'static str),
    /// The passphrase is wrong.
    #[error("the passphrase does not open the keys in the backup")]
    WrongPassphrase,
    /// A decrypted key is invalid, or no salt could be generated.
    #[error("a key in the backup cannot be used")]
    Key(#[source] KeyManagementError),
    /// A cryptographic operation failed.
    #[error("the system's cryptography refused to {0}")]
    Crypto(&'static str),
}

/// The encrypted keys as they are stored in the backup.
#[derive(Serialize, Deserialize)]
struct EncryptedBackupKeys {
    format: u32,
    memory_kib: u32,
    passes: u32,
    lanes: u32,
    salt: String,
    sealed: String,
}

/// The decrypted keys of a backup.
pub struct DecryptedBackupKeys {
    pub cluster: ClusterKeyRingHandle,
    /// The CAs' private keys (PEM). A learner has none, and a voter has two during a rotation.
    pub ca_keys: Vec<Secret<String>>,
}

/// Reads a passphrase: the first line of a file.
///
/// # Errors
/// The file cannot be read, or the line is too short.
pub fn read_passphrase(file: &Path) -> Result<Secret<String>, BackupKeyEncryptionError> {
    let text = std::fs::read_to_string(file)
        .map_err(|error| BackupKeyEncryptionError::PassphraseFile(file.to_owned(), error))?;
    let text = Zeroizing::new(text);
    let line = text.lines().next().unwrap_or_default();
    if line.len() < PASSPHRASE_BYTES_MIN {
        return Err(BackupKeyEncryptionError::Passphrase(file.to_owned()));
    }
    Ok(Secret::new(line.to_owned()))
}

/// Encrypts the keys and returns the contents of their archive entry in the backup.
///
/// # Errors
/// The system's random generator or a cryptographic operation fails.
pub fn encrypt_keys(
    cluster: &ClusterKeyRingHandle,
    ca_keys: &[&Secret<String>],
    passphrase: &Secret<String>,
) -> Result<Vec<u8>, BackupKeyEncryptionError> {
    // Only builds for tests read the variable.
    let is_cheap =
        cfg!(feature = "crash-points") && std::env::var_os("TIEBEAM_CHEAP_BACKUP_KEYS").is_some();
    let (memory_kib, passes, lanes) = if is_cheap { (1024, 1, 1) } else { COST };
    let salt = BASE64.encode(random_bytes::<32>().map_err(BackupKeyEncryptionError::Key)?);
    let mut sealed =
        EncryptedBackupKeys { format: 1, memory_kib, passes, lanes, salt, sealed: String::new() };
    let cluster = cluster.to_text();
    let ca_keys = Vec::from_iter(ca_keys.iter().map(|key| key.expose().as_bytes()));
    let ca_keys = Zeroizing::new(ca_keys.join(&SEPARATOR));
    // Reserve space for the keys and the authentication tag up front. A reallocation would leave an
    // unerased copy of the plaintext keys in memory.
    let length = cluster.expose().len() + ca_keys.len() + 1 + aead::MAX_TAG_LEN;
    let mut bytes = Zeroizing::new(Vec::with_capacity(length));
    bytes.extend_from_slice(cluster.expose().as_bytes());
    bytes.push(SEPARATOR);
    bytes.extend_from_slice(&ca_keys);
    let key = sealed.derive_key(passphrase)?;
    let aad = aead::Aad::from(sealed.associated_data());
    key.seal_in_place_append_tag(zero_nonce(), aad, &mut *bytes)
        .map_err(|_| BackupKeyEncryptionError::Crypto("seal the keys"))?;
    sealed.sealed = BASE64.encode(&*bytes);
    serde_json::to_vec_pretty(&sealed)
        .map_err(|_| BackupKeyEncryptionError::Crypto("write the keys"))
}

/// Decrypts the keys of a backup.
///
/// # Errors
/// The passphrase is wrong, or the entry was modified.
pub fn decrypt_keys(
    entry: &[u8],
    passphrase: &Secret<String>,
) -> Result<DecryptedBackupKeys, BackupKeyEncryptionError> {
    let sealed: EncryptedBackupKeys = serde_json::from_slice(entry)
        .map_err(|_| BackupKeyEncryptionError::Format("it is not their form"))?;
    if sealed.format != 1 {
        return Err(BackupKeyEncryptionError::Format("a later version sealed them"));
    }
    let (memory, passes, lanes) = COST_MAX;
    if sealed.memory_kib > memory || sealed.passes > passes || sealed.lanes > lanes {
        return Err(BackupKeyEncryptionError::Format("they ask for more work than is allowed"));
    }
    let mut bytes = Zeroizing::new(
        BASE64
            .decode(&sealed.sealed)
            .map_err(|_| BackupKeyEncryptionError::Format("it is no base64url"))?,
    );
    let key = sealed.derive_key(passphrase)?;
    let aad = aead::Aad::from(sealed.associated_data());
    let plain = key
        .open_in_place(zero_nonce(), aad, &mut bytes)
        .map_err(|_| BackupKeyEncryptionError::WrongPassphrase)?;
    let malformed = || BackupKeyEncryptionError::Format("they are not keys");
    let plain = std::str::from_utf8(plain).map_err(|_| malformed())?;
    let (cluster, ca_keys) = plain.split_once(char::from(SEPARATOR)).ok_or_else(malformed)?;
    let cluster = Secret::new(cluster.to_owned());
    Ok(DecryptedBackupKeys {
        cluster: ClusterKeyRingHandle::from_text(&cluster)
            .map_err(BackupKeyEncryptionError::Key)?,
        ca_keys: ca_keys
            .split_terminator(char::from(SEPARATOR))
            .map(|key| Secret::new(key.to_owned()))
            .collect(),
    })
}

impl EncryptedBackupKeys {
    fn associated_data(&self) -> String {
        let EncryptedBackupKeys { format, memory_kib, passes, lanes, salt, .. } = self;
        format!("tiebeam backup keys {format} argon2id {memory_kib} {passes} {lanes} {salt}")
    }

    fn derive_key(
        &self,
        passphrase: &Secret<String>,
    ) -> Result<aead::LessSafeKey, BackupKeyEncryptionError> {
        let params = Params::new(self.memory_kib, self.passes, self.lanes, Some(32))
            .map_err(|_| BackupKeyEncryptionError::Format("their cost cannot be"))?;
        let salt = BASE64
            .decode(&self.salt)
            .map_err(|_| BackupKeyEncryptionError::Format("their salt is no base64url"))?;
        let mut key = Zeroizing::new([0; 32]);
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(passphrase.expose().as_bytes(), &salt, &mut *key)
            .map_err(|_| BackupKeyEncryptionError::Crypto("derive a key from the passphrase"))?;
        aead::UnboundKey::new(&aead::AES_256_GCM, &*key)
            .map(aead::LessSafeKey::new)
            .map_err(|_| BackupKeyEncryptionError::Crypto("take a key"))
    }
}

fn zero_nonce() -> aead::Nonce {
    aead::Nonce::assume_unique_for_key([0; aead::NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_encrypted_and_need_the_right_passphrase() {
        let cluster = ClusterKeyRingHandle::generate().unwrap();
        let ca_key = Secret::new("-----BEGIN PRIVATE KEY-----".to_owned());
        let right = Secret::new("correct horse battery".to_owned());
        let part = encrypt_keys(&cluster, &[&ca_key], &right).unwrap();
        let text = String::from_utf8(part.clone()).unwrap();
        assert!(!text.contains("PRIVATE") && !text.contains("cluster"), "{text}");
        let opened = decrypt_keys(&part, &right).unwrap();
        assert_eq!(opened.cluster.to_text().expose(), cluster.to_text().expose());
        assert_eq!(opened.ca_keys[0].expose(), ca_key.expose());
        let wrong = Secret::new("correct horse battery!".to_owned());
        assert!(matches!(
            decrypt_keys(&part, &wrong),
            Err(BackupKeyEncryptionError::WrongPassphrase)
        ));
        for (from, to) in [("\"passes\": 4", "\"passes\": 3"), ("\"lanes\": 1", "\"lanes\": 9")] {
            let changed = text.replace(from, to);
            assert_ne!(changed, text);
            assert!(decrypt_keys(changed.as_bytes(), &right).is_err(), "{to}");
        }
    }
}
