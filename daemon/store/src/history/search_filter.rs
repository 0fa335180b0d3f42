//! Parses the argument of `job_history`, and evaluates the search conditions that require reading
//! the record because no index covers them.

use super::block_summary::HistoryBlockSummary;
use super::index_fields::{HistoryRecordIndexFields, HistoryRecordType};
use super::search::PAGE_RECORDS_MAX;
use super::segment_index_writer::encode_term;
use serde_json::Value;
use tiebeam_proto::time::Time;
use tiebeam_proto::{ErrorCode, Outcome, RpcError, Stage};

/// The default number of records in a page.
const DEFAULT_PAGE_SIZE: usize = 50;

/// The types of records that a search selects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HistoryRecordTypeFilter {
    /// All records except cluster events, such as a change of master.
    #[default]
    Listed,
    /// Everything except full configuration trees and successful reads.
    Notable,
    /// Jobs that created a config revision.
    Changes,
    /// Events with one of these names. Also matches events whose name is unknown, because an older
    /// daemon version indexed them without it.
    Events(&'static [&'static str]),
}

impl HistoryRecordTypeFilter {
    fn includes(self, facts: &HistoryRecordIndexFields) -> bool {
        match (self, facts.subject) {
            (HistoryRecordTypeFilter::Listed, subject) => subject != HistoryRecordType::Other,
            (HistoryRecordTypeFilter::Notable, HistoryRecordType::Other) => facts.may_be_event(),
            (HistoryRecordTypeFilter::Notable, HistoryRecordType::Tree) => false,
            (HistoryRecordTypeFilter::Notable, _) => {
                !(facts.is_read_job() && facts.outcome == Some(Outcome::Ok))
            }
            (HistoryRecordTypeFilter::Changes, _) => facts.revision.is_some(),
            (HistoryRecordTypeFilter::Events(words), _) => {
                facts.may_be_event() && may_match_event_name(words, facts.job_or_event_name())
            }
        }
    }
}

fn may_match_event_name(words: &[&str], word: &str) -> bool {
    word.is_empty() || words.contains(&word)
}

/// Whether a job of this name may run a device action or change a device's entry in the
/// configuration.
fn is_device_job(name: &str) -> bool {
    ["device_", "firmware_f", "vcenter_"].iter().any(|start| name.starts_with(start))
}

/// A search filter. An empty one matches everything that the caller may see.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryFilter {
    /// The job's name.
    pub name: Option<String>,
    pub user: Option<String>,
    /// The master that accepted the job, or a node that ran one of its commands.
    pub node: Option<u32>,
    pub outcome: Option<Outcome>,
    /// The job's last stage.
    pub stage: Option<Stage>,
    /// The earliest end time, inclusive.
    pub since: Option<Time>,
    /// The latest end time, inclusive.
    pub until: Option<Time>,
    /// The config revision that the job created.
    pub revision: Option<u64>,
    /// The job's id. Records that were added to the job after it ended (addenda) match too.
    pub job: Option<String>,
    /// A device name. Device names are not indexed, so this field only narrows the search to jobs
    /// that change or act on some device. The caller must check each job's record for the name.
    pub device: Option<String>,
    /// The id of a parent job whose children are wanted. Parents are not indexed, so the caller
    /// must check the records.
    pub parent: Option<String>,
    /// The job kinds to match. An empty list matches all records.
    pub kinds: Vec<tiebeam_proto::Kind>,
    /// A full-text query. This version rejects it.
    pub text: Option<String>,
    /// The types of records to match.
    pub subjects: HistoryRecordTypeFilter,
    /// The lowest record index to search.
    pub first_record: u64,
    /// If the caller may see only their own jobs, the lowest job sequence number that belongs to
    /// the caller's account. Earlier jobs with the same user name belong to a deleted account.
    pub first_own_job: u64,
}

/// The arguments of `job_history`: a filter, a cursor and a page size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistorySearchRequest {
    pub filter: HistoryFilter,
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
                filter.outcome = Some(word.ok_or_else(|| invalid_value_error(key, "an outcome"))?);
            }
            "stage" => {
                let stage = serde_json::from_value(value.clone());
                filter.stage = Some(stage.map_err(|_| invalid_value_error(key, "a stage"))?);
            }
            "since" => filter.since = Some(time()?),
            "until" => filter.until = Some(time()?),
            "revision" => filter.revision = Some(number()?),
            "text" => return Err(RpcError::not_in_this_version("text")),
            "cursor" => self.cursor = Some(text()?),
            "limit" => {
                let limit = usize::try_from(number()?).unwrap_or(usize::MAX);
                if limit == 0 || limit > PAGE_RECORDS_MAX {
                    return Err(invalid_value_error(key, "1 to 1000"));
                }
                self.limit = limit;
            }
            _ => {
                let shown: String = key.chars().filter(|c| !c.is_control()).take(64).collect();
                let error = format!("`{shown}` is not a key of the filter");
                return Err(RpcError::new(ErrorCode::InvalidArguments, error).field(shown).hint(
                    "name, user, node, device, outcome, stage, since, until, revision, job, \
                     kind, whole, parts, dry_runs, bookkeeping, details, cursor, limit",
                ));
            }
        }
        Ok(())
    }
}

fn invalid_value_error(key: &str, form: &str) -> RpcError {
    let message = format!("`{key}` has not the right form");
    RpcError::new(ErrorCode::InvalidArguments, message).field(key).hint(format!("expected: {form}"))
}

impl HistoryFilter {
    pub(super) fn matches(
        &self,
        facts: &HistoryRecordIndexFields,
        visible_to: Option<&str>,
    ) -> bool {
        let own = |user: &str| {
            facts.user == user && facts.job_id().is_some_and(|id| id.sequence >= self.first_own_job)
        };
        visible_to.is_none_or(own)
            && self.subjects.includes(facts)
            && self.name.as_ref().is_none_or(|name| *name == facts.name && facts.job_id().is_some())
            && self.user.as_ref().is_none_or(|user| *user == facts.user)
            && (self.device.is_none() || is_device_job(&facts.name) && !facts.is_read_job())
            && (self.kinds.is_empty()
                || facts.job_id().and(facts.kind).is_some_and(|kind| self.kinds.contains(&kind)))
            && self.node.is_none_or(|node| facts.nodes.contains(&node))
            && self.outcome.is_none_or(|outcome| facts.outcome == Some(outcome))
            && self.stage.is_none_or(|stage| facts.job_stage() == Some(stage))
            && self.since.is_none_or(|since| facts.end_time_by_master_clock() >= since.0)
            && self.until.is_none_or(|until| facts.end_time_by_master_clock() <= until.0)
            && self.revision.is_none_or(|revision| facts.revision == Some(revision))
    }

    pub(super) fn overlaps_time_range(&self, (earliest, latest): (i64, i64)) -> bool {
        self.since.is_none_or(|since| latest >= since.0)
            && self.until.is_none_or(|until| earliest <= until.0)
    }

    pub(super) fn may_match_block(
        &self,
        summary: &HistoryBlockSummary<'_>,
        visible_to: Option<&str>,
    ) -> bool {
        let user = |user: &str| summary.users.contains(&user);
        let has_events = match self.subjects {
            HistoryRecordTypeFilter::Events(words) => {
                summary.names.iter().any(|word| may_match_event_name(words, word))
            }
            _ => true,
        };
        self.overlaps_time_range(summary.times)
            && has_events
            && self.name.as_ref().is_none_or(|name| summary.names.contains(&name.as_str()))
            && self.user.as_ref().is_none_or(|name| user(name))
            && (self.device.is_none() || summary.names.iter().any(|n| is_device_job(n)))
            && visible_to.is_none_or(user)
            && self.node.is_none_or(|node| summary.nodes.iter().any(|set| set.contains(&node)))
    }

    pub(super) fn required_index_terms(&self, visible_to: Option<&str>) -> Vec<Vec<u8>> {
        let text =
            |field: u8, text: Option<&str>| text.map(|text| encode_term(field, text.as_bytes()));
        let node = self.node.map(|node| encode_term(b'd', &node.to_be_bytes()));
        let outcome = text(b'o', self.outcome.map(Outcome::name));
        let name = text(b'n', self.name.as_deref());
        let user = text(b'u', self.user.as_deref());
        [node, name, user, text(b'u', visible_to), outcome].into_iter().flatten().collect()
    }
}
