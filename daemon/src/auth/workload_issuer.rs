//! One issuer's keys on this node, and the tokens that they have verified.

use super::id_token::{self, Invalid};
use super::issuer_documents::{Documents, KEYS_MIN_AGE, MAX_AGE, keys_of_set};
use jsonwebtoken::jwk::Jwk;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_core::access::workloads::ISSUER;
use tiebeam_core::config::tree::TreeNode;
use tiebeamd_front::service_trait::Workload;

/// The keys of an issuer that is down count for this long.
const KEPT_FOR: Duration = Duration::from_secs(86_400);
/// A token with a new key waits at most this long for the next attempt.
const READ_INTERVAL: Duration = Duration::from_secs(2);
const VERIFIED_MAX: usize = 10_000;
/// The fields of an issuer's entry that say where its keys come from.
const SOURCE_FIELDS: [&str; 3] = [ISSUER, "keys", "authority"];

struct Keys {
    read: Instant,
    all: Vec<Jwk>,
    /// By the token's hash.
    verified: Mutex<HashMap<Vec<u8>, Arc<Workload>>>,
}

impl Keys {
    fn new(all: Vec<Jwk>) -> Arc<Keys> {
        Arc::new(Keys { read: Instant::now(), all, verified: Mutex::default() })
    }

    fn has_key_for(&self, token: &str) -> bool {
        let id = jsonwebtoken::decode_header(token).ok().and_then(|it| it.kid);
        id.is_none() || self.all.iter().any(|key| key.common.key_id == id)
    }

    fn verify(&self, issuer: &str, token: &str) -> Result<Arc<Workload>, Invalid> {
        let hash = digest(&SHA256, token.as_bytes());
        if let Some(known) = self.verified.lock().get(hash.as_ref()) {
            return Ok(known.clone());
        }
        let claims = id_token::verify_signature(token, &self.all)?;
        let name = format!("{issuer}:{}", id_token::subject(&claims).unwrap_or_default());
        let workload = Arc::new(Workload { issuer: issuer.to_owned(), name, claims });
        let mut verified = self.verified.lock();
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(hash.as_ref().to_vec(), workload.clone());
        Ok(workload)
    }
}

pub struct WorkloadIssuer {
    name: String,
    source: [Option<String>; 3],
    /// `None` if the entry has the keys.
    documents: Option<Documents>,
    keys: Mutex<Option<Arc<Keys>>>,
    /// The last attempt to read the keys. It is locked during the next one.
    attempt: tokio::sync::Mutex<Option<(Instant, Result<(), String>)>>,
}

impl WorkloadIssuer {
    pub fn new(name: &str, entry: &TreeNode) -> Result<WorkloadIssuer, String> {
        let fields @ [issuer, given, authority] = SOURCE_FIELDS.map(|it| entry.string_field(it));
        let keys = given
            .map(|text| Keys::new(keys_of_set(&serde_json::from_str(text).unwrap_or_default())));
        let documents =
            keys.is_none().then(|| Documents::new(issuer.unwrap_or_default(), authority));
        Ok(WorkloadIssuer {
            name: name.to_owned(),
            source: fields.map(|it| it.map(str::to_owned)),
            documents: documents.transpose()?,
            keys: Mutex::new(keys),
            attempt: Default::default(),
        })
    }

    pub fn has_source_of(&self, entry: &TreeNode) -> bool {
        SOURCE_FIELDS
            .iter()
            .zip(&self.source)
            .all(|(name, own)| entry.string_field(name) == own.as_deref())
    }

    fn known_keys(&self) -> Option<Arc<Keys>> {
        self.keys
            .lock()
            .clone()
            .filter(|it| self.documents.is_none() || it.read.elapsed() < KEPT_FOR)
    }

    pub fn has_key_for(&self, token: &str) -> bool {
        self.known_keys().is_some_and(|keys| keys.has_key_for(token))
    }

    /// Makes sure of an attempt that has begun after `since`. Callers need no login, so they share
    /// attempts, and those keep their distance.
    async fn read_keys(self: Arc<Self>, since: Instant) -> Result<(), String> {
        let Some(documents) = &self.documents else { return Ok(()) };
        let mut attempt = self.attempt.lock().await;
        match attempt.as_ref() {
            Some((at, result))
                if *at >= since || result.is_err() && at.elapsed() < KEYS_MIN_AGE =>
            {
                return result.clone();
            }
            Some((at, _)) => tokio::time::sleep(READ_INTERVAL.saturating_sub(at.elapsed())).await,
            None => {}
        }
        let began = Instant::now();
        let read = documents.read_keys().await.and_then(|all| match all.is_empty() {
            true => Err("its set has no key".to_owned()),
            false => Ok(all),
        });
        let result = read.map(|all| *self.keys.lock() = Some(Keys::new(all)));
        if let Err(why) = &result {
            tracing::warn!(issuer = self.name, why, "the issuer's keys cannot be read");
        }
        *attempt = Some((if result.is_ok() { began } else { Instant::now() }, result.clone()));
        result
    }

    /// `None` if this issuer has not signed the token.
    ///
    /// # Errors
    /// The token needs a key that cannot be read now.
    pub async fn verify(self: Arc<Self>, token: &str) -> Result<Option<Arc<Workload>>, String> {
        let began = Instant::now();
        let lately = began.checked_sub(KEYS_MIN_AGE).unwrap_or(began);
        // A caller who hangs up must not cancel an attempt.
        let read = |since| tokio::spawn(self.clone().read_keys(since));
        let age =
            self.known_keys().filter(|_| self.documents.is_some()).map(|it| it.read.elapsed());
        if age.is_some_and(|it| it > MAX_AGE) {
            // A withdrawn key must not pass after an idle hour, and a silent issuer must not hold
            // up each call.
            let is_first = self.attempt.try_lock().is_ok_and(|it| matches!(*it, Some((_, Ok(())))));
            let _ = tokio::time::timeout(
                if is_first { READ_INTERVAL } else { Duration::ZERO },
                read(lately),
            )
            .await;
        }
        for since in [Some(lately), Some(began), None] {
            let keys = self.known_keys();
            match keys.as_ref().map(|keys| (keys, keys.verify(&self.name, token))) {
                Some((_, Ok(workload))) => return Ok(Some(workload)),
                Some((_, Err(Invalid::Other(_)))) => break,
                Some((keys, _)) if since == Some(began) && keys.has_key_for(token) => break,
                _ => {}
            }
            if let Some(since) = since {
                read(since).await.map_err(|error| error.to_string())??;
            }
        }
        Ok(None)
    }
}
