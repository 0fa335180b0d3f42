//! Applies the last two stages of a job: finished and committed.

use super::ApplyContext;
use crate::apply_effects::ApplyResult;
use crate::job::live::Job;
use crate::raft_proposal::{FinishJobProposal, JobFunctionResult, MarkJobsCommittedProposal};
use crate::replicated_state::{InDoubtCommandLocks, State};
use std::collections::BTreeSet;
use std::sync::Arc;
use tiebeam_proto::outcome::Move;
use tiebeam_proto::record::NodesApplied;
use tiebeam_proto::{Outcome, Stage};

/// The maximum number of jobs that ended as indeterminate, hold no locks, and are still tracked in
/// case a node reports the missing command result later.
const UNLOCKED_DOUBTS_MAX: usize = 1_000;

/// The distinct nodes of these commands.
pub(super) fn distinct_nodes_of_commands(commands: &[(String, u32)]) -> Vec<u32> {
    let nodes: BTreeSet<u32> = commands.iter().map(|(_, node)| *node).collect();
    nodes.into_iter().collect()
}

impl State {
    pub(super) fn apply_job_finish(
        &mut self,
        entry: &mut ApplyContext,
        finish: &FinishJobProposal,
    ) -> ApplyResult {
        if !self.running.contains(&finish.job) {
            return ApplyResult::Done;
        }
        if finish.plan.outcome == Outcome::Ok && !self.are_config_reads_current(&finish.plan.reads)
        {
            self.rebase_job_on_latest_config(finish.job);
            return ApplyResult::Stale;
        }
        if self.is_indeterminate_outcome_stale(finish) {
            return ApplyResult::Stale;
        }
        let (mut plan, pending) = match self.stage_successful_job_writes(&finish.plan) {
            Ok(pending) => (finish.plan.clone(), pending),
            Err(why) => {
                let base = finish.plan.base_revision;
                (JobFunctionResult::unsuccessful(base, Outcome::Declined, why), None)
            }
        };
        let mut job = self.take_running_job(finish.job);
        self.correct_job_outcome(&job, &mut plan);
        if job.stage == Stage::Scheduled {
            let began = finish.executed.unwrap_or(finish.finished);
            job.advance_stage(Move::Begin, began).expect("a scheduled job begins");
            entry.emit_stage_event(&job.record, Stage::Executed, began);
        }
        self.release_or_retain_locks(&mut job, finish);
        self.record_past_device_action(&job, plan.outcome, finish.finished);
        self.record_template_rollout(&job, &plan, finish.finished);
        entry.wake_scheduler_and_agent();
        self.end_job_and_commit_writes(entry, job, &plan, pending, finish.finished)
    }

    fn take_running_job(&mut self, sequence: u64) -> Job {
        self.running.remove(&sequence).expect("the job runs");
        self.child_jobs.remove(&sequence);
        let job = self.jobs.remove(&sequence).expect("a running job is live");
        let job = Arc::unwrap_or_clone(job);
        self.release_base_config(job.record.scheduling.base_revision);
        job
    }

    /// Corrects the outcome that the master proposed for a job, using the replicated state.
    ///
    /// A job that was never cancelled cannot end as cancelled. It times out if its deadline has
    /// passed, by cluster time or on a node that stopped one of its commands, and fails otherwise.
    /// Any outcome other than ok becomes indeterminate while a command's result is unknown.
    fn correct_job_outcome(&self, job: &Job, plan: &mut JobFunctionResult) {
        if plan.outcome == Outcome::Cancelled && job.cancel.is_none() {
            let late = job.has_cancelled_command() || self.clock_us >= job.deadline_us;
            let why = plan.error.take().unwrap_or_default();
            (plan.outcome, plan.error) = match late {
                true => (Outcome::Timeout, Some("the job's deadline passed".to_owned())),
                false => (Outcome::Failed, Some(format!("a part of it was cancelled: {why}"))),
            };
        }
        let known =
            job.record.commands.iter().all(|it| it.is_definite() || self.only_renders(job, it));
        if !known && !matches!(plan.outcome, Outcome::Ok | Outcome::Indeterminate) {
            let why = plan.error.take().unwrap_or_default();
            plan.outcome = Outcome::Indeterminate;
            plan.error = Some(format!("{why}; a command's end is not known"));
        }
    }

    /// Releases a finished job's locks, or keeps them held ("in doubt") while a command's result is
    /// unknown.
    fn release_or_retain_locks(&mut self, job: &mut Job, finish: &FinishJobProposal) {
        let open: Vec<_> = job.unfinished_commands().map(|c| (c.key.clone(), c.node)).collect();
        let unknown = job
            .record
            .commands
            .iter()
            .filter(|command| command.result == "indeterminate")
            .map(|command| (command.name.clone(), command.node));
        let mut commands: Vec<_> = open.into_iter().chain(unknown).collect();
        for command in &mut job.record_mut().commands {
            if command.result == "open" {
                let command = Arc::make_mut(command);
                command.result = "indeterminate".to_owned();
                command.evidence = Some("the job ended before the command's end was known".into());
            }
        }
        self.locks_held.release(&job.locks);
        let mut locks = Vec::new();
        if commands.is_empty() {
            // Keep tracking the requests to devices whose node reported no result in time, but keep
            // no locks for them. If the node reports later, its result is appended to the job's
            // history record.
            let expired = job
                .record
                .commands
                .iter()
                .filter(|one| one.result == crate::device_action_state::EXPIRED);
            commands.extend(expired.map(|command| (command.name.clone(), command.node)));
        } else {
            locks = self.locks_to_keep_in_doubt(&job.locks, &distinct_nodes_of_commands(&commands));
        }
        if commands.is_empty() {
            return;
        }
        self.locks_held.acquire(&locks);
        let doubt = InDoubtCommandLocks {
            job: job.record.job.to_string(),
            locks,
            commands,
            since: finish.finished,
            gone: job.commands.iter().filter(|one| one.lost).map(|one| one.node).collect(),
            record_from: self.chain.index + 1,
        };
        self.doubts.insert(job.sequence, doubt);
        self.prune_in_doubt_jobs();
    }

    /// Stops tracking a job with an indeterminate outcome and no locks once its record is truncated
    /// from the history. If there are more than `UNLOCKED_DOUBTS_MAX` such jobs, the oldest are
    /// dropped too. An indeterminate job that holds locks is tracked until a late result arrives or
    /// `lock_release` runs.
    pub(super) fn prune_in_doubt_jobs(&mut self) {
        let floor = self.chain.floor_index;
        let unlocked = self.doubts.iter().filter(|(_, doubt)| doubt.locks.is_empty());
        let unlocked: Vec<(u64, u64)> =
            unlocked.map(|(sequence, doubt)| (*sequence, doubt.record_from)).collect();
        let over = unlocked.len().saturating_sub(UNLOCKED_DOUBTS_MAX);
        for (nth, (sequence, from)) in unlocked.into_iter().enumerate() {
            if nth < over || (from > 0 && from < floor) {
                self.doubts.remove(&sequence);
            }
        }
    }

    /// Whether `finish` would end the job as indeterminate although State has a definite result for
    /// each of the job's commands. In that case the master proposed `finish` before it saw the last
    /// result, and must decide the outcome again.
    fn is_indeterminate_outcome_stale(&self, finish: &FinishJobProposal) -> bool {
        let Some(job) = self.jobs.get(&finish.job).filter(|_| !finish.plan.open.is_empty()) else {
            return false;
        };
        finish.plan.outcome == Outcome::Indeterminate
            && job.unfinished_commands().next().is_none()
            && job.record.commands.iter().all(|command| command.is_definite())
    }

    pub(super) fn apply_jobs_committed(
        &mut self,
        entry: &mut ApplyContext,
        committed: &MarkJobsCommittedProposal,
    ) -> ApplyResult {
        for sequence in &committed.jobs {
            if self.uncommitted.remove(sequence).is_none() {
                continue;
            }
            let job = self.jobs.remove(sequence).expect("an uncommitted job is live");
            job.stage.next(Move::Commit).expect("a finished job commits");
            // Modify a copy of the record instead of the job. Readers of the previous state still
            // share the job, so modifying it would clone the whole job.
            let mut record = job.record.clone();
            let stamped = Arc::make_mut(&mut record);
            stamped.stages.committed = Some(committed.time);
            stamped.nodes = Some(NodesApplied {
                applied: committed.applied.clone(),
                pending: committed.pending.iter().map(|(node, _)| *node).collect(),
                reasons: committed
                    .pending
                    .iter()
                    .map(|(node, why)| (node.to_string(), why.clone()))
                    .collect(),
            });
            entry.emit_stage_event(&record, Stage::Committed, committed.time);
            let record = self.archive_job(entry, record);
            self.archive_full_config(entry, &record, committed.time);
        }
        ApplyResult::Done
    }
}
