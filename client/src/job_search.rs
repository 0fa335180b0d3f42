//! Searches the history's jobs, with types for the filter and the result.

use crate::async_client::malformed_reply;
use crate::{Client, Error, Outcome};
use serde::Deserialize;
use serde_json::{Map, Value};

const PAGE_MAX: usize = 1000;

/// Selects jobs. The default selects all that the caller may see.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct JobFilter(Map<String, Value>);

/// A job as the history lists it. [`Client::info`] has the whole record.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct JobSummary {
    /// The id, such as `11.42`.
    pub job: String,
    /// The kind of job, such as `config_set`.
    pub name: String,
    /// Who started it.
    pub user: String,
    /// `None` while it runs.
    pub outcome: Option<Outcome>,
    /// The first 120 bytes of the reason.
    pub reason: Option<String>,
    /// The revision that it made.
    pub revision: Option<u64>,
    /// An RFC 3339 time.
    pub submitted: String,
    /// An RFC 3339 time, or `None` while it runs.
    pub ended: Option<String>,
}

impl JobFilter {
    /// Sets any key of `job_history`'s filter.
    pub fn with(mut self, key: &str, value: impl Into<Value>) -> JobFilter {
        self.0.insert(key.to_owned(), value.into());
        self
    }

    /// Only jobs of this name.
    pub fn name(self, name: &str) -> JobFilter {
        self.with("name", name)
    }

    /// Only the jobs of this user.
    pub fn user(self, user: &str) -> JobFilter {
        self.with("user", user)
    }

    /// Only the jobs on this device.
    pub fn device(self, device: &str) -> JobFilter {
        self.with("device", device)
    }

    /// Only the jobs that changed something at or below this path.
    pub fn path(self, path: &str) -> JobFilter {
        self.with("path", path)
    }

    /// Only the jobs whose records contain this text.
    pub fn text(self, text: &str) -> JobFilter {
        self.with("text", text)
    }

    /// Only the jobs that ended at this RFC 3339 time or later.
    pub fn since(self, since: &str) -> JobFilter {
        self.with("since", since)
    }

    /// Only the jobs that ended at this RFC 3339 time or before.
    pub fn until(self, until: &str) -> JobFilter {
        self.with("until", until)
    }

    /// Only the jobs that ended so.
    pub fn outcome(self, outcome: Outcome) -> JobFilter {
        self.with("outcome", outcome.name())
    }
}

impl From<JobFilter> for Map<String, Value> {
    fn from(filter: JobFilter) -> Self {
        filter.0
    }
}

impl Client {
    /// The newest `limit` jobs that match, without the access records that [`Client::history`] has.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn job_history(
        &self,
        filter: JobFilter,
        limit: usize,
    ) -> Result<Vec<JobSummary>, Error> {
        let mut filter = filter.with("limit", limit.clamp(1, PAGE_MAX)).0;
        filter.entry("kind").or_insert_with(|| ["read", "modify", "act"].into());
        let mut pages = self.history_pages(filter);
        let mut records = Vec::new();
        while records.len() < limit
            && let Some(page) = pages.next().await?
        {
            records.extend(page.records);
        }
        records.truncate(limit);
        serde_json::from_value(records.into())
            .map_err(|_| malformed_reply("job_history", "no jobs"))
    }
}
