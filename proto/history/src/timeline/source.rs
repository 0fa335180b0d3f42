//! The interface through which a timeline reads from a running cluster or from a support bundle.
//! Records are streamed newest first, so only the result needs memory. Every scan reports how much
//! of the history it covered.

use super::subject::Subject;
use crate::search_filter::SkippedValueJobs;
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;

/// The error for a timeline query that is invalid or whose records cannot be read. The text is
/// shown to the caller.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TimelineError(pub String);

/// Callback for each record of a scan. Returning `Break` ends the scan.
pub type RecordVisitor<'a> = &'a mut dyn FnMut(ScannedHistoryRecord<'_>) -> ControlFlow<()>;

/// A history record that a scan passes to its visitor.
#[derive(Clone, Copy, Debug)]
pub struct ScannedHistoryRecord<'a> {
    /// The record's index in the history's hash chain. A config change that is not archived yet has
    /// an index above the chain's head.
    pub index: u64,
    /// The record as canonical JSON.
    pub canonical: &'a [u8],
    /// The number of microseconds by which the master's clock was ahead when the record was
    /// written. This is derived from later corrections of that clock.
    pub off_us: i64,
}

/// A query for the records of a period. The bounds are approximate, so the caller must filter by
/// time again.
#[derive(Clone, Debug, Default)]
pub struct TimelineScanFilter {
    /// The start of the period, after correcting for errors of the master's clock.
    pub since: Option<Time>,
    /// The end of the period.
    pub until: Option<Time>,
    /// Selects only events of these types. An empty list selects all records except successful
    /// reads.
    pub events: &'static [&'static str],
    /// Whether the scan may skip all but the records of taken and freed locks.
    pub locks_only: bool,
    /// Only jobs of this name.
    pub name: Option<String>,
    /// Only jobs that involve this node.
    pub node: Option<u32>,
    /// The scan may skip these.
    pub skipped_value_jobs: SkippedValueJobs,
    /// If there are any, a scan of a path's changes may skip those that touch none of these.
    pub changed_parts: Vec<String>,
    /// Whether the scan may skip all but the caller's own jobs.
    pub own_jobs_only: bool,
}

/// The part of the history that a scan covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryScanCoverage {
    /// The scan covered the entire requested range.
    Complete,
    /// The scan stopped at the maximum number of records.
    Limit {
        /// The time of the last record that was scanned.
        time: Time,
        /// The config revision that the last scanned record created, if any.
        revision: Option<u64>,
    },
    /// Retention has deleted the records before this time.
    Deleted(Time),
    /// The support bundle that is being read has no records before this time.
    BundleStart(Time),
    /// This node lacks some records.
    Gap,
}

impl HistoryScanCoverage {
    /// A sentence that tells the user which records were not scanned.
    pub fn incompleteness_warning(self) -> Option<String> {
        match self {
            HistoryScanCoverage::Complete => None,
            HistoryScanCoverage::Limit { time, .. } => Some(format!(
                "This answer looks back only to {time}: there are too many records for one call. \
                 For earlier ones, give that time as `until`."
            )),
            HistoryScanCoverage::Deleted(time) => {
                Some(format!("This answer looks back only to {time}: earlier records are deleted."))
            }
            HistoryScanCoverage::BundleStart(time) => {
                Some(format!("This answer looks back only to {time}, where the bundle begins."))
            }
            HistoryScanCoverage::Gap => Some(
                "This answer may be incomplete: records are missing here, see history_verify."
                    .to_owned(),
            ),
        }
    }
}

/// The reason for which an unfinished job waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobWaitReason {
    /// The job was deferred and waits for its start time.
    StartTime,
    /// The job waits for its unfinished commands on these nodes.
    Commands(BTreeSet<u32>),
}

/// The data source of a timeline: history records, and current state such as members and config
/// values.
pub trait TimelineSource {
    /// Visits the records of a period, from the most recently appended to the oldest.
    fn scan_records(
        &self,
        query: &TimelineScanFilter,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, TimelineError>;

    /// Like `scan_records`, but it also finds the jobs that began by the period's end and ended
    /// long after it.
    fn scan_overlapping_jobs(
        &self,
        query: &TimelineScanFilter,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, TimelineError> {
        self.scan_records(query, visit)
    }

    /// Visits the changes at, above or below a path, starting with the highest revision. Only the
    /// period and `own_jobs_only` of the query apply.
    fn scan_config_changes(
        &self,
        path: &str,
        query: &TimelineScanFilter,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, TimelineError>;

    /// The jumps of the master's wall clock, with their history indexes, newest first.
    fn clock_step_events(&self) -> Result<&[(u64, Seen)], TimelineError>;

    fn find_job(&self, id: &str) -> Result<Option<Seen>, TimelineError>;

    /// A job's record as canonical JSON. Without it, answers name no triggers.
    fn job_json(&self, _id: &str) -> Result<Option<Vec<u8>>, TimelineError> {
        Ok(None)
    }

    /// The present value at a path, without secrets.
    fn value(&self, _path: &str) -> Result<Option<Value>, TimelineError> {
        Ok(None)
    }

    /// The most recent successful job before `job` that had the same name and parameters.
    fn previous_successful_job(&self, job: &Seen) -> Result<Option<Seen>, TimelineError>;

    /// The value at a path as one short line, now or at a revision.
    fn describe_value(
        &self,
        path: &str,
        revision: Option<u64>,
    ) -> Result<Option<String>, TimelineError>;

    /// Normalizes a config path. Returns `None` if `text` is not a valid path.
    fn parse_path(&self, text: &str) -> Option<String>;

    fn has_path(&self, path: &str) -> Result<bool, TimelineError>;

    fn is_user(&self, name: &str) -> Result<bool, TimelineError>;

    /// Whether a node with this id is a member, or was one.
    fn has_been_member(&self, node: u32) -> Result<bool, TimelineError>;

    /// The time at which a present member joined.
    fn joined_at(&self, node: u32) -> Option<Time>;

    /// Whether the job with id `job`, which `user` submitted, belongs to the caller's account.
    /// Comparing user names is not enough, because a deleted account may have had the same name.
    fn may_see_job(&self, user: &str, job: &str) -> bool;

    /// Whether a permit lets the caller read the log of this path. `scan_config_changes` then
    /// also visits the jobs of others, with only what `config_log` shows of them.
    fn may_read_log(&self, _path: &str) -> bool {
        false
    }

    /// Whether a permit lets the caller read this lock key.
    fn may_read_lock(&self, _key: &str) -> bool {
        false
    }

    /// The current state of the running cluster. Returns `None` if the source is a support bundle.
    fn live_cluster(&self) -> Option<&dyn TimelineLiveStateSource>;
}

/// The state of a running cluster that is not in the history: offline nodes and unfinished jobs.
pub trait TimelineLiveStateSource {
    fn is_offline(&self, node: u32) -> bool;

    /// Returns `None` if the job has ended.
    fn job_wait(&self, id: &str) -> Option<JobWaitReason>;

    /// A sentence on the time, the lock or the limit that holds a job up.
    fn describe_blocker(&self, _id: &str) -> Option<String> {
        None
    }

    /// One sentence each for the running, waiting and deferred jobs that were submitted by `until`.
    fn describe_unfinished(&self, about: Option<&Subject>, until: Option<Time>) -> Vec<String>;

    fn describe_last_device_action(&self, device: &str) -> String;

    /// What the list of a subject's feature says of it now.
    fn describe_state(&self, _: &Subject) -> Vec<String> {
        Vec::new()
    }

    /// Sentences about a subject's present problems, for callers who may see everything.
    fn describe_condition(&self, _: &Subject) -> Vec<String> {
        Vec::new()
    }

    /// The paths that the servers of this host or template read, the last changed ones first.
    fn paths_read_by_servers(&self, _name: &str) -> Vec<String> {
        Vec::new()
    }

    /// The offline nodes on which the subject is out of date.
    fn awaited_nodes(&self, _: &Subject) -> Vec<u32> {
        Vec::new()
    }

    /// Whether a token or permit is no longer valid.
    fn has_lapsed(&self, _: &Subject) -> bool {
        false
    }

    /// Whether the user has the right to this call now, and needs an approval for it.
    fn needs_approval(&self, _user: &str, _job: &str, _path: Option<&str>) -> bool {
        false
    }

    /// The present problems.
    fn problems(&self) -> Vec<super::Problem> {
        Vec::new()
    }

    fn has_master(&self) -> bool {
        true
    }
}
