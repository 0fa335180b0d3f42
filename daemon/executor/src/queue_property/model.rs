//! The queue as the manual describes it, without an index. All times are in seconds.

use std::collections::{BTreeMap, BTreeSet};
use tiebeam_proto::Outcome;

pub const DEFAULT_DEADLINE_S: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lock {
    pub path: &'static str,
    pub writes: bool,
}

impl Lock {
    pub fn conflicts_with(&self, other: &Lock) -> bool {
        let covers = |above: &str, below: &str| {
            let rest = below.strip_prefix(above);
            above.is_empty() || rest.is_some_and(|it| it.is_empty() || it.starts_with('/'))
        };
        (self.writes || other.writes)
            && (covers(self.path, other.path) || covers(other.path, self.path))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    Change,
    Action,
    /// Like an update of firmware.
    Patient,
}

#[derive(Clone, Debug)]
pub struct Call {
    pub user: &'static str,
    pub kind: JobKind,
    pub locks: Vec<Lock>,
    pub dry_run: bool,
    /// The time from the call to `not_before`.
    pub delay_s: Option<u64>,
    pub deadline_s: Option<u64>,
    pub start_within_s: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Deferred,
    Waiting,
    Running,
}

#[derive(Debug)]
pub struct ModelJob {
    pub call: Call,
    pub locks: Vec<Lock>,
    pub phase: Phase,
    pub due_s: u64,
    /// `None` until the start, if the job's time counts from there.
    pub end_s: Option<u64>,
    latest_start_s: u64,
    has_user_changed: bool,
}

impl ModelJob {
    pub fn blocks(&self, lock: &Lock) -> bool {
        self.phase != Phase::Deferred && self.locks.iter().any(|own| own.conflicts_with(lock))
    }
}

#[derive(Default)]
pub struct Model {
    pub is_level_21: bool,
    pub now_s: u64,
    pub jobs: BTreeMap<u64, ModelJob>,
    /// The jobs that have ended since the last comparison.
    pub ended: BTreeMap<u64, Outcome>,
    last_job: u64,
}

impl Model {
    pub fn jobs_in(&self, phase: Phase) -> Vec<u64> {
        self.jobs.iter().filter(|(_, job)| job.phase == phase).map(|(id, _)| *id).collect()
    }

    pub fn phase_of(&self, id: u64) -> Option<Phase> {
        self.jobs.get(&id).map(|job| job.phase)
    }

    /// The daemon refuses the other calls before they reach the executor.
    pub fn admits(&self, call: &Call) -> bool {
        !self.is_level_21 || call.start_within_s.is_none() || call.delay_s.is_some()
    }

    /// Returns whether the job has ended at once, as a change with free locks does.
    pub fn submit(&mut self, call: &Call) -> bool {
        self.last_job += 1;
        let locks = if call.dry_run { Vec::new() } else { call.locks.clone() };
        let is_deferred = call.delay_s.is_some();
        let is_free = |lock: &Lock| !self.jobs.values().any(|job| job.blocks(lock));
        if call.kind == JobKind::Change && !is_deferred && locks.iter().all(is_free) {
            self.end(self.last_job, Outcome::Failed);
            return true;
        }
        let lasts_s = call.deadline_s.unwrap_or(DEFAULT_DEADLINE_S);
        let (wait_s, counts_from_call) = match (call.start_within_s, call.deadline_s) {
            (within_s, _) if is_deferred => (within_s.unwrap_or(3_600), false),
            (within_s, _) if call.kind == JobKind::Patient => {
                (within_s.unwrap_or(365 * 86_400), false)
            }
            (within_s, Some(given_s)) => (within_s.unwrap_or(given_s).min(given_s), true),
            (Some(within_s), None) => (within_s, false),
            (None, None) => (lasts_s, self.is_level_21 || call.kind == JobKind::Change),
        };
        let due_s = self.now_s + call.delay_s.unwrap_or(0);
        let job = ModelJob {
            call: call.clone(),
            locks,
            phase: if is_deferred { Phase::Deferred } else { Phase::Waiting },
            due_s,
            end_s: counts_from_call.then_some(self.now_s + lasts_s),
            latest_start_s: due_s + wait_s,
            has_user_changed: false,
        };
        self.jobs.insert(self.last_job, job);
        false
    }

    pub fn startable(&self) -> Vec<u64> {
        let running = self.jobs.values().filter(|job| job.phase == Phase::Running);
        let mut taken: BTreeSet<Lock> = running.flat_map(|job| &job.locks).copied().collect();
        let mut free = Vec::new();
        for (id, job) in self.jobs.iter().filter(|(_, job)| job.phase == Phase::Waiting) {
            if !job.locks.iter().any(|lock| taken.iter().any(|it| it.conflicts_with(lock))) {
                free.push(*id);
            }
            taken.extend(job.locks.iter().copied());
        }
        free
    }

    pub fn overdue(&self) -> Vec<u64> {
        let late = self.jobs.iter().filter(|(_, job)| job.latest_start_s < self.now_s);
        late.filter(|(_, job)| job.phase == Phase::Waiting).map(|(id, _)| *id).collect()
    }

    pub fn start(&mut self, id: u64) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let has_wait_limit = job.call.start_within_s.is_some() && job.call.delay_s.is_none();
        // The exception: a late job that has only a deadline starts, and its driver stops it.
        if job.latest_start_s < self.now_s && (job.end_s.is_none() || has_wait_limit) {
            self.end(id, Outcome::Timeout);
        } else if job.has_user_changed && has_wait_limit {
            self.end(id, Outcome::Declined);
        } else {
            job.phase = Phase::Running;
            job.end_s.get_or_insert(self.now_s + job.call.deadline_s.unwrap_or(DEFAULT_DEADLINE_S));
        }
    }

    pub fn end(&mut self, id: u64, outcome: Outcome) {
        self.jobs.remove(&id);
        self.ended.insert(id, outcome);
    }

    pub fn change_user(&mut self, user: &str) {
        for job in self.jobs.values_mut() {
            job.has_user_changed |= job.call.user == user;
        }
    }

    pub fn pass_time(&mut self, seconds: u64) {
        self.now_s += seconds;
        for id in self.jobs_in(Phase::Deferred) {
            let job = self.jobs.get_mut(&id).unwrap();
            if job.due_s > self.now_s {
                continue;
            }
            job.phase = Phase::Waiting;
            if job.latest_start_s < self.now_s {
                self.end(id, Outcome::Timeout);
            } else if job.has_user_changed {
                self.end(id, Outcome::Declined);
            }
        }
    }
}
