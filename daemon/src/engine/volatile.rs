//! Results of volatile reads: nobody keeps a record, only this master knows them, for 5 minutes.
//! Their ids are `<node>.v<number>`.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tiebeam_proto::ResultObject;

/// The lifetime of a result.
const AGE: Duration = Duration::from_secs(300);
/// Results kept at once of each sort (see [`VolatileResults::keep`]).
const KEPT_MAX: usize = 1_000;
/// Numbers that each run of the daemon has for itself.
const NUMBERS: u64 = 1_000_000_000;
/// Bytes of them as JSON: a thousand times the whole configuration would be gigabytes.
const KEPT_BYTES_MAX: usize = 32 << 20;

/// The kept results.
pub struct VolatileResults {
    node: u32,
    inner: Mutex<StoredResults>,
}

#[derive(Default)]
struct StoredResults {
    last: u64,
    /// Of `job_start`: nobody has seen them yet.
    to_be_asked_for: Queue,
    /// Of `job_exec`: their callers have them.
    answered: Queue,
}

#[derive(Default)]
struct Queue {
    bytes: usize,
    results: VecDeque<One>,
}

struct One {
    made: Instant,
    user: String,
    id: String,
    /// The result object as JSON, which takes a fraction of its room.
    json: Vec<u8>,
}

impl VolatileResults {
    /// An empty table for a node that started in this term. Ids are issued only by a leader, so
    /// each restart has a later term, and no id is reused.
    pub fn new(node: u32, term: u64) -> VolatileResults {
        let last = term.saturating_sub(1).saturating_mul(NUMBERS);
        VolatileResults {
            node,
            inner: Mutex::new(StoredResults { last, ..StoredResults::default() }),
        }
    }

    fn kept(&self) -> MutexGuard<'_, StoredResults> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The next id.
    pub fn next_id(&self) -> String {
        let mut kept = self.kept();
        kept.last += 1;
        format!("{}.v{}", self.node, kept.last)
    }

    /// Keeps a result of `user`; the oldest ones go for it. Those that were `answered` with do not
    /// drive out those of which the caller has only the id so far.
    pub fn keep(&self, user: &str, result: &ResultObject, answered: bool) {
        // A result that cannot be serialized could not be returned either.
        let Ok(json) = serde_json::to_vec(result) else { return };
        let (user, id) = (user.to_owned(), result.result_jobid.clone());
        let one = One { made: Instant::now(), user, id, json };
        let mut kept = self.kept();
        match answered {
            true => kept.answered.put(one),
            false => kept.to_be_asked_for.put(one),
        }
    }

    /// The result with this id, if it is this user's.
    pub fn find(&self, user: &str, id: &str) -> Option<ResultObject> {
        let kept = self.kept();
        let fits = |one: &&One| one.id == id && one.user == user && one.made.elapsed() <= AGE;
        let mut all = kept.to_be_asked_for.results.iter().chain(&kept.answered.results);
        serde_json::from_slice(&all.find(fits)?.json).ok()
    }
}

impl Queue {
    fn put(&mut self, one: One) {
        self.bytes += one.json.len();
        self.results.push_back(one);
        while self.results.len() > KEPT_MAX
            || self.bytes > KEPT_BYTES_MAX
            || self.results.front().is_some_and(|oldest| oldest.made.elapsed() > AGE)
        {
            let Some(oldest) = self.results.pop_front() else { break };
            self.bytes -= oldest.json.len();
        }
    }
}

/// Whether an id is one of a volatile read.
pub fn is_volatile(id: &str) -> bool {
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
    fn an_id_of_before_a_restart_is_given_to_nobody_else() {
        let first = |term| VolatileResults::new(11, term).next_id();
        assert_eq!(first(1), "11.v1", "a new cluster");
        assert_ne!(first(2), first(3));
        assert!(is_volatile(&first(1_000_000)));
    }

    #[test]
    fn large_results_and_those_of_others_take_no_room_from_one_that_is_asked_for() {
        let results = VolatileResults::new(11, 1);
        let result = |bytes: usize| {
            let mut result = ResultObject::finished(&results.next_id(), Outcome::Ok, None);
            result.result_output = Some("x".repeat(bytes).into());
            result
        };
        let started = result(10);
        results.keep("alice", &started, false);
        for _ in 0..5 {
            results.keep("bob", &result(KEPT_BYTES_MAX / 4), true);
        }
        assert_eq!(results.find("alice", "11.v1"), Some(started));
        assert_eq!(results.find("bob", "11.v1"), None, "it is hers");
        let kept = results.kept();
        assert!(kept.answered.bytes <= KEPT_BYTES_MAX, "{}", kept.answered.bytes);
        let ids: Vec<&str> = kept.answered.results.iter().map(|one| one.id.as_str()).collect();
        assert_eq!(ids, ["11.v4", "11.v5", "11.v6"], "the newest that fit");
    }
}
