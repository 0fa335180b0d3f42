//! Gives jobs the archived records and the old revisions of the configuration.

use super::DaemonJobEnvironment;
use crate::background::health;
use crate::engine::history_scan_permits::{FULL_SCAN, SCANS, run_blocking_with_permit};
use crate::engine::{old_values, record_lookup, timeline_history_scan};
use crate::pipeline::node_command_dispatch::log_internal_error;
use async_trait::async_trait;
use serde_json::Value;
use std::sync::Arc;
use tiebeam_core::apply::cluster_recovery::GAP;
use tiebeam_core::apply::history_truncation::TREE_EVERY;
use tiebeam_core::{ConfigPath, ConfigTree, State, config};
use tiebeam_jobs::JobError;
use tiebeam_jobs::framework::environment::{Clock, History};
use tiebeam_jobs::reader::HistoryReadFn;
use tiebeam_proto::canonical;
use tiebeam_proto::checkpoint::SignedCheckpoint;
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::timeline::Seen;

/// The maximum number of changes that are undone to rebuild an old configuration from a later full
/// copy. The history stores a full copy every `TREE_EVERY` revisions. If the next copy has not
/// reached the history yet, the rebuild starts from the current configuration, which is further
/// away. The limit is therefore twice `TREE_EVERY`.
const UNDO_STEPS_MAX: u64 = 2 * TREE_EVERY;

#[async_trait]
impl History for DaemonJobEnvironment {
    fn account_first_job_sequence(&self, user: &str) -> u64 {
        self.engine.first_job_sequence_of_account(user)
    }

    fn record_of_revision(&self, revision: u64) -> Result<Option<Arc<JobRecord>>, JobError> {
        record_lookup::find_revision_record(&self.engine, revision)
            .map_err(|error| log_internal_error("read the history", &error))
    }

    async fn read_history(&self, reading: HistoryReadFn) -> Result<Value, JobError> {
        let engine = self.engine.clone();
        let off_us = self.clock_error_us();
        let read = run_blocking_with_permit(&SCANS, move || {
            reading(&timeline_history_scan::HistoryScanner::new(&engine, off_us))
        })
        .await;
        read.unwrap_or_else(|_| Err(JobError::failed("the search was stopped")))
    }

    fn find_job_by_id(&self, id: &str) -> Result<Option<Seen>, JobError> {
        let found = self
            .engine
            .job_record(id)
            .map_err(|error| log_internal_error("read the history", &error))?;
        Ok(found.map(|(record, _)| Seen::read(&canonical::of_sorted(&*record))))
    }

    fn previous_successful_job(&self, job: &Seen) -> Result<Option<Seen>, JobError> {
        timeline_history_scan::find_previous_successful_job(&self.engine, job)
            .map_err(|error| log_internal_error("read the history", &error))
    }

    fn config_at_revision(&self, revision: u64) -> Result<ConfigTree, JobError> {
        let state = self.engine.applied.state();
        let unknown = || {
            let newest = state.revision;
            let text = format!(
                "unknown_revision: revision {revision} is not kept; the newest is {newest}"
            );
            JobError::Failed(text)
        };
        if revision == 0 || revision > state.revision {
            return Err(unknown());
        }
        let (mut tree, mut at) = self.nearest_full_config(&state, revision)?;
        // A parsed record can take many megabytes, so only one is held at a time.
        for _ in 0..=UNDO_STEPS_MAX {
            if at <= revision {
                break;
            }
            let record = self.record_of_revision(at)?.ok_or_else(unknown)?;
            tree = config::diff::config_before_changes(&tree, &record.change, at)?;
            at = previous_revision(at, &record);
        }
        // A restore or recovery makes the revision numbers jump ahead. If the loop stepped past
        // `revision`, that number was skipped and never existed.
        if at == revision { Ok(tree) } else { Err(unknown()) }
    }

    fn path_at_revision(&self, path: &ConfigPath, revision: u64) -> Result<ConfigTree, JobError> {
        match old_values::revert_changes_of_path(&self.engine, path, revision)? {
            Some(tree) => Ok(tree),
            None => self.config_at_revision(revision),
        }
    }

    async fn verify_history(&self) -> Result<Value, JobError> {
        let engine = self.engine.clone();
        let verified =
            run_blocking_with_permit(&FULL_SCAN, move || health::verify_history(&engine)).await;
        verified.unwrap_or_else(|_| Err(JobError::failed("the verification was stopped")))
    }

    async fn make_checkpoint(&self) -> Result<SignedCheckpoint, JobError> {
        let made = crate::background::history_checkpoints::make_checkpoint(&self.engine).await;
        made.map_err(|error| JobError::failed(error.to_string()))
    }

    fn job_record(&self, job: &str) -> Option<Arc<JobRecord>> {
        Some(self.engine.job_record(job).ok()??.0)
    }

    fn job_progress_text(&self, job: &str) -> Option<String> {
        Some(self.engine.metrics.progress.latest_for_job(job)?.1)
    }
}

impl DaemonJobEnvironment {
    /// Returns the first full configuration that is available at or after `revision`, with its
    /// revision. That is either a copy stored in the history or the current configuration.
    fn nearest_full_config(
        &self,
        state: &State,
        revision: u64,
    ) -> Result<(ConfigTree, u64), JobError> {
        // The history stores a full configuration at every revision that is a multiple of
        // `TREE_EVERY`. It also stores one for the first revision after a restore or recovery, at
        // which the revision numbers jump to the next multiple of `GAP`.
        for full in [revision.next_multiple_of(TREE_EVERY), revision.next_multiple_of(GAP)] {
            if full >= state.revision {
                continue;
            }
            let found = record_lookup::stored_full_config_at(&self.engine, full);
            let found = found.map_err(|error| log_internal_error("read the history", &error))?;
            if let Some(record) = found {
                let tree = ConfigTree::new().set(&ConfigPath::root(), &record.tree.config, full)?;
                return Ok((tree, full));
            }
        }
        Ok((state.config.clone(), state.revision))
    }
}

/// Returns the config revision before `revision`. `record` is the job that created `revision`. The
/// result is not always `revision - 1`, because revision numbers jump when a restore or recovery
/// starts a new incarnation of the cluster.
fn previous_revision(revision: u64, record: &JobRecord) -> u64 {
    if revision.is_multiple_of(GAP) { record.scheduling.base_revision } else { revision - 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_one_history_verification_runs_at_a_time() {
        let (go_on, waits) = std::sync::mpsc::channel::<()>();
        let (begun, begins) = tokio::sync::oneshot::channel();
        let first = tokio::spawn(run_blocking_with_permit(&FULL_SCAN, move || {
            let _ = begun.send(());
            let _ = waits.recv();
        }));
        begins.await.unwrap();
        let second = tokio::spawn(run_blocking_with_permit(&FULL_SCAN, || ()));
        assert!(FULL_SCAN.try_acquire().is_err(), "the second one waits");
        drop(go_on);
        first.await.unwrap().unwrap();
        second.await.unwrap().unwrap();
    }
}
