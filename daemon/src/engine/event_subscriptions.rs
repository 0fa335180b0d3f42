//! Event subscriptions for clients that poll, each with its filter and cursor.
//!
//! The events are stored in `AppliedStatePublisher`. `rpc_methods/event_subscriptions.rs` matches
//! them to subscriptions.

use crate::state::job_progress::JobProgressUpdate;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};
use tiebeam_core::ConfigPath;
use tiebeam_core::apply_effects::{ClusterEvent, ClusterEventBody};
use tiebeam_proto::{ErrorCode, RpcError};

/// Longest time that a call waits for events, in seconds.
pub const POLL_S: u64 = 300;
/// The limit of polled subscriptions per user.
const PER_USER_MAX: usize = 64;

/// A subscription expires if it is not polled for this long. The time is measured from the start of
/// the last long poll.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2 * POLL_S);

/// The maximum number of job ids in a filter.
const JOBS_MAX: usize = 1_000;

#[derive(Clone, Debug, PartialEq)]
pub struct SubscriptionFilter {
    jobs: SubscriptionJobFilter,
    kinds: BTreeSet<String>,
    /// Events are delivered after this cursor. `None` means only future events.
    pub since: Option<(u64, u32)>,
    /// The term of the master that answered last, and the number of its progress updates by then.
    pub progress: Option<(u64, u64)>,
    /// Whether child jobs are reported. If so, each event of a child job names the parent job, and
    /// selecting a job in the filter also selects its children.
    pub parts: bool,
    /// Selects only the revisions that changed something at this path, whoever made them.
    pub path: Option<ConfigPath>,
}

#[derive(Clone, Debug, PartialEq)]
enum SubscriptionJobFilter {
    All,
    Mine,
    Named(BTreeSet<String>),
}

const KINDS: [&str; 7] = ["stage", "command", "progress", "config", "node", "cluster", "master"];

impl SubscriptionFilter {
    /// Parses the argument of `subscribe`.
    ///
    /// # Errors
    /// A key is unknown or its value is invalid. The error names the key.
    pub fn parse(value: &Value) -> Result<SubscriptionFilter, RpcError> {
        let mut filter = SubscriptionFilter {
            jobs: SubscriptionJobFilter::Mine,
            kinds: BTreeSet::new(),
            since: None,
            progress: None,
            parts: false,
            path: None,
        };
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
                    filter.jobs = parse_job_filter(value)
                        .ok_or_else(|| wrong("jobs", "\"mine\", \"all\" or a list of job ids"))?;
                }
                "kinds" => {
                    filter.kinds = parse_event_kinds(value).ok_or_else(|| {
                        wrong("kinds", &format!("a list of {}", KINDS.join(", ")))
                    })?;
                }
                "parts" => {
                    filter.parts = value.as_bool().ok_or_else(|| wrong("parts", "a boolean"))?
                }
                "path" => {
                    let path = value.as_str().and_then(|text| ConfigPath::parse(text).ok());
                    filter.path =
                        Some(path.ok_or_else(|| wrong("path", "a path such as app/web"))?);
                }
                "since" | "progress" if value.is_null() => {}
                "progress" => {
                    let mark = value.as_str().and_then(parse_cursor);
                    filter.progress =
                        Some(mark.ok_or_else(|| wrong("progress", "that of the last answer"))?);
                }
                "since" => {
                    let cursor = value.as_str().and_then(parse_cursor);
                    filter.since =
                        Some(cursor.ok_or_else(|| wrong("since", "the cursor of an event"))?);
                }
                other => {
                    let shown: String =
                        other.chars().filter(|c| !c.is_control()).take(64).collect();
                    return Err(wrong(
                        &shown,
                        "left out: keys are jobs, kinds, parts, path, progress and since",
                    ));
                }
            }
        }
        Ok(filter)
    }

    pub fn wants_progress(&self) -> bool {
        self.path.is_none() && self.matches_kind("progress")
    }

    fn matches_kind(&self, kind: &str) -> bool {
        self.kinds.is_empty() || self.kinds.contains(kind)
    }

    /// Whether `user`'s filter selects this job, which belongs to `owner`.
    fn matches_job(&self, user: &str, owner: &str, job: &str) -> bool {
        match &self.jobs {
            SubscriptionJobFilter::All => true,
            SubscriptionJobFilter::Mine => owner == user,
            SubscriptionJobFilter::Named(ids) => self.parts || ids.contains(job),
        }
    }

    /// Whether the filter lists one of `jobs`, or does not select jobs by id at all. The caller
    /// passes the ids of a job and its ancestors. This check is needed for a filter that includes
    /// child jobs (`parts`), because `matches_event` does not know a job's ancestors and so accepts
    /// every job id for such a filter.
    pub fn allows_any_of_job_ids(&self, jobs: &[String]) -> bool {
        match &self.jobs {
            SubscriptionJobFilter::Named(ids) => jobs.iter().any(|job| ids.contains(job)),
            _ => true,
        }
    }

    /// Whether `user`'s filter selects this event.
    pub fn matches_event(&self, user: &str, event: &ClusterEvent) -> bool {
        let (kind, job) = match &event.body {
            ClusterEventBody::Stage { job, .. } => ("stage", job),
            ClusterEventBody::Command { job, .. } => ("command", job),
            ClusterEventBody::Config { job, .. } => ("config", job),
            // These events belong to no job, so only the filter's kinds select them.
            ClusterEventBody::Node { .. } => return self.kinds.contains("node"),
            ClusterEventBody::Cluster { .. } => return self.kinds.contains("cluster"),
            ClusterEventBody::Master { .. } => return self.kinds.contains("master"),
        };
        self.matches_kind(kind) && self.matches_job(user, event.user(), job)
    }

    /// Whether `user`'s filter selects this progress update.
    pub fn matches_progress(&self, user: &str, update: &JobProgressUpdate) -> bool {
        self.matches_kind("progress") && self.matches_job(user, &update.user, &update.job)
    }
}

/// The maximum length of a job id.
const ID_BYTES_MAX: usize = 64;

fn parse_job_filter(value: &Value) -> Option<SubscriptionJobFilter> {
    match value {
        Value::Null => Some(SubscriptionJobFilter::Mine),
        Value::String(word) if word == "mine" => Some(SubscriptionJobFilter::Mine),
        Value::String(word) if word == "all" => Some(SubscriptionJobFilter::All),
        Value::Array(ids) if ids.len() <= JOBS_MAX => {
            let ids = ids.iter().map(|id| id.as_str().filter(|id| id.len() <= ID_BYTES_MAX));
            let ids = ids.map(|id| id.map(str::to_owned));
            ids.collect::<Option<BTreeSet<_>>>().map(SubscriptionJobFilter::Named)
        }
        _ => None,
    }
}

fn parse_event_kinds(value: &Value) -> Option<BTreeSet<String>> {
    if value.is_null() {
        return Some(BTreeSet::new());
    }
    let known = |kind: &Value| kind.as_str().filter(|kind| KINDS.contains(kind)).map(str::to_owned);
    value.as_array()?.iter().map(known).collect()
}

fn parse_cursor<N: std::str::FromStr>(text: &str) -> Option<(u64, N)> {
    let (index, number) = text.split_once('.')?;
    Some((index.parse().ok()?, number.parse().ok()?))
}

/// Formats a cursor for clients.
pub fn format_cursor(cursor: (u64, u32)) -> String {
    format!("{}.{}", cursor.0, cursor.1)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventSubscriptionCursor {
    /// The position of the last delivered event.
    pub cursor: (u64, u32),
    /// The number of job progress updates that had been published when the subscriber last read
    /// events. Only later updates are delivered to the subscriber.
    pub progress_count: u64,
}

/// The event subscriptions of polling clients.
#[derive(Default)]
pub struct PolledEventSubscriptions {
    inner: Mutex<SubscriptionTable>,
}

#[derive(Default)]
struct SubscriptionTable {
    by_id: HashMap<String, PolledEventSubscription>,
}

#[derive(Clone)]
struct PolledEventSubscription {
    user: String,
    filter: SubscriptionFilter,
    at: EventSubscriptionCursor,
    last_used: Instant,
}

impl PolledEventSubscriptions {
    /// Adds a subscription for this user and returns its id.
    ///
    /// # Errors
    /// The user has too many subscriptions.
    pub fn add(
        &self,
        user: &str,
        filter: SubscriptionFilter,
        at: EventSubscriptionCursor,
    ) -> Result<String, RpcError> {
        let mut table = self.inner.lock();
        table.by_id.retain(|_, subscription| subscription.last_used.elapsed() < IDLE_TIMEOUT);
        if table.by_id.values().filter(|s| s.user == user).count() >= PER_USER_MAX {
            let text = format!("you have {PER_USER_MAX} subscriptions already");
            return Err(RpcError::new(ErrorCode::TooBusy, text).hint("end some with unsubscribe"));
        }
        // Ids are random, so that an id from an earlier daemon process never matches another
        // client's subscription.
        let number =
            crate::local::keys::cluster_key::random_bytes::<8>().map_err(|_| rng_error())?;
        let id = format!("s{}", tiebeam_proto::canonical::hex(&number));
        let subscription = PolledEventSubscription {
            user: user.to_owned(),
            filter,
            at,
            last_used: Instant::now(),
        };
        table.by_id.insert(id.clone(), subscription);
        Ok(id)
    }

    /// The filter and the cursor of this user's subscription.
    ///
    /// # Errors
    /// There is no such subscription.
    pub fn find(
        &self,
        user: &str,
        id: &str,
    ) -> Result<(SubscriptionFilter, EventSubscriptionCursor), RpcError> {
        let mut table = self.inner.lock();
        let found = table.by_id.get_mut(id).filter(|subscription| subscription.user == user);
        let unknown = || {
            RpcError::new(ErrorCode::InvalidArguments, "there is no such subscription")
                .field("id")
                .hint("subscribe again, with `since` set to the last cursor")
        };
        let found = found.ok_or_else(unknown)?;
        found.last_used = Instant::now();
        Ok((found.filter.clone(), found.at))
    }

    /// Stores the position up to which a subscription has been read.
    pub fn advance_cursor(&self, id: &str, at: EventSubscriptionCursor) {
        if let Some(stored) = self.inner.lock().by_id.get_mut(id) {
            stored.at = at;
            stored.last_used = Instant::now();
        }
    }

    /// Removes a subscription. Returns false only if another call removed it at the same time.
    ///
    /// # Errors
    /// The user has no subscription with this id.
    pub fn remove(&self, user: &str, id: &str) -> Result<bool, RpcError> {
        self.find(user, id)?;
        Ok(self.inner.lock().by_id.remove(id).is_some())
    }
}

fn rng_error() -> RpcError {
    RpcError::new(ErrorCode::Internal, "the system gave no random number")
}
