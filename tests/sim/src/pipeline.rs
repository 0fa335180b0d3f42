//! The way of a call through a node: admission, the one-entry path, the long path, the answer.
//!
//! It drives [`tiebeam_executor::submit`], as the daemon's `pipeline` does, with time between the
//! steps, so that every interleaving that its tasks can have comes up. What the master does without
//! a call is in [`super::scheduler`].

mod locks;
mod replies;

use super::clients::{Reply, Request};
use super::commit::ProgressReports;
use super::injected_bugs::{self, InjectedBug, InjectedFaults};
use super::invariants;
use super::net::Report;
use super::process::{Halt, Process, TicketResult};
use super::scheduler::{RunningJob, SchedulerDriver};
use super::simulation::{Event, Simulation};
use super::trace_format::{describe_proposal, describe_result};
use super::world::{self, LiveJobContext, PlanOutcome, SimWorld};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::job::declaration::Params;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::raft_proposal::{Body, JobFunctionResult, JobSubmission, PlannedStateWrite};
use tiebeam_executor::change_propagation_wait::{
    MemberApplyWaitTracker, change_index_awaiting_members,
};
use tiebeam_executor::job_call_admission::{
    self, AcceptedJob, AdmittedJobCall, JobCallAdmissionError, JobCallContext,
    JobConflictRetryDecision, JobReplanCounter, JobSubmitOutcome,
};
use tiebeam_jobs::Job;
use tiebeam_proto::record::{JobRecord, RequestFacts};
use tiebeam_proto::{ErrorCode, Outcome, RpcError, canonical, time::Time};
use tiebeam_replica::RaftNodeInput;

/// The year 2027: no run without a jump of the wall clock comes this far.
const FAR_AHEAD: Time = Time(1_798_761_600_000_000);

/// A call inside the node.
pub(super) struct Call {
    pub(super) client: usize,
    pub(super) attempt: u64,
    request: Arc<Request>,
    job: &'static Job,
    admitted: AdmittedJobCall<InjectedFaults>,
    /// The State that the next plan is computed against.
    view: Arc<State>,
    /// Its locks are in flight.
    reserved: Option<Arc<[PathLock]>>,
    /// The lock with which the call tries to be an overwrite, until that fails.
    overwrite_lock: Option<Arc<[PathLock]>>,
    attempts: JobReplanCounter,
    step: Step,
    /// The newest revision that had been acknowledged when the call came.
    floor: u64,
}

/// The next step of a call.
#[derive(Clone, Debug)]
enum Step {
    Reserve,
    Plan,
    /// It waits for the log, a read index, or apply.
    Asked,
    Read(u64),
    /// It waits for a job's end.
    Wait(String),
    /// It waits until the job's change is committed.
    Commit(Arc<JobRecord>, MemberApplyWaitTracker),
}

/// The owner of a ticket.
#[derive(Clone, Debug)]
pub(super) enum TicketOwner {
    Call(u64),
    Scheduler,
    Runner(u64),
    /// The function of a job, for a command.
    Intent(u64, String),
    /// The node's catch-up read after startup.
    CatchUp,
    /// A proposal whose result is ignored.
    Agent,
}

/// A node's in-memory pipeline state, lost when its process exits.
#[derive(Default)]
pub(super) struct Pipeline {
    pub(super) calls: BTreeMap<u64, Call>,
    asked: BTreeMap<u64, TicketOwner>,
    pub(super) conducting: SchedulerDriver,
    /// Jobs whose function runs.
    pub(super) running: BTreeMap<u64, RunningJob>,
    /// The members' progress reports.
    pub(super) reports: ProgressReports,
}

/// Looks up the job that a request names.
fn find_job(request: &Request) -> Result<&'static Job, RpcError> {
    tiebeam_jobs::find_job(request.job)
        .ok_or_else(|| RpcError::new(ErrorCode::UnknownJob, "there is no such job"))
}

impl Pipeline {
    /// The node has another role or term.
    pub(super) fn new_role(&mut self, term: u64) {
        self.reports.new_term(term);
    }

    /// Records contact with a member.
    pub(super) fn record_contact(&mut self, from: usize, now_us: u64) {
        self.reports.record_contact(from, now_us);
    }

    /// Records a member's progress. Returns true if it advanced.
    pub(super) fn record_progress(&mut self, from: usize, report: Report) -> bool {
        self.reports.record_progress(from, report)
    }
}

impl Simulation {
    /// A call arrives at the node.
    pub(super) fn on_call(
        &mut self,
        at: usize,
        client: usize,
        attempt: u64,
        request: &Arc<Request>,
    ) {
        let Some(process) = &self.machines[at].process else {
            return self.reply(client, attempt, Reply::Down);
        };
        let reads_here = request.volatile && InjectedBug::reads_anywhere(self.settings.plant);
        if !process.is_master() && !reads_here {
            let master = process.leader();
            return self.reply(client, attempt, Reply::Redirect(master));
        }
        match self.admit(at, client, attempt, request) {
            Err(error) => self.reply(client, attempt, Reply::Error(error)),
            Ok(mut call) => {
                let number = self.next_number();
                if request.volatile {
                    call.step = Step::Asked;
                    self.issue_ticket(at, TicketOwner::Call(number), |process, ticket, _| {
                        process.receive(RaftNodeInput::Read { ticket });
                    });
                } else if let Some(id) = self.find_existing_job(&call) {
                    call.step = Step::Wait(id);
                    self.step_soon(at, number);
                } else {
                    self.step_soon(at, number);
                }
                self.machines[at].pipeline.calls.insert(number, call);
                self.drive_replica(at);
            }
        }
    }

    /// The job that an earlier attempt of this call created.
    fn find_existing_job(&self, call: &Call) -> Option<String> {
        match self.settings.plant {
            Some(InjectedBug::ShareRequestIds) => {
                injected_bugs::find_other_users_job(&call.admitted, &call.view)
            }
            _ => call.admitted.existing_job_id(&call.view),
        }
    }

    fn admit(
        &mut self,
        at: usize,
        client: usize,
        attempt: u64,
        request: &Arc<Request>,
    ) -> Result<Call, RpcError> {
        let job = find_job(request)?;
        let nonce = format!("nonce-{}", self.next_number());
        let Some(process) = &self.machines[at].process else { return Err(no_master()) };
        let view = process.applied_state.clone();
        let facts = RequestFacts { protocol: "json-rpc".to_owned(), ..RequestFacts::default() };
        let submitted = self.wall_clock(at);
        let caller =
            JobCallContext { user: request.user.clone(), request: facts.into(), nonce, submitted };
        let kwargs = CallOptions {
            params: request.params.clone(),
            volatile: request.volatile,
            request_id: request.request_id.clone(),
            deadline_s: request.deadline_s,
            ..CallOptions::default()
        };
        let digest = |call: &Value| canonical::hex(&canonical::digest(call)[..16]);
        let (needs, faults) = (tiebeam_jobs::declared_rights, self.injected_faults());
        let admitted = job_call_admission::admit_job_call(
            &view,
            &job.declaration,
            caller,
            kwargs,
            needs,
            digest,
            faults,
        );
        let admitted = admitted.map_err(|declined| match declined {
            JobCallAdmissionError::Malformed(error) => error,
            JobCallAdmissionError::Denied(why) => RpcError::new(ErrorCode::Forbidden, why),
        })?;
        let overwrite_lock = admitted.overwrite_lock(&view);
        Ok(Call {
            client,
            attempt,
            request: request.clone(),
            job,
            admitted,
            view,
            reserved: None,
            overwrite_lock,
            attempts: JobReplanCounter::default(),
            step: Step::Reserve,
            floor: self.ledger.acknowledged_revision,
        })
    }

    fn step_soon(&mut self, at: usize, call: u64) {
        // Now and then a step waits long: its worker is busy.
        let most_us = if self.rng.one_in(8) { 30_000 } else { 200 };
        let delay = 20 + self.rng.random_below(most_us);
        self.schedule_local(at, delay, Event::Call(call));
    }

    /// Proposes or reads under a new ticket.
    pub(super) fn issue_ticket(
        &mut self,
        at: usize,
        asker: TicketOwner,
        ask: impl FnOnce(&mut Process, u64, (u64, Time)),
    ) {
        let ticket = self.next_number();
        let clock = (self.clock_us(at), self.wall_clock(at));
        if let Some(process) = &mut self.machines[at].process {
            ask(process, ticket, clock);
            self.machines[at].pipeline.asked.insert(ticket, asker);
            let patience = self.settings.pace.unknown_us;
            self.schedule_local(at, patience, Event::Expire(ticket));
        }
    }

    pub(super) fn propose(&mut self, at: usize, asker: TicketOwner, body: Body) {
        if self.crash_point(at, "propose.before").is_err() {
            return;
        }
        self.trace_node(at, || format!("proposes {}", describe_proposal(&body)));
        self.issue_ticket(at, asker, |process, ticket, clock| process.propose(ticket, body, clock));
    }

    /// Times out a ticket. Its result is reported as unknown.
    pub(super) fn expire(&mut self, at: usize, ticket: u64) -> Result<(), Halt> {
        if !self.machines[at].pipeline.asked.contains_key(&ticket) {
            return Ok(());
        }
        if let Some(process) = &mut self.machines[at].process {
            process.remove_waiter(ticket);
        }
        self.on_ticket_result(at, ticket, TicketResult::Unknown)
    }

    /// Advances a call by one step.
    pub(super) fn advance_call(&mut self, at: usize, number: u64) -> Result<(), Halt> {
        let Some(mut call) = self.machines[at].pipeline.calls.remove(&number) else {
            return Ok(());
        };
        match call.step.clone() {
            Step::Reserve => self.reserve(at, number, &mut call),
            Step::Plan => self.plan_once(at, number, &mut call),
            Step::Asked => {}
            Step::Read(index) => return self.read(at, number, call, index),
            Step::Wait(id) => {
                if let Some(reply) = self.poll_job_reply(at, number, &mut call, &id) {
                    self.reply(call.client, call.attempt, reply);
                    return Ok(());
                }
            }
            Step::Commit(record, wait) => {
                if let Some(may) = self.poll_commit_wait(at, &wait) {
                    self.reply(call.client, call.attempt, commit_reply(record, may));
                    return Ok(());
                }
            }
        }
        self.machines[at].pipeline.calls.insert(number, call);
        self.drive_replica(at);
        Ok(())
    }

    /// The long path: the job waits in State for its locks.
    fn queue(&mut self, at: usize, number: u64, call: &mut Call) {
        let inputs = serde_json::to_vec(&call.admitted.params).unwrap_or_default();
        let sealed = if self.settings.plant == Some(InjectedBug::LeaveInputsOpen) {
            String::from_utf8_lossy(&inputs).into_owned()
        } else {
            world::seal(&inputs)
        };
        let submission = self.submission(at, call, Some(sealed));
        call.step = Step::Asked;
        self.propose(at, TicketOwner::Call(number), Body::Submit(Box::new(submission)));
    }

    fn plan_once(&mut self, at: usize, number: u64, call: &mut Call) {
        let scheduled = self.wall_clock(at);
        let conflict = call.attempts.replans_exhausted_result(call.view.revision);
        let plan = conflict.unwrap_or_else(|| self.plan_single_entry(at, call, call.view.clone()));
        let plan = match call.overwrite_lock {
            Some(_) => plan.into_overwrite(&call.view.config),
            None => Some(plan),
        };
        let Some(plan) = plan else { return self.reserve_whole_path(at, number, call) };
        let submission = self.submission(at, call, None);
        call.step = Step::Asked;
        let entry = call.admitted.build_single_entry_job(
            submission,
            plan,
            (scheduled, self.wall_clock(at)),
        );
        self.propose(at, TicketOwner::Call(number), Body::RunOnce(Box::new(entry)));
    }

    fn submission(&self, at: usize, call: &Call, inputs: Option<String>) -> JobSubmission {
        let machine = &self.machines[at];
        let commit = |name: &str, bytes: &[u8]| {
            Ok::<_, Infallible>(world::commitment(&call.admitted.nonce, name, bytes))
        };
        let Ok(shown) = call.admitted.redacted_params(&call.view, commit);
        let term = machine.process.as_ref().map_or(0, |process| process.role.term);
        let master = (machine.identity.node, term);
        call.admitted.build_submission(&call.view, master, shown, inputs)
    }

    /// Plans a job that is done in one entry.
    fn plan_single_entry(&self, at: usize, call: &Call, view: Arc<State>) -> JobFunctionResult {
        let revision = view.revision;
        let AdmittedJobCall { user, params, nonce, .. } = &call.admitted;
        match self.plan(at, call.job, user, params, (view, nonce), None) {
            PlanOutcome::Ended(plan) => *plan,
            PlanOutcome::Waits(_) => {
                JobFunctionResult::unsuccessful(revision, Outcome::Failed, "it waits")
            }
        }
    }

    /// Runs a job function and applies any injected bug to its plan.
    pub(super) fn plan(
        &self,
        at: usize,
        job: &'static Job,
        user: &str,
        params: &Params,
        (view, nonce): (Arc<State>, &str),
        live: Option<LiveJobContext>,
    ) -> PlanOutcome {
        let Some(process) = &self.machines[at].process else {
            let plan =
                JobFunctionResult::unsuccessful(view.revision, Outcome::Failed, "the node is down");
            return PlanOutcome::Ended(Box::new(plan));
        };
        let world = SimWorld {
            master: (process.identity.node, process.role.term),
            now: self.wall_clock(at),
            state: view,
            newest: process.applied_state.clone(),
            caught_up: self.machines[at].pipeline.reports.caught_up(&process.applied_state),
            revisions: process.archive.revisions.clone(),
            nonce: nonce.to_owned(),
            live,
            upgraded: self.machines[at].upgraded,
            wanted: Arc::default(),
        };
        let mut plan = match world::plan(job, user, params, world) {
            PlanOutcome::Ended(plan) => plan,
            waits @ PlanOutcome::Waits(_) => return waits,
        };
        match self.settings.plant {
            Some(InjectedBug::DecideByWallClock) if self.wall_clock(at) > FAR_AHEAD => {
                plan.warnings.push("the year is late".to_owned());
            }
            Some(InjectedBug::BringLoginsBack) if job.declaration.name == "config_rollback" => {
                bring_logins_back(&mut plan);
            }
            _ => {}
        }
        PlanOutcome::Ended(plan)
    }

    /// Dispatches a ticket's result to its owner.
    pub(super) fn on_ticket_result(
        &mut self,
        at: usize,
        ticket: u64,
        response: TicketResult,
    ) -> Result<(), Halt> {
        let Some(asker) = self.machines[at].pipeline.asked.remove(&ticket) else {
            return Ok(());
        };
        self.trace_node(at, || format!("{asker:?} is told {}", describe_result(&response)));
        if let (TicketResult::Applied(index, _), Some(process)) =
            (&response, &self.machines[at].process)
        {
            invariants::a_failed_disk_is_silent(process.may_acknowledge(*index), *index)?;
        }
        match asker {
            TicketOwner::Call(number) => self.on_call_result(at, number, response)?,
            TicketOwner::Runner(job) => self.on_finish_result(at, job, &response),
            TicketOwner::Scheduler => self.scheduler_notified(at),
            TicketOwner::Intent(job, key) => self.on_intent_result(at, job, &key, &response),
            TicketOwner::CatchUp => self.on_catch_up_result(at, &response)?,
            TicketOwner::Agent => {}
        }
        Ok(())
    }

    fn on_call_result(
        &mut self,
        at: usize,
        number: u64,
        response: TicketResult,
    ) -> Result<(), Halt> {
        let Some(mut call) = self.machines[at].pipeline.calls.remove(&number) else {
            return Ok(());
        };
        let (index, answer) = match response {
            TicketResult::Readable(index) => {
                call.step = Step::Read(index);
                self.machines[at].pipeline.calls.insert(number, call);
                return self.advance_call(at, number);
            }
            TicketResult::Refused | TicketResult::Unknown => {
                self.release_locks(at, &mut call);
                let master = self.machines[at].process.as_ref().and_then(Process::leader);
                let refused = matches!(response, TicketResult::Refused) || call.request.volatile;
                let reply = if refused { Reply::Redirect(master) } else { Reply::Unknown };
                self.reply(call.client, call.attempt, reply);
                return Ok(());
            }
            TicketResult::Applied(index, answer) => (index, answer),
        };
        match job_call_admission::to_submit_outcome(answer) {
            JobSubmitOutcome::Stale => {
                let Some(process) = &self.machines[at].process else { return Ok(()) };
                call.view = process.applied_state.clone();
                match call.attempts.decide_retry_after_conflict(&call.view, &call.admitted.locks) {
                    _ if call.overwrite_lock.is_some() => {
                        self.reserve_whole_path(at, number, &mut call);
                    }
                    JobConflictRetryDecision::Queue => self.queue(at, number, &mut call),
                    JobConflictRetryDecision::Replan => {
                        call.step = Step::Plan;
                        self.step_soon(at, number);
                    }
                }
                self.machines[at].pipeline.calls.insert(number, call);
            }
            JobSubmitOutcome::Refused(error) => {
                self.release_locks(at, &mut call);
                self.record_acked_index(index);
                self.reply(call.client, call.attempt, Reply::Error(error));
            }
            JobSubmitOutcome::Started(AcceptedJob { id, record }) => {
                self.release_locks(at, &mut call);
                self.record_acked_index(index);
                let changed = record.as_ref().is_some_and(|r| r.result.result_revision.is_some());
                match record {
                    Some(record) if !(call.request.wait && changed) => {
                        self.reply(call.client, call.attempt, Reply::Done(record));
                    }
                    _ => {
                        call.step = Step::Wait(id);
                        self.machines[at].pipeline.calls.insert(number, call);
                        self.step_soon(at, number);
                    }
                }
            }
        }
        Ok(())
    }

    fn record_acked_index(&mut self, index: u64) {
        self.ledger.acknowledged_index = self.ledger.acknowledged_index.max(index);
    }

    /// A volatile read, once the State is as new as its read index.
    fn read(&mut self, at: usize, number: u64, call: Call, index: u64) -> Result<(), Halt> {
        let Some(process) = &self.machines[at].process else { return Ok(()) };
        let applied_state = process.applied_state.clone();
        if applied_state.applied < index
            && self.settings.plant != Some(InjectedBug::ReadWithoutWait)
        {
            self.machines[at].pipeline.calls.insert(number, call);
            return Ok(());
        }
        if !process.leadership().is_master(&applied_state)
            && !InjectedBug::reads_anywhere(self.settings.plant)
        {
            // This State has entries of a newer master, which may not have published them yet.
            self.reply(call.client, call.attempt, Reply::Redirect(process.leader()));
            return Ok(());
        }
        invariants::reads_see_what_was_committed(&applied_state, call.floor)?;
        let plan = self.plan_single_entry(at, &call, applied_state.clone());
        let found = (plan.outcome == Outcome::Ok).then_some(plan.output).flatten();
        self.reply(call.client, call.attempt, Reply::Read(found.as_deref().cloned()));
        Ok(())
    }

    /// Polls all waiting calls.
    pub(super) fn poll_waiting_calls(&mut self, at: usize) -> Result<(), Halt> {
        let waits =
            |call: &Call| matches!(call.step, Step::Read(_) | Step::Wait(_) | Step::Commit(..));
        let calls = self.machines[at].pipeline.calls.iter();
        let waiting: Vec<u64> =
            calls.filter(|(_, call)| waits(call)).map(|(number, _)| *number).collect();
        for number in waiting {
            self.advance_call(at, number)?;
        }
        Ok(())
    }

    /// Polls waiting calls and commands after the applied State has changed.
    pub(super) fn applied_changed(&mut self, at: usize) -> Result<(), Halt> {
        self.poll_waiting_calls(at)?;
        self.poll_commands(at)
    }
}

/// The reply after a commit wait. A deposed master must not report the change as committed.
fn commit_reply(record: Arc<JobRecord>, may: bool) -> Reply {
    if may { Reply::Done(record) } else { Reply::Unknown }
}

fn no_master() -> RpcError {
    RpcError::new(ErrorCode::NoMaster, "there is no master to take this call")
}

fn bring_logins_back(plan: &mut JobFunctionResult) {
    for write in &mut plan.writes {
        if let PlannedStateWrite::Set { path, value } = write
            && path.starts_with("users/")
            && let Some(enabled) = value.get_mut("login_enabled")
        {
            *enabled = json!(true);
        }
    }
}
