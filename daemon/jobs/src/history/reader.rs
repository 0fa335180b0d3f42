//! The interface through which jobs read the history. Records are streamed newest first, so only
//! the result needs memory. Every scan reports how much of the history it covered.

use crate::JobError;
use serde_json::Value;
use tiebeam_core::ConfigPath;
use tiebeam_core::access::user_name_reuse::Visibility;
pub use tiebeam_history::timeline::source::{
    HistoryScanCoverage, RecordVisitor, ScannedHistoryRecord, TimelineScanFilter,
};
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;

/// A closure that scans the history on behalf of a job, and returns the job's output.
pub type HistoryReadFn = Box<dyn FnOnce(&dyn JobHistoryReader) -> Result<Value, JobError> + Send>;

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
    pub owner: Option<Visibility>,
    /// If there are any, only the changes of these parts of `path` are returned.
    pub parts: Vec<String>,
}

impl ConfigChangeQuery {
    pub fn narrowest_paths(&self) -> Vec<String> {
        if self.parts.is_empty() { vec![self.path.to_string()] } else { self.parts.clone() }
    }
}

/// Scans the history of this node. The calls block.
pub trait JobHistoryReader {
    /// Visits the records of a period, from the most recently appended to the oldest. With
    /// an `owner`, only that user's jobs are visited.
    fn scan_records(
        &self,
        query: &TimelineScanFilter,
        owner: Option<&Visibility>,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, JobError>;

    /// Visits the jobs that overlap the period, however long after it they ended.
    fn scan_overlapping_jobs(
        &self,
        query: &TimelineScanFilter,
        owner: Option<&Visibility>,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, JobError> {
        self.scan_records(query, owner, visit)
    }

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
