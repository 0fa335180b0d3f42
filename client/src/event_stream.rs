//! Receives the cluster's events by long polling.
//!
//! Each poll names the filter and a cursor, so any master can answer it, and it can be repeated.

use crate::async_client::Client;
use crate::error::Error;
use futures_util::Stream;
use serde_json::{Map, Value, json};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::task::JoinSet;

/// Duration of one long poll. Proxies and firewalls may drop a connection after 30 s.
pub(crate) const POLL: Duration = Duration::from_secs(25);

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
    /// The master's mark for the progress events, which have no cursor.
    progress: Option<Value>,
    /// The long poll in flight. It runs as a task, so that its events survive a cancelled
    /// [`next`](Self::next).
    polling: JoinSet<Result<Value, Error>>,
    pending: VecDeque<Event>,
}

impl EventStream {
    pub(crate) fn new(client: Client, filter: EventFilter) -> EventStream {
        let polling = JoinSet::new();
        let pending = VecDeque::new();
        EventStream { client, filter, progress: None, polling, pending }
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
                if !event.kind.is_empty() {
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

    fn begin_poll(&mut self) {
        let mut filter = self.filter.to_json();
        if let Some(mark) = &self.progress {
            filter["progress"] = mark.clone();
        }
        // The first poll only fetches a cursor, so that a lost master leaves no gap.
        let wait = if self.filter.since.is_none() { Duration::ZERO } else { POLL };
        let call = json!([filter, wait.as_secs()]);
        let client = self.client.clone();
        self.polling.spawn(async move { client.call_long_poll("events", call, true, wait).await });
    }

    async fn fetch_events(&mut self) -> Result<(), Error> {
        if self.polling.is_empty() {
            self.begin_poll();
        }
        match self.polling.join_next().await {
            Some(Ok(Ok(Value::Array(events)))) => {
                self.pending.extend(events.into_iter().map(Event::from_value));
                Ok(())
            }
            Some(Ok(Err(error))) => Err(error),
            Some(Ok(Ok(_)) | Err(_)) | None => Err(Error::Answer {
                address: "the cluster".to_owned(),
                method: "events".to_owned(),
                reason: "no list".to_owned(),
            }),
        }
    }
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
