//! The interface through which jobs read the history. Records are streamed newest first, so only
//! the result needs memory. Every scan reports how much of the history it covered.

use crate::JobError;
use serde_json::Value;
use std::ops::ControlFlow;
use tiebeam_core::ConfigPath;
use tiebeam_core::user_name_reuse::JobVisibilityScope;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;

/// Callback for each record of a scan. Returning `Break` ends the scan.
pub type RecordVisitor<'a> = &'a mut dyn FnMut(ScannedHistoryRecord<'_>) -> ControlFlow<()>;

/// A closure that scans the history on behalf of a job, and returns the job's output.
pub type HistoryReadFn = Box<dyn FnOnce(&dyn JobHistoryReader) -> Result<Value, JobError> + Send>;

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
    /// Only jobs of this name.
    pub name: Option<&'static str>,
    /// Only jobs that involve this node.
    pub node: Option<u32>,
    /// Selects only the jobs that this user owns.
    pub owner: Option<JobVisibilityScope>,
}

/// A query for the jobs that changed the configuration at, above or below a path.
#[derive(Clone, Debug, Default)]
pub struct ConfigChangeQuery {
    /// The configuration path whose changes are returned.
    pub path: ConfigPath,
    /// The newest config revision to scan.
    pub last_revision: Option<u64>,
    /// The oldest config revision to scan.
    pub first_revision: u64,
    /// The scan ends at the first change before this time.
    pub since: Option<Time>,
    /// Changes after this time are skipped.
    pub until: Option<Time>,
    /// Selects only the jobs that this user owns.
    pub owner: Option<JobVisibilityScope>,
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
            HistoryScanCoverage::Gap => Some(
                "This answer may be incomplete: records are missing here, see history_verify."
                    .to_owned(),
            ),
        }
    }
}

/// Scans the history of this node. The calls block.
pub trait JobHistoryReader {
    /// Visits the records of a period, from the most recently appended to the oldest. With
    /// an `owner`, only that user's jobs are visited.
    fn scan_records(
        &self,
        query: &TimelineScanFilter,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, JobError>;

    /// Visits the records of config changes, starting with the highest revision.
    fn scan_config_changes(
        &self,
        query: &ConfigChangeQuery,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, JobError>;

    /// The events that report a jump of the master's wall clock, with their history indexes, newest
    /// first.
    fn clock_step_events(&self) -> Result<&[(u64, Seen)], JobError>;
}
