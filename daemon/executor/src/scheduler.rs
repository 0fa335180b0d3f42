//! The master's scheduler. It decides which of the due jobs to start, time out and stamp as
//! committed.
//!
//! It acts on [`State::due`] and on nothing else, so taking over after a crash is the same as going
//! on: jobs that State says are running get their function run again, and recorded results come
//! back at once. Its driver carries the acts out one after the other.

use crate::Leadership;
use crate::commit_wait::{self, MemberView};
use crate::fault_injection::{FaultInjector, NoFaults, SkippableStep};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::State;
use tiebeam_core::commit_wait::CommitStatus;
use tiebeam_core::proposal::{Body, Cancel, Committed, Schedule};
use tiebeam_proto::time::Time;

/// Longest delay of the committed stamp, in microseconds.
const COMMIT_EVERY_US: u64 = 20_000;
/// The scheduler also polls at this interval, in microseconds, for the deadlines of waiting jobs.
pub const POLL_INTERVAL_US: u64 = 1_000_000;
/// Jobs whose committed stamp travels in one entry.
const COMMITTED_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug)]
pub struct SchedulerInput<'a> {
    /// This node's id.
    pub own: u32,
    /// Whether this node leads, and in which term.
    pub leadership: Leadership,
    /// The newest applied State.
    pub state: &'a State,
    /// Its monotonic clock, in microseconds.
    pub now_us: u64,
    /// Cluster time, in microseconds.
    pub clock_us: u64,
}

/// An action of the master's scheduler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchedulerAction {
    /// Proposes the end of a job that waited beyond its deadline.
    TimeOut {
        /// The job.
        job: u64,
    },
    /// Proposes that the job starts.
    Schedule(u64),
    /// Runs the job's function.
    Run(u64),
    /// Proposes that the changes of these jobs are committed.
    MarkCommitted {
        /// The jobs.
        jobs: Vec<u64>,
        /// The nodes that have and have not applied the changes.
        status: CommitStatus,
    },
}

impl SchedulerAction {
    /// The proposal for this action; `None` if the action needs none.
    pub fn proposal_body(&self, time: Time) -> Option<Body> {
        Some(match self {
            SchedulerAction::Run(_) => return None,
            SchedulerAction::Schedule(job) => Body::Schedule(Schedule { job: *job, time }),
            SchedulerAction::TimeOut { job } => {
                Body::Cancel(Cancel { job: *job, user: String::new(), time, late: true })
            }
            SchedulerAction::MarkCommitted { jobs, status: parted } => {
                let CommitStatus { applied, pending } = parted.clone();
                Body::Committed(Committed { jobs: jobs.clone(), time, applied, pending })
            }
        })
    }
}

/// When a scheduler looks again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextWakeup {
    /// After so many microseconds and not before: stamps of many jobs share an entry.
    After(u64),
    /// When something is due or the leadership changed, and after so many microseconds at the
    /// latest.
    OnNotify(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchedulerOutput {
    /// To be done one after the other: each proposal is answered before the next is made.
    pub actions: Vec<SchedulerAction>,
    /// When to look again once they are done.
    pub wakeup: NextWakeup,
}

/// A master's scheduler; on other nodes it rests.
#[derive(Clone, Debug, Default)]
pub struct Scheduler<F = NoFaults> {
    faults: F,
    /// Jobs whose function runs in this process.
    running: BTreeSet<u64>,
    /// When this master first saw changes that wait for their stamp, by job.
    first_seen_us: BTreeMap<u64, u64>,
    /// When the deadlines of waiting jobs are looked at again.
    next_check_us: u64,
}

impl<F: FaultInjector> Scheduler<F> {
    /// One that runs nothing yet.
    pub fn new(faults: F) -> Scheduler<F> {
        Scheduler {
            faults,
            running: BTreeSet::new(),
            first_seen_us: BTreeMap::new(),
            next_check_us: 0,
        }
    }

    /// Looks at what is due.
    pub fn step(
        &mut self,
        input: SchedulerInput<'_>,
        members: &impl MemberView,
    ) -> SchedulerOutput {
        if !input.leadership.is_master(input.state) {
            self.first_seen_us.clear();
            return SchedulerOutput {
                actions: Vec::new(),
                wakeup: NextWakeup::OnNotify(POLL_INTERVAL_US),
            };
        }
        let due = input.state.due();
        let mut actions = Vec::new();
        if !self.faults.skips(SkippableStep::ScheduleWaiting) {
            actions.extend(
                self.overdue(input).into_iter().map(|job| SchedulerAction::TimeOut { job }),
            );
            actions.extend(due.schedule.into_iter().map(SchedulerAction::Schedule));
        }
        let new = due.run.into_iter().filter(|job| self.running.insert(*job));
        actions.extend(new.map(SchedulerAction::Run));
        actions.extend(self.commit_actions(input, &due.commit, members));
        let waits = !due.commit.is_empty();
        let wakeup = if waits {
            NextWakeup::After(COMMIT_EVERY_US)
        } else {
            NextWakeup::OnNotify(POLL_INTERVAL_US)
        };
        SchedulerOutput { actions, wakeup }
    }

    /// Waiting jobs that are to be given up, looked for now and then.
    fn overdue(&mut self, input: SchedulerInput<'_>) -> Vec<u64> {
        if input.now_us < self.next_check_us {
            return Vec::new();
        }
        let overdue = input.state.overdue_jobs(input.clock_us);
        // There may be more of them; and some may not be taken by the log.
        let again_us = if overdue.is_empty() { POLL_INTERVAL_US } else { COMMIT_EVERY_US };
        self.next_check_us = input.now_us.saturating_add(again_us);
        overdue
    }

    /// The function of this job does not run here any more: if State still has it running, it is
    /// run again.
    pub fn on_job_exit(&mut self, job: u64) {
        self.running.remove(&job);
    }

    /// Stamps for changes whose awaited members have applied them, or have been waited for long
    /// enough. Changes with the same members pending share an entry.
    fn commit_actions(
        &mut self,
        input: SchedulerInput<'_>,
        changes: &[(u64, u64)],
        members: &impl MemberView,
    ) -> Vec<SchedulerAction> {
        self.first_seen_us.retain(|job, _| input.state.uncommitted.contains(job));
        let wait_us = commit_wait::commit_timeout_us(input.state);
        let mut groups: BTreeMap<CommitStatus, Vec<u64>> = BTreeMap::new();
        for (job, index) in changes.iter().take(COMMITTED_MAX) {
            let since = *self.first_seen_us.entry(*job).or_insert(input.now_us);
            let status =
                input.state.commit_status(input.own, *index, |raft_id| members.progress(raft_id));
            let lagging = status.pending.iter().any(|(_, why)| why == "lagging");
            let waited = input.now_us.saturating_sub(since) >= wait_us;
            if !lagging || waited {
                groups.entry(status).or_default().push(*job);
            }
        }
        groups
            .into_iter()
            .map(|(status, jobs)| SchedulerAction::MarkCommitted { jobs, status })
            .collect()
    }
}
