//! The digests of watched values at one revision, so that many watchers of a path hash it once.

use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::config::validation::{has_secret_mark, overlapping_schemas};
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::canonical;
use tiebeam_proto::limits::WATCHERS_MAX;

#[derive(Default)]
pub struct ValueDigests(Mutex<(u64, BTreeMap<ConfigPath, Option<String>>)>);

pub fn digest(value: &Value) -> String {
    canonical::hex(&canonical::digest(value))
}

impl ValueDigests {
    /// The digest of the value at `path`. Returns `None` if there is no value, or if a schema has
    /// secrets there, because callers may then see different values.
    pub fn shared(&self, state: &State, path: &ConfigPath) -> Option<String> {
        let node = state.config.get(path)?;
        if let (revision, known) = &*self.0.lock()
            && *revision == state.revision
            && let Some(found) = known.get(path)
        {
            return found.clone();
        }
        let schemas = overlapping_schemas(&state.config, path);
        let is_public = !schemas.iter().any(|(_, schema)| has_secret_mark(schema));
        let found = is_public.then(|| digest(&node.to_redacted_value()));
        let (revision, known) = &mut *self.0.lock();
        if std::mem::replace(revision, state.revision) != state.revision
            || known.len() >= WATCHERS_MAX
        {
            known.clear();
        }
        known.insert(path.clone(), found.clone());
        found
    }
}
