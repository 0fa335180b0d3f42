//! Hourly quotas per user. They are in the master's memory only.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(3600);

/// Tracks each user's usage in the current hour.
#[derive(Default)]
pub struct PerUserHourlyQuota(Mutex<HourlyUserQuotaUsage>);

#[derive(Default)]
struct HourlyUserQuotaUsage {
    began: Option<Instant>,
    used: HashMap<String, usize>,
}

impl PerUserHourlyQuota {
    /// Adds `amount` to what a user has used, unless the sum would exceed `limit`.
    pub fn try_consume(&self, user: &str, amount: usize, limit: usize) -> bool {
        self.try_consume_at(Instant::now(), user, amount, limit)
    }

    fn try_consume_at(&self, now: Instant, user: &str, amount: usize, limit: usize) -> bool {
        let mut window = self.0.lock();
        if window.began.is_none_or(|began| now - began >= WINDOW) {
            *window = HourlyUserQuotaUsage { began: Some(now), used: HashMap::new() };
        }
        let used = window.used.entry(user.to_owned()).or_default();
        let fits = *used + amount <= limit;
        if fits {
            *used += amount;
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_user_has_the_limit_once_an_hour() {
        let quota = PerUserHourlyQuota::default();
        let now = Instant::now();
        assert!(quota.try_consume_at(now, "eve", 7, 10));
        assert!(!quota.try_consume_at(now, "eve", 4, 10));
        assert!(quota.try_consume_at(now, "eve", 3, 10), "a refusal uses nothing");
        assert!(quota.try_consume_at(now, "bob", 10, 10));
        assert!(quota.try_consume_at(now + WINDOW, "eve", 10, 10));
    }
}
