//! Results of unrecorded (volatile) read jobs. These jobs have no history record, so their results
//! stay in this master's memory for 5 minutes. Their job ids are `<node>.v<number>`.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use tiebeam_proto::ResultObject;

/// The lifetime of a result.
const RESULT_TTL: Duration = Duration::from_secs(300);
/// The maximum number of results in each of the cache's two queues, one for results that the caller
/// has received and one for results that are yet to be fetched.
const RESULTS_MAX: usize = 1_000;
/// The size of the id range that is reserved for each run of the daemon.
const IDS_PER_RUN: u64 = 1_000_000_000;
/// The limit of JSON bytes per queue. A thousand copies of the full configuration would take
/// gigabytes.
const QUEUE_BYTES_MAX: usize = 32 << 20;

/// The in-memory store for the results of unrecorded (volatile) read jobs.
pub struct ReadJobResultCache {
    node: u32,
    inner: Mutex<ReadJobCacheState>,
}

#[derive(Default)]
struct ReadJobCacheState {
    last: u64,
    /// Results of `job_start`, which their callers have not fetched yet.
    undelivered: ReadJobResultQueue,
    /// Results of `job_exec`, which their callers have already received.
    delivered: ReadJobResultQueue,
}

#[derive(Default)]
struct ReadJobResultQueue {
    bytes: usize,
    results: VecDeque<CachedReadJobResult>,
}

struct CachedReadJobResult {
    created: Instant,
    user: String,
    id: String,
    /// The result object as JSON, which needs far less memory than the parsed form.
    json: Vec<u8>,
}

impl ReadJobResultCache {
    /// Creates an empty store. Its range of job ids is derived from `term`, the raft term at this
    /// daemon's start, so that no id is reused after a restart. Only a leader issues ids, and
    /// becoming leader raises the term. A daemon that has issued ids therefore has a higher term at
    /// its next start.
    pub fn new(node: u32, term: u64) -> ReadJobResultCache {
        let last = term.saturating_sub(1).saturating_mul(IDS_PER_RUN);
        ReadJobResultCache {
            node,
            inner: Mutex::new(ReadJobCacheState { last, ..ReadJobCacheState::default() }),
        }
    }

    /// Allocates the job id for the next unrecorded (volatile) read.
    pub fn next_id(&self) -> String {
        let mut stored = self.inner.lock();
        stored.last += 1;
        format!("{}.v{}", self.node, stored.last)
    }

    /// Stores a result for `user`, and evicts the oldest results if necessary. Results that the
    /// caller has already received have their own queue, so they never evict a result that has yet
    /// to be fetched.
    pub fn insert(&self, user: &str, result: &ResultObject, delivered: bool) {
        // A result that cannot be serialized could not be returned either.
        let Ok(json) = serde_json::to_vec(result) else { return };
        let user = user.to_owned();
        let id = result.result_jobid.clone();
        let entry = CachedReadJobResult { created: Instant::now(), user, id, json };
        let mut stored = self.inner.lock();
        match delivered {
            true => stored.delivered.push_and_evict(entry),
            false => stored.undelivered.push_and_evict(entry),
        }
    }

    /// Returns the result with this job id, if the result belongs to `user` and has not expired.
    pub fn find(&self, user: &str, id: &str) -> Option<ResultObject> {
        let stored = self.inner.lock();
        let fits = |one: &&CachedReadJobResult| {
            one.id == id && one.user == user && one.created.elapsed() <= RESULT_TTL
        };
        let mut all = stored.undelivered.results.iter().chain(&stored.delivered.results);
        serde_json::from_slice(&all.find(fits)?.json).ok()
    }
}

impl ReadJobResultQueue {
    fn push_and_evict(&mut self, entry: CachedReadJobResult) {
        self.bytes += entry.json.len();
        self.results.push_back(entry);
        while self.results.len() > RESULTS_MAX
            || self.bytes > QUEUE_BYTES_MAX
            || self.results.front().is_some_and(|oldest| oldest.created.elapsed() > RESULT_TTL)
        {
            let Some(oldest) = self.results.pop_front() else { break };
            self.bytes -= oldest.json.len();
        }
    }
}

/// Whether a job id belongs to an unrecorded (volatile) read.
pub fn is_unrecorded_job_id(id: &str) -> bool {
    id.split_once(".v").is_some_and(|(node, number)| {
        [node, number].iter().all(|part| {
            !part.is_empty() && part.len() < 20 && part.bytes().all(|byte| byte.is_ascii_digit())
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_proto::Outcome;

    #[test]
    fn ids_are_not_reused_after_a_restart() {
        let first = |term| ReadJobResultCache::new(11, term).next_id();
        assert_eq!(first(1), "11.v1", "a new cluster");
        assert_ne!(first(2), first(3));
        assert!(is_unrecorded_job_id(&first(1_000_000)));
    }

    #[test]
    fn delivered_results_do_not_evict_undelivered_ones() {
        let results = ReadJobResultCache::new(11, 1);
        let result = |bytes: usize| {
            let mut result = ResultObject::finished(&results.next_id(), Outcome::Ok, None);
            result.result_output = Some("x".repeat(bytes).into());
            result
        };
        let started = result(10);
        results.insert("alice", &started, false);
        for _ in 0..5 {
            results.insert("bob", &result(QUEUE_BYTES_MAX / 4), true);
        }
        assert_eq!(results.find("alice", "11.v1"), Some(started));
        assert_eq!(results.find("bob", "11.v1"), None, "it is hers");
        let stored = results.inner.lock();
        assert!(stored.delivered.bytes <= QUEUE_BYTES_MAX, "{}", stored.delivered.bytes);
        let ids: Vec<&str> = stored.delivered.results.iter().map(|one| one.id.as_str()).collect();
        assert_eq!(ids, ["11.v4", "11.v5", "11.v6"], "the newest that fit");
    }
}
