//! The members that changes do not wait for, because they have missed such a wait.
//!
//! A late member stays online, and counts for the quorum. The master keeps timing one change after
//! another on it, to learn when it is quick again.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const PROBLEM_AFTER: Duration = Duration::from_secs(30);
const FORGIVEN_AFTER: Duration = Duration::from_secs(60);
/// Without changes nothing is observed, so an older miss is no problem.
const PROBLEM_FOR: Duration = Duration::from_secs(600);

/// A master's term, and a member's raft id.
type Key = (u64, u64);

#[derive(Default)]
pub struct LateMembers(Mutex<BTreeMap<Key, Late>>);

struct Late {
    first_miss: Instant,
    last_miss: Instant,
    /// The timed changes that it has applied late, one after another.
    misses: u32,
    /// The index of the change that is being timed, and the end of its wait.
    timed: Option<(u64, Instant)>,
    is_awaited: bool,
}

impl LateMembers {
    /// Notes that a member lacks the change at `index`, whose wait ends at `due`.
    pub fn record_lag(&self, key: Key, (index, due): (u64, Instant), now: Instant) {
        let mut all = self.0.lock();
        all.retain(|(term, _), _| *term >= key.0);
        if now >= due {
            let new =
                Late { first_miss: now, last_miss: now, misses: 0, timed: None, is_awaited: false };
            all.entry(key).or_insert(new).is_awaited = false;
        }
        if let Some(late) = all.get_mut(&key) {
            late.timed.get_or_insert((index, due));
        }
    }

    /// `newest` is the index that the master has applied.
    pub fn record_report(&self, key: Key, applied: u64, newest: u64, now: Instant) {
        let mut all = self.0.lock();
        let Some(late) = all.get_mut(&key) else { return };
        if let Some((_, due)) = late.timed.take_if(|(index, _)| applied >= *index) {
            if now < due {
                all.remove(&key);
                return;
            }
            (late.misses, late.last_miss) = (late.misses + 1, now);
        }
        // One miss may be a hiccup. Behind a slow link, a member also catches up between changes.
        let is_forgiven = late.misses == 1 || now - late.last_miss >= FORGIVEN_AFTER;
        late.is_awaited |= is_forgiven && applied >= newest;
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub fn is_awaited(&self, key: Key) -> bool {
        self.0.lock().get(&key).is_none_or(|late| late.is_awaited)
    }

    pub fn stays_late(&self, key: Key, now: Instant) -> bool {
        self.0.lock().get(&key).is_some_and(|late| {
            late.misses > 2
                && late.last_miss - late.first_miss >= PROBLEM_AFTER
                && now - late.last_miss < PROBLEM_FOR
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_miss_is_forgiven_and_more_need_a_change_in_time() {
        let (start, key, late) = (Instant::now(), (4, 12), LateMembers::default());
        let at = |second| start + Duration::from_secs(second);
        // The change at index N is made at second N, and is awaited for two seconds.
        let change = |index, takes| {
            late.record_lag(key, (index, at(index + 2)), at(index));
            if takes >= 2 && late.is_awaited(key) {
                late.record_lag(key, (index, at(index + 2)), at(index + 2));
                assert!(!late.is_awaited(key));
            }
            late.record_report(key, index, index, at(index + takes));
            (late.is_awaited(key), late.stays_late(key, at(index + takes)))
        };
        assert_eq!(change(1, 1), (true, false));
        assert_eq!(change(10, 60), (true, false));
        assert_eq!(change(80, 1), (true, false));
        assert_eq!(change(100, 3), (true, false));
        assert_eq!(change(110, 3), (false, false));
        assert_eq!(change(120, 3), (false, false));
        assert_eq!(change(130, 3), (false, true));
        assert!(late.is_awaited((5, 12)) && !late.stays_late(key, at(800)));
        assert_eq!(change(140, 1), (true, false));
        change(150, 3);
        assert_eq!(change(160, 3), (false, false));
        late.record_report(key, 160, 160, at(223));
        assert!(late.is_awaited(key));
    }
}
