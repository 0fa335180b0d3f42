//! The keys of some subtrees as Consul's API shows them. All their watchers share one listing.

use super::Engine;
use super::secret_reads::open_secret;
use serde_json::Value;
use std::sync::Arc;
use tiebeam_core::config::keys::{self, Subtree, index_of};
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::{RpcError, canonical};
use tiebeamd_front::consul::{Key, Keys};

/// About what a key takes in memory and in an answer, beside its name and text.
const KEY_BYTES: usize = 200;

/// All that a listing depends on, apart from the revision.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct ListingId {
    paths: Vec<ConfigPath>,
    has_values: bool,
    /// A new feature level can raise it without a revision.
    first_index: u64,
}

pub struct Listing {
    /// It has the secrets in clear, so each caller needs the right to reveal all `secrets`.
    pub keys: Arc<Keys>,
    pub secrets: Vec<ConfigPath>,
    /// Changes whenever one of the secrets does.
    pub version: [u8; 32],
    pub(super) bytes: usize,
}

/// The caller must have the right to read all these subtrees.
pub fn list(
    engine: &Engine,
    state: &State,
    subtrees: Vec<Subtree>,
    has_values: bool,
) -> Result<Arc<Listing>, RpcError> {
    let paths = Vec::from_iter(subtrees.iter().map(|(path, _)| path.clone()));
    let id = ListingId { paths, has_values, first_index: index_of(state, 0) };
    engine.value_digests.listing(state, id, || build(engine, state, subtrees, has_values))
}

/// As [`list`], for a State that no other call has.
pub fn build(
    engine: &Engine,
    state: &State,
    subtrees: Vec<Subtree>,
    has_values: bool,
) -> Result<Listing, RpcError> {
    let (mut leaves, mut listed, mut bytes) = (Vec::new(), Vec::new(), 0);
    let (mut secrets, mut hashes) = (Vec::new(), Vec::new());
    subtrees.into_iter().for_each(|it| keys::collect_leaves(it, &mut leaves));
    for (at, node) in leaves {
        let name = Vec::from_iter(at.segments().skip(1)).join("/");
        let mut value = if has_values { node.to_redacted_value() } else { Value::Null };
        if has_values
            && (node.is_sealed() || tiebeam_jobs::has_withheld_part(&state.config, &at, &value))
        {
            hashes.push(std::mem::replace(&mut value, open_secret(engine, state, &at)?));
            secrets.push(at);
        }
        let text = match value {
            Value::String(text) => text,
            Value::Null => String::new(),
            typed => typed.to_string(),
        };
        bytes += KEY_BYTES + 3 * (name.len() + text.len());
        listed.push(Key::new(name, text.as_bytes(), index_of(state, node.revision())));
    }
    let version = if hashes.is_empty() { [0; 32] } else { canonical::digest(&hashes.into()) };
    Ok(Listing { keys: Arc::new(Keys::new(listed)), secrets, version, bytes })
}
