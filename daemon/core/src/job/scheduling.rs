//! Decides which queued jobs may start. Jobs start in submission order, and overtake only jobs
//! whose locks do not conflict.

use super::path_lock::{LockTable, PathLock};
use crate::replicated_state::State;

/// The maximum number of waiting jobs examined per round, which bounds the cost of a long queue.
/// Later jobs are examined once earlier ones have left the queue.
pub const SCANNED_MAX: usize = 1_000;

/// The jobs that the scheduler must start, run or commit, derived from the replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DueWork {
    /// Waiting jobs that may be scheduled, in order.
    pub schedule: Vec<u64>,
    /// Jobs in stage `scheduled` or `executed`, whose job function must be running.
    pub run: Vec<u64>,
    /// Jobs that wait for the other nodes to apply their configuration change, each with the log
    /// index of that change.
    pub commit: Vec<(u64, u64)>,
}

impl State {
    /// The waiting jobs whose deadline has passed at this cluster time, at most `SCANNED_MAX` of
    /// them. This scans the entire queue, so do not call it for every log entry.
    pub fn overdue_jobs(&self, clock_us: u64) -> Vec<u64> {
        let late = |sequence: &&u64| self.jobs[*sequence].deadline_us < clock_us;
        self.waiting.iter().filter(late).take(SCANNED_MAX).copied().collect()
    }

    /// Returns the jobs that the scheduler must start, run or commit now.
    pub fn due_jobs(&self) -> DueWork {
        let mut due = DueWork {
            run: self.running.iter().copied().collect(),
            commit: self
                .uncommitted
                .iter()
                .map(|sequence| (*sequence, self.jobs[sequence].change_index.unwrap_or(0)))
                .collect(),
            ..DueWork::default()
        };
        let mut before = LockTable::new();
        for sequence in self.waiting.iter().take(SCANNED_MAX) {
            let job = &self.jobs[sequence];
            if !self.locks_held.conflicts_with_any(&job.locks)
                && !before.conflicts_with_any(&job.locks)
            {
                due.schedule.push(*sequence);
            }
            before.acquire(&job.locks);
        }
        due
    }

    /// Whether a running or waiting job has a lock that conflicts with `locks`.
    pub fn has_lock_conflict(&self, locks: &[PathLock]) -> bool {
        self.locks_held.conflicts_with_any(locks) || self.locks_waiting.conflicts_with_any(locks)
    }

    /// Whether this waiting job may start now.
    pub(crate) fn can_start_job(&self, sequence: u64) -> bool {
        let Some(job) = self.jobs.get(&sequence) else { return false };
        if self.locks_held.conflicts_with_any(&job.locks) {
            return false;
        }
        let earlier = self.waiting.iter().take_while(|other| **other < sequence);
        !earlier.map(|other| &self.jobs[other]).any(|other| {
            other
                .locks
                .iter()
                .any(|held| job.locks.iter().any(|wanted| wanted.conflicts_with(held)))
        })
    }
}
