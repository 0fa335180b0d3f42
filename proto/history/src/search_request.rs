//! Parses the argument of `job_history`, and evaluates the search conditions that require reading
//! the record because no index covers them.

use crate::content_filter::{HistoryContentFilter, HistorySearchHit};
use crate::job_counts::JobCountGroupKey;
use crate::search_filter::HistoryFilter;
use serde_json::Value;
use tiebeam_proto::record::{JobRecord, Mode};
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;
use tiebeam_proto::{ErrorCode, Outcome, RpcError};

/// The default number of records in a page.
const DEFAULT_PAGE_SIZE: usize = 50;

/// Maximum number of records per page. A page of 1,000 summaries is about 300 KB.
pub const PAGE_RECORDS_MAX: usize = 1_000;

/// The arguments of `job_history`: a filter, a cursor and a page size.
#[derive(Clone, Debug, Default)]
pub struct HistorySearchRequest {
    pub filter: HistoryFilter,
    pub content: HistoryContentFilter,
    /// The keys by which jobs are counted. With none, the records are listed.
    pub count: Vec<JobCountGroupKey>,
    /// The cursor from the previous page.
    pub cursor: Option<String>,
    /// The maximum number of records in the page, from 1 to [`PAGE_RECORDS_MAX`].
    pub limit: usize,
    pub listing: JobListingOptions,
}

/// The options of a `job_history` request that cannot be evaluated with the history's indexes. The
/// caller applies them to the records that the search returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobListingOptions {
    pub hides_child_jobs: bool,
    pub hides_dry_runs: bool,
    pub hides_bookkeeping: bool,
    /// Whether each job's summary gets its target and its error.
    pub has_details: bool,
}

impl HistorySearchRequest {
    /// Reads the argument of `job_history`: an object, or nothing.
    ///
    /// # Errors
    /// `invalid_arguments` with the offending key.
    pub fn from_json(argument: &Value) -> Result<HistorySearchRequest, RpcError> {
        let mut request =
            HistorySearchRequest { limit: DEFAULT_PAGE_SIZE, ..HistorySearchRequest::default() };
        let filter = match argument {
            Value::Null => return Ok(request),
            Value::Object(filter) => filter,
            _ => return Err(invalid_value_error("filter", "an object")),
        };
        for (key, value) in filter {
            if !value.is_null() {
                request.parse_filter_key(key, value)?;
            }
        }
        Ok(request)
    }

    /// Whether the indexes cannot decide the search, so that [`Self::match_record`] is needed.
    pub fn needs_records(&self) -> bool {
        let JobListingOptions { hides_child_jobs, hides_dry_runs, hides_bookkeeping, .. } =
            self.listing;
        !self.content.is_empty()
            || self.filter.device.is_some()
            || self.filter.parent.is_some()
            || hides_child_jobs
            || hides_dry_runs
            || hides_bookkeeping
    }

    /// Checks a record against the search conditions that no index covers. The exception is the
    /// option `bookkeeping`, which controls whether internal jobs that only record state for
    /// another job are listed. The caller must apply that option, because recognizing such a job
    /// requires the catalogue of jobs.
    pub fn match_record(&self, canonical: &[u8]) -> Option<HistorySearchHit> {
        let found = self.content.match_record(canonical)?;
        let device = self.filter.device.as_deref();
        let is_about_device =
            device.is_none_or(|device| Seen::read(canonical).is_about_device(device));
        (is_about_device && self.matches_parent_and_mode(canonical)).then_some(found)
    }

    fn matches_parent_and_mode(&self, canonical: &[u8]) -> bool {
        let JobListingOptions { hides_child_jobs, hides_dry_runs, .. } = self.listing;
        let wanted_parent = self.filter.parent.as_deref();
        if wanted_parent.is_none() && !hides_child_jobs && !hides_dry_runs {
            return true;
        }
        let Ok(job) = serde_json::from_slice::<JobRecord>(canonical) else {
            return wanted_parent.is_none();
        };
        let parent = job.part_of().map(|(parent, _)| parent);
        let is_hidden =
            hides_child_jobs && parent.is_some() || hides_dry_runs && job.mode == Mode::DryRun;
        !is_hidden && (wanted_parent.is_none() || wanted_parent == parent)
    }

    fn parse_filter_key(&mut self, key: &str, value: &Value) -> Result<(), RpcError> {
        let filter = &mut self.filter;
        let text = || {
            value.as_str().map(str::to_owned).ok_or_else(|| invalid_value_error(key, "a string"))
        };
        let time = || {
            value.as_str().and_then(Time::parse).ok_or_else(|| invalid_value_error(key, "RFC 3339"))
        };
        let number = || {
            let digits = value.as_str().and_then(|digits| digits.parse().ok());
            value.as_u64().or(digits).ok_or_else(|| invalid_value_error(key, "an integer"))
        };
        let flag = || value.as_bool().ok_or_else(|| invalid_value_error(key, "true or false"));
        match key {
            "parts" => self.listing.hides_child_jobs = !flag()?,
            "dry_runs" => self.listing.hides_dry_runs = !flag()?,
            "bookkeeping" => self.listing.hides_bookkeeping = !flag()?,
            "details" => self.listing.has_details = flag()?,
            "name" => filter.name = Some(text()?),
            "user" => filter.user = Some(text()?),
            "job" => filter.job = Some(text()?),
            "device" => filter.device = Some(text()?),
            "whole" => filter.parent = Some(text()?),
            "kind" => {
                let list = if value.is_array() {
                    value.clone()
                } else {
                    Value::Array(vec![value.clone()])
                };
                filter.kinds = serde_json::from_value(list)
                    .map_err(|_| invalid_value_error(key, "read, modify or act"))?;
            }
            "node" => {
                let node =
                    u32::try_from(number()?).map_err(|_| invalid_value_error(key, "a node id"))?;
                filter.node = Some(node);
            }
            "outcome" => {
                let word = Outcome::ALL.into_iter().find(|word| value == word.name());
                let words = Outcome::ALL.map(Outcome::name).join(", ");
                filter.outcome = Some(word.ok_or_else(|| invalid_value_error(key, &words))?);
            }
            "stage" => {
                let stage = serde_json::from_value(value.clone());
                let words = tiebeam_proto::Stage::ALL.map(|it| it.name()).join(", ");
                filter.stage = Some(stage.map_err(|_| invalid_value_error(key, &words))?);
            }
            "since" => filter.since = Some(time()?),
            "until" => filter.until = Some(time()?),
            "revision" => filter.revision = Some(number()?),
            "text" => self.content.set_text(&text()?)?,
            "where" => self.content.set_parameters(value)?,
            "path" => self.content.set_path(&text()?)?,
            "count" => self.count = JobCountGroupKey::parse_list(value)?,
            "cursor" => self.cursor = Some(text()?),
            "limit" => {
                let limit = usize::try_from(number()?).unwrap_or(usize::MAX);
                if limit == 0 || limit > PAGE_RECORDS_MAX {
                    return Err(invalid_value_error(key, "1 to 1000"));
                }
                self.limit = limit;
            }
            _ => return Err(unknown_key_error(key)),
        }
        Ok(())
    }
}

fn unknown_key_error(key: &str) -> RpcError {
    let shown: String = key.chars().filter(|c| !c.is_control()).take(64).collect();
    let error = format!("`{shown}` is not a key of the filter");
    RpcError::new(ErrorCode::InvalidArguments, error).field(shown).hint(
        "name, user, node, device, outcome, stage, since, until, revision, job, kind, text, \
         where, path, count, whole, parts, dry_runs, bookkeeping, details, cursor, limit",
    )
}

/// The error for a key of the filter whose value does not have the expected `form`.
pub fn invalid_value_error(key: &str, form: &str) -> RpcError {
    let message = format!("`{key}` has not the right form");
    RpcError::new(ErrorCode::InvalidArguments, message).field(key).hint(format!("expected: {form}"))
}
