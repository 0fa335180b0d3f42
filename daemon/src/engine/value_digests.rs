//! The digests of watched values at one revision, so that many watchers of a path hash it once.

use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::config::validation::{has_secret_mark, overlapping_schemas};
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::canonical;
use tiebeam_proto::limits::WATCHERS_MAX;

#[derive(Default)]
pub struct ValueDigests(Mutex<(u64, [ByPath; 2])>);

type ByPath = BTreeMap<ConfigPath, Option<String>>;

/// The bytes of which a digest is taken.
#[derive(Clone, Copy)]
pub enum Form {
    /// RFC 8785, which a client can compute. It has `1` for `1.0`, and `null` for an absent value.
    Canonical,
    /// The JSON as it is sent, and no bytes for an absent value.
    Exact,
}

impl Form {
    pub fn digest(self, value: Option<&Value>) -> String {
        match self {
            Form::Canonical => canonical::hex(&canonical::digest(value.unwrap_or(&Value::Null))),
            Form::Exact => {
                let json = value.map(Value::to_string).unwrap_or_default();
                Form::Canonical.digest(Some(&json.into()))
            }
        }
    }
}

impl ValueDigests {
    /// The digest of the value at `path`. Returns `None` if there is no value, or if a schema has
    /// secrets there, because callers may then see different values.
    pub fn shared(&self, state: &State, path: &ConfigPath, form: Form) -> Option<String> {
        let node = state.config.get(path)?;
        if let (revision, known) = &*self.0.lock()
            && *revision == state.revision
            && let Some(found) = known[form as usize].get(path)
        {
            return found.clone();
        }
        let schemas = overlapping_schemas(&state.config, path);
        let is_public = !schemas.iter().any(|(_, schema)| has_secret_mark(schema));
        let found = is_public.then(|| form.digest(Some(&node.to_redacted_value())));
        let (revision, known) = &mut *self.0.lock();
        if std::mem::replace(revision, state.revision) != state.revision
            || known[form as usize].len() >= WATCHERS_MAX
        {
            *known = Default::default();
        }
        known[form as usize].insert(path.clone(), found.clone());
        found
    }
}
