//! The state machine that drives one job function on the master, from its start through
//! cancellation to its result in the log.
//!
//! The caller runs the job function, and [`JobFunctionDriver`] makes all decisions about it. A
//! failure caused by a failover is not the job's outcome, because the next master runs the function
//! again.

use crate::LocalLeadershipStatus;
use crate::command_agent::REPORT_RETRY_US;
use crate::fault_injection::{FaultInjector, InjectableExecutorFault, NoFaults};
use std::sync::Arc;
use tiebeam_core::apply_effects::ApplyResult;
use tiebeam_core::raft_proposal::{FinishJobProposal, JobFunctionResult};
use tiebeam_core::{Job, State};
use tiebeam_proto::limits::REPLANS_MAX;
use tiebeam_proto::record::CommandRecord;
use tiebeam_proto::{Kind, Outcome, time::Time};

/// The grace period in microseconds for a stopped job's commands to end. It is longer than the 10 s
/// that a node waits between asking a command to terminate and killing it. It is shorter than 12 s,
/// because the job must end within 2 s of that kill.
pub const STOP_GRACE_US: u64 = 11_500_000;
/// The minimum time in microseconds that a job function gets to run before it is abandoned. A new
/// master may take over a job whose deadline and grace period have both passed. That master still
/// needs time to collect the command results from the log, and those that the nodes resend.
const RUN_MIN_US: u64 = 2 * REPORT_RETRY_US;
/// The delay in microseconds before a job's finish is proposed again after a failed proposal.
const FINISH_RETRY_US: u64 = 50_000;
/// The maximum number of commands that a job's error message lists. The record has all of them.
const LISTED_COMMANDS_MAX: usize = 5;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobStopReason {
    /// The outcome that the job gets when it is stopped for this reason.
    pub outcome: Outcome,
    /// The error message.
    pub text: String,
}

impl JobStopReason {
    pub fn cancelled(by: &str) -> JobStopReason {
        JobStopReason { outcome: Outcome::Cancelled, text: format!("cancelled by {by}") }
    }

    fn deadline_passed() -> JobStopReason {
        JobStopReason { outcome: Outcome::Timeout, text: "the job's deadline passed".to_owned() }
    }
}

/// Whether a job's commands must be stopped, because the job is gone, cancelled or past its
/// deadline.
pub fn should_stop_commands(state: &State, job: u64, clock_us: u64) -> bool {
    let job = state.jobs.get(&job);
    job.is_none_or(|job| job.cancel.is_some() || clock_us >= job.deadline_us)
}

#[derive(Clone, Copy, Debug)]
pub enum ProposalOutcome<'a> {
    /// The proposal was applied with this result.
    Applied(&'a ApplyResult),
    /// The proposal was rejected because the log is full.
    TooBusy,
    /// This node is not the master. The proposal was either rejected or is known to be lost.
    NotMaster,
    /// It is unknown whether the proposal takes effect.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobDriverAction {
    /// Run the job function again on the newest replicated state, because a concurrent change
    /// conflicted with its result.
    Replan,
    /// Propose the job's result again after this many microseconds. The job function need not run
    /// again.
    ProposeIn(u64),
    /// Stop, because the job has ended or another master has taken it over.
    Done,
}

/// A simultaneous reading of two clocks, in microseconds.
#[derive(Clone, Copy, Debug)]
pub struct MonotonicAndClusterTime {
    /// The node's monotonic clock.
    pub now_us: u64,
    /// Cluster time.
    pub clock_us: u64,
}

/// The state machine that drives one job function on this master.
#[derive(Clone, Debug)]
pub struct JobFunctionDriver<F = NoFaults> {
    faults: F,
    job: Arc<Job>,
    term: u64,
    executed: Time,
    deadline_us: u64,
    grace_us: u64,
    /// The monotonic time at which the master stops waiting for the job function and ends the job
    /// without it. It derives from the job's replicated deadline, so a change of master does not
    /// restart the wait.
    abandon_at_us: u64,
    view: Arc<State>,
    attempts: u32,
    /// The reason for stopping the job, and the time at which stopping began.
    stop: Option<(JobStopReason, u64)>,
    /// Whether a device request may have been in progress when the current grace period began. If
    /// so, the job function gets another grace period to stop.
    had_requests: bool,
    /// The number of requests that undo a step, at the last extension of the grace period.
    restores: usize,
}

impl<F: FaultInjector> JobFunctionDriver<F> {
    /// Creates the driver for a job function that starts on this master. `grace_us` is the time
    /// that the job's commands get to stop.
    pub fn begin(
        state: &Arc<State>,
        job: &Arc<Job>,
        (leadership, moment): (LocalLeadershipStatus, MonotonicAndClusterTime),
        executed: Time,
        (grace_us, faults): (u64, F),
    ) -> JobFunctionDriver<F> {
        // Convert cluster time to this node's monotonic time. The subtraction saturates, because
        // the deadline may have passed before this node became master, or even before the daemon
        // started.
        let at = |clock_us| moment.now_us.saturating_add(clock_us).saturating_sub(moment.clock_us);
        let last_us = at(job.deadline_us.saturating_add(grace_us));
        JobFunctionDriver {
            faults,
            job: job.clone(),
            term: leadership.term,
            executed,
            deadline_us: at(job.deadline_us),
            grace_us,
            abandon_at_us: last_us.max(moment.now_us.saturating_add(RUN_MIN_US)),
            view: state_visible_to_job(state, job),
            attempts: 0,
            stop: None,
            had_requests: job.needs.scope.is_some() || job.is_firmware_job(),
            restores: 0,
        }
    }

    /// The job as it was when this driver started.
    pub fn job(&self) -> &Arc<Job> {
        &self.job
    }

    /// The replicated state that the job function sees.
    pub fn state_seen_by_job(&self) -> &Arc<State> {
        &self.view
    }

    /// Returns a result with the outcome `conflict` if the job has used up its retries after
    /// conflicting changes; `None` if the job function may run.
    pub fn replans_exhausted_result(&self) -> Option<JobFunctionResult> {
        (self.attempts >= REPLANS_MAX).then(|| {
            let why = format!("what the job looked at changed {REPLANS_MAX} times under it");
            JobFunctionResult::unsuccessful(self.view.revision, Outcome::Conflict, why)
        })
    }

    /// Returns true once the job was cancelled or its deadline has passed. The nodes then stop the
    /// job's commands, and the job function returns when those commands have ended.
    pub fn check_stop_requested(&mut self, state: &State, now_us: u64) -> bool {
        if self.stop.is_none() {
            let by = state.jobs.get(&self.job.sequence).and_then(|job| job.cancel.as_deref());
            let late = now_us >= self.deadline_us;
            let why = by
                .map(JobStopReason::cancelled)
                .or_else(|| late.then(JobStopReason::deadline_passed));
            self.stop = why.map(|why| (why, now_us));
        }
        self.stop.is_some()
    }

    /// The time by which the caller must call [`JobFunctionDriver::check_stop_requested`], in
    /// microseconds on the monotonic clock. Once the job is stopping, returns the time at which the
    /// caller must abandon the job function instead.
    pub fn next_deadline_us(&self) -> u64 {
        match &self.stop {
            Some((_, since_us)) => since_us.saturating_add(self.grace_us).min(self.abandon_at_us),
            None => self.deadline_us,
        }
    }

    /// Restarts the grace period of a stopping job if one of its device requests is in progress now
    /// or was at the previous call. The job thus gets a full period after its last request. Returns
    /// false if the period was not restarted, in which case the job function must be abandoned.
    pub fn extend_grace_period(&mut self, state: &State, now_us: u64) -> bool {
        let Some((_, since_us)) = &mut self.stop else { return false };
        let has_requests =
            crate::device_request_expiry::has_pending_device_requests(state, self.job.sequence);
        // A short request may have come and gone between two calls.
        let commands = state.jobs.get(&self.job.sequence).into_iter().flat_map(|job| &job.commands);
        let restores = commands.filter(|it| it.terms.restores && it.terms.expires).count();
        let has_restored = std::mem::replace(&mut self.restores, restores) < restores;
        let extends =
            std::mem::replace(&mut self.had_requests, has_requests) || has_requests || has_restored;
        if extends {
            (*since_us, self.abandon_at_us) = (now_us, u64::MAX);
        }
        extends
    }

    /// The final result of a job whose job function did not return within the grace period.
    pub fn abandoned_job_result(&self, state: &State) -> JobFunctionResult {
        let why =
            self.stop.as_ref().map_or_else(JobStopReason::deadline_passed, |(why, _)| why.clone());
        let plan = JobFunctionResult::unsuccessful(self.view.revision, why.outcome, why.text);
        self.final_job_result(state, self.next_deadline_us(), plan)
    }

    /// The final result of a job that ends without a run of its function on this master.
    pub fn skipped_job_result(&self, state: &State, why: JobStopReason) -> JobFunctionResult {
        let live = state.jobs.get(&self.job.sequence);
        // Only the function knows whether a BMC is still writing firmware.
        let may_write = live.is_some_and(|job| job.is_firmware_job() && !job.commands.is_empty());
        let outcome = if may_write { Outcome::Indeterminate } else { why.outcome };
        let plan = JobFunctionResult::unsuccessful(self.view.revision, outcome, "");
        stopped_job_result(live, plan, JobStopReason { outcome, ..why })
    }

    /// The job's final result, given the result that the job function returned at the monotonic
    /// time `now_us`.
    pub fn final_job_result(
        &self,
        state: &State,
        now_us: u64,
        mut plan: JobFunctionResult,
    ) -> JobFunctionResult {
        if self.faults.should_skip_step(InjectableExecutorFault::SendReads) {
            plan.reads.clear();
        }
        let live = state.jobs.get(&self.job.sequence);
        if plan.outcome == Outcome::Indeterminate && plan.open.is_empty() {
            // Add the names of the commands whose results are still unknown to the job's result.
            // Those command results may reach the raft log before the job's result does. If all of
            // them do, the state machine rejects the outcome `Indeterminate` as stale, and the
            // master decides the outcome again.
            plan.open = unresolved_commands(live).map(|command| command.name.clone()).collect();
        }
        if plan.outcome == Outcome::Ok {
            let changes = !plan.writes.is_empty() || plan.member.is_some();
            return match &self.stop {
                // The job is being stopped, so its change must not be applied.
                Some((why, _)) if changes => stopped_job_result(
                    live,
                    JobFunctionResult::unsuccessful(plan.base_revision, why.outcome, ""),
                    why.clone(),
                ),
                _ => plan,
            };
        }
        // Keep a firmware job's indeterminate outcome even if the job was stopped. A BMC keeps
        // writing firmware after a job is cancelled, and only the job function knows whether a
        // write is in progress.
        if plan.outcome == Outcome::Indeterminate && self.job.is_firmware_job() {
            return plan;
        }
        let by = live.and_then(|job| job.cancel.as_deref());
        let why = match (&self.stop, by, plan.outcome) {
            (Some((why, _)), ..) => why.clone(),
            // The job failed because it was cancelled.
            (None, Some(by), Outcome::Failed) => JobStopReason::cancelled(by),
            (None, None, Outcome::Failed | Outcome::Cancelled) if now_us >= self.deadline_us => {
                JobStopReason::deadline_passed()
            }
            // The job function returned `Cancelled`, although no user cancelled the job, and one of
            // its commands was cancelled. A node stops a command on its own only when the job's
            // deadline has passed by that node's clock, so report a missed deadline.
            (None, None, Outcome::Cancelled)
                if live.is_some_and(|job| job.has_cancelled_command()) =>
            {
                JobStopReason::deadline_passed()
            }
            (None, None, Outcome::Cancelled) => JobStopReason {
                outcome: Outcome::Failed,
                text: format!("a part of it was cancelled: {}", plan.error.unwrap_or_default()),
            },
            _ => return plan,
        };
        stopped_job_result(live, JobFunctionResult { error: None, ..plan }, why)
    }

    /// The proposal that finishes the job. `None` if this node is not the leader of the term in
    /// which the job function began.
    pub fn build_finish_proposal(
        &self,
        leadership: LocalLeadershipStatus,
        plan: JobFunctionResult,
        finished: Time,
    ) -> Option<FinishJobProposal> {
        let executed = Some(self.executed);
        let job = self.job.sequence;
        leadership.is_leader_in(self.term).then_some(FinishJobProposal {
            job,
            plan,
            executed,
            finished,
        })
    }

    /// Decides the next step after the job's result was proposed to raft. If the result was
    /// rejected because of a conflicting concurrent change, the job function runs again on the
    /// state `newest`.
    pub fn on_proposal_outcome(
        &mut self,
        outcome: ProposalOutcome<'_>,
        leadership: LocalLeadershipStatus,
        newest: &Arc<State>,
    ) -> JobDriverAction {
        match outcome {
            ProposalOutcome::Applied(ApplyResult::Stale) => {
                self.attempts += 1;
                // The state machine rejected the result as stale, and assigned the job a newer
                // config revision. Rerun the job function on exactly that revision. After a
                // failover, the next master would rerun it on that revision too, and both runs must
                // request the same commands.
                let live = newest.jobs.get(&self.job.sequence);
                self.view = state_visible_to_job(newest, live.unwrap_or(&self.job));
                JobDriverAction::Replan
            }
            ProposalOutcome::TooBusy => JobDriverAction::ProposeIn(FINISH_RETRY_US),
            // Raft refused the proposal although this node still leads, so a leadership transfer is
            // in progress. Retry, because the transfer may still be aborted.
            ProposalOutcome::NotMaster if leadership.is_leader_in(self.term) => {
                JobDriverAction::ProposeIn(FINISH_RETRY_US)
            }
            ProposalOutcome::Applied(_) | ProposalOutcome::NotMaster | ProposalOutcome::Unknown => {
                JobDriverAction::Done
            }
        }
    }
}

/// The replicated state that the job function sees. A job that only modifies the configuration sees
/// the newest configuration. Any other job sees the configuration at its base revision. Such a job
/// may already have commands in the raft log, and a rerun of its function needs the same
/// configuration to request the same commands.
///
/// The base revision is set when the job is scheduled, and moves forward whenever the job's result
/// is rejected as stale.
pub fn state_visible_to_job(state: &Arc<State>, job: &Job) -> Arc<State> {
    let base = job.record.scheduling.base_revision;
    match state.bases.get(&base) {
        Some((_, tree)) if job.record.kind != Kind::Modify => {
            let mut view = (**state).clone();
            view.config = tree.clone();
            view.revision = base;
            Arc::new(view)
        }
        _ => state.clone(),
    }
}

/// Replaces a job result that is too large for a log entry. The result's writes are dropped, so a
/// success becomes a failure. Any other outcome only loses its output.
pub fn replace_oversized_job_result(plan: JobFunctionResult) -> JobFunctionResult {
    let outcome = match plan.outcome {
        Outcome::Ok => Outcome::Failed,
        other => other,
    };
    let why = "what it came to is longer than a record may be";
    JobFunctionResult {
        open: plan.open,
        ..JobFunctionResult::unsuccessful(plan.base_revision, outcome, why)
    }
}

/// The job's commands whose result is unknown.
fn unresolved_commands(live: Option<&Arc<Job>>) -> impl Iterator<Item = &Arc<CommandRecord>> {
    let commands = live.map_or(&[][..], |job| job.record.commands.as_slice());
    commands.iter().filter(|command| !command.is_definite())
}

/// The result of a job that was stopped. The outcome is taken from the stop reason, or is
/// indeterminate if a command's result is unknown.
fn stopped_job_result(
    live: Option<&Arc<Job>>,
    plan: JobFunctionResult,
    why: JobStopReason,
) -> JobFunctionResult {
    let unknown: Vec<_> = unresolved_commands(live).collect();
    if !unknown.is_empty() {
        let named = unknown.iter().take(LISTED_COMMANDS_MAX);
        let mut named: Vec<String> =
            named.map(|command| format!("{} on node {}", command.name, command.node)).collect();
        if unknown.len() > LISTED_COMMANDS_MAX {
            named.push(format!("{} more", unknown.len() - LISTED_COMMANDS_MAX));
        }
        let error = Some(format!("{}; the end of {} is not known", why.text, named.join(", ")));
        let open = unknown.iter().map(|command| command.name.clone()).collect();
        return JobFunctionResult { outcome: Outcome::Indeterminate, error, open, ..plan };
    }
    JobFunctionResult { outcome: why.outcome, error: Some(why.text), ..plan }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::fixture;
    use tiebeam_core::raft_proposal::{
        Body, CancelJobProposal, ConfigReadSetEntry, JobSubmission, PlannedStateWrite,
        SingleEntryJobProposal, StartWaitingJobProposal,
    };

    const LEADERSHIP: LocalLeadershipStatus = LocalLeadershipStatus { is_leader: true, term: 1 };
    const EARLY: MonotonicAndClusterTime = MonotonicAndClusterTime { now_us: 5, clock_us: 5 };

    /// A job that acts and has begun a command on node 11.
    fn acting_state() -> State {
        let mut state = fixture::single_node_state();
        let call = fixture::config_set_submission(&state);
        let call = JobSubmission { kind: Kind::Act, inputs: Some("sealed".into()), ..call };
        fixture::apply_next_entry(&mut state, Body::Submit(Box::new(call)));
        fixture::apply_next_entry(
            &mut state,
            Body::Schedule(StartWaitingJobProposal { job: 1, time: Time(1) }),
        );
        fixture::apply_next_entry(&mut state, fixture::command_intent_entry(11));
        state
    }

    fn command_ends(state: &mut State, result: &str) {
        fixture::apply_next_entry(state, fixture::command_ended_entry(result));
    }

    fn new_driver(state: &State) -> JobFunctionDriver {
        let state = Arc::new(state.clone());
        JobFunctionDriver::begin(
            &state,
            &state.jobs[&1],
            (LEADERSHIP, EARLY),
            Time(2),
            (STOP_GRACE_US, NoFaults),
        )
    }

    fn end(state: &State, now_us: u64, outcome: Outcome) -> (Outcome, String) {
        let plan = JobFunctionResult::unsuccessful(1, outcome, "node 13: not that one");
        let ended = new_driver(state).final_job_result(state, now_us, plan);
        (ended.outcome, ended.error.unwrap_or_default())
    }

    #[test]
    fn oversized_plan_loses_its_output() {
        for (outcome, told) in [
            (Outcome::Ok, Outcome::Failed),
            (Outcome::Failed, Outcome::Failed),
            (Outcome::Indeterminate, Outcome::Indeterminate),
        ] {
            let output = Some(serde_json::json!("x").into());
            let open = vec!["run-n11".to_owned()];
            let plan = JobFunctionResult {
                output,
                open: open.clone(),
                salt: None,
                is_overwrite: false,
                outputs_diff: false,
                ..JobFunctionResult::unsuccessful(7, outcome, "")
            };
            let short = replace_oversized_job_result(plan);
            assert_eq!((short.outcome, short.base_revision, short.open), (told, 7, open));
            assert_eq!((short.output, short.writes.len()), (None, 0));
        }
    }

    #[test]
    fn cancelled_child_is_not_reported_as_timeout() {
        let mut state = acting_state();
        command_ends(&mut state, "ok");
        let (outcome, why) = end(&state, 6, Outcome::Cancelled);
        assert_eq!(outcome, Outcome::Failed, "{why}");
        assert!(why.ends_with("node 13: not that one"), "{why}");
        let late_us = new_driver(&state).next_deadline_us();
        for outcome in [Outcome::Cancelled, Outcome::Failed] {
            let (ends, why) = end(&state, late_us, outcome);
            assert_eq!((ends, why.as_str()), (Outcome::Timeout, "the job's deadline passed"));
        }
        let mut stopped = acting_state();
        command_ends(&mut stopped, "cancelled");
        assert_eq!(end(&stopped, 6, Outcome::Cancelled).0, Outcome::Timeout, "by its node's clock");
        let cancel = CancelJobProposal { job: 1, user: "admin".into(), time: Time(3), late: false };
        fixture::apply_next_entry(&mut state, Body::Cancel(cancel.clone()));
        assert_eq!(end(&state, 6, Outcome::Cancelled).0, Outcome::Cancelled);
        let mut open = acting_state();
        fixture::apply_next_entry(&mut open, Body::Cancel(cancel));
        assert_eq!(end(&open, 6, Outcome::Failed).0, Outcome::Indeterminate, "a command runs");
    }

    #[test]
    fn stopping_job_makes_no_change() {
        let mut state = acting_state();
        command_ends(&mut state, "ok");
        let done = JobFunctionResult {
            error: None,
            ..JobFunctionResult::unsuccessful(1, Outcome::Ok, "")
        };
        let write = PlannedStateWrite::Set { path: "app/a".into(), value: 1.into() };
        let change = JobFunctionResult { writes: vec![write], ..done.clone() };
        let mut late = new_driver(&state);
        assert_eq!(late.final_job_result(&state, 6, change.clone()), change);
        let late_us = late.next_deadline_us();
        assert!(late.check_stop_requested(&state, late_us));
        let ended = late.final_job_result(&state, late_us, change.clone());
        assert_eq!((ended.outcome, ended.writes.len()), (Outcome::Timeout, 0));
        assert_eq!(
            late.final_job_result(&state, late_us, done.clone()),
            done,
            "what it did is done"
        );
        let cancel = CancelJobProposal { job: 1, user: "admin".into(), time: Time(3), late: false };
        fixture::apply_next_entry(&mut state, Body::Cancel(cancel));
        let mut cancelled = new_driver(&state);
        assert!(cancelled.check_stop_requested(&state, 6));
        let ended = cancelled.final_job_result(&state, 6, change);
        assert_eq!((ended.outcome, ended.writes.len()), (Outcome::Cancelled, 0));
    }

    #[test]
    fn new_master_does_not_restart_the_grace_period() {
        let state = Arc::new(acting_state());
        let job = &state.jobs[&1];
        let last_us = |late_us: u64| {
            let moment =
                MonotonicAndClusterTime { now_us: 90_000_000, clock_us: job.deadline_us + late_us };
            let limits = (STOP_GRACE_US, NoFaults);
            let mut run =
                JobFunctionDriver::begin(&state, job, (LEADERSHIP, moment), Time(2), limits);
            assert!(run.check_stop_requested(&state, moment.now_us));
            run.next_deadline_us() - moment.now_us
        };
        assert_eq!(last_us(0), STOP_GRACE_US);
        assert_eq!(last_us(4_000_000), STOP_GRACE_US - 4_000_000);
        assert_eq!(last_us(60_000_000), RUN_MIN_US, "what is recorded is still taken up");
    }

    #[test]
    fn finish_is_retried_during_a_leadership_transfer() {
        let state = acting_state();
        let newest = Arc::new(state.clone());
        let told = |leadership| {
            new_driver(&state).on_proposal_outcome(ProposalOutcome::NotMaster, leadership, &newest)
        };
        assert_eq!(told(LEADERSHIP), JobDriverAction::ProposeIn(FINISH_RETRY_US));
        assert_eq!(
            told(LocalLeadershipStatus { is_leader: false, ..LEADERSHIP }),
            JobDriverAction::Done
        );
        assert_eq!(
            told(LocalLeadershipStatus { term: 2, ..LEADERSHIP }),
            JobDriverAction::Done,
            "it was elected anew"
        );
    }

    #[test]
    fn a_stale_act_gets_the_view_that_every_master_would_give_it() {
        let mut state = acting_state();
        command_ends(&mut state, "ok");
        let change = |state: &mut State, value: u64| {
            let mut plan = JobFunctionResult {
                error: None,
                ..JobFunctionResult::unsuccessful(1, Outcome::Ok, "")
            };
            plan.writes =
                vec![PlannedStateWrite::Set { path: "app/a".into(), value: value.into() }];
            let submission = fixture::config_set_submission(state);
            let times = Default::default();
            let run = SingleEntryJobProposal { submission, plan, times };
            fixture::apply_next_entry(state, Body::RunOnce(Box::new(run)));
        };
        change(&mut state, 1);
        let mut run = new_driver(&state);
        assert_eq!(run.state_seen_by_job().revision, 1, "the revision that it was scheduled on");
        let read = ConfigReadSetEntry { path: "app/a".into(), seen: None, only: None };
        let plan = JobFunctionResult {
            reads: vec![read],
            error: None,
            ..JobFunctionResult::unsuccessful(1, Outcome::Ok, "")
        };
        let finish = run.build_finish_proposal(LEADERSHIP, plan, Time(4)).expect("it leads");
        let answer = fixture::apply_next_entry(&mut state, Body::Finish(Box::new(finish))).0;
        change(&mut state, 2);
        let next = run.on_proposal_outcome(
            ProposalOutcome::Applied(&answer),
            LEADERSHIP,
            &Arc::new(state.clone()),
        );
        assert_eq!((next, state.revision), (JobDriverAction::Replan, 3));
        let elsewhere = new_driver(&state);
        assert_eq!(
            (run.state_seen_by_job().revision, elsewhere.state_seen_by_job().revision),
            (2, 2)
        );
        assert_eq!(
            run.state_seen_by_job().config.hash(),
            elsewhere.state_seen_by_job().config.hash()
        );
    }
}
