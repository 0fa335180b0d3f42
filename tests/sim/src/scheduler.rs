//! What the master does without a call: drives [`tiebeam_executor::scheduler`] and, for each job
//! that it runs, [`tiebeam_executor::run`] and [`tiebeam_executor::command`].
//!
//! The executor makes the decisions, as in the daemon. This module adds the action queue, the
//! clocks and delays between steps. A job function with commands is rerun from its start after
//! every command step, as a new master would run it.

use super::injected_bugs::InjectedFaults;
use super::pipeline::TicketOwner;
use super::process::{Halt, Process, TicketResult};
use super::simulation::{Event, Simulation};
use super::world::{self, LiveJobContext, PlanOutcome, RequestTimes, RequiredEntry};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::raft_proposal::{
    Body, JobFunctionResult, MemoizedJobValueProposal, NodeCommandIntentProposal,
};
use tiebeam_core::{Job, State};
use tiebeam_executor::job_function_driver::{
    self, JobDriverAction, JobFunctionDriver, MonotonicAndClusterTime,
};
use tiebeam_executor::node_command_next_step::{self, CommandProposalRetryDecision, GiveUpReason};
use tiebeam_executor::scheduler::{
    JobScheduler, JobSchedulerAction, JobSchedulerInput, NextSchedulerWakeup, POLL_INTERVAL_US,
};
use tiebeam_jobs::CommandRequest;
use tiebeam_proto::{Outcome, canonical, time::Time};

/// A node's scheduler and its pending actions.
#[derive(Default)]
pub(super) struct SchedulerDriver {
    scheduler: Option<JobScheduler<InjectedFaults>>,
    acts: VecDeque<JobSchedulerAction>,
    /// A proposal of the scheduler is in flight.
    busy: bool,
    /// Something became due meanwhile.
    due: bool,
    rests_until_us: u64,
    /// The time of the last wakeup that was set for the mark `committed`.
    wakes_at_us: u64,
}

/// A job whose function runs on this node.
pub(super) struct RunningJob {
    run: JobFunctionDriver<InjectedFaults>,
    /// The function is suspended until a command makes progress.
    stands: bool,
    /// The proposed final plan, and the time at which the job ended.
    end: Option<(JobFunctionResult, Time)>,
    /// The final proposal is in flight.
    proposes: bool,
    /// Commands whose intent is on its way.
    intending: BTreeSet<String>,
    /// Refused commands, by key.
    refused: BTreeMap<String, GiveUpReason>,
    asked: RequestTimes,
}

impl Simulation {
    /// The bugs that this run injects into the executor.
    pub(super) fn injected_faults(&self) -> InjectedFaults {
        InjectedFaults(self.settings.plant)
    }

    /// Runs one scheduler step, unless a proposal is in flight or the scheduler is sleeping.
    pub(super) fn run_scheduler(&mut self, at: usize) -> Result<(), Halt> {
        self.applied_changed(at)?;
        self.resume_jobs(at);
        let planted = self.injected_faults();
        let now_us = self.now_us;
        let Some(process) = &self.machines[at].process else { return Ok(()) };
        let applied_state = process.applied_state.clone();
        let leadership = process.leadership();
        let conducting = &mut self.machines[at].pipeline.conducting;
        conducting.due = true;
        if conducting.busy || now_us < conducting.rests_until_us {
            return Ok(());
        }
        if leadership.is_master(&applied_state) {
            self.crash_point(at, "conduct.before")?;
        }
        let heard = self.member_view(at);
        let MonotonicAndClusterTime { now_us, clock_us } = self.read_clocks(at, &applied_state);
        let own = self.machines[at].identity.node;
        let input = JobSchedulerInput { own, leadership, state: &applied_state, now_us, clock_us };
        let conducting = &mut self.machines[at].pipeline.conducting;
        conducting.due = false;
        let scheduler = conducting.scheduler.get_or_insert_with(|| JobScheduler::new(planted));
        let round = scheduler.next_actions(input, &heard);
        conducting.acts = round.actions.into();
        match round.wakeup {
            NextSchedulerWakeup::After(us) => conducting.rests_until_us = self.now_us + us,
            NextSchedulerWakeup::OnNotify(us)
                if us < POLL_INTERVAL_US && conducting.wakes_at_us <= self.now_us =>
            {
                conducting.wakes_at_us = self.now_us + us;
                self.schedule_local(at, us, Event::Schedule);
            }
            NextSchedulerWakeup::OnNotify(_) => {}
        }
        self.run_scheduler_actions(at);
        self.drive_replica(at);
        Ok(())
    }

    /// Carries out what the scheduler wants, up to the next proposal.
    fn run_scheduler_actions(&mut self, at: usize) {
        while let Some(act) = self.machines[at].pipeline.conducting.acts.pop_front() {
            if let JobSchedulerAction::Run(job) = act {
                self.start_job(at, job);
                continue;
            }
            if let JobSchedulerAction::MarkCommitted { status: parted, .. } = &act {
                self.counts.pending += parted.pending.len() as u64;
            }
            if let Some(body) = act.proposal_body(self.wall_clock(at)) {
                self.machines[at].pipeline.conducting.busy = true;
                return self.propose(at, TicketOwner::Scheduler, body);
            }
        }
        let conducting = &mut self.machines[at].pipeline.conducting;
        conducting.busy = false;
        let rests_us = conducting.rests_until_us.saturating_sub(self.now_us);
        if rests_us > 0 || conducting.due {
            self.schedule_local(at, rests_us, Event::Schedule);
        }
    }

    /// Continues with the scheduler's actions after its proposal was answered.
    pub(super) fn scheduler_notified(&mut self, at: usize) {
        if self.machines[at].pipeline.conducting.busy {
            self.run_scheduler_actions(at);
            self.schedule_local(at, 0, Event::Settle);
        }
    }

    /// Runs the scheduler periodically, to enforce deadlines.
    pub(super) fn poll_scheduler(&mut self, at: usize) -> Result<(), Halt> {
        self.schedule_local(at, POLL_INTERVAL_US, Event::Look);
        self.run_scheduler(at)
    }

    /// A machine's clocks now.
    pub(super) fn read_clocks(&self, at: usize, applied_state: &State) -> MonotonicAndClusterTime {
        let now_us = self.clock_us(at);
        let passed_us = now_us.saturating_sub(self.machines[at].shown_us);
        MonotonicAndClusterTime { now_us, clock_us: applied_state.clock_us + passed_us }
    }

    fn start_job(&mut self, at: usize, sequence: u64) {
        let Some(process) = &self.machines[at].process else { return };
        let applied_state = process.applied_state.clone();
        let leadership = process.leadership();
        let Some(job) = applied_state.jobs.get(&sequence) else {
            return self.remove_running_job(at, sequence);
        };
        let began = (leadership, self.read_clocks(at, &applied_state));
        let limits = (self.settings.pace.grace_us, self.injected_faults());
        let run = JobFunctionDriver::begin(&applied_state, job, began, self.wall_clock(at), limits);
        let running = RunningJob {
            run,
            stands: false,
            end: None,
            proposes: false,
            intending: BTreeSet::new(),
            refused: BTreeMap::new(),
            asked: RequestTimes::default(),
        };
        self.machines[at].pipeline.running.insert(sequence, running);
        let delay = 50 + self.rng.random_below(1_000);
        self.schedule_local(at, delay, Event::Run(sequence));
    }

    /// Removes a job from this node's running jobs.
    fn remove_running_job(&mut self, at: usize, sequence: u64) {
        let pipeline = &mut self.machines[at].pipeline;
        pipeline.running.remove(&sequence);
        if let Some(scheduler) = &mut pipeline.conducting.scheduler {
            scheduler.on_job_exit(sequence);
        }
        self.schedule_local(at, 0, Event::Schedule);
    }

    /// Resumes suspended job functions, because one of their commands may have ended.
    fn resume_jobs(&mut self, at: usize) {
        let running = self.machines[at].pipeline.running.iter_mut();
        let stood =
            |(job, one): (&u64, &mut RunningJob)| std::mem::take(&mut one.stands).then_some(*job);
        let status: Vec<u64> = running.filter_map(stood).collect();
        for job in status {
            self.schedule_local(at, 20, Event::Run(job));
        }
    }

    /// Runs the function of a job on the long path, and proposes its end or its commands.
    pub(super) fn run_job(&mut self, at: usize, sequence: u64) -> Result<(), Halt> {
        let now_us = self.clock_us(at);
        let machine = &mut self.machines[at];
        let Some(applied_state) =
            machine.process.as_ref().map(|process| process.applied_state.clone())
        else {
            return Ok(());
        };
        let Some(running) = machine.pipeline.running.get_mut(&sequence) else { return Ok(()) };
        running.stands = false;
        if running.proposes {
            return Ok(());
        }
        let end = running.end.clone();
        let stopping = running.run.check_stop_requested(&applied_state, now_us);
        let given_up = stopping && now_us >= running.run.next_deadline_us();
        let conflict = running.run.replans_exhausted_result();
        self.crash_point(at, "run.before")?;
        let (plan, finished) = match (end, conflict) {
            (Some(end), _) => end,
            (None, Some(conflict)) => (conflict, self.wall_clock(at)),
            (None, None) => match self.plan_job(at, sequence, given_up) {
                PlanOutcome::Ended(plan) => {
                    let Some(running) = self.machines[at].pipeline.running.get(&sequence) else {
                        return Ok(());
                    };
                    (
                        running.run.final_job_result(&applied_state, now_us, *plan),
                        self.wall_clock(at),
                    )
                }
                PlanOutcome::Waits(_) if given_up => {
                    let Some(running) = self.machines[at].pipeline.running.get(&sequence) else {
                        return Ok(());
                    };
                    (running.run.abandoned_job_result(&applied_state), self.wall_clock(at))
                }
                PlanOutcome::Waits(wanted) => {
                    self.suspend_job(at, sequence, wanted);
                    return Ok(());
                }
            },
        };
        self.propose_end(at, sequence, (plan, finished));
        self.drive_replica(at);
        Ok(())
    }

    fn propose_end(
        &mut self,
        at: usize,
        sequence: u64,
        (plan, finished): (JobFunctionResult, Time),
    ) {
        let machine = &mut self.machines[at];
        let leadership = machine.process.as_ref().map(Process::leadership).unwrap_or_default();
        let Some(running) = machine.pipeline.running.get_mut(&sequence) else { return };
        running.end = Some((plan.clone(), finished));
        match running.run.build_finish_proposal(leadership, plan, finished) {
            Some(finish) => {
                running.proposes = true;
                self.propose(at, TicketOwner::Runner(sequence), Body::Finish(Box::new(finish)));
            }
            None => self.remove_running_job(at, sequence),
        }
    }

    fn plan_job(&self, at: usize, sequence: u64, given_up: bool) -> PlanOutcome {
        let ended = |revision, why: &str| {
            PlanOutcome::Ended(Box::new(JobFunctionResult::unsuccessful(
                revision,
                Outcome::Indeterminate,
                why,
            )))
        };
        let Some(running) = self.machines[at].pipeline.running.get(&sequence) else {
            return ended(0, "it does not run");
        };
        let (job, view): (&Arc<Job>, _) =
            (running.run.job(), running.run.state_seen_by_job().clone());
        let inputs = job.inputs.as_deref().unwrap_or_default();
        let opened = world::open(inputs).unwrap_or_else(|| inputs.as_bytes().to_vec());
        let params = serde_json::from_slice::<Params>(&opened);
        let nonce = job.record.nonce.clone().unwrap_or_else(|| format!("nonce-of-{sequence}"));
        match (tiebeam_jobs::find_job(&job.record.name), params) {
            (Some(found), Ok(params)) => {
                let live = LiveJobContext {
                    job: job.clone(),
                    refused: running.refused.clone(),
                    given_up,
                    offline: self.offline(at, job.sequence),
                    asked: running.asked.clone(),
                    now_us: self.clock_us(at),
                };
                let user = &job.record.user;
                self.plan(at, found, user, &params, (view, &nonce), Some(live))
            }
            _ => ended(view.revision, "it cannot be run"),
        }
    }

    /// Members that do not answer this master. A job that is to stop waits for nobody.
    fn offline(&self, at: usize, job: u64) -> BTreeSet<u32> {
        let Some(applied_state) = self.machines[at].applied_state() else { return BTreeSet::new() };
        if job_function_driver::should_stop_commands(
            applied_state,
            job,
            self.read_clocks(at, applied_state).clock_us,
        ) {
            return BTreeSet::new();
        }
        let away = |node: &&u32| {
            self.machine_index(**node).is_some_and(|place| !self.has_contact(at, place))
        };
        applied_state.members.keys().filter(away).copied().collect()
    }

    /// Suspends a job function and proposes the entries that it needs.
    fn suspend_job(&mut self, at: usize, sequence: u64, mut wanted: Vec<RequiredEntry>) {
        let now_us = self.clock_us(at);
        let Some(running) = self.machines[at].pipeline.running.get_mut(&sequence) else { return };
        running.stands = true;
        wanted.retain(|wanted| {
            let (RequiredEntry::Intent(CommandRequest { key, .. })
            | RequiredEntry::Absence(key, _)) = wanted;
            running.intending.insert(key.clone())
        });
        let patience_us = running.run.next_deadline_us().saturating_sub(now_us);
        // Add a margin, because a slow clock reaches the deadline later.
        self.schedule_local(at, patience_us + patience_us / 1_000 + 1, Event::Run(sequence));
        for wanted in wanted {
            match wanted {
                RequiredEntry::Intent(request) => self.propose_intent(at, sequence, &request),
                RequiredEntry::Absence(command, key) => {
                    let recorded =
                        MemoizedJobValueProposal { job: sequence, key, value: Value::Null };
                    self.propose(
                        at,
                        TicketOwner::Intent(sequence, command),
                        Body::Recorded(recorded),
                    );
                }
            }
        }
        self.drive_replica(at);
    }

    fn propose_intent(&mut self, at: usize, job: u64, request: &CommandRequest) {
        let plain = serde_json::to_value(request).unwrap_or_default();
        let intent = NodeCommandIntentProposal {
            terms: Default::default(),
            job,
            key: request.key.clone(),
            node: request.node,
            digest: world::digest_of(request),
            spec: world::seal(&canonical::to_vec(&plain)),
            deadline_us: request.timeout_s.saturating_mul(1_000_000),
            time: self.wall_clock(at),
        };
        self.propose(at, TicketOwner::Intent(job, request.key.clone()), Body::Intent(intent));
    }

    /// Handles the result of an intent proposal and resumes the job function.
    pub(super) fn on_intent_result(
        &mut self,
        at: usize,
        sequence: u64,
        key: &str,
        response: &TicketResult,
    ) {
        let machine = &mut self.machines[at];
        let Some(process) = &machine.process else { return };
        let next = node_command_next_step::decide_after_intent_proposal(
            &process.applied_state,
            sequence,
            proposal_outcome(response),
            process.leadership(),
        );
        let Some(running) = machine.pipeline.running.get_mut(&sequence) else { return };
        let again_us = match next {
            CommandProposalRetryDecision::RetryIn(us) => us,
            CommandProposalRetryDecision::Refused(refusal) => {
                running.refused.insert(key.to_owned(), refusal);
                0
            }
        };
        running.intending.remove(key);
        self.schedule_local(at, again_us + 20, Event::Run(sequence));
    }

    /// Handles the result of a job's final proposal.
    pub(super) fn on_finish_result(&mut self, at: usize, sequence: u64, response: &TicketResult) {
        let machine = &mut self.machines[at];
        let Some(process) = &machine.process else { return };
        let Some(running) = machine.pipeline.running.get_mut(&sequence) else { return };
        running.proposes = false;
        match running.run.on_proposal_outcome(
            proposal_outcome(response),
            process.leadership(),
            &process.applied_state,
        ) {
            JobDriverAction::Replan => {
                (running.end, running.refused) = (None, BTreeMap::new());
                self.schedule_local(at, 50, Event::Run(sequence));
            }
            JobDriverAction::ProposeIn(us) => self.schedule_local(at, us, Event::Run(sequence)),
            JobDriverAction::Done => self.remove_running_job(at, sequence),
        }
    }

    /// A node says that a command ended: the master puts it into the log.
    pub(super) fn command_reported(
        &mut self,
        at: usize,
        ended: tiebeam_core::raft_proposal::CommandEndedProposal,
    ) {
        if self.machines[at].process.as_ref().is_some_and(Process::is_master) {
            self.propose(at, TicketOwner::Agent, Body::CommandEnded(Box::new(ended)));
            self.drive_replica(at);
        }
    }
}

/// Converts a ticket result to the executor's type.
fn proposal_outcome(response: &TicketResult) -> job_function_driver::ProposalOutcome<'_> {
    match response {
        TicketResult::Applied(_, answer) => job_function_driver::ProposalOutcome::Applied(answer),
        TicketResult::Refused => job_function_driver::ProposalOutcome::NotMaster,
        TicketResult::Unknown | TicketResult::Readable(_) => {
            job_function_driver::ProposalOutcome::Unknown
        }
    }
}
