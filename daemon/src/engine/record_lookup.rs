//! Looks up the records of jobs and config revisions. A record comes from State while its job is
//! live, and from the history afterwards.

use super::Engine;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::job::live::parse_job_id;
use tiebeam_proto::outcome::UNFINISHED;
use tiebeam_proto::record::{Archived, JobRecord};
use tiebeam_proto::{ErrorCode, RpcError, jobfile, report};
use tiebeamd_store::history::HistoryError;

/// This node's history is damaged, or has a gap that may contain the requested record.
#[derive(Debug, thiserror::Error)]
#[error("this node's history cannot be read here; history_verify and `tiebeamd check` say where")]
pub struct HistoryUnreadableError;

impl Engine {
    /// The ids of a job's ancestors, starting with its parent.
    pub fn ancestor_job_ids(&self, job: &str) -> Vec<String> {
        let parent = |id: &str| Some(self.job_record(id).ok()??.0.part_of()?.0.to_owned());
        std::iter::successors(parent(job), |id| parent(id)).collect()
    }

    /// Returns the record of a live or archived job, and whether the job has ended. Returns `None`
    /// if there is no such job.
    ///
    /// # Errors
    /// The history is damaged or has a gap, so it is unknown whether the job exists.
    pub fn job_record(
        &self,
        id: &str,
    ) -> Result<Option<(Arc<JobRecord>, bool)>, HistoryUnreadableError> {
        let state = self.applied.state();
        if let Some(job) = state.live_job(id) {
            return Ok(Some((job.record.clone(), job.has_ended())));
        }
        Ok(self.archived_job_record(id)?.map(|record| (record, true)))
    }

    /// The record of an archived job; `None` if there is no such job.
    ///
    /// # Errors
    /// The history is damaged or has a gap, so it is unknown whether the job exists.
    pub fn archived_job_record(
        &self,
        id: &str,
    ) -> Result<Option<Arc<JobRecord>>, HistoryUnreadableError> {
        if tiebeam_core::job::live::parse_job_id(id).is_none() {
            return Ok(None);
        }
        let floor = self.applied.state().chain.floor_index.max(1);
        let found = lookup_or_fail_on_gap(
            || !self.history.gaps(floor).is_empty(),
            || {
                self.history.job_record(id).map_err(|error| {
                    tracing::error!(job = id, error = %report::chain(&error), "history");
                    HistoryUnreadableError
                })
            },
        )?;
        let Some(archived) = found else { return Ok(None) };
        parse_record(&archived).map(Some).ok_or(HistoryUnreadableError)
    }
}

/// Looks up a history record. A record that is not found may never have existed, or may be in a
/// range of the history that this node has not fetched yet (a gap). So a miss is reported as an
/// error if there is a gap.
///
/// The check for gaps must precede the lookup. Otherwise a gap could be filled after the lookup has
/// missed and before the check, and an existing record would be reported as nonexistent. A gap that
/// opens after the check is harmless, because it removes no records.
fn lookup_or_fail_on_gap<T>(
    has_gap: impl FnOnce() -> bool,
    lookup: impl FnOnce() -> Result<Option<T>, HistoryUnreadableError>,
) -> Result<Option<T>, HistoryUnreadableError> {
    let may_be_missed = has_gap();
    match lookup()? {
        None if may_be_missed => Err(HistoryUnreadableError),
        found => Ok(found),
    }
}

fn parse_record(archived: &Archived) -> Option<Arc<JobRecord>> {
    tiebeam_proto::whole_floats::parse_record(&archived.canonical).map(Arc::new)
}

/// The records of config changes that are applied but not yet in the history, newest first. A
/// change enters the history only after a later log entry has recorded its commit time.
pub(super) fn unarchived_revision_records(state: &State) -> Vec<Arc<JobRecord>> {
    let jobs = state.uncommitted.iter().filter_map(|sequence| state.jobs.get(sequence));
    let mut records: Vec<_> = jobs.map(|job| job.record.clone()).collect();
    records.sort_by_key(|record| std::cmp::Reverse(record.result.result_revision));
    records
}

/// The longest time to wait for finished config changes to reach the history. A change enters the
/// history when the master records its commit time in a later log entry. The master writes such
/// entries every 20 ms.
const STAMPS_WAIT: Duration = Duration::from_millis(500);

/// Waits until the changes made before this call are in the history, so that callers can read their
/// own writes.
pub async fn wait_until_changes_archived(engine: &Engine, at_call: &State) {
    let until = tokio::time::Instant::now() + STAMPS_WAIT;
    let waits =
        |newest: &State| at_call.uncommitted.iter().any(|job| newest.jobs.contains_key(job));
    while waits(&engine.applied.state()) && tokio::time::Instant::now() < until {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// The record of the job that made a revision.
///
/// # Errors
/// The history cannot be read.
pub fn find_revision_record(
    engine: &Engine,
    revision: u64,
) -> Result<Option<Arc<JobRecord>>, HistoryError> {
    let live = unarchived_revision_records(&engine.applied.state());
    if let Some(record) = live.into_iter().find(|r| r.result.result_revision == Some(revision)) {
        return Ok(Some(record));
    }
    Ok(engine.history.revision_record(revision)?.as_ref().and_then(parse_record))
}

/// Returns the follow-up records (addenda) that were appended to the history after the job's record
/// was final.
pub fn job_addenda(engine: &Engine, id: &str) -> Vec<Value> {
    let found = engine.history.job_addenda(id).unwrap_or_default();
    found.iter().filter_map(|archived| serde_json::from_slice(&archived.canonical).ok()).collect()
}

/// Renders a job's record as a YAML job file. The record comes from the history, or from State
/// while the job is live.
///
/// # Errors
/// The record cannot be converted to JSON.
pub fn render_job_file(
    engine: &Engine,
    id: &str,
    record: &JobRecord,
    is_redacted: impl Fn(&[u8]) -> bool,
) -> Result<String, RpcError> {
    let internal = || RpcError::new(ErrorCode::Internal, "the record cannot be written");
    // The chain's hashes would let a reader test guesses of a withheld value.
    if let Ok(Some(archived)) = engine.history.job_record(id)
        && !is_redacted(&archived.canonical)
    {
        let value = serde_json::from_slice(&archived.canonical).map_err(|_| internal())?;
        return Ok(jobfile::render(&value, &job_addenda(engine, id), Some(&archived.link)));
    }
    let mut value = serde_json::to_value(record).map_err(|_| internal())?;
    if record.outcome.is_none() {
        value["result"] = json!({"result_code": UNFINISHED});
    }
    Ok(jobfile::render(&value, &[], None))
}

/// Whether the job has been removed from this node's replicated State. Returns false for a job
/// whose submission this node has not applied yet.
pub fn is_job_archived(state: &State, job: &str) -> bool {
    let Some((_, sequence)) = parse_job_id(job) else { return true };
    let is_known = sequence <= state.last_job;
    is_known && !state.jobs.contains_key(&sequence) && !state.doubts.contains_key(&sequence)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn record_is_found_if_its_gap_fills_during_the_lookup() {
        // The record is in a gap, which is filled right after whichever closure runs first.
        let filled = Cell::new(false);
        let has_gap = || !filled.replace(true);
        let lookup = || Ok(filled.replace(true).then_some(7));
        assert!(matches!(lookup_or_fail_on_gap(has_gap, lookup), Ok(Some(7))));
        assert!(matches!(
            lookup_or_fail_on_gap(|| true, || Ok(None::<u8>)),
            Err(HistoryUnreadableError)
        ));
        assert!(matches!(lookup_or_fail_on_gap(|| false, || Ok(None::<u8>)), Ok(None)));
        assert!(matches!(lookup_or_fail_on_gap(|| true, || Ok(Some(7))), Ok(Some(7))));
        assert!(
            lookup_or_fail_on_gap(|| false, || Err::<Option<u8>, _>(HistoryUnreadableError))
                .is_err()
        );
    }
}
