//! Throttles password guessing. The delay is per user and source, so that nobody can lock a user
//! out.
//!
//! This module counts failures and attempts in progress. The 401 response to a failed login is
//! delayed more with each consecutive failure, but by less than 2 s. A correct password is never
//! delayed. Only failures from the same network (/24 or /64) are counted together. Memory use is
//! bounded. The caller supplies the time and does the sleeping.

use std::{
    collections::{BTreeMap, HashMap},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

/// Maximum number of (user, source) pairs whose failures are tracked. The oldest are evicted.
pub const PAIRS_MAX: usize = 10_000;
/// The age in milliseconds after which failures are ignored.
pub const FAILURE_TTL_MS: u64 = 600_000;
/// The response delay after each consecutive login failure, measured from the arrival of the
/// request. The last delay applies to all further failures. Even the first delay exceeds the usual
/// time for verifying a password, so the response time does not reveal whether the user has a
/// password hash, or of which kind.
const DELAYS: [Duration; 4] = [
    Duration::from_millis(250),
    Duration::from_millis(500),
    Duration::from_millis(1000),
    Duration::from_millis(1750),
];
/// Maximum concurrent verifications per user and source. Calls with the same password count as one.
const ATTEMPTS_PER_PAIR: u32 = 4;
/// Concurrent verifications for one source, across all users, so that other sources get their turn.
const ATTEMPTS_PER_SOURCE: u32 = 16;

/// The network of a caller, which the throttle treats as one source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LoginThrottleSubnet(String);

impl LoginThrottleSubnet {
    /// The /24 or /64 network of an IP address, with or without a port. Any other string is used as
    /// is, up to 64 characters.
    pub fn from_source(source: &str) -> LoginThrottleSubnet {
        let address = source.parse::<SocketAddr>().map(|address| address.ip());
        let Ok(address) = address.or_else(|_| source.parse::<IpAddr>()) else {
            return LoginThrottleSubnet(source.chars().take(64).collect());
        };
        LoginThrottleSubnet(match address.to_canonical() {
            IpAddr::V4(address) => {
                let [a, b, c, _] = address.octets();
                format!("{a}.{b}.{c}.0/24")
            }
            IpAddr::V6(address) => {
                let [a, b, c, d, ..] = address.segments();
                format!("{a:x}:{b:x}:{c:x}:{d:x}::/64")
            }
        })
    }
}

type ThrottleKey = (String, LoginThrottleSubnet);

#[derive(Clone, Copy)]
struct LoginFailureStreak {
    count: u32,
    last_ms: u64,
    sequence: u64,
}

/// Recent failures, and the verifications in progress.
#[derive(Default)]
pub struct LoginThrottle {
    failures: HashMap<ThrottleKey, LoginFailureStreak>,
    /// The keys, oldest first. A sequence number orders the failures within one millisecond.
    order: BTreeMap<(u64, u64), ThrottleKey>,
    sequence: u64,
    attempts: HashMap<ThrottleKey, u32>,
    attempts_of_source: HashMap<LoginThrottleSubnet, u32>,
}

impl LoginThrottle {
    /// Starts an attempt. Returns `false` if too many are already in progress.
    ///
    /// Each successful call must be paired with [`LoginThrottle::end_attempt`].
    #[must_use]
    pub fn begin_attempt(&mut self, user: &str, network: &LoginThrottleSubnet) -> bool {
        let pair = (user.to_owned(), network.clone());
        let of_pair = self.attempts.get(&pair).copied().unwrap_or(0);
        let of_source = self.attempts_of_source.get(network).copied().unwrap_or(0);
        if of_pair >= ATTEMPTS_PER_PAIR || of_source >= ATTEMPTS_PER_SOURCE {
            return false;
        }
        self.attempts.insert(pair, of_pair + 1);
        self.attempts_of_source.insert(network.clone(), of_source + 1);
        true
    }

    pub fn end_attempt(&mut self, user: &str, network: &LoginThrottleSubnet) {
        decrement_count(&mut self.attempts, (user.to_owned(), network.clone()));
        decrement_count(&mut self.attempts_of_source, network.clone());
    }

    /// Counts a failure and returns the delay of its response, measured from the arrival of the
    /// request.
    pub fn record_failure(
        &mut self,
        user: &str,
        network: &LoginThrottleSubnet,
        now_ms: u64,
    ) -> Duration {
        let pair = (user.to_owned(), network.clone());
        let before = self.failures.remove(&pair);
        if let Some(before) = before {
            self.order.remove(&(before.last_ms, before.sequence));
        }
        let fresh = before.filter(|before| now_ms.saturating_sub(before.last_ms) < FAILURE_TTL_MS);
        let count = fresh.map_or(0, |before| before.count).saturating_add(1);
        self.sequence = self.sequence.wrapping_add(1);
        self.order.insert((now_ms, self.sequence), pair.clone());
        self.failures
            .insert(pair, LoginFailureStreak { count, last_ms: now_ms, sequence: self.sequence });
        while self.failures.len() > PAIRS_MAX {
            let Some((_, oldest)) = self.order.pop_first() else { break };
            self.failures.remove(&oldest);
        }
        let step = usize::try_from(count).unwrap_or(usize::MAX).saturating_sub(1);
        DELAYS.get(step).copied().unwrap_or(DELAYS[DELAYS.len() - 1])
    }

    /// Clears the failures of a user and source after a successful login.
    pub fn clear_failures(&mut self, user: &str, network: &LoginThrottleSubnet) {
        let pair = (user.to_owned(), network.clone());
        if let Some(before) = self.failures.remove(&pair) {
            self.order.remove(&(before.last_ms, before.sequence));
        }
    }
}

fn decrement_count<K: std::hash::Hash + Eq>(counts: &mut HashMap<K, u32>, key: K) {
    if let std::collections::hash_map::Entry::Occupied(mut entry) = counts.entry(key) {
        *entry.get_mut() -= 1;
        if *entry.get() == 0 {
            entry.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_grow_with_failures_in_a_row_and_never_reach_two_seconds() {
        let mut throttle = LoginThrottle::default();
        let here = LoginThrottleSubnet::from_source("10.0.0.7:51544");
        let delays: Vec<_> =
            (0..50).map(|now| throttle.record_failure("admin", &here, now).as_millis()).collect();
        assert_eq!(delays[..5], [250, 500, 1000, 1750, 1750]);
        assert!(delays.iter().all(|delay| *delay < 2000));
        throttle.clear_failures("admin", &here);
        assert_eq!(throttle.record_failure("admin", &here, 60), DELAYS[0]);
        assert_eq!(
            throttle.record_failure("admin", &here, 60 + FAILURE_TTL_MS),
            DELAYS[0],
            "old ones count no more"
        );
    }

    #[test]
    fn another_source_or_user_is_not_slowed() {
        let mut throttle = LoginThrottle::default();
        let attacker = LoginThrottleSubnet::from_source("10.0.0.7:51544");
        for now in 0..100 {
            throttle.record_failure("admin", &attacker, now);
            let _ = throttle.begin_attempt("admin", &attacker);
        }
        let shared_address = LoginThrottleSubnet::from_source("10.0.1.7:51544");
        assert!(throttle.begin_attempt("admin", &shared_address));
        assert_eq!(throttle.record_failure("admin", &shared_address, 100), DELAYS[0]);
        assert_eq!(throttle.record_failure("alice", &attacker, 100), DELAYS[0]);
    }

    #[test]
    fn concurrent_attempts_are_limited_per_pair_and_per_source() {
        let mut throttle = LoginThrottle::default();
        let here = LoginThrottleSubnet::from_source("10.0.0.7");
        let begun = (0..10).filter(|_| throttle.begin_attempt("admin", &here)).count();
        assert_eq!(begun, 4);
        let begun = (0..100).filter(|n| throttle.begin_attempt(&format!("u{n}"), &here)).count();
        assert_eq!(begun, 12);
        assert!(throttle.begin_attempt("admin", &LoginThrottleSubnet::from_source("10.9.0.7")));
        for _ in 0..4 {
            throttle.end_attempt("admin", &here);
        }
        assert!(throttle.begin_attempt("admin", &here));
        throttle.end_attempt("nobody", &here);
    }

    #[test]
    fn the_memory_is_bounded() {
        let mut throttle = LoginThrottle::default();
        for n in 0..PAIRS_MAX as u64 + 500 {
            let network =
                LoginThrottleSubnet::from_source(&format!("10.{}.{}.1", n / 250, n % 250));
            throttle.record_failure("admin", &network, n);
            if throttle.begin_attempt("admin", &network) {
                throttle.end_attempt("admin", &network);
            }
        }
        assert_eq!((throttle.failures.len(), throttle.order.len()), (PAIRS_MAX, PAIRS_MAX));
        assert!(throttle.attempts.is_empty() && throttle.attempts_of_source.is_empty());
    }

    #[test]
    fn addresses_of_one_network_are_one_source() {
        for (source, network) in [
            ("10.1.2.3:9", "10.1.2.0/24"),
            ("10.1.2.200", "10.1.2.0/24"),
            ("[::ffff:10.1.2.3]:9", "10.1.2.0/24"),
            ("[2001:db8:1:2:3::4]:9", "2001:db8:1:2::/64"),
            ("2001:db8:1:2::", "2001:db8:1:2::/64"),
            ("unix:11:1000:77", "unix:11:1000:77"),
        ] {
            assert_eq!(LoginThrottleSubnet::from_source(source).0, network, "{source}");
        }
    }
}
