//! Decides whether a permit, token or one-time secret has expired, by cluster time and by the wall
//! clock.
//!
//! Cluster time stops while the cluster is off, and a wall clock can be set back. Each item
//! therefore has an expiry time on both clocks, and expires when the first of them passes.

use crate::feature_level;
use crate::replicated_state::State;
use tiebeam_proto::time::Time;

/// A point in time, as both cluster time and wall time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Cluster time in microseconds.
    pub clock_us: u64,
    /// The wall clock.
    pub wall: Time,
}

impl Now {
    /// Creates a point in time from cluster time alone. Its wall time is the earliest possible
    /// value, so expiry checks depend only on cluster time.
    pub const fn from_cluster_time(clock_us: u64) -> Now {
        Now { clock_us, wall: Time(i64::MIN) }
    }

    /// Whether this time is before both `expires_us` (cluster time) and `until` (wall clock).
    /// `until` may be `None` for tokens and permits issued before feature level 9.
    pub fn is_before_expiry(self, expires_us: u64, until: Option<Time>) -> bool {
        self.clock_us < expires_us && until.is_none_or(|until| self.wall < until)
    }
}

impl State {
    /// The time of the last applied entry. The entry carries the wall time, so all nodes agree on
    /// it.
    pub(crate) fn last_entry_time(&self) -> Now {
        if !self.trusts_wall_clock() {
            return Now::from_cluster_time(self.clock_us);
        }
        Now { clock_us: self.clock_us, wall: self.wall }
    }

    /// The wall-clock expiry time of a token, permit or secret that the last applied log entry
    /// issued. Returns `None` while any node's clock is suspected to be wrong.
    pub(crate) fn wall_clock_expiry(&self, lasts_us: u64) -> Option<Time> {
        let until = Time(self.wall.0.saturating_add_unsigned(lasts_us));
        self.trusts_wall_clock().then_some(until)
    }

    /// Whether the raft state machine may use the wall-clock time of a log entry for expiry checks.
    /// It may not while any node's clock is suspected to be wrong. In that case, wall-clock expiry
    /// is checked only outside the state machine, when the master accepts a job call. The master
    /// can compare the voters' clocks at that point.
    fn trusts_wall_clock(&self) -> bool {
        let is_suspect = self.clocks.values().any(|note| note.suspect_s.is_some());
        self.feature_level >= feature_level::ACCOUNTS && !is_suspect
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_expiry_time_wins() {
        let is_valid =
            |clock_us, wall, until| Now { clock_us, wall: Time(wall) }.is_before_expiry(10, until);
        assert!(is_valid(9, 99, Some(Time(100))));
        assert!(!is_valid(9, 100, Some(Time(100))), "the cluster was off");
        assert!(!is_valid(10, 0, Some(Time(100))), "the wall clock was set back");
        assert!(is_valid(9, i64::MAX, None));
    }
}
