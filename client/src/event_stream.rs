//! Receives the cluster's events by long polling.
//!
//! Each poll names the filter and a cursor, so any master can answer it, and it can be repeated.
//! Only daemons before 0.1.2 need a subscription.

use crate::async_client::Client;
use crate::error::Error;
use futures_util::Stream;
use serde_json::{Map, Value, json};
use std::collections::VecDeque;
use std::time::Duration;
use tiebeam_proto::ErrorCode;
use tokio::task::JoinSet;

/// Duration of one long poll. Proxies and firewalls may drop a connection after 30 s.
pub(crate) const POLL: Duration = Duration::from_secs(25);
/// Limit on consecutive resubscriptions without a successful poll.
const RENEWALS_MAX: u32 = 3;

/// Selects the jobs whose events are delivered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum JobsFilter {
    /// Every job that the caller may see.
    All,
    /// The caller's own jobs.
    #[default]
    Mine,
    /// The jobs with these ids.
    Ids(Vec<String>),
}

/// Selects the events to deliver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventFilter {
    /// The jobs whose events are delivered.
    pub jobs: JobsFilter,
    /// The kinds to deliver: `stage`, `command`, `progress`, `config`, `node`, `cluster`, `master`.
    /// Empty means the first four. Events that belong to no job are delivered only if their kind is
    /// listed.
    pub kinds: Vec<String>,
    /// Delivers only the events after this cursor.
    pub since: Option<String>,
}

impl EventFilter {
    fn to_json(&self) -> Value {
        let jobs = match &self.jobs {
            JobsFilter::All => json!("all"),
            JobsFilter::Mine => json!("mine"),
            JobsFilter::Ids(ids) => json!(ids),
        };
        let mut filter = Map::from_iter([("jobs".to_owned(), jobs)]);
        if !self.kinds.is_empty() {
            filter.insert("kinds".to_owned(), json!(self.kinds));
        }
        if let Some(cursor) = &self.since {
            filter.insert("since".to_owned(), json!(cursor));
        }
        Value::Object(filter)
    }
}

/// One event.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// The event's position in the stream. Progress and output events have none, because they are
    /// best effort.
    pub cursor: Option<String>,
    /// The event's type.
    pub kind: String,
    /// The id of the job that the event belongs to.
    pub job: Option<String>,
    /// The raw event, with all its fields.
    pub value: Value,
}

impl Event {
    /// Parses one element of the list that the `events` call returns.
    pub fn from_value(value: Value) -> Event {
        let text = |key: &str| value[key].as_str().map(str::to_owned);
        Event {
            cursor: text("cursor"),
            kind: text("kind").unwrap_or_default(),
            job: text("job"),
            value,
        }
    }
}

/// The cluster's events. Call [`next`](Self::next) in a loop, or use
/// [`into_stream`](Self::into_stream).
#[derive(Debug)]
pub struct EventStream {
    client: Client,
    filter: EventFilter,
    subscription: Option<Value>,
    /// The master's mark for the progress events, which have no cursor.
    progress: Option<Value>,
    /// The long poll in flight. It runs as a task, so that its events survive a cancelled
    /// [`next`](Self::next).
    polling: JoinSet<Result<Value, Error>>,
    pending: VecDeque<Event>,
    renewals: u32,
}

impl EventStream {
    pub(crate) fn new(client: Client, filter: EventFilter) -> EventStream {
        let polling = JoinSet::new();
        let pending = VecDeque::new();
        EventStream {
            client,
            filter,
            subscription: None,
            progress: None,
            polling,
            pending,
            renewals: 0,
        }
    }

    /// The cursor to resume from, after the last returned event.
    pub fn cursor(&self) -> Option<&str> {
        self.filter.since.as_deref()
    }

    /// Waits for the next event, across lost connections and master changes. This method is cancel
    /// safe: dropping the future, as a timeout does, loses no event.
    ///
    /// # Errors
    /// [`Error::EventGap`] once, if the cluster has dropped the events after the cursor. The next
    /// call continues after the gap. Otherwise the errors of any call.
    pub async fn next(&mut self) -> Result<Event, Error> {
        loop {
            if let Some(event) = self.pending.pop_front() {
                if let Some(gap) = event.value.get("gap") {
                    let from = gap["to"].as_str().unwrap_or_default().to_owned();
                    return Err(Error::EventGap { from });
                }
                if event.cursor.is_some() {
                    self.filter.since.clone_from(&event.cursor);
                }
                if !event.kind.is_empty() || self.subscription.is_some() {
                    return Ok(event);
                }
                self.progress = event.value.get("progress").cloned();
                continue;
            }
            self.fetch_events().await?;
        }
    }

    /// The results of [`next`](Self::next) as a `futures` stream. It never ends, and goes on after
    /// an error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Event, Error>> + Send + Unpin {
        Box::pin(futures_util::stream::unfold(self, |mut events| async move {
            Some((events.next().await, events))
        }))
    }

    /// Ends the subscription that a daemon before 0.1.2 needs. With a later one, dropping the
    /// stream is enough.
    pub async fn close(self) {
        if let Some(subscription) = self.subscription {
            // Ignore errors. If the node no longer knows the subscription, it has already ended.
            let _ = self.client.call("unsubscribe", json!([subscription]), true).await;
        }
    }

    fn begin_poll(&mut self) {
        let mut filter = self.filter.to_json();
        if let Some(mark) = &self.progress {
            filter["progress"] = mark.clone();
        }
        // A subscription delivers each event once, so a retry would skip those of a lost answer.
        let repeatable = self.subscription.is_none();
        // The first poll only fetches a cursor, so that a lost master leaves no gap.
        let wait = if repeatable && self.filter.since.is_none() { Duration::ZERO } else { POLL };
        let call = json!([self.subscription.clone().unwrap_or(filter), wait.as_secs()]);
        let client = self.client.clone();
        self.polling
            .spawn(async move { client.call_long_poll("events", call, repeatable, wait).await });
    }

    /// Takes the next older form of polling. If the filter itself is wrong, `subscribe` says so.
    async fn fall_back(&mut self) -> Result<(), Error> {
        if self.progress.take().is_none() {
            let filter = json!([self.filter.to_json()]);
            self.subscription = Some(self.client.call_idempotent("subscribe", filter).await?);
        }
        Ok(())
    }

    async fn fetch_events(&mut self) -> Result<(), Error> {
        if self.polling.is_empty() {
            self.begin_poll();
        }
        match self.polling.join_next().await {
            Some(Ok(Ok(Value::Array(events)))) => {
                self.renewals = 0;
                self.pending.extend(events.into_iter().map(Event::from_value));
                Ok(())
            }
            Some(Ok(Err(error))) if self.subscription.is_some() && needs_resubscribe(&error) => {
                self.drop_lost_subscription(error)
            }
            Some(Ok(Err(error))) if error.code() == Some(ErrorCode::InvalidArguments) => {
                self.fall_back().await
            }
            Some(Ok(Err(error))) => Err(error),
            Some(Ok(Ok(_)) | Err(_)) | None => {
                self.subscription = None;
                Err(Error::Answer {
                    address: "the cluster".to_owned(),
                    method: "events".to_owned(),
                    reason: "no list".to_owned(),
                })
            }
        }
    }

    /// Drops a subscription that was lost with its node or master. The next poll resubscribes from
    /// the cursor.
    fn drop_lost_subscription(&mut self, error: Error) -> Result<(), Error> {
        self.subscription = None;
        self.renewals += 1;
        if self.renewals > RENEWALS_MAX {
            self.renewals = 0;
            return Err(error);
        }
        match self.filter.since {
            Some(_) => Ok(()),
            // Report a gap. Without a cursor to resume from, events may have been missed while the
            // subscription was lost.
            None => Err(Error::EventGap { from: "now".to_owned() }),
        }
    }
}

/// Whether to resubscribe from the cursor, because the subscription is unknown or a response with
/// events may have been lost.
fn needs_resubscribe(error: &Error) -> bool {
    matches!(
        error.code(),
        Some(
            ErrorCode::UnknownJobId
                | ErrorCode::InvalidArguments
                | ErrorCode::InvalidParameter
                | ErrorCode::OutcomeUnknown
        )
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_omits_unset_fields() {
        assert_eq!(EventFilter::default().to_json(), json!({"jobs": "mine"}));
        let filter = EventFilter {
            jobs: JobsFilter::Ids(vec!["11.2".into()]),
            kinds: vec!["stage".into()],
            since: Some("7.1".into()),
        };
        assert_eq!(filter.to_json(), json!({"jobs": ["11.2"], "kinds": ["stage"], "since": "7.1"}));
    }
}
