//! Event subscriptions for clients that poll, each with its filter and cursor.
//!
//! The events themselves are in `AppliedState`; `methods/events.rs` brings both together.

use crate::state::progress::ProgressUpdate;
use serde_json::Value;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tiebeam_core::effect::{Event, EventBody};
use tiebeam_proto::{ErrorCode, RpcError};

/// Longest time that a call waits for events, in seconds.
pub const POLL_S: u64 = 300;
/// Subscriptions of one user that are polled.
const PER_USER_MAX: usize = 64;

/// A subscription that nobody asks for this long is gone; a call that waits asked when it began.
const IDLE: Duration = Duration::from_secs(2 * POLL_S);

/// Jobs that a filter may name.
const JOBS_MAX: usize = 1_000;

#[derive(Clone, Debug, PartialEq)]
pub struct Filter {
    jobs: Jobs,
    kinds: BTreeSet<String>,
    /// The cursor behind which the events begin; `None` for now.
    pub since: Option<(u64, u32)>,
    /// Whether events name their job's parent, and a job in the filter includes its child jobs.
    pub parts: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum Jobs {
    All,
    Mine,
    Named(BTreeSet<String>),
}

const KINDS: [&str; 7] = ["stage", "command", "progress", "config", "node", "cluster", "master"];

impl Filter {
    /// Reads the argument of `subscribe`.
    ///
    /// # Errors
    /// An unknown key, or a value that does not fit, by name.
    pub fn read(value: &Value) -> Result<Filter, RpcError> {
        let mut filter =
            Filter { jobs: Jobs::Mine, kinds: BTreeSet::new(), since: None, parts: false };
        let wrong = |field: &str, must: &str| {
            let text = format!("`{field}` must be {must}");
            RpcError::new(ErrorCode::InvalidArguments, text).field(field)
        };
        let object = match value {
            Value::Null => return Ok(filter),
            Value::Object(object) => object,
            _ => return Err(wrong("filter", "a map")),
        };
        for (key, value) in object {
            match key.as_str() {
                "jobs" => {
                    filter.jobs = jobs(value)
                        .ok_or_else(|| wrong("jobs", "\"mine\", \"all\" or a list of job ids"))?;
                }
                "kinds" => {
                    filter.kinds = kinds(value).ok_or_else(|| {
                        wrong("kinds", &format!("a list of {}", KINDS.join(", ")))
                    })?;
                }
                "parts" => {
                    filter.parts = value.as_bool().ok_or_else(|| wrong("parts", "a boolean"))?
                }
                "since" if value.is_null() => {}
                "since" => {
                    let cursor = value.as_str().and_then(parse_cursor);
                    filter.since =
                        Some(cursor.ok_or_else(|| wrong("since", "the cursor of an event"))?);
                }
                other => {
                    let shown: String =
                        other.chars().filter(|c| !c.is_control()).take(64).collect();
                    return Err(wrong(&shown, "left out: keys are jobs, kinds, parts and since"));
                }
            }
        }
        Ok(filter)
    }

    fn of_kind(&self, kind: &str) -> bool {
        self.kinds.is_empty() || self.kinds.contains(kind)
    }

    /// Whether a job of `owner` is one whose events this user asked for.
    fn of_job(&self, user: &str, owner: &str, job: &str) -> bool {
        match &self.jobs {
            Jobs::All => true,
            Jobs::Mine => owner == user,
            Jobs::Named(ids) => self.parts || ids.contains(job),
        }
    }

    /// Whether the filter names no jobs, or one of these. With `parts`, only this checks names.
    pub fn names_any(&self, jobs: &[String]) -> bool {
        match &self.jobs {
            Jobs::Named(ids) => jobs.iter().any(|job| ids.contains(job)),
            _ => true,
        }
    }

    /// Whether `user` asked for this event.
    pub fn wants(&self, user: &str, event: &Event) -> bool {
        let (kind, job) = match &event.what {
            EventBody::Stage { job, .. } => ("stage", job),
            EventBody::Command { job, .. } => ("command", job),
            EventBody::Config { job, .. } => ("config", job),
            // These events belong to no job, so only the filter's kinds select them.
            EventBody::Node { .. } => return self.kinds.contains("node"),
            EventBody::Cluster { .. } => return self.kinds.contains("cluster"),
            EventBody::Master { .. } => return self.kinds.contains("master"),
        };
        self.of_kind(kind) && self.of_job(user, event.user(), job)
    }

    /// Whether `user` asked for this word of progress.
    pub fn wants_word(&self, user: &str, word: &ProgressUpdate) -> bool {
        self.of_kind("progress") && self.of_job(user, &word.user, &word.job)
    }
}

/// No job id is longer.
const ID_BYTES_MAX: usize = 64;

fn jobs(value: &Value) -> Option<Jobs> {
    match value {
        Value::Null => Some(Jobs::Mine),
        Value::String(word) if word == "mine" => Some(Jobs::Mine),
        Value::String(word) if word == "all" => Some(Jobs::All),
        Value::Array(ids) if ids.len() <= JOBS_MAX => {
            let ids = ids.iter().map(|id| id.as_str().filter(|id| id.len() <= ID_BYTES_MAX));
            let ids = ids.map(|id| id.map(str::to_owned));
            ids.collect::<Option<BTreeSet<_>>>().map(Jobs::Named)
        }
        _ => None,
    }
}

fn kinds(value: &Value) -> Option<BTreeSet<String>> {
    if value.is_null() {
        return Some(BTreeSet::new());
    }
    let known = |kind: &Value| kind.as_str().filter(|kind| KINDS.contains(kind)).map(str::to_owned);
    value.as_array()?.iter().map(known).collect()
}

fn parse_cursor(text: &str) -> Option<(u64, u32)> {
    let (index, number) = text.split_once('.')?;
    Some((index.parse().ok()?, number.parse().ok()?))
}

/// A cursor as clients see it.
pub fn cursor_text(cursor: (u64, u32)) -> String {
    format!("{}.{}", cursor.0, cursor.1)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubscriberCursor {
    /// The last event.
    pub cursor: (u64, u32),
    /// The number of progress updates so far. Earlier updates are not delivered.
    pub words: u64,
}

/// Subscriptions that are polled.
#[derive(Default)]
pub struct Subscriptions {
    inner: Mutex<Polled>,
}

#[derive(Default)]
struct Polled {
    by_id: HashMap<String, Subscription>,
}

#[derive(Clone)]
struct Subscription {
    user: String,
    filter: Filter,
    at: SubscriberCursor,
    used: Instant,
}

impl Subscriptions {
    fn polled(&self) -> MutexGuard<'_, Polled> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A new subscription of this user; gives its id.
    ///
    /// # Errors
    /// The user has too many.
    pub fn add(
        &self,
        user: &str,
        filter: Filter,
        at: SubscriberCursor,
    ) -> Result<String, RpcError> {
        let mut polled = self.polled();
        polled.by_id.retain(|_, subscription| subscription.used.elapsed() < IDLE);
        if polled.by_id.values().filter(|s| s.user == user).count() >= PER_USER_MAX {
            let text = format!("you have {PER_USER_MAX} subscriptions already");
            return Err(RpcError::new(ErrorCode::TooBusy, text).hint("end some with unsubscribe"));
        }
        // Ids start at a random number, so that an id from an earlier process never matches another
        // client's subscription.
        let number = crate::local::keys::cluster::random::<8>().map_err(|_| no_number())?;
        let id = format!("s{}", tiebeam_proto::canonical::hex(&number));
        let subscription = Subscription { user: user.to_owned(), filter, at, used: Instant::now() };
        polled.by_id.insert(id.clone(), subscription);
        Ok(id)
    }

    /// The filter and the cursor of this user's subscription.
    ///
    /// # Errors
    /// There is no such subscription.
    pub fn find(&self, user: &str, id: &str) -> Result<(Filter, SubscriberCursor), RpcError> {
        let mut polled = self.polled();
        let found = polled.by_id.get_mut(id).filter(|subscription| subscription.user == user);
        let unknown = || {
            RpcError::new(ErrorCode::InvalidArguments, "there is no such subscription")
                .field("id")
                .hint("subscribe again, with `since` set to the last cursor")
        };
        let found = found.ok_or_else(unknown)?;
        found.used = Instant::now();
        Ok((found.filter.clone(), found.at))
    }

    /// Keeps how far a subscription was read.
    pub fn read_to(&self, id: &str, at: SubscriberCursor) {
        if let Some(kept) = self.polled().by_id.get_mut(id) {
            kept.at = at;
            kept.used = Instant::now();
        }
    }

    /// Ends a subscription; whether it was there.
    ///
    /// # Errors
    /// This user has none of that id.
    pub fn remove(&self, user: &str, id: &str) -> Result<bool, RpcError> {
        self.find(user, id)?;
        Ok(self.polled().by_id.remove(id).is_some())
    }
}

fn no_number() -> RpcError {
    RpcError::new(ErrorCode::Internal, "the system gave no random number")
}
