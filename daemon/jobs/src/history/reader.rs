//! The history as jobs read it: one record at a time, newest first, so that memory is needed for
//! the answer only. Every scan says how far it looked.

use crate::JobError;
use serde_json::Value;
use std::ops::ControlFlow;
use tiebeam_core::Path;
use tiebeam_core::account::JobViewer;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;

/// Takes the records of a scan, and ends it by `Break`.
pub type RecordVisitor<'a> = &'a mut dyn FnMut(FoundRecord<'_>) -> ControlFlow<()>;

/// The part of a job that reads the history.
pub type HistoryReadFn = Box<dyn FnOnce(&dyn HistoryReader) -> Result<Value, JobError> + Send>;

/// A record of a scan.
#[derive(Clone, Copy, Debug)]
pub struct FoundRecord<'a> {
    /// Its number in the chain. A change that is not archived yet has one above the chain's head.
    pub index: u64,
    /// Its canonical JSON.
    pub canonical: &'a [u8],
    /// By how much the master's clock was ahead then, by the later steps of that clock.
    pub off_us: i64,
}

/// A scan of a period. Its edges are loose, so the caller compares the times again.
#[derive(Clone, Debug, Default)]
pub struct RecordQuery {
    /// The beginning, by a clock that is right.
    pub since: Option<Time>,
    /// The end.
    pub until: Option<Time>,
    /// Only events with these words. If there is none: all records but reads that went well.
    pub events: &'static [&'static str],
    /// Only jobs of this name.
    pub name: Option<&'static str>,
    /// Only jobs that have to do with this node.
    pub node: Option<u32>,
    /// Only this viewer's own jobs.
    pub owner: Option<JobViewer>,
}

/// A scan of the jobs that changed something at, above or below a path.
#[derive(Clone, Debug, Default)]
pub struct ChangeQuery {
    /// The path.
    pub path: Path,
    /// The newest revision.
    pub last_revision: Option<u64>,
    /// The oldest revision.
    pub first_revision: u64,
    /// The scan ends at the first change before this time.
    pub since: Option<Time>,
    /// Later changes are passed over.
    pub until: Option<Time>,
    /// Only this viewer's own jobs.
    pub owner: Option<JobViewer>,
}

/// The part of the history that a scan covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanCoverage {
    /// At everything that was asked for.
    Complete,
    /// The scan reached its limit.
    Limit {
        /// The time of the last record that it looked at.
        time: Time,
        /// That record's revision, if it made one.
        revision: Option<u64>,
    },
    /// Retention has deleted the records before this time.
    Deleted(Time),
    /// This node lacks some records.
    Gap,
}

impl ScanCoverage {
    /// A sentence about what was not looked at.
    pub fn caveat(self) -> Option<String> {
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
    fn records(
        &self,
        query: &RecordQuery,
        visit: RecordVisitor<'_>,
    ) -> Result<ScanCoverage, JobError>;

    /// The records of changes, the highest revision first.
    fn changes(
        &self,
        query: &ChangeQuery,
        visit: RecordVisitor<'_>,
    ) -> Result<ScanCoverage, JobError>;

    /// The events that tell of a step of the master's clock, with their numbers, newest first.
    fn clock_steps(&self) -> Result<&[(u64, Seen)], JobError>;
}
