//! What a node remembers of earlier webhooks, because one webhook need not tell the whole story.
//! Alertmanager sends a storm in parts, and a lasting alert gets a new `startsAt` when Prometheus
//! restarts.

use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tiebeam_proto::canonical;

/// Every user can post webhooks, so the oldest entries give way.
const ENTRIES_MAX: usize = 10_000;

/// Texts that expire, by a key of any size.
#[derive(Default)]
pub struct RecentAlerts(Mutex<BTreeMap<[u8; 32], (Instant, String)>>);

impl RecentAlerts {
    pub(super) fn get(&self, key: &Value) -> Option<String> {
        let key = canonical::digest(key);
        let (until, text) = self.0.lock().get(&key).cloned()?;
        (Instant::now() < until).then_some(text)
    }

    pub(super) fn set(&self, key: &Value, text: String, lifetime: Duration) {
        let key = canonical::digest(key);
        let mut entries = self.0.lock();
        entries.insert(key, (Instant::now() + lifetime, text));
        if entries.len() > ENTRIES_MAX {
            let first = entries.iter().min_by_key(|(_, (until, _))| *until).map(|(key, _)| *key);
            first.and_then(|key| entries.remove(&key));
        }
    }

    pub(super) fn remove(&self, key: &Value) {
        let key = canonical::digest(key);
        self.0.lock().remove(&key);
    }
}
