//! Applies the entries that submit, schedule and cancel a queued job.

use super::ApplyContext;
use crate::apply_effects::ApplyResult;
use crate::job::deferred::EnqueueProposal;
use crate::job::live::Job;
use crate::raft_proposal::{
    CancelJobProposal, JobSubmission, PlannedStateWrite, StartWaitingJobProposal,
};
use crate::replicated_state::State;
use crate::schedules::CronRunTrigger;
use std::sync::Arc;
use tiebeam_proto::outcome::Move;
use tiebeam_proto::time::Time;
use tiebeam_proto::{Outcome, Stage};

impl State {
    pub(super) fn apply_submit(
        &mut self,
        entry: &mut ApplyContext,
        submission: &JobSubmission,
    ) -> ApplyResult {
        if let Some(result) = self.check_job_admission(submission) {
            return result;
        }
        let run = submission.controls.as_ref().and_then(|controls| controls.scheduled.as_ref());
        if run.is_some_and(|run| self.is_scheduled_submission_stale(run, submission)) {
            return ApplyResult::Stale;
        }
        let mut job = self.new_job(submission);
        entry.add_log_index_to_job_record(&mut job);
        if let Some(Err(why)) = run.map(|run| self.advance_schedule_cursor(run, &job.record.job)) {
            return self.decline_job(entry, job, why, entry.header.wall);
        }
        match self.authorize_submission(submission) {
            Ok(right) => job.record_mut().right = right,
            Err(denied) => return self.decline_job(entry, job, denied, entry.header.wall),
        }
        let is_deferred = job.start.is_some_and(|start| start.not_before.is_some());
        if !is_deferred && let Some(why) = self.busy_device_decline_reason(&job) {
            return self.decline_job(entry, job, why, entry.header.wall);
        }
        let id = job.record.job.to_string();
        entry.emit_stage_event(&job.record, Stage::Submitted, submission.submitted);
        if is_deferred {
            self.deferred.insert(job.sequence);
            self.jobs.insert(job.sequence, Arc::new(job));
        } else {
            self.add_to_queue(entry, job, 0);
        }
        if let Some(run) = run {
            let late_us = u64::try_from(submission.submitted.0 - run.due.0).unwrap_or(0);
            self.apply_enqueue_deferred(entry, &EnqueueProposal { job: self.last_job, late_us });
        }
        ApplyResult::Job { id, record: None }
    }

    /// Whether the submission of a job from a cron schedule is outdated, so that the master must
    /// submit it again. That is the case if the schedule or its owner's user entry has changed
    /// since the master read them.
    ///
    /// The user entry is checked here because authorization declines a job whose user's entry has
    /// changed, for example by a new password. A declined run is not repeated, so the schedule
    /// would miss that run.
    fn is_scheduled_submission_stale(
        &self,
        run: &CronRunTrigger,
        submission: &JobSubmission,
    ) -> bool {
        !self.is_scheduled_run_current(run)
            || self.user_entry_revision(&submission.user) != Some(submission.credential_revision)
    }

    /// The reason to decline a device action because its device is busy. Other kinds of jobs wait
    /// for the lock instead.
    fn busy_device_decline_reason(&self, job: &Job) -> Option<String> {
        let aim = job
            .direct_device_action()
            .filter(|_| !job.is_firmware_job() && self.has_lock_conflict(&job.locks))?;
        let has_firmware = self.feature_level >= crate::feature_level::FIRMWARE;
        let neighbour = has_firmware.then(|| "a firmware update has its BMC".to_owned());
        Some(format!("{}: {}", aim.device, self.device_busy_reason(&aim.device).or(neighbour)?))
    }

    fn add_to_queue(&mut self, entry: &mut ApplyContext, mut job: Job, late_us: u64) {
        if let Some(start) = job.start {
            job.deadline_us = self.clock_us.saturating_add(start.within_us.saturating_sub(late_us));
        }
        self.waiting.insert(job.sequence);
        self.locks_waiting.acquire(&job.locks);
        self.queue.insert(&job);
        self.index_if_child(&job);
        self.jobs.insert(job.sequence, Arc::new(job));
        entry.wake_scheduler_and_agent();
    }

    pub(super) fn apply_enqueue_deferred(
        &mut self,
        entry: &mut ApplyContext,
        enqueue: &EnqueueProposal,
    ) -> ApplyResult {
        let (EnqueueProposal { job, late_us }, time) = (*enqueue, entry.header.wall);
        if !self.deferred.contains(&job) {
            return ApplyResult::Done;
        }
        if self.jobs[&job].start.is_some_and(|start| late_us > start.within_us) {
            return self.time_out_waiting_job(entry, job, time);
        }
        let job = self.take_waiting_job(job);
        let changed = self.changed_user_reason(&job);
        if let Some(why) = changed.or_else(|| self.busy_device_decline_reason(&job)) {
            return self.decline_job(entry, job, why, time);
        }
        self.add_to_queue(entry, job, late_us);
        ApplyResult::Done
    }

    fn changed_user_reason(&self, job: &Job) -> Option<String> {
        let user = &job.record.user;
        let is_changed = Some(job.start?.credential_revision?) != self.user_entry_revision(user);
        is_changed.then(|| format!("the user {user} has changed since the call; call again"))
    }

    /// Times out a job that has missed its start window.
    fn time_out_waiting_job(
        &mut self,
        entry: &mut ApplyContext,
        job: u64,
        time: Time,
    ) -> ApplyResult {
        self.apply_cancel(entry, &CancelJobProposal { job, user: String::new(), time, late: true })
    }

    pub(super) fn apply_start_waiting_job(
        &mut self,
        entry: &mut ApplyContext,
        schedule: &StartWaitingJobProposal,
    ) -> ApplyResult {
        if !self.waiting.contains(&schedule.job) || !self.can_start_job(schedule.job) {
            return ApplyResult::Done;
        }
        let job = &self.jobs[&schedule.job];
        if job.start.is_some() && job.deadline_us < self.clock_us {
            return self.time_out_waiting_job(entry, schedule.job, schedule.time);
        }
        let mut job = self.take_waiting_job(schedule.job);
        let allowed = self.reauthorize_job(&job).map(|rule| self.access_rule_audit_text(rule));
        let allowed = match self.changed_user_reason(&job) {
            Some(why) if job.has_wait_limit() => Err(why),
            _ => allowed.map_err(|denied| denied.to_string()),
        };
        let right = match allowed {
            Ok(right) => right,
            Err(denied) => {
                entry.wake_scheduler_and_agent();
                return self.decline_job(entry, job, denied, schedule.time);
            }
        };
        job.record_mut().right = right;
        if let Some(start) = job.start {
            let from_us = if start.counts_wait { job.submitted_us } else { self.clock_us };
            job.deadline_us = from_us.saturating_add(start.lasts_us);
        }
        job.advance_stage(Move::Accept, schedule.time).expect("a waiting job can be accepted");
        job.record_mut().scheduling.base_revision = self.revision;
        job.record_mut().scheduling.waited_us = self.clock_us.saturating_sub(job.submitted_us);
        entry.emit_stage_event(&job.record, Stage::Scheduled, schedule.time);
        self.retain_base_config(self.revision);
        self.locks_held.acquire(&job.locks);
        self.running.insert(job.sequence);
        self.index_if_child(&job);
        self.jobs.insert(job.sequence, Arc::new(job));
        entry.wake_scheduler_and_agent();
        ApplyResult::Done
    }

    /// Removes and returns a job that is waiting for its locks or its start time.
    pub(super) fn take_waiting_job(&mut self, sequence: u64) -> Job {
        let job = self.jobs.remove(&sequence).expect("a waiting job is live");
        let job = Arc::unwrap_or_clone(job);
        if self.deferred.remove(&sequence).is_none() {
            self.waiting.remove(&sequence).expect("the job waits");
            self.locks_waiting.release(&job.locks);
            self.queue.remove(&job, &self.jobs);
            self.child_jobs.remove(&sequence);
        }
        job
    }

    pub(super) fn apply_cancel(
        &mut self,
        entry: &mut ApplyContext,
        cancel: &CancelJobProposal,
    ) -> ApplyResult {
        if self.waiting.contains(&cancel.job) || self.deferred.contains(&cancel.job) {
            let (outcome, why) = if cancel.late {
                (Outcome::Timeout, self.queue_timeout_text(&self.jobs[&cancel.job]))
            } else {
                (Outcome::Cancelled, format!("cancelled by {} before it began", cancel.user))
            };
            let mut job = self.take_waiting_job(cancel.job);
            job.advance_stage(Move::Refuse, cancel.time).expect("a waiting job can be refused");
            job.set_outcome(outcome, Some(why));
            entry.add_log_index_to_job_record(&mut job);
            entry.emit_stage_event(&job.record, Stage::Finished, cancel.time);
            self.archive_job(entry, job.record);
            entry.wake_scheduler_and_agent();
            return ApplyResult::Cancel(if cancel.late { "too_late" } else { "cancelled" });
        }
        // `cancel.late` means that the job missed its deadline in the queue. If the job has started
        // meanwhile, ignore that cancellation, because the task that runs the job enforces the
        // deadline.
        if cancel.late || !self.running.contains(&cancel.job) {
            return ApplyResult::Cancel("too_late");
        }
        let job = self.jobs.get_mut(&cancel.job).expect("a running job is live");
        Arc::make_mut(job).cancel.get_or_insert_with(|| cancel.user.clone());
        entry.wake_scheduler_and_agent();
        ApplyResult::Cancel("stopping")
    }

    pub(super) fn cancel_jobs_of_tokens(
        &mut self,
        entry: &mut ApplyContext,
        writes: &[PlannedStateWrite],
        by: &str,
        time: tiebeam_proto::time::Time,
    ) {
        for write in writes {
            if let PlannedStateWrite::CancelTokenJobs { user, name } = write {
                let jobs = self.waiting_jobs_of_token(user, name).map(|job| job.sequence);
                for job in Vec::from_iter(jobs) {
                    let cancel = CancelJobProposal { job, user: by.to_owned(), time, late: false };
                    self.apply_cancel(entry, &cancel);
                }
            }
        }
    }

    /// Moves a running job whose configuration reads are stale to the newest config revision. Any
    /// master that runs the job function again then uses that revision.
    pub(super) fn rebase_job_on_latest_config(&mut self, sequence: u64) {
        let newest = self.revision;
        let running = self.running.contains(&sequence);
        let Some(job) = self.jobs.get_mut(&sequence).filter(|_| running) else { return };
        let scheduling = &mut Arc::make_mut(job).record_mut().scheduling;
        let before = std::mem::replace(&mut scheduling.base_revision, newest);
        self.retain_base_config(newest);
        self.release_base_config(before);
    }

    /// The configuration that a running job reads, which is the revision that was current when the
    /// job was scheduled.
    pub fn base_config_of(&self, job: &crate::job::live::Job) -> &crate::ConfigTree {
        let base = self.bases.get(&job.record.scheduling.base_revision);
        base.map_or(&self.config, |(_, config)| config)
    }

    /// Retains the configuration of `revision` for a job that was scheduled on that revision.
    /// Retained configurations are reference-counted.
    pub(super) fn retain_base_config(&mut self, revision: u64) {
        let (count, tree) =
            self.bases.get(&revision).cloned().unwrap_or_else(|| (0, self.config.clone()));
        self.bases.insert(revision, (count + 1, tree));
    }

    /// Drops one reference to the retained configuration of `revision`. Dropping the last reference
    /// removes the configuration.
    pub(super) fn release_base_config(&mut self, revision: u64) {
        let (count, tree) = self.bases.get(&revision).cloned().expect("the base is held");
        if count == 1 {
            self.bases.remove(&revision);
        } else {
            self.bases.insert(revision, (count - 1, tree));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{
        apply_next_entry, archived_records, config_set_submission, single_node_state,
    };
    use crate::job::scheduling::OVERDUE_MAX;
    use crate::raft_proposal::Body;
    use tiebeam_proto::record::JobRecord;
    use tiebeam_proto::time::Time;

    #[test]
    fn overdue_job_times_out_at_any_queue_position() {
        let mut state = single_node_state();
        let last = OVERDUE_MAX as u64 + 1;
        for job in 1..=last {
            let deadline_us = if job == last { 1_000 } else { 60_000_000 };
            let call = JobSubmission { deadline_us, ..config_set_submission(&state) };
            apply_next_entry(&mut state, Body::Submit(Box::new(call)));
        }
        assert!(state.overdue_jobs(0).is_empty());
        let late_us = state.jobs[&last].deadline_us + 1;
        assert_eq!(state.overdue_jobs(late_us), [last]);
        let late = CancelJobProposal { job: last, user: String::new(), time: Time(9), late: true };
        let (answer, effects) = apply_next_entry(&mut state, Body::Cancel(late.clone()));
        assert_eq!(answer, ApplyResult::Cancel("too_late"), "nobody cancelled it");
        let record = archived_records(effects).remove(0);
        let record: JobRecord = serde_json::from_slice(&record.canonical).unwrap();
        assert_eq!(record.outcome, Some(Outcome::Timeout), "{record:?}");
        // A late cancel does not affect a running job. Its driver stops it and reports the outcome.
        apply_next_entry(
            &mut state,
            Body::Schedule(StartWaitingJobProposal { job: 1, time: Time(9) }),
        );
        apply_next_entry(&mut state, Body::Cancel(CancelJobProposal { job: 1, ..late }));
        assert_eq!(state.jobs[&1].cancel, None);
    }
}
