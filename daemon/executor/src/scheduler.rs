//! The master's scheduler. It decides which jobs to start, which to time out, and which to move to
//! the stage `committed`. A job reaches that stage when the members have applied its config change,
//! or the wait for them has timed out.
//!
//! The scheduler finds its work only in the replicated state ([`State::due_jobs`]), so a new master
//! needs no special recovery. It runs the job functions of running jobs again, and commands that
//! have already ended return their recorded results at once. The caller performs the scheduler's
//! actions in order.

use crate::LocalLeadershipStatus;
use crate::change_propagation_wait::{self, MemberApplyProgressSource};
use crate::fault_injection::{FaultInjector, InjectableExecutorFault, NoFaults};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::State;
use tiebeam_core::change_propagation::ConfigPropagationStatus;
use tiebeam_core::job::path_lock::LockTable;
use tiebeam_core::job::queue_index::QueueIndex;
use tiebeam_core::raft_proposal::{
    Body, CancelJobProposal, MarkJobsCommittedProposal, StartWaitingJobProposal,
};
use tiebeam_proto::time::Time;

/// The scheduler's wakeup interval while it waits for the members to apply a job's config change,
/// in microseconds. It is also the delay before the next scan for overdue jobs, if the last scan
/// found any.
const COMMIT_EVERY_US: u64 = 20_000;
/// The scheduler also polls at this interval, in microseconds, for the deadlines of waiting jobs.
pub const POLL_INTERVAL_US: u64 = 1_000_000;
/// The maximum number of jobs that one log entry moves to the stage `committed`, which ends the
/// wait for the members to apply a job's config change.
const COMMITTED_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug)]
pub struct JobSchedulerInput<'a> {
    /// This node's id.
    pub own: u32,
    /// Whether this node leads, and in which term.
    pub leadership: LocalLeadershipStatus,
    /// The newest applied State.
    pub state: &'a State,
    /// This node's monotonic clock, in microseconds.
    pub now_us: u64,
    /// Cluster time, in microseconds.
    pub clock_us: u64,
}

/// An action of the master's scheduler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobSchedulerAction {
    /// Proposes to time out a job that waited beyond its deadline.
    TimeOut { job: u64 },
    /// Proposes that the job starts.
    Schedule(u64),
    /// Runs the job's function.
    Run(u64),
    /// Proposes to move these jobs to the stage `committed`, because the wait for the members to
    /// apply their config changes is over. This stage is not raft's commit.
    MarkCommitted {
        jobs: Vec<u64>,
        /// The nodes that have and have not applied the changes.
        status: ConfigPropagationStatus,
    },
}

impl JobSchedulerAction {
    /// The proposal for this action; `None` if the action needs none.
    pub fn proposal_body(&self, time: Time) -> Option<Body> {
        Some(match self {
            JobSchedulerAction::Run(_) => return None,
            JobSchedulerAction::Schedule(job) => {
                Body::Schedule(StartWaitingJobProposal { job: *job, time })
            }
            JobSchedulerAction::TimeOut { job } => {
                Body::Cancel(CancelJobProposal { job: *job, user: String::new(), time, late: true })
            }
            JobSchedulerAction::MarkCommitted { jobs, status: parted } => {
                let ConfigPropagationStatus { applied, pending } = parted.clone();
                Body::Committed(MarkJobsCommittedProposal {
                    jobs: jobs.clone(),
                    time,
                    applied,
                    pending,
                })
            }
        })
    }
}

/// The time of the scheduler's next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextSchedulerWakeup {
    /// Wake up after this many microseconds, even if work becomes due earlier. The delay collects
    /// the jobs whose config changes have reached the members, so that one log entry can mark them
    /// all as `committed`. It is used only while no other job waits or runs.
    After(u64),
    /// Run the scheduler again when work becomes due or the leadership changes, and at the latest
    /// after this many microseconds.
    OnNotify(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobSchedulerOutput {
    /// The actions to perform in order. Each proposal must complete before the next is made.
    pub actions: Vec<JobSchedulerAction>,
    /// The time at which the scheduler must run again, once `actions` have been performed.
    pub wakeup: NextSchedulerWakeup,
}

/// The job scheduler. It is idle unless this node is the master.
#[derive(Clone, Debug, Default)]
pub struct JobScheduler<F = NoFaults> {
    faults: F,
    /// Jobs whose function runs in this process.
    running: BTreeSet<u64>,
    /// For each job whose config change is still propagating to the members, the time at which this
    /// master began to wait for them.
    first_seen_us: BTreeMap<u64, u64>,
    /// The time of the next check of the waiting jobs' deadlines.
    next_check_us: u64,
    /// No job is marked as `committed` before this time.
    next_mark_us: u64,
    /// The queue and the held locks with which no job could start. Thousands of jobs on different
    /// paths can wait below one lock, and a plain change must not make a round look at them all.
    blocked: Option<(QueueIndex, LockTable)>,
}

impl<F: FaultInjector> JobScheduler<F> {
    pub fn new(faults: F) -> JobScheduler<F> {
        JobScheduler {
            faults,
            running: BTreeSet::new(),
            first_seen_us: BTreeMap::new(),
            next_check_us: 0,
            next_mark_us: 0,
            blocked: None,
        }
    }

    /// Returns the actions that are due, and the time of the next step.
    pub fn next_actions(
        &mut self,
        input: JobSchedulerInput<'_>,
        members: &impl MemberApplyProgressSource,
    ) -> JobSchedulerOutput {
        if !input.leadership.is_master(input.state) {
            self.first_seen_us.clear();
            return JobSchedulerOutput {
                actions: Vec::new(),
                wakeup: NextSchedulerWakeup::OnNotify(POLL_INTERVAL_US),
            };
        }
        let now = (input.state.queue.clone(), input.state.locks_held.clone());
        let due = if self.blocked.as_ref() == Some(&now) {
            input.state.due_started_jobs()
        } else {
            input.state.due_jobs()
        };
        self.blocked = due.schedule.is_empty().then_some(now);
        let mut actions = Vec::new();
        if !self.faults.should_skip_step(InjectableExecutorFault::ScheduleWaiting) {
            actions.extend(
                self.scan_overdue_jobs(input)
                    .into_iter()
                    .map(|job| JobSchedulerAction::TimeOut { job }),
            );
            actions.extend(due.schedule.into_iter().map(JobSchedulerAction::Schedule));
        }
        let new = due.run.into_iter().filter(|job| self.running.insert(*job));
        actions.extend(new.map(JobSchedulerAction::Run));
        if !due.commit.is_empty() && input.now_us >= self.next_mark_us {
            actions.extend(self.build_mark_committed_actions(input, &due.commit, members));
            self.next_mark_us = input.now_us.saturating_add(COMMIT_EVERY_US);
        }
        let until_mark_us = self.next_mark_us.saturating_sub(input.now_us);
        let wakeup = if due.commit.is_empty() {
            NextSchedulerWakeup::OnNotify(POLL_INTERVAL_US)
        } else if input.state.waiting.is_empty() && input.state.running.is_empty() {
            NextSchedulerWakeup::After(until_mark_us)
        } else {
            NextSchedulerWakeup::OnNotify(until_mark_us)
        };
        JobSchedulerOutput { actions, wakeup }
    }

    /// The waiting jobs that are past their deadline. The queue is scanned only periodically.
    fn scan_overdue_jobs(&mut self, input: JobSchedulerInput<'_>) -> Vec<u64> {
        if input.now_us < self.next_check_us {
            return Vec::new();
        }
        let overdue = input.state.overdue_jobs(input.clock_us);
        // Scan again soon, because there may be more overdue jobs and some proposals may fail.
        let again_us = if overdue.is_empty() { POLL_INTERVAL_US } else { COMMIT_EVERY_US };
        self.next_check_us = input.now_us.saturating_add(again_us);
        overdue
    }

    /// Records that this job's job function has stopped running on this node. If the replicated
    /// state still lists the job as running, the scheduler's next step runs the job function again.
    pub fn on_job_exit(&mut self, job: u64) {
        self.running.remove(&job);
    }

    /// Returns `MarkCommitted` actions for the config changes that the awaited members have
    /// applied, or whose wait has timed out. Changes that the same members still lack are grouped
    /// into one action, and thus one log entry.
    fn build_mark_committed_actions(
        &mut self,
        input: JobSchedulerInput<'_>,
        changes: &[(u64, u64)],
        members: &impl MemberApplyProgressSource,
    ) -> Vec<JobSchedulerAction> {
        self.first_seen_us.retain(|job, _| input.state.uncommitted.contains(job));
        let wait_us = change_propagation_wait::member_apply_timeout_us(input.state);
        let mut groups: BTreeMap<ConfigPropagationStatus, Vec<u64>> = BTreeMap::new();
        for (job, index) in changes.iter().take(COMMITTED_MAX) {
            let since = *self.first_seen_us.entry(*job).or_insert(input.now_us);
            let status = input
                .state
                .change_propagation_status(input.own, *index, |raft_id| members.progress(raft_id));
            let lagging = status.pending.iter().any(|(node, _)| {
                let raft_id = input.state.members[node].raft_id;
                members.progress(raft_id).online && members.is_awaited(raft_id)
            });
            let waited = input.now_us.saturating_sub(since) >= wait_us;
            if !lagging || waited {
                groups.entry(status).or_default().push(*job);
            }
        }
        groups
            .into_iter()
            .map(|(status, jobs)| JobSchedulerAction::MarkCommitted { jobs, status })
            .collect()
    }
}
