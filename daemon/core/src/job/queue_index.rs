//! The waiting jobs by lock, so that no decision has to scan the queue.
//!
//! The index follows from the waiting jobs alone. A snapshot leaves it out, and it is rebuilt.

use super::live::Job;
use super::path_lock::{LockMode, PathLock, ancestors};
use imbl::{OrdMap, OrdSet};
use std::collections::BTreeSet;
use std::sync::Arc;

type Jobs = OrdMap<u64, Arc<Job>>;

/// Sequence numbers of waiting jobs, by path and by the mode of their lock.
#[derive(Clone, Debug, Default, PartialEq)]
struct Queues(OrdMap<Arc<str>, [OrdSet<u64>; 2]>);

impl Queues {
    fn insert(&mut self, path: &str, mode: LockMode, job: u64) {
        self.0.entry(Arc::from(path)).or_default()[mode as usize].insert(job);
    }

    fn remove(&mut self, path: &str, mode: LockMode, job: u64) {
        let Some(queues) = self.0.get_mut(path) else { return };
        queues[mode as usize].remove(&job);
        if queues.iter().all(OrdSet::is_empty) {
            self.0.remove(path);
        }
    }

    /// The writers of a path, and for `LockMode::Read` also its readers.
    fn at_least(&self, path: &str, mode: LockMode) -> &[OrdSet<u64>] {
        self.0.get(path).map_or(&[], |queues| &queues[mode as usize..])
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct QueueIndex {
    at: Queues,
    /// Each lock is listed here under every path above its own.
    below: Queues,
    /// The jobs that no earlier waiting job blocks.
    heads: OrdSet<u64>,
}

impl QueueIndex {
    pub(crate) fn heads(&self) -> &OrdSet<u64> {
        &self.heads
    }

    /// The first waiting job before `job` whose locks conflict with `lock`.
    pub(crate) fn first_ahead(&self, job: u64, lock: &PathLock) -> Option<u64> {
        let first = self.conflicting(lock).filter_map(OrdSet::get_min).min();
        first.copied().filter(|first| *first < job)
    }

    fn conflicting<'a>(&'a self, lock: &'a PathLock) -> impl Iterator<Item = &'a OrdSet<u64>> {
        let mode = match lock.access {
            LockMode::Read => LockMode::Write,
            LockMode::Write => LockMode::Read,
        };
        let paths = ancestors(&lock.path).chain([&*lock.path]);
        let at_or_above = paths.flat_map(move |path| self.at.at_least(path, mode));
        at_or_above.chain(self.below.at_least(&lock.path, mode))
    }

    /// The later jobs for which it matters whether `job` waits. The index must not have `job`.
    fn affected_by(&self, job: &Job) -> BTreeSet<u64> {
        let mut affected = BTreeSet::new();
        for lock in job.locks.iter() {
            // Another job with the same lock blocks everything behind it anyway.
            let others = self.at.at_least(&lock.path, lock.access).iter();
            let last = others.filter_map(OrdSet::get_min).min().copied().unwrap_or(u64::MAX);
            if last > job.sequence {
                affected
                    .extend(self.conflicting(lock).flat_map(|it| it.range(job.sequence..=last)));
            }
        }
        affected
    }

    fn add_if_head(&mut self, job: &Job) {
        if job.locks.iter().all(|lock| self.first_ahead(job.sequence, lock).is_none()) {
            self.heads.insert(job.sequence);
        }
    }

    pub(crate) fn insert(&mut self, job: &Job) {
        // A deferred job enters the queue ahead of the jobs that were submitted after it.
        for later in self.affected_by(job) {
            self.heads.remove(&later);
        }
        self.add_if_head(job);
        for lock in job.locks.iter() {
            self.at.insert(&lock.path, lock.access, job.sequence);
            for above in ancestors(&lock.path) {
                self.below.insert(above, lock.access, job.sequence);
            }
        }
    }

    pub(crate) fn remove(&mut self, job: &Job, jobs: &Jobs) {
        self.heads.remove(&job.sequence);
        for lock in job.locks.iter() {
            self.at.remove(&lock.path, lock.access, job.sequence);
            for above in ancestors(&lock.path) {
                self.below.remove(above, lock.access, job.sequence);
            }
        }
        for later in self.affected_by(job) {
            self.add_if_head(&jobs[&later]);
        }
    }
}
