//! Throttles log messages to one per interval and key.
//!
//! The throttle is a bounded map of timestamps. Callers still count the suppressed messages.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

/// The maximum number of tracked keys. Further keys indicate a flood, and are not logged.
const KEYS_MAX: usize = 1_000;

/// Tracks when each key was last logged.
#[derive(Debug)]
pub struct LogThrottle<K> {
    interval: Duration,
    last_logged: Mutex<HashMap<K, Instant>>,
}

impl<K: Eq + Hash> LogThrottle<K> {
    /// Allows each key once per `interval`.
    pub fn new(interval: Duration) -> LogThrottle<K> {
        LogThrottle { interval, last_logged: Mutex::new(HashMap::new()) }
    }

    /// Whether this key may be logged now.
    pub fn allow(&self, key: K) -> bool {
        self.allow_at(key, Instant::now())
    }

    fn allow_at(&self, key: K, now: Instant) -> bool {
        let mut last_logged = self.last_logged.lock();
        let recent = |at: &Instant| now.saturating_duration_since(*at) < self.interval;
        if last_logged.get(&key).is_some_and(recent) {
            return false;
        }
        if last_logged.len() >= KEYS_MAX {
            last_logged.retain(|_, at| recent(at));
        }
        if last_logged.len() >= KEYS_MAX {
            return false;
        }
        last_logged.insert(key, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_passes_once_per_pause_and_a_flood_of_keys_is_bounded() {
        let throttle = LogThrottle::new(Duration::from_secs(10));
        let start = Instant::now();
        assert!(throttle.allow_at(0, start));
        assert!(!throttle.allow_at(0, start + Duration::from_secs(9)));
        assert!(throttle.allow_at(1, start + Duration::from_secs(9)));
        assert!(throttle.allow_at(0, start + Duration::from_secs(10)));
        let passed = (2..5_000).filter(|key| throttle.allow_at(*key, start)).count();
        assert_eq!(passed, KEYS_MAX - 2);
        assert!(throttle.allow_at(9_999, start + Duration::from_secs(60)));
    }
}
