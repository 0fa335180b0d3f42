//! Applies a job whose submission and result arrive in a single log entry. The job either ends in
//! that entry, is queued because its locks are taken, is declined, or is rejected as stale.

use super::ApplyContext;
use super::config_change::StagedStateChanges;
use crate::apply_effects::ApplyResult;
use crate::config::validation::Phase;
use crate::job::idempotency_keys::KeyLookup;
use crate::job::live::{DERIVED_US, Job, format_job_id};
use crate::raft_proposal::{
    JobFunctionResult, JobSubmission, PlannedStateWrite, SingleEntryJobProposal,
};
use crate::replicated_state::State;
use std::sync::Arc;
use tiebeam_proto::outcome::Move;
use tiebeam_proto::record::CommandRecord;
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::timeline::rows::ellipsize;
use tiebeam_proto::{ErrorCode, FailureCause, Outcome, RpcError, Stage, limits, time::Time};

impl State {
    pub(super) fn apply_single_entry_job(
        &mut self,
        entry: &mut ApplyContext,
        run: &SingleEntryJobProposal,
    ) -> ApplyResult {
        let submission = &run.submission;
        if let Some(result) = self.check_job_admission(submission) {
            return result;
        }
        if self.has_lock_conflict(&submission.locks) {
            // The job must wait for its locks, but it can be queued only if the log entry includes
            // its parameters. Without them, return `Stale`, so that the master, which still has the
            // parameters, submits the job again.
            if submission.inputs.is_none() {
                return ApplyResult::Stale;
            }
            return self.apply_submit(entry, submission);
        }
        let has_other_type = run.plan.is_overwrite && run.plan.overwritten(&self.config).is_none();
        if has_other_type || !self.are_config_reads_current(&run.plan.reads) {
            return ApplyResult::Stale;
        }
        let mut job = self.new_job(submission);
        entry.add_log_index_to_job_record(&mut job);
        match self.authorize_submission(submission) {
            Ok(right) => job.record_mut().right = right,
            Err(denied) => {
                return self.decline_job(
                    entry,
                    job,
                    denied,
                    run.times.scheduled.unwrap_or(self.wall),
                );
            }
        }
        let pending = match self.stage_successful_job_writes(&run.plan) {
            Ok(pending) => pending,
            Err(why) => {
                return self.decline_job(entry, job, why, run.times.scheduled.unwrap_or(self.wall));
            }
        };
        let at = |time: Option<Time>| time.unwrap_or(submission.submitted);
        job.record_mut().scheduling.base_revision =
            if run.plan.is_overwrite { self.revision } else { run.plan.base_revision };
        job.advance_stage(Move::Accept, at(run.times.scheduled)).expect("submitted accepts");
        job.advance_stage(Move::Begin, at(run.times.executed)).expect("scheduled begins");
        for stage in [Stage::Submitted, Stage::Scheduled, Stage::Executed] {
            entry.emit_stage_event(&job.record, stage, at(run.times.executed));
        }
        self.end_job_and_commit_writes(entry, job, &run.plan, pending, at(run.times.finished))
    }

    /// Evaluates the writes that a job has planned, without changing State. An unsuccessful job has
    /// no writes.
    pub(super) fn stage_successful_job_writes(
        &self,
        plan: &JobFunctionResult,
    ) -> Result<Option<StagedStateChanges>, String> {
        if plan.outcome != Outcome::Ok || plan.writes.is_empty() {
            return Ok(None);
        }
        self.stage_and_validate_writes(&plan.writes, Phase::Apply)
            .map(Some)
            .map_err(|violation| violation.to_string())
    }

    /// Checks whether a submission may create a job, and returns `None` if so. Otherwise returns
    /// the response for the proposer: the request id is already used or expired, the saved dry-run
    /// plan cannot be applied, or there are too many live jobs.
    pub(super) fn check_job_admission(&self, submission: &JobSubmission) -> Option<ApplyResult> {
        if let Some(key) = &submission.request_key {
            match self.requests.look_up(&submission.user, key) {
                KeyLookup::New if self.requests.is_expired(&key.key, self.clock_us, self.wall) => {
                    return Some(ApplyResult::Refused(expired_request_id_error(&key.key)));
                }
                KeyLookup::New => {}
                KeyLookup::Same(id) => return Some(ApplyResult::Existing { id }),
                KeyLookup::Other => {
                    return Some(ApplyResult::Refused(reused_request_id_error(&key.key)));
                }
            }
        }
        if let Err(error) = self.check_saved_plan_usable(submission) {
            return Some(ApplyResult::Refused(error));
        }
        (self.jobs.len() >= limits::LIVE_JOBS_MAX).then(|| {
            let text = format!("there are {} live jobs already", self.jobs.len());
            ApplyResult::Refused(RpcError::new(ErrorCode::TooBusy, text))
        })
    }

    /// Creates the job for a submission, assigns its id and stores its request id.
    pub(super) fn new_job(&mut self, submission: &JobSubmission) -> Job {
        self.last_job += 1;
        let sequence = self.last_job;
        if let Some(key) = &submission.request_key {
            let id = format_job_id(submission.master, sequence);
            let clock = self.clock_us;
            let wall = self.wall;
            self.requests.insert(&submission.user, key, id, clock, wall);
        }
        let mut job = Job::from_submission(submission, sequence, self.clock_us);
        if self.feature_level >= crate::feature_level::SHUTDOWN_STEP
            && job.record.kind == tiebeam_proto::Kind::Act
        {
            let parent = job.record.part_of().and_then(|(parent, _)| self.live_job(parent));
            job.level = parent.map_or(Some(self.feature_level), |parent| parent.level);
        }
        self.mark_saved_plan_used(&mut job);
        if let Some(plugin) = submission.controls.as_ref().and_then(|them| them.plugin.as_ref()) {
            job.set_result_plan_field("plugin", serde_json::json!(plugin));
        }
        job
    }

    /// Makes the authoritative check of the user's rights. The check before the proposal was only
    /// preliminary. Returns the access rule that allows the job, as text for its record.
    pub(super) fn authorize_submission(
        &self,
        submission: &JobSubmission,
    ) -> Result<Option<String>, String> {
        let rule = self.authorize(&submission.user, &submission.needs);
        let rule = rule.map_err(|denied| denied.to_string())?;
        let revision = submission.credential_revision;
        if self.user_entry_revision(&submission.user) != Some(revision) {
            return Err(crate::replicated_state::AccessDenied::Changed(
                submission.user.to_string(),
            )
            .to_string());
        }
        Ok(self.access_rule_audit_text(rule))
    }

    /// Ends a job with the outcome `declined`, because rights or rules refuse it, and archives its
    /// record.
    pub(super) fn decline_job(
        &mut self,
        entry: &mut ApplyContext,
        mut job: Job,
        why: String,
        time: Time,
    ) -> ApplyResult {
        let id = job.record.job.to_string();
        job.record_mut().stages.scheduled.get_or_insert(time);
        job.advance_stage(Move::Refuse, time).expect("a job that did not begin can be refused");
        job.set_outcome(Outcome::Declined, Some(why));
        entry.add_log_index_to_job_record(&mut job);
        entry.emit_stage_event(&job.record, Stage::Finished, time);
        let record = self.archive_job(entry, job.record);
        ApplyResult::Job { id, record: Some(record) }
    }

    /// Ends a job with the outcome that the master proposed, and commits the job's writes as a new
    /// config revision.
    pub(super) fn end_job_and_commit_writes(
        &mut self,
        entry: &mut ApplyContext,
        mut job: Job,
        plan: &JobFunctionResult,
        pending: Option<StagedStateChanges>,
        time: Time,
    ) -> ApplyResult {
        let refusal = self.failed_plan_if_change_rejected(&job, plan, pending.as_ref());
        let pending = pending.filter(|_| refusal.is_none());
        let plan = refusal.as_ref().unwrap_or(plan);
        if plan.dry_run.is_some() {
            job.record_mut().result.result_plan = plan.dry_run.clone();
        }
        if plan.outcome == Outcome::Ok {
            self.save_plan_or_start_revert_timer(&mut job, pending.as_ref());
        }
        let revision = pending.as_ref().and_then(|tried| {
            let is_by_token = self.is_by_token(&job.record, tried.resolved.as_deref());
            let before = self.config.clone();
            let revision = self.commit_writes(tried)?;
            self.keep_replaced_secrets(&before, &tried.changes);
            self.mark_changed_schedules(&job.record, is_by_token);
            Some(revision)
        });
        if let Some(pending) = &pending {
            if let Some(change) = &pending.file_change {
                self.apply_bucket_file_change(change, &job.record.job);
            }
            self.recovery.settle(&self.config, &plan.writes);
            self.cancel_jobs_of_tokens(entry, &plan.writes, &job.record.user, time);
            self.apply_unstaged_writes(&plan.writes, &job.record);
        }
        job.set_outcome(plan.outcome, plan.error.clone());
        entry.add_log_index_to_job_record(&mut job);
        let result = &mut job.record_mut().result;
        result.result_output = output_of(plan, pending.as_ref());
        // A cancel or a deadline may have replaced the outcome.
        result.result_cause = plan.cause.filter(|it| it.outcome() == plan.outcome);
        result.result_warnings = plan.warnings.clone();
        result.result_revision = revision;
        if self.feature_level >= crate::feature_level::CHECKPOINTS {
            result.salt = plan.salt.clone();
        }
        if !plan.derived.is_empty() {
            let until = self.clock_us.saturating_add(DERIVED_US);
            self.derived.insert(job.sequence, (until, plan.derived.clone()));
        }
        job.advance_stage(Move::End { revision: revision.is_some() }, time).expect("it began");
        entry.emit_stage_event(&job.record, Stage::Finished, time);
        let id = job.record.job.to_string();
        let Some(revision) = revision else {
            let record = self.archive_job(entry, job.record);
            return ApplyResult::Job { id, record: Some(record) };
        };
        job.record_mut().change = pending.map(|tried| tried.changes.into()).unwrap_or_default();
        let section = config_change_pseudo_command(&job, time);
        job.record_mut().commands.push(Arc::new(section));
        self.retain_config_for_archive(revision);
        job.change_index = Some(entry.index);
        entry.emit_revision_event(revision, &job.record);
        let record = job.record.clone();
        self.uncommitted.insert(job.sequence);
        self.jobs.insert(job.sequence, Arc::new(job));
        entry.wake_scheduler_and_agent();
        ApplyResult::Job { id, record: Some(record) }
    }

    fn apply_unstaged_writes(&mut self, writes: &[PlannedStateWrite], record: &JobRecord) {
        for write in writes {
            match write {
                PlannedStateWrite::ForgetSecrets { path } => self.kept_secrets.forget(path),
                PlannedStateWrite::BreakSessions { ids } => {
                    let reason = ellipsize(record.reason.as_deref().unwrap_or_default(), 200);
                    let by = format!("{} (job {}, \"{reason}\")", record.user, record.job);
                    ids.iter().for_each(|id| self.leases.break_session(id, &by));
                }
                _ => {}
            }
        }
    }
}

fn output_of(
    plan: &JobFunctionResult,
    pending: Option<&StagedStateChanges>,
) -> Option<Arc<serde_json::Value>> {
    let Some(tried) = pending.filter(|_| plan.is_overwrite || plan.outputs_diff) else {
        return plan.output.clone();
    };
    let changes = tried.changes.iter().chain(PlannedStateWrite::shown_changes(&plan.writes));
    Some(Arc::new(changes.map(|change| serde_json::json!(change)).collect()))
}

/// Builds the pseudo-command `config_change`, which represents the job's configuration change in
/// the command list of its record.
fn config_change_pseudo_command(job: &Job, time: Time) -> CommandRecord {
    CommandRecord {
        name: "config_change".to_owned(),
        node: job.record.scheduling.master,
        started: job.record.stages.executed,
        ended: Some(time),
        result: "ok".to_owned(),
        ..CommandRecord::default()
    }
}

/// The error for a request id that was already used for a different call.
pub fn reused_request_id_error(key: &str) -> RpcError {
    RpcError {
        request_id: Some(key.to_owned()),
        ..RpcError::new(ErrorCode::Conflict, "request_id was used for another call")
            .field("request_id")
            .hint("make a new request_id for a new call")
    }
}

fn expired_request_id_error(key: &str) -> RpcError {
    RpcError {
        request_id: Some(key.to_owned()),
        cause: Some(FailureCause::RequestIdExpired),
        ..RpcError::new(ErrorCode::Conflict, "request_id expired")
            .field("request_id")
            .hint("look the first call up with job_history before you make a new request_id")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{apply_next_entry, config_set_submission, single_node_state};
    use crate::job::path_lock::PathLock;
    use crate::raft_proposal::Body;
    use tiebeam_proto::record::Stages;

    fn with_lock(state: &State, inputs: Option<&str>) -> JobSubmission {
        let locks = Arc::new([PathLock::write("app/a")]);
        JobSubmission { locks, inputs: inputs.map(str::to_owned), ..config_set_submission(state) }
    }

    #[test]
    fn locked_out_plan_is_queued_only_with_its_parameters() {
        let mut state = single_node_state();
        let first = with_lock(&state, Some("sealed"));
        assert!(matches!(
            apply_next_entry(&mut state, Body::Submit(first.into())).0,
            ApplyResult::Job { .. }
        ));
        for (inputs, jobs) in [(None, 1), (Some("sealed"), 2)] {
            let plan = JobFunctionResult {
                error: None,
                ..JobFunctionResult::unsuccessful(1, Outcome::Ok, "")
            };
            let submission = with_lock(&state, inputs);
            let run = SingleEntryJobProposal { submission, plan, times: Stages::default() };
            let answer = apply_next_entry(&mut state, Body::RunOnce(Box::new(run))).0;
            assert_eq!((answer == ApplyResult::Stale, state.jobs.len()), (inputs.is_none(), jobs));
        }
        assert!(state.jobs.values().all(|job| job.inputs.is_some()), "each can be run");
    }
}
