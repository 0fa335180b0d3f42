//! The progress of running jobs. It is best effort, and never replicated.
//!
//! Owns the last word of each job, for `job_info`, and the newest words of all jobs in the order
//! in which they were said, for subscribers who are there. `pipeline/world` puts words in;
//! `methods` takes them out.

use serde_json::{Value, json};
use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;

/// Jobs whose last word is remembered at once.
const JOBS_MAX: usize = 1_000;
/// Words that subscribers may still be behind.
const WORDS_MAX: usize = 1_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgressUpdate {
    /// The job's id.
    pub job: String,
    pub user: String,
    /// From 0 to 100.
    pub percent: u8,
    /// The current step.
    pub text: String,
}

impl ProgressUpdate {
    /// The event as a subscriber gets it.
    pub fn to_json(&self) -> Value {
        json!({"kind": "progress", "job": self.job, "percent": self.percent, "text": self.text})
    }
}

#[derive(Default)]
pub struct Progress {
    progress_log: Mutex<ProgressLog>,
    count: watch::Sender<u64>,
}

#[derive(Default)]
struct ProgressLog {
    last: HashMap<String, (u8, String)>,
    words: VecDeque<ProgressUpdate>,
}

impl Progress {
    fn progress_log(&self) -> MutexGuard<'_, ProgressLog> {
        self.progress_log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a progress update.
    pub fn note(&self, word: ProgressUpdate) {
        let word = ProgressUpdate { percent: word.percent.min(100), ..word };
        let mut progress_log = self.progress_log();
        if progress_log.last.len() >= JOBS_MAX {
            progress_log.last.clear();
        }
        progress_log.last.insert(word.job.clone(), (word.percent, word.text.clone()));
        if progress_log.words.len() >= WORDS_MAX {
            progress_log.words.pop_front();
        }
        progress_log.words.push_back(word);
        // Under the lock, so that count and words fit.
        self.count.send_modify(|count| *count += 1);
    }

    /// A job's last reported progress.
    pub fn of(&self, job: &str) -> Option<(u8, String)> {
        self.progress_log().last.get(job).cloned()
    }

    /// The number of updates so far.
    pub fn count(&self) -> u64 {
        *self.count.borrow()
    }

    /// Follows [`Progress::count`].
    pub fn follow(&self) -> watch::Receiver<u64> {
        self.count.subscribe()
    }

    /// The words after the first `heard`, as far as they are kept, and how many there are now.
    pub fn after(&self, heard: u64) -> (Vec<ProgressUpdate>, u64) {
        let progress_log = self.progress_log();
        let count = self.count();
        let new = usize::try_from(count.saturating_sub(heard)).unwrap_or(usize::MAX);
        let known = progress_log.words.len().saturating_sub(new);
        (progress_log.words.iter().skip(known).cloned().collect(), count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn word(job: &str, percent: u8) -> ProgressUpdate {
        ProgressUpdate {
            job: job.to_owned(),
            user: "admin".to_owned(),
            percent,
            text: "n11".to_owned(),
        }
    }

    #[test]
    fn words_are_heard_once_and_the_last_one_is_known() {
        let progress = Progress::default();
        progress.note(word("11.1", 0));
        let (heard, count) = progress.after(0);
        assert_eq!((heard, count), (vec![word("11.1", 0)], 1));
        progress.note(word("11.1", 200));
        assert_eq!(progress.after(count), (vec![word("11.1", 100)], 2));
        assert_eq!(progress.after(2), (Vec::new(), 2));
        assert_eq!(progress.of("11.1"), Some((100, "n11".to_owned())));
        assert_eq!(word("11.1", 5).to_json()["kind"], "progress");
        for _ in 0..WORDS_MAX {
            progress.note(word("11.2", 1));
        }
        assert_eq!(progress.after(0).0.len(), WORDS_MAX, "who is far behind misses some");
    }
}
