//! Jobs that are deferred to a later start time, and jobs whose deadline starts only when they run.
//! Both require the cluster feature level [`crate::feature_level::FIRMWARE`].

use super::live::Job;
use crate::replicated_state::State;
use serde::{Deserialize, Serialize};
use tiebeam_proto::time::Time;

/// The default length, in seconds, of the window after `not_before` in which a job may start.
pub const START_WINDOW_S: u64 = 3600;
/// The longest time that a job waits in the queue: one year.
pub const QUEUE_WAIT_MAX_US: u64 = 365 * crate::device_action_state::DAY_US;
/// The maximum number of deferred jobs per user. The limit exists because deferred jobs stay in the
/// replicated state, which every node keeps in memory.
pub const DEFERRED_MAX: usize = 1000;

/// The time window in which a job may start, and the time that it may then run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartWindow {
    /// The job does not enter the queue before this wall-clock time.
    pub not_before: Option<Time>,
    /// Microseconds for which the job may wait in the queue.
    pub within_us: u64,
    /// Microseconds from the job's beginning to its deadline.
    pub lasts_us: u64,
    /// Whether the job waits for a busy device. An ordinary device action would be declined
    /// instead.
    pub is_patient: bool,
    /// The revision of the user's configuration entry when the job was submitted. A later change to
    /// that entry invalidates the user's login tokens, and also ends this deferred job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credential_revision: Option<u64>,
    /// Whether `lasts_us` counts from the submission, because the caller has given `deadline_s`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub counts_wait: bool,
}

/// The master's proposal to queue a deferred job whose start time has come. The master compares
/// that time with its wall clock. The raft state machine cannot do so itself, because it must be
/// deterministic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnqueueProposal {
    /// The job's sequence number.
    pub job: u64,
    /// Microseconds that have passed since `not_before`.
    pub late_us: u64,
}

impl Job {
    /// Whether the caller has given `start_within_s` without `not_before`.
    pub fn has_wait_limit(&self) -> bool {
        self.start.is_some_and(|it| it.not_before.is_none() && it.credential_revision.is_some())
    }

    /// Whether the caller has given `not_before` or `start_within_s`.
    pub fn has_given_window(&self) -> bool {
        self.record.scheduling.not_before.is_some() || self.has_wait_limit()
    }

    /// Only firmware jobs set `is_patient`, which makes a job wait for a busy device.
    pub fn is_firmware_job(&self) -> bool {
        self.start.is_some_and(|start| start.is_patient)
    }
}

impl State {
    /// The jobs that a change of their user's entry declines.
    pub fn jobs_bound_to_user(&self) -> impl Iterator<Item = &Job> {
        let job = |sequence: &u64| &*self.jobs[sequence];
        let waiting = self.waiting.iter().map(job).filter(|job| job.has_wait_limit());
        self.deferred.iter().map(job).chain(waiting)
    }

    /// The deferred jobs that are due at the wall time `now`, earliest first.
    pub fn due_deferred_jobs(&self, now: Time) -> Vec<EnqueueProposal> {
        let due = self.deferred.iter().filter_map(|job| {
            let time = self.jobs[job].start?.not_before?;
            Some(EnqueueProposal {
                job: *job,
                late_us: now.0.checked_sub(time.0)?.try_into().ok()?,
            })
        });
        let mut due = Vec::from_iter(due);
        due.sort_by_key(|one| std::cmp::Reverse(one.late_us));
        due
    }
}
