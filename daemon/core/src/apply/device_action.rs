//! Applies the log entries of actions on devices, such as a power cycle. It counts the uses of a
//! permit, which is a temporary right to such an action. It also marks requests as expired, grants
//! the locks that a running job asks for, and keeps a list of each device's recent actions.

use super::ApplyContext;
use crate::apply_effects::ApplyResult;
use crate::device_action_state::{ADVICE_KEY, EXPIRED, PAST_ACTS_MAX, PastDeviceAction};
use crate::job::live::Job;
use crate::raft_proposal::{AcquireJobLockProposal, ExpireDeviceRequestProposal};
use crate::replicated_state::{AccessDenied, MatchedAccessRule, State};
use std::sync::Arc;
use tiebeam_proto::Outcome;
use tiebeam_proto::time::Time;

impl State {
    /// Checks the user's rights again just before the job sends its first request to a device. If a
    /// permit grants the right, one of its uses is consumed. The check at submission is not enough,
    /// because the job may have waited days for the device's workload to drain.
    pub(super) fn authorize_and_consume_permit(
        &mut self,
        sequence: u64,
    ) -> Result<(), AccessDenied> {
        let job = self.jobs[&sequence].clone();
        let rule = self.reauthorize_job(&job)?;
        if let MatchedAccessRule::Permit(id) = rule
            && job.needs.scope.as_ref().is_none_or(|scope| scope.paid.is_none())
        {
            self.permits.consume_use(id);
        }
        self.running_job_mut(sequence).expect("the job runs").record_mut().right =
            Some(rule.to_record_text());
        Ok(())
    }

    pub(super) fn apply_device_request_expiry(
        &mut self,
        entry: &mut ApplyContext,
        expire: &ExpireDeviceRequestProposal,
    ) -> ApplyResult {
        let clock_us = self.clock_us;
        let Some(job) = self.running_job_mut(expire.job) else { return ApplyResult::Done };
        let due = job
            .unresolved_device_requests()
            .find(|(_, command)| command.key == expire.key && command.expiry_us() <= clock_us);
        let Some((at, node)) = due.map(|(at, command)| (at, command.node)) else {
            return ApplyResult::Done;
        };
        job.commands[at].ended = true;
        let record = Arc::make_mut(&mut job.record_mut().commands[at]);
        record.result = EXPIRED.to_owned();
        record.evidence.get_or_insert_with(|| "its node did not say in time how it ended".into());
        record.log = entry.append_log_index(&record.log);
        entry.emit_command_event(job, &expire.key, node, EXPIRED);
        entry.wake_scheduler_and_agent();
        ApplyResult::Done
    }

    pub(super) fn apply_acquire_lock(
        &mut self,
        AcquireJobLockProposal { job, lock }: &AcquireJobLockProposal,
    ) -> ApplyResult {
        let wanted = std::slice::from_ref(lock);
        if !self.locks_held.conflicts_with_any(wanted)
            && let Some(job) = self.running_job_mut(*job)
        {
            job.locks = job.locks.iter().chain(wanted).cloned().collect();
            job.record_mut().scheduling.locks = job.locks.iter().map(ToString::to_string).collect();
            self.locks_held.acquire(wanted);
        }
        ApplyResult::Done
    }

    /// Adds the job to the list of recent actions on its device, if the job has sent a request to
    /// that device.
    pub(super) fn record_past_device_action(&mut self, job: &Job, outcome: Outcome, time: Time) {
        let Some(aim) = job.direct_device_action().filter(|_| job.has_logged_device_request())
        else {
            return;
        };
        let mut acts = self.past_device_actions(&aim.device).to_vec();
        if acts.len() >= PAST_ACTS_MAX {
            // The device's list of past actions is full, so drop the least important one. Prefer to
            // keep actions that may still take a cluster node down, and recent restarts.
            let weight = |act: &PastDeviceAction| {
                (act.node_at_risk_of_outage(self.clock_us), act.is_recent_restart(self.clock_us))
            };
            acts.remove((0..acts.len()).min_by_key(|at| weight(&acts[*at])).unwrap_or(0));
        }
        acts.push(PastDeviceAction {
            job: job.record.job.clone(),
            user: job.record.user.clone(),
            aim: aim.clone(),
            outcome,
            ended_us: self.clock_us,
            time,
            advice: job.recorded.get(ADVICE_KEY).and_then(|name| Some(name.as_str()?.to_owned())),
        });
        self.acts.insert(Arc::from(aim.device.as_str()), acts);
    }

    /// Drops the past actions of devices that are not registered.
    pub(super) fn prune_past_device_actions(&mut self) {
        let gone = self
            .acts
            .keys()
            .filter(|name| self.config.get_by_segments(&["devices", name]).is_none());
        for name in gone.cloned().collect::<Vec<_>>() {
            self.acts.remove(&name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::permits::Permit;
    use crate::device_action_state::{
        self, ActionOnDevice, DeviceCommandExecutionFlags, PermitsCoveringJob,
    };
    use crate::fixture::{self, apply_next_entry, archived_records, command_ended_entry};
    use crate::raft_proposal::{
        Body, FinishJobProposal, JobFunctionResult, JobSubmission, NodeCommandIntentProposal,
        RequiredJobRights, StartWaitingJobProposal,
    };

    /// Builds a State in which actions are allowed only by one permit with `uses` uses.
    fn state_with_permit(uses: u64) -> State {
        let mut state = fixture::single_node_state();
        let to = fixture::config_set_submission(&state).user.to_string();
        let permit = Permit { to, by: "root".into(), uses: Some(uses), ..Permit::default() };
        state.permits.issue(1, &permit, 0).unwrap();
        state
    }

    fn start_act(state: &mut State, device: &str, restarts: bool) -> u64 {
        let aim =
            Some(ActionOnDevice { device: device.into(), restarts, ..ActionOnDevice::default() });
        let scope = Some(Box::new(PermitsCoveringJob { permits: vec![1], aim, paid: None }));
        let needs = Arc::new(RequiredJobRights { scope, ..RequiredJobRights::default() });
        let call = JobSubmission {
            needs,
            locks: [device_action_state::device_action_lock(device)].into(),
            ..fixture::config_set_submission(state)
        };
        apply_next_entry(state, Body::Submit(Box::new(call)));
        let job = state.last_job;
        apply_next_entry(state, Body::Schedule(StartWaitingJobProposal { job, time: Time(0) }));
        job
    }

    fn try_send_intent(state: &mut State, job: u64, node: u32) -> bool {
        let Body::Intent(usual) = fixture::command_intent_entry(node) else { unreachable!() };
        let terms = DeviceCommandExecutionFlags { expires: true, counts: true, restores: false };
        matches!(
            apply_next_entry(
                state,
                Body::Intent(NodeCommandIntentProposal { job, terms, ..usual })
            )
            .0,
            ApplyResult::Done
        )
    }

    fn fail(state: &mut State, job: u64) {
        let plan =
            JobFunctionResult::unsuccessful(state.revision, Outcome::Failed, "no rung worked");
        apply_next_entry(
            state,
            Body::Finish(Box::new(FinishJobProposal {
                job,
                plan,
                executed: None,
                finished: Time(0),
            })),
        );
    }

    #[test]
    fn last_permit_use_goes_to_one_job_only() {
        let state = &mut state_with_permit(1);
        let first = start_act(state, "n1", true);
        let second = start_act(state, "n2", true);
        assert!(try_send_intent(state, second, 11));
        assert!(!try_send_intent(state, first, 11));
        assert!(try_send_intent(state, second, 12), "its next rung");
    }

    #[test]
    fn request_expires_on_time_and_late_result_is_an_addendum() {
        let state = &mut state_with_permit(1);
        let job = start_act(state, "n1", true);
        try_send_intent(state, job, 11);
        for (waited_us, result) in
            [(crate::device_action_state::EXPIRY_MARGIN_US - 9, "open"), (9, EXPIRED)]
        {
            state.clock_us += waited_us;
            apply_next_entry(
                state,
                Body::Expire(ExpireDeviceRequestProposal { job, key: "run-n11".into() }),
            );
            assert_eq!(state.jobs[&job].record.commands[0].result, result);
        }
        fail(state, job);
        assert_eq!(
            (state.device_busy_reason("n1"), state.past_device_actions("n1")[0].outcome),
            (None, Outcome::Failed)
        );
        assert_eq!(archived_records(apply_next_entry(state, command_ended_entry("ok")).1).len(), 1);
        assert!(state.doubts.is_empty());
    }

    #[test]
    fn other_acts_do_not_evict_a_restart() {
        let state = &mut state_with_permit(99);
        for nth in 0..2 * PAST_ACTS_MAX {
            let job = start_act(state, "n1", nth == 0);
            // Node 12 is not a member, so the request ends immediately.
            try_send_intent(state, job, 12);
            fail(state, job);
        }
        assert_eq!(state.past_device_actions("n1").len(), PAST_ACTS_MAX);
        assert!(state.past_device_actions("n1")[0].is_recent_restart(state.clock_us));
    }
}
