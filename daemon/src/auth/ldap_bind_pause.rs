//! Keeps a node from binding with a password that the directory has refused, because a directory
//! locks an account after a few failures.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// The last pause is longer than the 30 minutes after which Active Directory forgets failures.
const PAUSES_MIN: [u64; 4] = [1, 4, 16, 60];

#[derive(Default)]
pub struct BindPause(Mutex<Option<Refusal>>);

struct Refusal {
    until: Instant,
    earlier: usize,
    why: String,
}

impl BindPause {
    pub fn check(&self, now: Instant) -> Result<(), String> {
        match &*self.0.lock() {
            Some(Refusal { until, why, .. }) if now < *until => Err(format!(
                "{why}. This node asks again in {} s, or after user_ldap_set or user_ldap_test",
                (*until - now).as_secs()
            )),
            _ => Ok(()),
        }
    }

    /// A refusal during a pause comes from a test, and does not make the pause longer.
    pub fn begin(&self, why: String, now: Instant) {
        let mut last = self.0.lock();
        if last.as_ref().is_none_or(|last| last.until <= now) {
            let earlier = last.as_ref().map_or(0, |it| (it.earlier + 1).min(PAUSES_MIN.len() - 1));
            *last = Some(Refusal {
                until: now + Duration::from_mins(PAUSES_MIN[earlier]),
                earlier,
                why,
            });
        }
    }

    pub fn end(&self) {
        *self.0.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_to_an_hour_and_a_good_bind_resets_it() {
        let pause = BindPause::default();
        let mut now = Instant::now();
        for series in [&[1, 4, 16, 60, 60][..], &[1]] {
            for minutes in series {
                pause.begin(String::new(), now);
                pause.begin(String::new(), now);
                now += Duration::from_mins(*minutes);
                assert!(pause.check(now - Duration::from_secs(1)).is_err());
                assert_eq!(pause.check(now), Ok(()));
            }
            pause.end();
        }
    }
}
