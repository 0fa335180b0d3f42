//! The keys of some subtrees as Consul's API shows them. All their watchers share one listing.

use super::Engine;
use super::secret_reads::open_secret;
use serde_json::Value;
use std::sync::Arc;
use tiebeam_core::config::keys::{self, Subtree, index_of};
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::limits::VALUES_BYTES_MAX;
use tiebeam_proto::{ErrorCode, RpcError, canonical};
use tiebeamd_front::consul::{Key, KeyQuery, Keys};

/// About what a key takes in memory and in an answer, beside its name and text.
const KEY_BYTES: usize = 200;

/// All that a listing depends on, apart from the revisions of its paths and of the schemas.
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

/// The keys at and below a node. Below a separator that follows the prefix, any one stands for all.
fn collect_names((at, node): Subtree, (prefix, separator): (&str, &str), found: &mut Vec<Subtree>) {
    let name = name_of(&at) + "/";
    let is_cut =
        at.depth() > 1 && name.strip_prefix(prefix).is_some_and(|it| it.contains(separator));
    if is_cut || node.as_map().is_none() {
        return found.extend(keys::any_leaf((at, node)));
    }
    for (key, child) in node.children() {
        collect_names((at.child(key), child.clone()), (prefix, separator), found);
    }
}

fn name_of(at: &ConfigPath) -> String {
    Vec::from_iter(at.segments().skip(1)).join("/")
}

/// The caller must have the right to read all these subtrees.
pub fn list(
    engine: &Engine,
    state: &State,
    mut subtrees: Vec<Subtree>,
    query: &KeyQuery,
) -> Result<Arc<Listing>, RpcError> {
    if let Some(separator) = query.separator.as_deref().filter(|it| !it.is_empty()) {
        for subtree in std::mem::take(&mut subtrees) {
            collect_names(subtree, (&query.key, separator), &mut subtrees);
        }
    }
    let (paths, revisions): (Vec<_>, Vec<_>) =
        subtrees.iter().map(|(path, node)| (path.clone(), node.revision())).unzip();
    let has_values = query.needs_values;
    let id = ListingId { paths, has_values, first_index: index_of(state, 0) };
    let revision = revisions.into_iter().max().unwrap_or(0);
    engine
        .value_digests
        .listing(state, (id, revision), || build(engine, state, subtrees, has_values))
}

/// As [`list`], for a State that no other call has.
pub fn build(
    engine: &Engine,
    state: &State,
    subtrees: Vec<Subtree>,
    has_values: bool,
) -> Result<Listing, RpcError> {
    if has_values && subtrees.iter().map(|it| it.1.size_bytes()).sum::<usize>() > VALUES_BYTES_MAX {
        let text = format!("these keys have more than {} MiB", VALUES_BYTES_MAX >> 20);
        return Err(RpcError::new(ErrorCode::TooLarge, text)
            .hint("read longer prefixes in turn; `?keys&separator=/` lists them"));
    }
    let (mut leaves, mut listed, mut bytes) = (Vec::new(), Vec::new(), 0);
    let (mut secrets, mut hashes) = (Vec::new(), Vec::new());
    subtrees.into_iter().for_each(|it| keys::collect_leaves(it, &mut leaves));
    for (at, node) in leaves {
        let name = name_of(&at);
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
