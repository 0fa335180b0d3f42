//! Opens the secrets of a watched value, for reads that are no job and that any node answers.

use super::Engine;
use super::config_secrets::decrypt_secrets_in_place;
use super::value_digests::Encoded;
use parking_lot::Mutex;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_core::kept_secrets::sealed_paths;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::{ErrorCode, RpcError, canonical};
use tokio::sync::OnceCell;

const RECORDED_FOR: Duration = Duration::from_hours(24);
/// Beyond this, a read only gets its record again.
const READS_MAX: usize = 100_000;

/// A value with its secrets in clear.
pub struct Revealed {
    pub json: Box<RawValue>,
    /// The hash of each secret, by its JSON pointer within the value.
    pub hashes: Box<RawValue>,
    /// Changes whenever one of the secrets does.
    pub version: [u8; 32],
}

/// The secrets at or below `path` that a reveal opens.
pub fn secrets_at(state: &State, path: &ConfigPath) -> Vec<ConfigPath> {
    match path.section() {
        "app" => sealed_paths(&state.config, path),
        _ if path.is_root() => sealed_paths(&state.config, &path.child("app")),
        _ => Vec::new(),
    }
}

pub fn open_secret(engine: &Engine, state: &State, at: &ConfigPath) -> Result<Value, RpcError> {
    let mut value = state.config.get(at).map(|node| node.to_sealed_value()).unwrap_or_default();
    let lacks_key =
        || RpcError::new(ErrorCode::TooBusy, "this node has yet to fetch the cluster key");
    decrypt_secrets_in_place(engine, &mut value, &mut Vec::new()).ok_or_else(lacks_key)?;
    Ok(value)
}

fn open_all(
    engine: &Engine,
    state: &State,
    path: &ConfigPath,
    masked: &RawValue,
) -> Result<Revealed, RpcError> {
    let internal = |error: serde_json::Error| RpcError::new(ErrorCode::Internal, error.to_string());
    let mut value: Value = serde_json::from_str(masked.get()).map_err(internal)?;
    let mut hashes = BTreeMap::new();
    for at in secrets_at(state, path) {
        let below = at.as_str()[path.as_str().len()..].trim_start_matches('/');
        let pointer = if below.is_empty() { String::new() } else { format!("/{below}") };
        if let Some(place) = value.pointer_mut(&pointer) {
            hashes.insert(pointer, std::mem::replace(place, open_secret(engine, state, &at)?));
        }
    }
    let hashes = to_raw_value(&hashes).map_err(internal)?;
    let version = canonical::digest(&hashes.get().into());
    Ok(Revealed { json: to_raw_value(&value).map_err(internal)?, hashes, version })
}

impl Encoded {
    pub fn has_secret(&self, state: &State, path: &ConfigPath) -> bool {
        *self.has_secret.get_or_init(|| !secrets_at(state, path).is_empty())
    }

    /// All watchers of a path share one decryption, until the path changes.
    pub fn revealed(
        &self,
        engine: &Engine,
        state: &State,
        path: &ConfigPath,
    ) -> Result<&Revealed, RpcError> {
        if let Some(known) = self.revealed.get() {
            return Ok(known);
        }
        let opened = open_all(engine, state, path, self.json.as_deref().unwrap_or(RawValue::NULL))?;
        Ok(self.revealed.get_or_init(|| opened))
    }
}

type Recorded = (Instant, Arc<OnceCell<()>>);

/// The reads of secrets that this node has recorded in the last day.
#[derive(Default)]
pub struct SecretReads(Mutex<HashMap<[u8; 32], Recorded>>);

impl SecretReads {
    /// Runs `record` for the first such read of a day. Equal reads wait for it, so that no secret
    /// leaves the node before its record is on the disk.
    pub async fn once_a_day(&self, read: &Value, record: impl Future<Output = ()>) {
        let key = canonical::digest(read);
        let cell = {
            let mut reads = self.0.lock();
            if reads.len() >= READS_MAX {
                reads.clear();
            }
            let new = || (Instant::now(), Arc::default());
            let known = reads.entry(key).or_insert_with(new);
            if known.0.elapsed() > RECORDED_FOR {
                *known = new();
            }
            known.1.clone()
        };
        cell.get_or_init(|| record).await;
    }
}
