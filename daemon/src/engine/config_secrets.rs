//! Decrypts secrets of the configuration for use on this node.

use super::Engine;
use serde::de::DeserializeOwned;
use tiebeam_core::{State, config_tree};

/// Decrypts the secret at these path segments, and parses it. Returns `None` if there is none, or
/// if this node has not fetched the cluster key yet.
pub fn open_secret<T: DeserializeOwned>(
    engine: &Engine,
    state: &State,
    segments: &[&str],
) -> Option<T> {
    let sealed = state.config.get_by_segments(segments)?.to_sealed_value();
    let plain = engine.keys.cluster.open(config_tree::sealed_ciphertext(&sealed)?).ok()?;
    serde_json::from_slice(plain.expose()).ok()
}
