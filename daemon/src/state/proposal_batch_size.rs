//! Decides how many proposals the leader collects before it replicates them as one batch, called a
//! round.
//!
//! In a three-node cluster, a round costs three disk syncs and four messages, regardless of its
//! size. Under load, the leader therefore waits briefly for more proposals. The number that it
//! waits for is a fraction of the proposals in flight. With a single caller there is only one such
//! proposal, so the leader does not wait.
//!
//! The members learn of a commit with the next entries. The leader tells them by itself after 3 ms
//! without any, or at once if a `job_exec` waits.

use std::time::{Duration, Instant};

/// The largest number of proposals that the leader waits for before it replicates them as one
/// batch.
const PROPOSALS_MAX: usize = 64;
/// The longest time that the leader waits for more proposals before it replicates a batch.
const WAIT_MAX: Duration = Duration::from_millis(2);
/// The number of proposals that the leader waits for before it replicates the next batch, as a
/// percentage of all proposals that await their result. Under load, each batch thus holds more than
/// half of those proposals.
const SHARE_PERCENT: usize = 60;

#[derive(Debug, Default)]
pub(super) struct ProposalBatchSizer {
    /// True from the time that a batch of proposals starts to replicate until the next call of
    /// `proposals_wanted`, which then chooses the size of the following batch.
    is_replicating: bool,
    /// The number of proposals to collect for the next replication batch, and the deadline for
    /// collecting them.
    filling: Option<(usize, Instant)>,
}

impl ProposalBatchSizer {
    pub fn on_round_started(&mut self) {
        self.is_replicating = true;
        self.filling = None;
    }

    /// Returns the number of proposals that must be queued before the leader replicates the next
    /// batch. Call this once the previous batch is committed. `open` is the number of proposals in
    /// flight, whether they are queued, being replicated or being applied.
    pub fn proposals_wanted(&mut self, open: usize, now: Instant) -> usize {
        if std::mem::take(&mut self.is_replicating) {
            let size = (open * SHARE_PERCENT / 100).min(PROPOSALS_MAX);
            self.filling = (size > 1).then_some((size, now + WAIT_MAX));
        }
        self.filling.take_if(|(_, until)| now >= *until);
        self.filling.map_or(1, |(size, _)| size)
    }

    /// The time at which the leader replicates the next batch even if too few proposals are queued.
    pub fn deadline(&self) -> Option<Instant> {
        self.filling.map(|(_, until)| until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_waits_for_a_share_of_the_callers_and_only_for_a_moment() {
        let now = Instant::now();
        for (open, wanted) in [(0, 1), (1, 1), (2, 1), (3, 1), (10, 6), (32, 19), (5000, 64)] {
            let mut sizer = ProposalBatchSizer::default();
            assert_eq!(sizer.proposals_wanted(open, now), 1, "the first round never waits");
            sizer.on_round_started();
            assert_eq!(sizer.proposals_wanted(open, now), wanted, "{open} open proposals");
            assert_eq!(sizer.deadline(), (wanted > 1).then_some(now + WAIT_MAX));
            assert_eq!(sizer.proposals_wanted(open, now + WAIT_MAX), 1);
            assert_eq!(sizer.deadline(), None);
        }
    }
}
