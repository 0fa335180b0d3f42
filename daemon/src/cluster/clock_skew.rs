//! Detects wrong wall clocks by comparing each node with the median of the voters.
//!
//! Members send their wall clock in their reports. The readings are stored relative to this node's
//! monotonic clock, so that a step of the local wall clock is not blamed on an offline member. With
//! fewer than three known voters there is no majority. This node's clock is then suspect if it has
//! stepped since the daemon started.
//!
//! This module never sets a clock. A suspect clock is reported in `/health`, in `cluster_info`, by
//! a metric and by an event. A node with a suspect clock postpones renewing and signing
//! certificates. The job `clock_accept` clears the suspicion. The replicated state then stores the
//! accepted offset until the clock is correct again.

use crate::local::wall_clock::wall_now;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Instant;
use tiebeam_core::State;
use tiebeam_core::node_audit_events::CLOCK_SLACK_US;
use tiebeam_proto::time::Time;

/// A clock with a larger offset than this is suspect.
const SUSPECT_US: i64 = 60_000_000;
/// The minimum number of clocks for a meaningful median.
const QUORUM: usize = 3;

pub struct ClockSkewMonitor {
    own: u32,
    started: Instant,
    started_us: i64,
    /// Each node's reported wall clock, calculated back to the monotonic instant `started`, in
    /// microseconds and by node id. The common instant makes readings from different times
    /// comparable.
    baselines_us: Mutex<BTreeMap<u32, i64>>,
    reported: Mutex<Vec<String>>,
}

impl ClockSkewMonitor {
    /// Creates a monitor that has no readings from peers yet.
    pub fn new(own: u32) -> ClockSkewMonitor {
        ClockSkewMonitor {
            own,
            started: Instant::now(),
            started_us: wall_now().0,
            baselines_us: Mutex::default(),
            reported: Mutex::default(),
        }
    }

    /// Records the wall clock that a member has just reported, in microseconds.
    pub fn record_reading(&self, node: u32, theirs_us: i64) {
        self.baselines_us.lock().insert(node, theirs_us.saturating_sub(self.monotonic_us()));
    }

    fn monotonic_us(&self) -> i64 {
        i64::try_from(self.started.elapsed().as_micros()).unwrap_or(i64::MAX)
    }

    /// The warnings about suspect clocks, this node's first.
    pub fn warnings(&self, state: &State) -> Vec<String> {
        self.suspect_clocks(state, wall_now().0).into_iter().map(|one| one.text).collect()
    }

    /// Lists the nodes whose wall clocks appear to be wrong, given that this node's wall clock
    /// reads `wall_us`.
    fn suspect_clocks(&self, state: &State, wall_us: i64) -> Vec<NodeWithSuspectClock> {
        let own_us = wall_us.saturating_sub(self.monotonic_us());
        let stepped_us = own_us.saturating_sub(self.started_us);
        find_suspect_clocks(state, self.own, &self.member_offsets_us(state, own_us), stepped_us)
    }

    /// Estimates how far this node's clock is ahead of the true time, in microseconds, even if the
    /// offset is too small to mark the clock as suspect. A clock whose offset was accepted with
    /// `clock_accept` counts as correct.
    pub fn own_clock_error_us(&self, state: &State) -> i64 {
        let is_accepted =
            state.clocks.get(&self.own).is_some_and(|note| note.accepted_us.is_some());
        let others =
            self.member_offsets_us(state, wall_now().0.saturating_sub(self.monotonic_us()));
        let error = median_voter_offset(state, &others).map(i64::saturating_neg);
        let error = error.filter(|us| !is_accepted && us.saturating_abs() > CLOCK_SLACK_US);
        self.suspect_offset_us(state).or(error).unwrap_or(0)
    }

    /// This node's wall clock, capped at the median of the voters' clocks, so that one fast clock
    /// cannot expire all tokens. If no median is available, the local clock is used even after a
    /// forward jump. Such a jump can be correct, for example when the machine resumes from
    /// suspension.
    pub fn wall_time_capped_at_median(&self, state: &State) -> Time {
        let wall_us = wall_now().0;
        let others = self.member_offsets_us(state, wall_us.saturating_sub(self.monotonic_us()));
        let is_accepted =
            state.clocks.get(&self.own).is_some_and(|note| note.accepted_us.is_some());
        let behind_us =
            median_voter_offset(state, &others).filter(|us| !is_accepted && *us < -CLOCK_SLACK_US);
        Time(wall_us.saturating_add(behind_us.unwrap_or(0)))
    }

    /// Returns each member's clock offset from this node's clock. `own_us` is this node's wall
    /// clock at the instant `started`.
    fn member_offsets_us(&self, state: &State, own_us: i64) -> BTreeMap<u32, i64> {
        let mut ahead_us = self.baselines_us.lock().clone();
        ahead_us.retain(|node, _| *node != self.own && state.members.contains_key(node));
        ahead_us.values_mut().for_each(|begun_us| *begun_us = begun_us.saturating_sub(own_us));
        ahead_us.insert(self.own, 0);
        ahead_us
    }

    /// Logs the warnings if their number has changed.
    pub fn log_changed_warnings(&self, state: &State) {
        let now = self.warnings(state);
        let mut reported = self.reported.lock();
        // Compare only the counts, because the offsets in the messages keep changing.
        if now.len() != reported.len() {
            now.iter().for_each(|warning| tracing::warn!(warning, "clock"));
            if now.is_empty() {
                tracing::info!("the clocks agree again");
            }
            *reported = now;
        }
    }

    /// Whether this node's own clock is suspect.
    pub fn is_suspect(&self, state: &State) -> bool {
        self.suspect_offset_us(state).is_some()
    }

    /// Whether this node's wall clock is within the tolerance. A clock that is off counts as wrong
    /// here even if an operator has accepted its offset with the job `clock_accept`.
    pub fn is_own_clock_accurate(&self, state: &State) -> bool {
        !self.is_suspect(&State { clocks: Default::default(), ..state.clone() })
    }

    /// By how many microseconds this node's own clock is off, if it is suspect.
    pub fn suspect_offset_us(&self, state: &State) -> Option<i64> {
        let suspects = self.suspect_clocks(state, wall_now().0);
        suspects.into_iter().find(|one| one.node == self.own).map(|one| one.off_us)
    }

    /// The lead of this node's wall clock over another node's, in microseconds, or `None` if
    /// that node has not reported yet. The result includes the message latency.
    pub fn offset_from_node_us(&self, node: u32) -> Option<i64> {
        if node == self.own {
            return Some(0);
        }
        let begun_us = *self.baselines_us.lock().get(&node)?;
        Some(wall_now().0.saturating_sub(self.monotonic_us()).saturating_sub(begun_us))
    }

    /// Whether enough voters have reported their clocks to judge this node's clock.
    pub fn has_enough_clock_readings(&self, state: &State) -> bool {
        let heard = self.baselines_us.lock();
        let known = |(node, _): &(u32, _)| *node == self.own || heard.contains_key(node);
        state.voters().filter(known).count() >= QUORUM.min(state.voters().count())
    }
}

struct NodeWithSuspectClock {
    node: u32,
    off_us: i64,
    text: String,
}

/// The prefix of the warning about this node's own clock.
const OWN_PREFIX: &str = "clock: the wall clock of this node";

/// Whether a node's clock offset differs by more than the tolerance both from zero and from the
/// offset that an operator accepted for the node, if there is one.
fn exceeds_tolerance(state: &State, node: u32, off_us: i64) -> bool {
    let accepted = state.clocks.get(&node).and_then(|note| note.accepted_us);
    let far = |from: i64| off_us.saturating_sub(from).saturating_abs() > SUSPECT_US;
    far(0) && accepted.is_none_or(far)
}

/// The median of the voters' clocks, if enough of them are known.
fn median_voter_offset(state: &State, ahead_us: &BTreeMap<u32, i64>) -> Option<i64> {
    let voters = state.voters().filter_map(|(node, _)| ahead_us.get(&node).copied());
    let mut voters: Vec<i64> = voters.collect();
    voters.sort_unstable();
    // For an even number of voters, the lower of the two middle values is the median.
    (voters.len() >= QUORUM).then(|| voters[(voters.len() - 1) / 2])
}

/// Finds the suspect clocks. `ahead_us` must include this node, with offset 0.
fn find_suspect_clocks(
    state: &State,
    own: u32,
    ahead_us: &BTreeMap<u32, i64>,
    stepped_us: i64,
) -> Vec<NodeWithSuspectClock> {
    let Some(median) = median_voter_offset(state, ahead_us) else {
        let text = format!("{OWN_PREFIX} stepped by {} s", stepped_us / 1_000_000);
        let own = NodeWithSuspectClock { node: own, off_us: stepped_us, text };
        return Vec::from_iter(exceeds_tolerance(state, own.node, stepped_us).then_some(own));
    };
    let mut found = Vec::new();
    for (node, ahead) in ahead_us {
        let off_us = ahead.saturating_sub(median);
        if !exceeds_tolerance(state, *node, off_us) {
            continue;
        }
        let seconds = off_us.unsigned_abs() / 1_000_000;
        let direction = if off_us > 0 { "ahead of" } else { "behind" };
        let rest = format!("is {seconds} s {direction} the median of the voters'");
        if *node == own {
            found.insert(
                0,
                NodeWithSuspectClock { node: own, off_us, text: format!("{OWN_PREFIX} {rest}") },
            );
        } else {
            let text = format!("clock: the wall clock of node {node} {rest}");
            found.push(NodeWithSuspectClock { node: *node, off_us, text });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::node_anomaly_notices::NodeClockSkewStatus;
    use tiebeam_core::replicated_state::Member;

    fn texts(found: Vec<NodeWithSuspectClock>) -> Vec<String> {
        found.into_iter().map(|one| one.text).collect()
    }

    const YEAR_US: i64 = 31_536_000_000_000;

    fn state(voters: &[u32]) -> State {
        let member = |node: &u32| Member {
            raft_id: u64::from(*node) << 16 | 1,
            key_hash: String::new(),
            voter: true,
            joining: false,
            since: 0,
        };
        let members = voters.iter().map(|node| (*node, member(node))).collect();
        State { members, ..State::default() }
    }

    #[test]
    fn clock_that_differs_from_the_majority_is_reported() {
        let three = state(&[11, 12, 13]);
        let clocks = |others: &[(u32, i64)]| {
            let mut all: BTreeMap<u32, i64> = others.iter().copied().collect();
            all.insert(11, 0);
            texts(find_suspect_clocks(&three, 11, &all, 0))
        };
        assert!(clocks(&[(12, 59_000_000), (13, -1_000)]).is_empty());
        let other = clocks(&[(12, 10 * YEAR_US), (13, 1_000)]);
        assert_eq!(other.len(), 1);
        assert!(other[0].contains("node 12 is 31535999"), "{other:?}");
        assert!(other[0].contains("s ahead of"), "{other:?}");
        let own = clocks(&[(12, -10 * YEAR_US), (13, -10 * YEAR_US)]);
        assert_eq!(own.len(), 1, "{own:?}");
        assert!(own[0].starts_with(OWN_PREFIX) && own[0].contains("ahead of"), "{own:?}");
    }

    #[test]
    fn clock_step_is_suspect_with_fewer_than_three_voters() {
        let two = state(&[11, 12]);
        let own = BTreeMap::from([(11, 0), (12, YEAR_US)]);
        assert!(find_suspect_clocks(&two, 11, &own, 59_000_000).is_empty());
        let stepped = |us| texts(find_suspect_clocks(&two, 11, &own, us));
        assert!(stepped(61_000_000)[0].contains("stepped by 61 s"));
        assert!(stepped(-61_000_000)[0].contains("stepped by -61 s"));
        let one = BTreeMap::from([(11, 0)]);
        assert!(
            find_suspect_clocks(&state(&[11, 12, 13]), 11, &one, 0).is_empty(),
            "nobody was heard yet"
        );
    }

    #[test]
    fn accepted_clock_is_trusted_until_its_offset_changes() {
        let mut three = state(&[11, 12, 13]);
        let others = BTreeMap::from([(11, 0), (12, -YEAR_US), (13, -YEAR_US)]);
        assert_eq!(find_suspect_clocks(&three, 11, &others, 0)[0].off_us, YEAR_US);
        let note =
            |accepted_us| NodeClockSkewStatus { accepted_us: Some(accepted_us), suspect_s: None };
        three.clocks.insert(11, note(YEAR_US + 59_000_000));
        assert!(find_suspect_clocks(&three, 11, &others, 0).is_empty());
        three.clocks.insert(11, note(YEAR_US + 61_000_000));
        assert_eq!(find_suspect_clocks(&three, 11, &others, 0).len(), 1);
        let right = BTreeMap::from([(11, 0), (12, 0), (13, 0)]);
        assert!(
            find_suspect_clocks(&three, 11, &right, 0).is_empty(),
            "one that was put right is right"
        );
    }

    #[test]
    fn accepted_clock_does_not_count_as_accurate() {
        let clocks = ClockSkewMonitor::new(11);
        let mut three = state(&[11, 12, 13]);
        let off = |ahead_us: i64| {
            for node in [12, 13] {
                clocks.record_reading(node, wall_now().0 - ahead_us);
            }
        };
        off(YEAR_US);
        let note = NodeClockSkewStatus { accepted_us: Some(YEAR_US), suspect_s: None };
        three.clocks.insert(11, note);
        assert!(
            !clocks.is_suspect(&three) && !clocks.is_own_clock_accurate(&three),
            "believed, but off"
        );
        off(0);
        assert!(!clocks.is_suspect(&three) && clocks.is_own_clock_accurate(&three), "put right");
    }

    #[test]
    fn local_clock_step_is_not_blamed_on_offline_members() {
        let clocks = ClockSkewMonitor::new(11);
        let three = state(&[11, 12, 13]);
        let now_us = wall_now().0;
        clocks.record_reading(12, now_us);
        clocks.record_reading(13, now_us);
        let found = clocks.suspect_clocks(&three, now_us + YEAR_US);
        assert_eq!(found.iter().map(|one| one.node).collect::<Vec<_>>(), [11]);
        assert!(found[0].off_us > YEAR_US - SUSPECT_US);
        assert!(clocks.suspect_clocks(&three, now_us).is_empty());
    }

    #[test]
    fn offset_from_a_peer_clock_is_measured() {
        let clocks = ClockSkewMonitor::new(11);
        assert_eq!(
            (clocks.offset_from_node_us(11), clocks.offset_from_node_us(12)),
            (Some(0), None)
        );
        clocks.record_reading(12, wall_now().0 - YEAR_US);
        let ahead_us = clocks.offset_from_node_us(12).unwrap();
        assert!((ahead_us - YEAR_US).abs() < SUSPECT_US, "{ahead_us}");
    }

    #[test]
    fn fast_clock_does_not_expire_tokens() {
        let clocks = ClockSkewMonitor::new(11);
        let three = state(&[11, 12, 13]);
        let right_us = wall_now().0 - YEAR_US;
        clocks.record_reading(12, right_us);
        assert!(
            clocks.wall_time_capped_at_median(&three).0 >= right_us + YEAR_US,
            "one other is no majority"
        );
        clocks.record_reading(13, right_us);
        assert!((clocks.wall_time_capped_at_median(&three).0 - right_us).abs() < SUSPECT_US);
    }

    #[test]
    fn readings_of_removed_members_are_ignored() {
        let clocks = ClockSkewMonitor::new(11);
        assert!(
            !clocks.has_enough_clock_readings(&state(&[11, 12, 13]))
                && clocks.has_enough_clock_readings(&state(&[11]))
        );
        for (node, theirs) in [(12, wall_now().0), (13, wall_now().0), (14, 0)] {
            clocks.record_reading(node, theirs);
        }
        assert_eq!(clocks.warnings(&state(&[11, 12, 13, 14])).len(), 1);
        assert!(clocks.warnings(&state(&[11, 12, 13])).is_empty());
        assert!(!clocks.is_suspect(&state(&[11, 12, 13, 14])), "it is another's");
    }
}
