//! The digests and the JSON of watched values at one revision, so that many watchers of a path hash
//! and encode it once.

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

#[derive(Default)]
struct Cache {
    revision: u64,
    by_form: [BTreeMap<ConfigPath, Option<Arc<Encoded>>>; 2],
    listings: BTreeMap<ListingId, Arc<Listing>>,
    json_bytes: usize,
}

impl Cache {
    fn make_room(&mut self, revision: u64) {
        let counts = self.by_form.iter().map(BTreeMap::len).chain([self.listings.len()]);
        if self.revision != revision
            || counts.max() >= Some(WATCHERS_MAX)
            || self.json_bytes > JSON_BYTES_MAX
        {
            *self = Cache { revision, ..Cache::default() };
        }
    }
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
        if let Cache { revision, by_form, .. } = &*self.0.lock()
            && *revision == state.revision
            && let Some(found) = by_form[form as usize].get(path)
        {
            return found.clone();
        }
        let value = state.config.redacted_value(path)?;
        let is_public = !tiebeam_jobs::has_withheld_part(&state.config, path, &value);
        let found = is_public.then(|| Arc::new(form.encode(Some(&value))));
        let cache = &mut *self.0.lock();
        cache.make_room(state.revision);
        cache.json_bytes +=
            found.iter().flat_map(|it| &it.json).map(|it| it.get().len()).sum::<usize>();
        cache.by_form[form as usize].insert(path.clone(), found.clone());
        found
    }

    pub(super) fn listing<E>(
        &self,
        state: &State,
        id: ListingId,
        build: impl FnOnce() -> Result<Listing, E>,
    ) -> Result<Arc<Listing>, E> {
        if let Cache { revision, listings, .. } = &*self.0.lock()
            && *revision == state.revision
            && let Some(found) = listings.get(&id)
        {
            return Ok(found.clone());
        }
        let built = Arc::new(build()?);
        let cache = &mut *self.0.lock();
        cache.make_room(state.revision);
        cache.json_bytes += built.bytes;
        Ok(cache.listings.entry(id).or_insert(built).clone())
    }
}
