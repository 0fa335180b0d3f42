//! Says why a job waits. The API, `what_happened` and the text of a timeout all read it here.

use super::live::Job;
use super::path_lock::PathLock;
use crate::access::user_name_reuse::Visibility;
use crate::freezes;
use crate::replicated_state::State;
use serde::Serialize;
use std::fmt;
use std::sync::Arc;
use tiebeam_proto::time::Time;

/// Its text continues "It waits for".
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "cause", rename_all = "snake_case")]
pub enum Wait {
    Time {
        until: Time,
        /// A freeze that may decline the job at that time.
        #[serde(skip_serializing_if = "Option::is_none")]
        freeze: Option<String>,
    },
    Lock {
        /// One of the waiting job's own locks, so it shows no path of another job.
        lock: String,
        state: BlockerState,
        /// `None` if the viewer may not see that job.
        blocker: Option<Blocker>,
    },
    /// The node runs as many commands as it may.
    Slot {
        node: u32,
    },
    /// The node of one of the job's commands is offline.
    Node {
        node: u32,
        name: String,
    },
    SafeMode,
    /// A member has a release before the previous one.
    Upgrade,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BlockerState {
    Running,
    InDoubt,
    Waiting,
}

/// State has neither the name nor the user of a job in doubt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Blocker {
    pub job: Arc<str>,
    pub name: Option<Arc<str>>,
    pub user: Option<Arc<str>>,
    pub since: Time,
}

impl fmt::Display for Wait {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Wait::Time { until, freeze: None } => write!(out, "its time, {until}"),
            Wait::Time { until, freeze: Some(name) } => {
                write!(out, "its time, {until}, when the freeze {name} may decline it")
            }
            Wait::Slot { node } => {
                write!(out, "node {node}, which runs as many commands as it may")
            }
            Wait::Node { name, .. } => write!(out, "{name}, which is offline"),
            Wait::SafeMode => out.write_str("the end of the master's safe mode"),
            Wait::Upgrade => out.write_str("the upgrade of all nodes"),
            Wait::Lock { lock, state, blocker } => {
                match blocker {
                    Some(Blocker { job, name: Some(name), user: Some(user), .. }) => {
                        write!(out, "job {job} ({name}) of {user}")?
                    }
                    Some(Blocker { job, .. }) => write!(out, "job {job}")?,
                    None => out.write_str("another job")?,
                }
                let state = match state {
                    BlockerState::Running => "running",
                    BlockerState::InDoubt => "in doubt",
                    BlockerState::Waiting => "waiting",
                };
                match blocker {
                    Some(it) => write!(out, ", which has been {state} since {}", it.since)?,
                    None => write!(out, ", which is {state}")?,
                }
                write!(out, " and blocks the lock `{lock}`")
            }
        }
    }
}

impl State {
    /// Why a job has not started. Returns `None` if it has, or if it may start now.
    pub fn wait_of(&self, job: &Job, viewer: &Visibility) -> Option<Wait> {
        if self.deferred.contains(&job.sequence) {
            let until = job.start?.not_before?;
            let freeze = freezes::active(&self.config, until)
                .find_map(|(name, freeze)| freeze.may_decline_deferred(self, job).then_some(name));
            return Some(Wait::Time { until, freeze });
        }
        if !self.waiting.contains(&job.sequence) {
            return None;
        }
        let behind = |lock: &PathLock, state, other: &Job| {
            let record = &other.record;
            let blocker = viewer.can_see(record).then(|| Blocker {
                job: record.job.clone(),
                name: Some(record.name.clone()),
                user: Some(record.user.clone()),
                since: record.stages.scheduled.or(record.stages.submitted).unwrap_or_default(),
            });
            Wait::Lock { lock: lock.to_string(), state, blocker }
        };
        let is_held =
            |lock: &&PathLock| self.locks_held.conflicts_with_any(std::slice::from_ref(lock));
        let Some(lock) = job.locks.iter().find(is_held) else {
            return job.locks.iter().find_map(|lock| {
                let first = self.queue.first_ahead(job.sequence, lock)?;
                Some(behind(lock, BlockerState::Waiting, &self.jobs[&first]))
            });
        };
        let blocks = |locks: &[PathLock]| locks.iter().any(|it| it.conflicts_with(lock));
        if let Some(doubt) = self.doubts.values().find(|it| blocks(&it.locks)) {
            let blocker = viewer.sees_all.then(|| Blocker {
                job: doubt.job.as_str().into(),
                name: None,
                user: None,
                since: doubt.since,
            });
            return Some(Wait::Lock {
                lock: lock.to_string(),
                state: BlockerState::InDoubt,
                blocker,
            });
        }
        let holder = self.running.iter().map(|it| &self.jobs[it]).find(|it| blocks(&it.locks))?;
        Some(behind(lock, BlockerState::Running, holder))
    }

    /// The error of a job that has waited too long. Apply stores it, so its words can change only
    /// with a feature level.
    pub(crate) fn queue_timeout_text(&self, job: &Job) -> String {
        let is_deadline = job.start.is_some_and(|it| it.counts_wait && it.within_us == it.lasts_us);
        let text = if job.has_given_window() && !is_deadline {
            "it could not begin within start_within_s"
        } else {
            "the job's deadline passed while it waited"
        };
        let user = &job.record.user;
        let owner = Visibility::new(self, user, self.first_jobs.get(user).copied().unwrap_or(0));
        match self.wait_of(job, &owner) {
            Some(wait @ Wait::Lock { .. })
                if self.feature_level >= crate::feature_level::QUEUES =>
            {
                format!("{text}: it was behind {wait}")
            }
            _ => text.to_owned(),
        }
    }

    /// The longest time for which a job has been waiting for its locks, in microseconds.
    pub fn oldest_wait_us(&self, clock_us: u64) -> u64 {
        let queued_us = self.waiting.iter().map(|it| &self.jobs[it]).map(|job| match job.start {
            Some(start) => job.deadline_us.saturating_sub(start.within_us).max(job.submitted_us),
            None => job.submitted_us,
        });
        clock_us.saturating_sub(queued_us.min().unwrap_or(clock_us))
    }
}
