//! Decides which queued jobs may start. Jobs start in submission order, and overtake only jobs
//! whose locks do not conflict.

use super::path_lock::PathLock;
use crate::replicated_state::State;

/// The most jobs that time out in one round, so that other work goes on between the rounds.
pub const OVERDUE_MAX: usize = 1_000;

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
    /// The waiting jobs whose deadline has passed at this cluster time, at most `OVERDUE_MAX` of
    /// them. This scans the entire queue, so do not call it for every log entry.
    pub fn overdue_jobs(&self, clock_us: u64) -> Vec<u64> {
        let late = self.jobs.values().filter(|job| job.deadline_us < clock_us);
        late.map(|job| job.sequence)
            .filter(|job| self.waiting.contains(job))
            .take(OVERDUE_MAX)
            .collect()
    }

    /// Returns the jobs that the scheduler must start, run or commit now.
    pub fn due_jobs(&self) -> DueWork {
        let heads = self.queue.heads().iter().copied();
        DueWork {
            schedule: heads.filter(|job| self.can_start_job(*job)).collect(),
            ..self.due_started_jobs()
        }
    }

    /// Like `due_jobs`, without the jobs that wait.
    pub fn due_started_jobs(&self) -> DueWork {
        DueWork {
            schedule: Vec::new(),
            run: self.running.iter().copied().collect(),
            commit: self
                .uncommitted
                .iter()
                .map(|sequence| (*sequence, self.jobs[sequence].change_index.unwrap_or(0)))
                .collect(),
        }
    }

    /// Whether a running or waiting job has a lock that conflicts with `locks`.
    pub fn has_lock_conflict(&self, locks: &[PathLock]) -> bool {
        self.locks_held.conflicts_with_any(locks) || self.locks_waiting.conflicts_with_any(locks)
    }

    /// Whether this waiting job may start now.
    pub(crate) fn can_start_job(&self, sequence: u64) -> bool {
        self.queue.heads().contains(&sequence)
            && !self.locks_held.conflicts_with_any(&self.jobs[&sequence].locks)
    }
}
