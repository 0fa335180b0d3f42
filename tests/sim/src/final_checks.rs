//! Liveness checks on the healed cluster at the end of a run: every member learns of a commit
//! promptly, and a master with a hung disk is replaced.
//!
//! While faults are injected, a violation of either is indistinguishable from an ordinary delay.

use super::invariants::{self, Violation};
use super::pipeline::TicketOwner;
use super::simulation::{Event, Simulation};
use tiebeam_core::raft_proposal::{Body, CancelJobProposal};

/// Number of successive entries for the commit check. With a single entry, a well-timed heartbeat
/// could hide a bug.
const ENTRIES: u32 = 6;
/// Ticks within which a master whose disk hangs is to be replaced: five times what it needs.
const HANGING_TICKS: u64 = 100;

/// Progress of the final checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum FinalCheck {
    /// Waiting for all members to apply an entry.
    Heard {
        /// Its index.
        index: u64,
        /// When the master had applied it.
        since_us: Option<u64>,
        /// The number of entries that follow.
        left: u32,
    },
    /// This machine's disk hangs, and since when.
    Hangs {
        /// The machine.
        at: usize,
        /// Since when.
        since_us: u64,
    },
    /// No check is in progress.
    #[default]
    Over,
}

impl Simulation {
    /// Starts the final checks by proposing the first entry. Reads start later, because their
    /// heartbeats also carry the commit index.
    pub(super) fn start_final_checks(&mut self) {
        let applied_state = self.master().and_then(|master| self.machines[master].applied_state());
        match applied_state.map_or(0, |applied_state| applied_state.voters().count()) {
            3.. => self.propose_noop(ENTRIES),
            _ => self.schedule(0, Event::Client(0)),
        }
    }

    /// Proposes an entry that changes nothing.
    fn propose_noop(&mut self, left: u32) {
        let Some(master) = self.master() else { return };
        let applied =
            self.machines[master].applied_state().map_or(0, |applied_state| applied_state.applied);
        self.last = FinalCheck::Heard { index: applied + 1, since_us: None, left };
        let nothing = CancelJobProposal {
            job: 0,
            user: String::new(),
            time: self.wall_clock(master),
            late: false,
        };
        self.propose(master, TicketOwner::Agent, Body::Cancel(nothing));
        self.drive_replica(master);
    }

    /// Advances the current check, and fails if it takes too long.
    pub(super) fn poll_final_checks(&mut self) -> Result<(), Violation> {
        match self.last {
            FinalCheck::Heard { index, since_us, left } => {
                self.check_commit_spread(index, since_us, left)
            }
            FinalCheck::Hangs { at, since_us } => self.check_master_replaced(at, since_us),
            FinalCheck::Over => Ok(()),
        }
    }

    fn check_commit_spread(
        &mut self,
        index: u64,
        since_us: Option<u64>,
        left: u32,
    ) -> Result<(), Violation> {
        let has = |at: usize| {
            self.machines[at]
                .applied_state()
                .is_some_and(|applied_state| applied_state.applied >= index)
        };
        if !self.master().is_some_and(has) {
            return Ok(());
        }
        let since_us = since_us.unwrap_or(self.now_us);
        self.last = FinalCheck::Heard { index, since_us: Some(since_us), left };
        let members =
            self.intact_members().into_iter().filter_map(|machine| machine.applied_state());
        let all = members.into_iter().all(|applied_state| applied_state.applied >= index);
        if all && left > 0 {
            self.propose_noop(left - 1);
        } else if all {
            self.hang_the_master();
        }
        // Heartbeats also carry the commit index, and are sent every second tick.
        invariants::commits_are_told_to_all(self.now_us - since_us, self.settings.pace.tick_us)
    }

    /// Hangs the master's disk and proposes an entry that it must write.
    fn hang_the_master(&mut self) {
        let Some(at) = self.master() else { return };
        self.machines[at].hangs_until_us = u64::MAX;
        self.trace_node(at, || "its disk hangs, and nothing else is wrong".to_owned());
        self.propose_noop(0);
        self.last = FinalCheck::Hangs { at, since_us: self.now_us };
        self.schedule(0, Event::Client(0));
    }

    /// Checks that another node becomes master in time, then releases the hung disk.
    fn check_master_replaced(&mut self, at: usize, since_us: u64) -> Result<(), Violation> {
        if self.master().is_some_and(|master| master != at) {
            self.machines[at].hangs_until_us = 0;
            self.last = FinalCheck::Over;
        }
        let most_us = HANGING_TICKS * self.settings.pace.tick_us;
        invariants::a_master_whose_disk_hangs_goes(self.now_us - since_us, most_us)
    }
}
