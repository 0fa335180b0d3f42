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
use tiebeam_core::apply::tree_copies::TREE_EVERY;
use tiebeam_core::{ConfigPath, ConfigTree, State, config};
use tiebeam_jobs::JobError;
use tiebeam_jobs::framework::environment::{Clock, History};
use tiebeam_jobs::reader::HistoryReadFn;
use tiebeam_proto::canonical;
use tiebeam_proto::checkpoint::SignedCheckpoint;
use tiebeam_proto::record::{FullTree, JobRecord, TreePiece};
use tiebeam_proto::timeline::Seen;

/// A rebuild over more revisions than this first hands the thread's other tasks on.
const QUICK_REVISIONS: u64 = 32;
/// Reading so many bytes of a copy takes about as long as reverting one revision.
const COPY_BYTES_PER_REVISION: usize = 4096;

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
        match state.revision.saturating_sub(revision) {
            ..=QUICK_REVISIONS => self.rebuild(&state, revision),
            _ => tokio::task::block_in_place(|| self.rebuild(&state, revision)),
        }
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
    fn rebuild(&self, state: &State, revision: u64) -> Result<ConfigTree, JobError> {
        let unknown = || {
            let newest = state.revision;
            let text = format!(
                "unknown_revision: revision {revision} is not kept; the newest is {newest}"
            );
            JobError::Failed(text)
        };
        let is_far = state.revision.saturating_sub(revision) > QUICK_REVISIONS;
        if revision == 0 || revision > state.revision || is_far && !self.has_successor(revision)? {
            return Err(unknown());
        }
        let (mut tree, mut at) = self.nearest_full_config(state, revision)?;
        // A parsed record can take many megabytes, so only one is held at a time.
        while at > revision {
            let record = self.record_of_revision(at)?.ok_or_else(unknown)?;
            tree = config::diff::config_before_changes(&tree, &record.change, at)?;
            at = previous_revision(at, &record);
        }
        if at == revision { Ok(tree) } else { Err(unknown()) }
    }

    /// It has none if it was cut from the history, or if a restore has skipped its number.
    fn has_successor(&self, revision: u64) -> Result<bool, JobError> {
        if self.record_of_revision(revision + 1)?.is_some() {
            return Ok(true);
        }
        let restore = self.record_of_revision((revision + 1).next_multiple_of(GAP))?;
        Ok(restore.is_some_and(|it| it.scheduling.base_revision == revision))
    }

    /// The best start for a rebuild of `revision`, with its own revision: a copy in the history, or
    /// the present configuration.
    fn nearest_full_config(
        &self,
        state: &State,
        revision: u64,
    ) -> Result<(ConfigTree, u64), JobError> {
        let cost = (state.config.size_bytes() / COPY_BYTES_PER_REVISION) as u64;
        let mut full = revision.next_multiple_of(TREE_EVERY);
        while full + cost < state.revision {
            if let Some(tree) = self.stored_copy(state, full)? {
                return Ok((tree, full));
            }
            let is_made = self.record_of_revision(full)?.is_some();
            full = (full + 1).next_multiple_of(if is_made { TREE_EVERY } else { GAP });
        }
        Ok((state.config.clone(), state.revision))
    }

    /// Returns `None` if the revision has no copy, or not yet all of its pieces.
    fn stored_copy(&self, state: &State, revision: u64) -> Result<Option<ConfigTree>, JobError> {
        let (root, mut tree) = (ConfigPath::root(), ConfigTree::new());
        let (mut found, mut count) = (0, None);
        // Revisions are not always archived in their order.
        for after in revision..state.revision.min(revision + TREE_EVERY) {
            let record = self.engine.history.tree_after(after);
            let record = record.map_err(|error| log_internal_error("read the history", &error))?;
            match record.map(|it| it.tree).filter(|it| it.revision == revision) {
                None if found == 0 => break,
                None => continue,
                Some(FullTree { config, piece, .. }) => {
                    tree = tree.with_piece(&root, &config, &state.config)?;
                    let piece = piece.unwrap_or(TreePiece { is_last: true, number: 0 });
                    (found, count) =
                        (found + 1, count.or(piece.is_last.then_some(piece.number + 1)));
                }
            }
            if count == Some(found) {
                return Ok(Some(tree));
            }
        }
        Ok(None)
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
