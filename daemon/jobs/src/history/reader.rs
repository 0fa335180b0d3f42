//! The interface through which jobs read the history. Records are streamed newest first, so only
//! the result needs memory. Every scan reports how much of the history it covered.

use crate::JobError;
use serde_json::Value;
use std::ops::ControlFlow;
use tiebeam_core::Path;
use tiebeam_core::account_identity::JobViewer;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;

/// Callback for each record of a scan. Returning `Break` ends the scan.
pub type RecordVisitor<'a> = &'a mut dyn FnMut(FoundRecord<'_>) -> ControlFlow<()>;

/// The part of a job that reads the history.
pub type HistoryReadFn = Box<dyn FnOnce(&dyn HistoryReader) -> Result<Value, JobError> + Send>;

/// A record of a scan.
#[derive(Clone, Copy, Debug)]
pub struct FoundRecord<'a> {
    /// The record's index in the chain. A change that is not archived yet has an index above the
    /// chain's head.
    pub index: u64,
    /// The record as canonical JSON.
    pub canonical: &'a [u8],
    /// The amount by which the master's clock was ahead at that time, derived from later steps of
    /// that clock.
    pub off_us: i64,
}

/// A query for the records of a period. The bounds are approximate, so the caller must filter by
/// time again.
#[derive(Clone, Debug, Default)]
pub struct RecordQuery {
    /// The start of the period, in corrected time.
    pub since: Option<Time>,
    /// The end of the period.
    pub until: Option<Time>,
    /// Only events of these types. If empty, all records except successful reads.
    pub events: &'static [&'static str],
    /// Only jobs of this name.
    pub name: Option<&'static str>,
    /// Only jobs that involve this node.
    pub node: Option<u32>,
    /// Only this viewer's own jobs.
    pub owner: Option<JobViewer>,
}

/// A scan of the jobs that changed something at, above or below a path.
#[derive(Clone, Debug, Default)]
pub struct ChangeQuery {
    /// The configuration path whose changes are returned.
    pub path: Path,
    /// The newest revision to scan.
    pub last_revision: Option<u64>,
    /// The oldest revision to scan.
    pub first_revision: u64,
    /// The scan ends at the first change before this time.
    pub since: Option<Time>,
    /// Changes after this time are skipped.
    pub until: Option<Time>,
    /// Only this viewer's own jobs.
    pub owner: Option<JobViewer>,
}

/// The part of the history that a scan covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanCoverage {
    /// The scan covered the entire requested range.
    Complete,
    /// The scan reached its limit.
    Limit {
        /// The time of the last record that was scanned.
        time: Time,
        /// The revision that this record created, if any.
        revision: Option<u64>,
    },
    /// Retention has deleted the records before this time.
    Deleted(Time),
    /// This node lacks some records.
    Gap,
}

impl ScanCoverage {
    /// A sentence that tells the user which records were not scanned.
    pub fn incompleteness_warning(self) -> Option<String> {
        match self {
            ScanCoverage::Complete => None,
            ScanCoverage::Limit { time, .. } => Some(format!(
                "This answer looks back only to {time}: there are too many records for one call. \
                 For earlier ones, give that time as `until`."
            )),
            ScanCoverage::Deleted(time) => {
                Some(format!("This answer looks back only to {time}: earlier records are deleted."))
            }
            ScanCoverage::Gap => Some(
                "This answer may be incomplete: records are missing here, see history_verify."
                    .to_owned(),
            ),
        }
    }
}

/// Scans the history of this node. The calls block.
pub trait HistoryReader {
    /// The records of a period, in the reverse order of the chain.
    fn scan_records(
        &self,
        query: &RecordQuery,
        visit: RecordVisitor<'_>,
    ) -> Result<ScanCoverage, JobError>;

    /// The records of changes, the highest revision first.
    fn scan_config_changes(
        &self,
        query: &ChangeQuery,
        visit: RecordVisitor<'_>,
    ) -> Result<ScanCoverage, JobError>;

    /// The events that report a step of the master's clock, with their indexes, newest first.
    fn clock_step_events(&self) -> Result<&[(u64, Seen)], JobError>;
}
