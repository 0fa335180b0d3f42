//! The digests and the JSON of watched values, so that all watchers of a path hash and encode it
//! once for each change.

use super::key_listings::{Listing, ListingId};
use super::secret_reads::Revealed;
use parking_lot::Mutex;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::canonical;
use tiebeam_proto::limits::WATCHERS_MAX;

const JSON_BYTES_MAX: usize = 32 << 20;

#[derive(Default)]
pub struct ValueDigests(Mutex<Cache>);

/// The revisions of the values and of the schemas, which decide what is withheld. An entry holds
/// for every State that has the same ones.
type Stamp = (u64, Option<u64>);

fn stamp(state: &State, revision: u64) -> Stamp {
    (revision, state.config.get_by_segments(&["schemas"]).map(|it| it.revision()))
}

struct Entry<T> {
    stamp: Stamp,
    bytes: usize,
    value: T,
}

struct Table<K, T> {
    entries: BTreeMap<K, Entry<T>>,
    bytes: usize,
}

impl<K, T> Default for Table<K, T> {
    fn default() -> Self {
        Table { entries: BTreeMap::new(), bytes: 0 }
    }
}

impl<K: Ord, T: Clone> Table<K, T> {
    fn get(&self, key: &K, stamp: Stamp) -> Option<T> {
        self.entries.get(key).filter(|it| it.stamp == stamp).map(|it| it.value.clone())
    }

    fn insert(&mut self, key: K, entry: Entry<T>) {
        self.bytes -= self.entries.remove(&key).map_or(0, |old| old.bytes);
        if self.entries.len() >= WATCHERS_MAX || self.bytes > JSON_BYTES_MAX {
            *self = Table::default();
        }
        self.bytes += entry.bytes;
        self.entries.insert(key, entry);
    }
}

#[derive(Default)]
struct Cache {
    by_form: [Table<ConfigPath, Option<Arc<Encoded>>>; 2],
    listings: Table<ListingId, Arc<Listing>>,
}

pub struct Encoded {
    pub digest: String,
    /// `None` for an absent value.
    pub json: Option<Box<RawValue>>,
    pub(super) has_secret: OnceLock<bool>,
    pub(super) revealed: OnceLock<Revealed>,
}

/// The bytes of which a digest is taken.
#[derive(Clone, Copy)]
pub enum Form {
    /// RFC 8785, which a client can compute. It has `1` for `1.0`, and `null` for an absent value.
    Canonical,
    /// The JSON as it is sent, and no bytes for an absent value.
    Exact,
}

impl Form {
    pub fn encode(self, value: Option<&Value>) -> Encoded {
        let json = value.and_then(|value| to_raw_value(value).ok());
        let digest = match self {
            Form::Canonical => canonical::digest(value.unwrap_or(&Value::Null)),
            Form::Exact => canonical::digest(&json.as_deref().map_or("", RawValue::get).into()),
        };
        let (has_secret, revealed) = Default::default();
        Encoded { digest: canonical::hex(&digest), json, has_secret, revealed }
    }
}

impl ValueDigests {
    /// Returns `None` if there is no value at `path`, or if callers may see different values
    /// there.
    pub fn shared(&self, state: &State, path: &ConfigPath, form: Form) -> Option<Arc<Encoded>> {
        let node = state.config.get(path)?;
        let stamp = stamp(state, node.revision());
        if let Some(found) = self.0.lock().by_form[form as usize].get(path, stamp) {
            return found;
        }
        let value = node.to_redacted_value();
        let is_public = !tiebeam_jobs::has_withheld_part(&state.config, path, &value);
        let found = is_public.then(|| Arc::new(form.encode(Some(&value))));
        let entry = Entry { stamp, bytes: node.size_bytes(), value: found.clone() };
        self.0.lock().by_form[form as usize].insert(path.clone(), entry);
        found
    }

    /// `revision` is that of the last change at the listing's paths.
    pub(super) fn listing<E>(
        &self,
        state: &State,
        (id, revision): (ListingId, u64),
        build: impl FnOnce() -> Result<Listing, E>,
    ) -> Result<Arc<Listing>, E> {
        let stamp = stamp(state, revision);
        if let Some(found) = self.0.lock().listings.get(&id, stamp) {
            return Ok(found);
        }
        let built = Arc::new(build()?);
        self.0
            .lock()
            .listings
            .insert(id, Entry { stamp, bytes: built.bytes, value: built.clone() });
        Ok(built)
    }
}
