//! Simulates the master: admission, scheduling and running job functions. Every job goes through
//! all stages, and no secret is encrypted.

use super::clock::SECOND;
use super::machine::VOTERS;
use super::site::{Sim, SimulatedSite};
use super::world::SimulatedJobEnvironment;
use serde_json::{Value, json};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_core::raft_proposal::{
    Body, JobFunctionResult, MarkJobsCommittedProposal, StartWaitingJobProposal,
};
use tiebeam_executor::fault_injection::NoFaults;
use tiebeam_executor::job_call_admission::{
    self, JobCallAdmissionError, JobCallContext, JobSubmitOutcome,
};
use tiebeam_executor::job_function_driver::{
    JobDriverAction, JobFunctionDriver, MonotonicAndClusterTime, ProposalOutcome, STOP_GRACE_US,
};
use tiebeam_jobs::JobError;
use tiebeam_proto::record::{Mode, RequestFacts};
use tiebeam_proto::time::Time;

impl SimulatedSite {
    /// Admits and submits a call, and returns the job's id. Only child jobs have request ids here.
    pub fn start(
        &mut self,
        user: &str,
        job: &str,
        kwargs: CallOptions,
    ) -> Result<String, JobError> {
        let state = &*self.state;
        let declaration = &tiebeam_jobs::find_job(job).unwrap().declaration;
        let principal = Caller {
            user,
            now: tiebeam_core::access::credential_expiry::Now::from_cluster_time(self.now_us()),
        };
        let protocol = if kwargs.request_id.is_some() { "internal" } else { "jsonrpc" }.to_owned();
        let request = Arc::new(RequestFacts { protocol, ..RequestFacts::default() });
        let caller =
            JobCallContext { user: user.into(), request, nonce: "00".into(), submitted: Time(0) };
        let needs = |declaration: &Declaration, params: &Params| {
            tiebeam_jobs::rights_with_permit_scope(state, principal, declaration, params)
        };
        let digest = Value::to_string;
        let call = match job_call_admission::admit_job_call(
            state,
            declaration,
            caller,
            kwargs,
            needs,
            digest,
            NoFaults,
        ) {
            Ok(call) => call,
            Err(JobCallAdmissionError::Denied(why)) => return Err(JobError::Declined(why)),
            Err(JobCallAdmissionError::Malformed(error)) => panic!("{job}: {error:?}"),
        };
        if let Some(id) = call.existing_job_id(state) {
            return Ok(id);
        }
        (declaration.state_check)(state, principal, &call.params)?;
        let inputs = json!(call.params).to_string();
        let master = (self.master, state.term);
        let submission =
            call.build_submission(state, master, call.params.clone(), Some(inputs.clone()));
        let answer =
            job_call_admission::to_submit_outcome(self.apply(Body::Submit(Box::new(submission))));
        let JobSubmitOutcome::Started(started) = answer else { panic!("{job}: {answer:?}") };
        self.trace(format!("job {}: {user} calls {job} {inputs}", started.id));
        let aim = call.needs.scope.as_ref().and_then(|scope| scope.aim.as_ref());
        if let Some(aim) = aim.filter(|_| !call.kwargs.dry_run) {
            self.ledger.boots.insert(started.id.clone(), self.machines[aim.device.as_str()].boots);
            self.begin_visit(&aim.device, &json!(call.params));
            self.count("act");
        }
        Ok(started.id)
    }
}

/// Cancels, schedules, commits and runs the jobs that are due according to State.
pub fn run_scheduler(sim: &Sim) {
    let mut site = sim.site();
    for job in site.state.overdue_jobs(site.now_us()) {
        site.cancel(job, true);
    }
    let due = site.state.due_jobs();
    let time = Time(0);
    for job in due.schedule {
        site.apply(Body::Schedule(StartWaitingJobProposal { job, time }));
    }
    for (job, _) in due.commit {
        let jobs = vec![job];
        let applied = VOTERS.into();
        site.apply(Body::Committed(MarkJobsCommittedProposal {
            jobs,
            time,
            applied,
            pending: Vec::new(),
        }));
    }
    for job in due.run {
        if site.running_jobs.insert(job) {
            let world = SimulatedJobEnvironment { sim: sim.clone(), job, given_up: Arc::default() };
            sim.clock.spawn(while_leading(world, site.state.term));
        }
    }
}

/// Runs the job function, and drops it at its current await point when the term changes.
async fn while_leading(world: SimulatedJobEnvironment, term: u64) {
    let mut work = pin!(run_to_end(&world));
    let leads = || world.sim.site().state.term == term;
    poll_fn(|context| if leads() { work.as_mut().poll(context) } else { Poll::Ready(()) }).await;
}

fn begin(site: &mut SimulatedSite, job: u64) -> Option<JobFunctionDriver> {
    let job = site.state.jobs.get(&job)?.clone();
    if job.has_logged_device_request() {
        site.count("run again after a request");
    }
    let began = (
        site.leadership(),
        MonotonicAndClusterTime { now_us: site.now_us(), clock_us: site.now_us() },
    );
    Some(JobFunctionDriver::begin(&site.state, &job, began, Time(0), (STOP_GRACE_US, NoFaults)))
}

async fn run_to_end(world: &SimulatedJobEnvironment) {
    let Some(mut run) = begin(&mut world.sim.site(), world.job) else { return };
    loop {
        let plan = match run.replans_exhausted_result() {
            Some(ended) => ended,
            None => plan(world, &mut run).await,
        };
        world.delay_for_log().await;
        let mut site = world.sim.site();
        let finish = run.build_finish_proposal(site.leadership(), plan, Time(0)).expect("it leads");
        let answer = site.apply(Body::Finish(Box::new(finish)));
        if run.on_proposal_outcome(
            ProposalOutcome::Applied(&answer),
            site.leadership(),
            &site.state,
        ) != JobDriverAction::Replan
        {
            return;
        }
    }
}

async fn plan(world: &SimulatedJobEnvironment, run: &mut JobFunctionDriver) -> JobFunctionResult {
    let job = run.job().clone();
    let view = run.state_seen_by_job().clone();
    let params = serde_json::from_str(job.inputs.as_ref().unwrap()).unwrap();
    let user = job.record.user.to_string();
    let handle = tiebeam_jobs::Run::new(user, params, view, Arc::new(world.clone()));
    let mut function = (tiebeam_jobs::find_job(&job.record.name).unwrap().run)(handle.clone());
    loop {
        let result = tokio::select! {
            biased;
            result = &mut function => Some(result),
            () = world.sim.clock.sleep(SECOND) => None,
        };
        let state = world.sim.site().state.clone();
        let now_us = world.sim.clock.now_us();
        let is_stopping = run.check_stop_requested(&state, now_us);
        if let Some(result) = result {
            let plan = handle.into_plan(result, job.record.mode == Mode::DryRun);
            world.sim.site().check_plan(world.job, &plan);
            return run.final_job_result(&state, now_us, plan);
        }
        if is_stopping
            && now_us >= run.next_deadline_us()
            && !run.extend_grace_period(&state, now_us)
            && world.given_up.swap(true, Relaxed)
        {
            world.sim.site().count("function abandoned");
            return run.abandoned_job_result(&state);
        }
    }
}
