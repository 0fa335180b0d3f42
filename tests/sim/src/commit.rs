//! Member progress as the master sees it, for [`tiebeam_executor::commit_wait`] and the scheduler.
//! That module and core decide which members to wait for, and for how long.

use super::net::Report;
use super::simulation::{FIRST_NODE, Simulation};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::State;
use tiebeam_core::change_propagation::MemberApplyProgress;
use tiebeam_executor::change_propagation_wait::{
    self, MemberApplyProgressSource, MemberApplyWaitTracker,
};

/// Entries that a member may be behind and count as caught up.
const MAX_LAG: u64 = 64;

/// Reports of the members to this node in its term.
#[derive(Default)]
pub(super) struct ProgressReports {
    term: u64,
    applied: BTreeMap<usize, u64>,
    heard_us: BTreeMap<usize, u64>,
}

impl ProgressReports {
    /// Clears the applied indexes if the term has changed.
    pub(super) fn new_term(&mut self, term: u64) {
        if self.term != term {
            let heard_us = std::mem::take(&mut self.heard_us);
            *self = ProgressReports { term, heard_us, ..ProgressReports::default() };
        }
    }

    /// Records the time of the last contact with a machine.
    pub(super) fn record_contact(&mut self, from: usize, now_us: u64) {
        self.heard_us.insert(from, now_us);
    }

    /// Records a member's applied index. Returns true if it advanced.
    pub(super) fn record_progress(&mut self, from: usize, report: Report) -> bool {
        if report.term != self.term {
            return false;
        }
        let known = self.applied.entry(from).or_default();
        let new = *known < report.applied;
        *known = report.applied.max(*known);
        new
    }

    /// Node ids of the members whose reported index is close to that of `applied_state`.
    pub(super) fn caught_up(&self, applied_state: &State) -> BTreeSet<u32> {
        let near = applied_state.applied.saturating_sub(MAX_LAG);
        let near = self.applied.iter().filter(|(_, applied)| **applied >= near);
        near.map(|(at, _)| FIRST_NODE + *at as u32).collect()
    }
}

impl Simulation {
    /// This node's view of member progress, by raft id.
    pub(super) fn member_view(&self, at: usize) -> impl MemberApplyProgressSource + use<> {
        let online_us = 20 * self.settings.pace.tick_us;
        let reports = &self.machines[at].pipeline.reports;
        let known = |(place, machine): (usize, &super::machine::Machine)| {
            let last_us = reports.heard_us.get(&place);
            let heard = MemberApplyProgress {
                applied: reports.applied.get(&place).copied().unwrap_or(0),
                online: place == at || last_us.is_some_and(|us| self.now_us - us < online_us),
            };
            (machine.identity.raft, heard)
        };
        let heard: BTreeMap<u64, MemberApplyProgress> =
            self.machines.iter().enumerate().map(known).collect();
        move |raft_id| heard.get(&raft_id).copied().unwrap_or_default()
    }

    /// Returns `None` while the commit wait lasts, then whether this node may answer the call.
    pub(super) fn poll_commit_wait(
        &self,
        at: usize,
        wait: &MemberApplyWaitTracker,
    ) -> Option<bool> {
        let process = self.machines[at].process.as_ref()?;
        let applied_state = &process.applied_state;
        let own = process.identity.node;
        let heard = self.member_view(at);
        let reached = change_propagation_wait::lowest_applied_index(applied_state, own, &heard);
        let over = wait.is_over(reached, self.clock_us(at));
        over.then(|| wait.status(applied_state, own, process.leadership(), &heard).is_some())
    }
}
