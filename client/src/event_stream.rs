//! Receives the cluster's events by long polling.
//!
//! A stream remembers the cursor of its last event. If the subscription is lost with its node or
//! master, the stream resubscribes from that cursor. It misses no event that the cluster still
//! retains.

use crate::async_client::Client;
use crate::error::Error;
use serde_json::{Map, Value, json};
use std::collections::VecDeque;
use std::time::Duration;
use tiebeam_proto::ErrorCode;
use tokio::task::JoinSet;

/// Duration of one long poll. It is short enough to detect a lost master.
const POLL: Duration = Duration::from_secs(20);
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

/// A subscription to events. Call [`next`](Self::next) in a loop.
#[derive(Debug)]
pub struct EventStream {
    client: Client,
    filter: EventFilter,
    subscription: Option<Value>,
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
        EventStream { client, filter, subscription: None, polling, pending, renewals: 0 }
    }

    /// The cursor to resume from, after the last returned event.
    pub fn cursor(&self) -> Option<&str> {
        self.filter.since.as_deref()
    }

    /// Waits for the next event, across lost connections and master changes. This method is cancel
    /// safe: dropping the future, as a timeout does, loses no event.
    ///
    /// # Errors
    /// [`Error::EventGap`] once, if the cluster has dropped the events after the cursor, or if the
    /// connection was lost before there was a cursor. The next call continues after the gap.
    /// Otherwise the errors of any call.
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
                return Ok(event);
            }
            self.fetch_events().await?;
        }
    }

    /// Unsubscribes. A user may have 64 subscriptions at a time, and a subscription that is not
    /// closed counts against that limit for a few more minutes.
    pub async fn close(self) {
        if let Some(subscription) = self.subscription {
            // Ignore errors. If the node no longer knows the subscription, it has already ended.
            let _ = self.client.call("unsubscribe", json!([subscription]), true).await;
        }
    }

    async fn fetch_events(&mut self) -> Result<(), Error> {
        if self.polling.is_empty() {
            let subscription = match &self.subscription {
                Some(subscription) => subscription.clone(),
                None => {
                    let filter = json!([self.filter.to_json()]);
                    let reply = self.client.call_idempotent("subscribe", filter).await?;
                    self.subscription.insert(reply).clone()
                }
            };
            let client = self.client.clone();
            let call = json!([subscription, POLL.as_secs()]);
            // Do not mark this call as repeatable. The node delivers each event only once, so a
            // retry would skip the events of a lost response.
            let answer = async move { client.call_long_poll("events", call, false, POLL).await };
            self.polling.spawn(answer);
        }
        match self.polling.join_next().await {
            Some(Ok(Ok(Value::Array(events)))) => {
                self.renewals = 0;
                self.pending.extend(events.into_iter().map(Event::from_value));
                Ok(())
            }
            Some(Ok(Err(error))) if needs_resubscribe(&error) => self.drop_lost_subscription(error),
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
