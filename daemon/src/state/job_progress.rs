//! The progress of running jobs. It is best effort, and never replicated.
//!
//! Stores the latest update of each job for `job_info`, and the recent updates of all jobs, in
//! order, for connected subscribers. Running jobs write the updates, and the RPC methods read them.

use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::{HashMap, VecDeque};
use tokio::sync::watch;

/// The maximum number of jobs whose latest update is stored.
const JOBS_MAX: usize = 1_000;
/// The number of recent updates retained for subscribers that lag.
const UPDATES_MAX: usize = 1_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobProgressUpdate {
    /// The job's id.
    pub job: String,
    pub user: String,
    /// From 0 to 100.
    pub percent: u8,
    /// A description of the job's current step.
    pub text: String,
}

impl JobProgressUpdate {
    /// Formats the update as the JSON event that subscribers receive.
    pub fn to_json(&self) -> Value {
        json!({"kind": "progress", "job": self.job, "percent": self.percent, "text": self.text})
    }
}

#[derive(Default)]
pub struct JobProgressTracker {
    progress_log: Mutex<RecentJobProgress>,
    count: watch::Sender<u64>,
}

#[derive(Default)]
struct RecentJobProgress {
    /// Each job's latest update, with the number of updates that came before it.
    last: HashMap<String, (u64, JobProgressUpdate)>,
    updates: VecDeque<JobProgressUpdate>,
}

impl JobProgressTracker {
    /// Records a progress update.
    pub fn record_update(&self, update: JobProgressUpdate) {
        let update = JobProgressUpdate { percent: update.percent.min(100), ..update };
        let mut progress_log = self.progress_log.lock();
        let last = &mut progress_log.last;
        last.insert(update.job.clone(), (self.total_update_count(), update.clone()));
        if last.len() > JOBS_MAX {
            let oldest = last.values().map(|(number, _)| *number).min();
            last.retain(|_, (number, _)| Some(*number) != oldest);
        }
        if progress_log.updates.len() >= UPDATES_MAX {
            progress_log.updates.pop_front();
        }
        progress_log.updates.push_back(update);
        // Increment the total count of updates while the list of updates is still locked. Readers
        // use the count to find their position in that list, so both must change together.
        self.count.send_modify(|count| *count += 1);
    }

    /// A job's last reported progress.
    pub fn latest_for_job(&self, job: &str) -> Option<(u8, String)> {
        let progress_log = self.progress_log.lock();
        let (_, update) = progress_log.last.get(job)?;
        Some((update.percent, update.text.clone()))
    }

    /// The number of updates so far.
    pub fn total_update_count(&self) -> u64 {
        *self.count.borrow()
    }

    /// Subscribes to changes of the update count.
    pub fn watch_update_count(&self) -> watch::Receiver<u64> {
        self.count.subscribe()
    }

    /// Returns the retained updates that a subscriber has not seen, given that it has seen
    /// `consumed` updates. Also returns the current total count.
    pub fn updates_after(&self, consumed: u64) -> (Vec<JobProgressUpdate>, u64) {
        let progress_log = self.progress_log.lock();
        let count = self.total_update_count();
        let new = usize::try_from(count.saturating_sub(consumed)).unwrap_or(usize::MAX);
        let known = progress_log.updates.len().saturating_sub(new);
        (progress_log.updates.iter().skip(known).cloned().collect(), count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(job: &str, percent: u8) -> JobProgressUpdate {
        JobProgressUpdate {
            job: job.to_owned(),
            user: "admin".to_owned(),
            percent,
            text: "n11".to_owned(),
        }
    }

    #[test]
    fn updates_are_read_once_and_the_latest_is_stored() {
        let progress = JobProgressTracker::default();
        progress.record_update(update("11.1", 0));
        let (updates, count) = progress.updates_after(0);
        assert_eq!((updates, count), (vec![update("11.1", 0)], 1));
        progress.record_update(update("11.1", 200));
        assert_eq!(progress.updates_after(count), (vec![update("11.1", 100)], 2));
        assert_eq!(progress.updates_after(2), (Vec::new(), 2));
        assert_eq!(progress.latest_for_job("11.1"), Some((100, "n11".to_owned())));
        assert_eq!(update("11.1", 5).to_json()["kind"], "progress");
        for _ in 0..UPDATES_MAX {
            progress.record_update(update("11.2", 1));
        }
        assert_eq!(progress.updates_after(0).0.len(), UPDATES_MAX, "who is far behind misses some");
    }

    #[test]
    fn only_the_job_with_the_oldest_update_is_forgotten() {
        let progress = JobProgressTracker::default();
        for number in 0..JOBS_MAX {
            progress.record_update(update(&format!("11.{number}"), 1));
        }
        progress.record_update(update("11.0", 2));
        progress.record_update(update("12.1", 1));
        let is_known = |job| progress.latest_for_job(job).is_some();
        assert_eq!(["11.0", "11.1", "11.2", "12.1"].map(is_known), [true, false, true, true]);
    }
}
