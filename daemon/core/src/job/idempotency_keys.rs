//! Idempotency keys, which map a `request_id` to the job that it started.
//!
//! The cluster retains the newest [`REQUEST_IDS_MAX`] keys for 24 hours of cluster time, and
//! remembers when the newest evicted key was used. A UUIDv7 key contains its creation time. If an
//! unknown one is older than that evicted key, it may have been used and evicted too, so it is
//! refused. The cutoff is also estimated from the current time, so a wall clock that was once far
//! ahead does not cause new keys to be refused.

use crate::raft_proposal::JobIdempotencyKey;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tiebeam_proto::limits::{REQUEST_ID_AGE_US, REQUEST_IDS_MAX};
use tiebeam_proto::time::Time;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct UsedRequestId {
    job: String,
    digest: String,
    clock_us: u64,
    wall_ms: i64,
    number: u64,
}

/// The table of used keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RequestIds {
    used: OrdMap<Arc<str>, UsedRequestId>,
    order: OrdMap<u64, Arc<str>>,
    next: u64,
    /// The wall time, in milliseconds, of the newest evicted key.
    floor_ms: i64,
    /// The cluster time at which the last evicted key was used.
    #[serde(default, skip_serializing_if = "crate::replicated_state::is_zero")]
    floor_us: u64,
    /// The number of keys evicted before their 24 hours, for a metric.
    pub dropped_early: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyLookup {
    /// The key is unknown.
    New,
    /// The key was already used for the same call, which started the job with this id.
    Same(String),
    /// The key was used for another call.
    Other,
}

impl RequestIds {
    /// A snapshot has each key twice. This makes both tables use one copy again.
    pub(crate) fn share_keys(&mut self) {
        for (key, used) in &self.used {
            self.order.insert(used.number, key.clone());
        }
    }

    /// Looks up `user`'s key.
    pub fn look_up(&self, user: &str, key: &JobIdempotencyKey) -> KeyLookup {
        match self.used.get(user_scoped_key(user, &key.key).as_str()) {
            Some(used) if used.digest == key.digest => KeyLookup::Same(used.job.clone()),
            Some(_) => KeyLookup::Other,
            None => KeyLookup::New,
        }
    }

    /// The job that `user`'s key has started, whatever its call was.
    pub fn job_of(&self, user: &str, key: &str) -> Option<&str> {
        self.used.get(user_scoped_key(user, key).as_str()).map(|used| used.job.as_str())
    }

    /// Whether an unknown key is older than the stored keys, and so may have been used and then
    /// evicted.
    ///
    /// The timestamp in the key (a UUIDv7) is compared with a cutoff: the wall time recorded when
    /// the newest evicted key was used. If the master's clock was years ahead back then, that
    /// cutoff would make every new key look expired. The cutoff is therefore capped at the current
    /// wall time minus half the cluster time that has passed since. Only half is subtracted, so
    /// that small differences between the masters' clocks do not lower a correct cutoff.
    pub fn is_expired(&self, key: &str, clock_us: u64, wall: Time) -> bool {
        let ago_ms = i64::try_from(clock_us.saturating_sub(self.floor_us) / 2000);
        let estimated_ms = (wall.0 / 1000).saturating_sub(ago_ms.unwrap_or(i64::MAX));
        uuid_v7_timestamp_ms(key).is_some_and(|made| made <= self.floor_ms.min(estimated_ms))
    }

    /// Records that the key was used, and evicts keys that are too old or exceed the limit.
    pub fn insert(
        &mut self,
        user: &str,
        key: &JobIdempotencyKey,
        job: String,
        clock_us: u64,
        wall: Time,
    ) {
        let name: Arc<str> = Arc::from(user_scoped_key(user, &key.key));
        let number = self.next;
        self.next += 1;
        let used = UsedRequestId {
            job,
            digest: key.digest.clone(),
            clock_us,
            wall_ms: wall.0 / 1000,
            number,
        };
        self.used.insert(name.clone(), used);
        self.order.insert(number, name);
        self.evict_old_keys(clock_us);
    }

    fn evict_old_keys(&mut self, clock_us: u64) {
        while let Some((number, name)) = self.order.get_min() {
            let number = *number;
            let oldest = self.used.get(name).expect("the order names only kept keys");
            let old = oldest.clock_us + REQUEST_ID_AGE_US < clock_us;
            if !old && self.order.len() <= REQUEST_IDS_MAX {
                return;
            }
            self.floor_ms = self.floor_ms.max(oldest.wall_ms);
            self.floor_us = oldest.clock_us;
            self.dropped_early += u64::from(!old);
            let name = name.clone();
            self.used.remove(&name);
            self.order.remove(&number);
        }
    }

    /// The number of stored keys.
    pub fn len(&self) -> usize {
        self.used.len()
    }

    /// Whether no key is stored.
    pub fn is_empty(&self) -> bool {
        self.used.is_empty()
    }
}

/// The table key for a user's request id. User names contain no space, so table keys cannot
/// collide.
fn user_scoped_key(user: &str, key: &str) -> String {
    format!("{user} {key}")
}

/// The timestamp of a UUIDv7, in milliseconds since 1970; `None` if the string is not a UUIDv7.
fn uuid_v7_timestamp_ms(text: &str) -> Option<i64> {
    let dashes = [8, 13, 18, 23];
    let well_formed = text.len() == 36
        && text.bytes().enumerate().all(|(at, byte)| {
            if dashes.contains(&at) { byte == b'-' } else { byte.is_ascii_hexdigit() }
        });
    if !well_formed || text.as_bytes()[14] != b'7' {
        return None;
    }
    i64::from_str_radix(&format!("{}{}", &text[..8], &text[9..13]), 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str, digest: &str) -> JobIdempotencyKey {
        JobIdempotencyKey { key: text.into(), digest: digest.into() }
    }

    #[test]
    fn a_key_is_the_same_other_new_or_expired() {
        let mut ids = RequestIds::default();
        let old = "01900000-0000-7000-8000-000000000000";
        ids.insert("a", &key(old, "d"), "11.1".into(), 0, Time(0x0190_0000_0000 * 1000));
        assert_eq!(ids.look_up("a", &key(old, "d")), KeyLookup::Same("11.1".into()));
        assert_eq!(ids.look_up("a", &key(old, "e")), KeyLookup::Other);
        assert_eq!(ids.look_up("b", &key(old, "d")), KeyLookup::New);
        let clock_us = REQUEST_ID_AGE_US + 1;
        let wall = Time(i64::MAX);
        assert!(!ids.is_expired(old, clock_us, wall), "nothing fell out yet");
        ids.insert("a", &key("x", "d"), "11.2".into(), clock_us, wall);
        assert_eq!(ids.look_up("a", &key(old, "d")), KeyLookup::New);
        assert!(ids.is_expired(old, clock_us, wall) && !ids.is_expired("y", clock_us, wall));
        assert_eq!((ids.len(), ids.dropped_early), (1, 0));
    }

    #[test]
    fn a_loaded_snapshot_has_each_key_once_in_memory() {
        let mut state = crate::fixture::single_node_state();
        state.requests.insert("a", &key("x", "d"), "11.1".into(), 0, Time(0));
        let loaded = crate::state_snapshot::decode(&crate::state_snapshot::encode(&state)).unwrap();
        assert_eq!(loaded, state);
        let ids = &loaded.requests;
        assert!(Arc::ptr_eq(&ids.order[&0], ids.used.keys().next().unwrap()));
    }

    #[test]
    fn wrong_wall_clock_does_not_block_new_keys() {
        const DAY_MS: i64 = 86_400_000;
        let made = |ms: i64| format!("{:08x}-{:04x}-7000-8000-000000000000", ms >> 16, ms & 0xffff);
        let begun_ms = 0x0190_0000_0000;
        let clock_us = 2 * REQUEST_ID_AGE_US;
        for off_ms in [-3_650 * DAY_MS, 0, 3_650 * DAY_MS] {
            let mut ids = RequestIds::default();
            ids.insert("a", &key("x", "d"), "11.1".into(), 0, Time((begun_ms + off_ms) * 1000));
            let now_ms = begun_ms + 2 * DAY_MS;
            let wall = Time(now_ms * 1000);
            ids.insert("a", &key("y", "d"), "11.2".into(), clock_us, wall);
            assert!(!ids.is_expired(&made(now_ms), clock_us, wall), "{off_ms}");
            assert_eq!(ids.is_expired(&made(begun_ms), clock_us, wall), off_ms >= 0, "{off_ms}");
            let behind_ms = now_ms - 3_650 * DAY_MS;
            let wall = Time(behind_ms * 1000);
            assert!(!ids.is_expired(&made(behind_ms), clock_us, wall), "{off_ms}");
        }
        let mut ids = RequestIds::default();
        let ahead_ms = begun_ms + 10_000;
        ids.insert("a", &key("x", "d"), "11.1".into(), 0, Time(ahead_ms * 1000));
        let wall = Time((begun_ms + 2 * DAY_MS) * 1000);
        ids.insert("a", &key("y", "d"), "11.2".into(), clock_us, wall);
        assert!(
            ids.is_expired(&made(ahead_ms), clock_us, wall),
            "the next master's clock is right"
        );
    }
}
