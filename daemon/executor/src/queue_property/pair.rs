//! Makes each step on the real State and on the model, and compares them.

use super::model::{Call, DEFAULT_DEADLINE_S, JobKind, Model, Phase};
use super::{USERS, causes};
use crate::LocalLeadershipStatus;
use crate::fault_injection::NoFaults;
use crate::job_call_admission::{AdmittedJobCall, JobCallContext, admit_job_call};
use crate::scheduler::{JobScheduler, JobSchedulerAction, JobSchedulerInput, POLL_INTERVAL_US};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use tiebeam_core::change_propagation::MemberApplyProgress;
use tiebeam_core::config::path::path;
use tiebeam_core::initial_state::user_config_entry;
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::job::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::job::live::parse_job_id;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::job::scheduling::OVERDUE_MAX;
use tiebeam_core::raft_proposal::{
    CancelJobProposal, FinishJobProposal, JobFunctionResult, RaftProposalHeader, RequiredJobRights,
    StartWaitingJobProposal,
};
use tiebeam_core::{
    Body, Proposal, RaftApplyEffect, State, feature_level, fixture, state_snapshot,
};
use tiebeam_proto::{Outcome, time::Time};

const SECOND_US: u64 = 1_000_000;
const PARAMS: &[Param] = &[Param::mandatory("locks", ParamType::List, "")];

const fn declare(name: &'static str, base: Declaration) -> Declaration {
    let deadline_s = Some(DEFAULT_DEADLINE_S);
    Declaration { name, params: PARAMS, locks: given_locks, deadline_s, ..base }
}

static CHANGE: Declaration = declare("change", Declaration::MODIFY);
static ACTION: Declaration = declare("action", Declaration::ACT);
static PATIENT: Declaration =
    declare("patient", Declaration { is_patient: true, ..Declaration::ACT });

fn given_locks(_: &State, params: &Params) -> Vec<PathLock> {
    let locks: Vec<(String, bool)> = serde_json::from_value(params["locks"].clone()).unwrap();
    locks.iter().map(|(at, writes)| real_lock(at, *writes)).collect()
}

pub fn real_lock(at: &str, writes: bool) -> PathLock {
    if writes { PathLock::write(at) } else { PathLock::read(at) }
}

pub fn wall_time(seconds: u64) -> Time {
    Time((seconds * SECOND_US) as i64)
}

pub struct Pair {
    pub case: u64,
    pub state: State,
    pub model: Model,
    scheduler: JobScheduler,
    rounds: u64,
    ended: BTreeMap<u64, Outcome>,
}

impl Pair {
    pub fn new(case: u64, is_level_21: bool) -> Pair {
        let mut pair = Pair {
            case,
            state: fixture::single_node_state(),
            model: Model::default(),
            scheduler: JobScheduler::new(NoFaults),
            rounds: 0,
            ended: BTreeMap::new(),
        };
        pair.set_level(is_level_21);
        for (id, user) in [(2_001, USERS[1]), (2_002, USERS[2])] {
            pair.set_config(&["users", user], &user_config_entry(id, "exausers", &[]));
        }
        pair
    }

    fn set_level(&mut self, is_level_21: bool) {
        self.model.is_level_21 = is_level_21;
        self.state.feature_level = if is_level_21 { 21 } else { feature_level::supported() };
    }

    fn set_config(&mut self, at: &[&str], value: &Value) {
        self.state.revision += 1;
        self.state.config = self.state.config.set(&path(at), value, self.state.revision).unwrap();
    }

    fn now(&self) -> Time {
        wall_time(self.model.now_s)
    }

    /// The clock of State follows only with the next entry, as on a quiet cluster.
    fn apply(&mut self, body: Body) {
        let elapsed_us = self.model.now_s * SECOND_US - self.state.clock_us;
        let header = RaftProposalHeader { wall: self.now(), elapsed_us, proposer: 11 };
        let (index, term) = (self.state.applied + 1, self.state.term);
        let (_, effects) = self.state.apply(index, term, Some(&Proposal { header, body }));
        for effect in effects {
            if let RaftApplyEffect::Archive(_, Some(record)) = effect {
                causes::check_last_words(self, &record);
                self.ended.insert(parse_job_id(&record.job).unwrap().1, record.outcome.unwrap());
            }
        }
    }

    fn admit(&self, call: &Call) -> Option<AdmittedJobCall> {
        let declaration = match call.kind {
            JobKind::Change => &CHANGE,
            JobKind::Action => &ACTION,
            JobKind::Patient => &PATIENT,
        };
        let locks: Value = call.locks.iter().map(|it| json!([it.path, it.writes])).collect();
        let options = CallOptions {
            params: Params::from_iter([("locks".to_owned(), locks)]),
            dry_run: call.dry_run,
            not_before: call.delay_s.map(|delay_s| wall_time(self.model.now_s + delay_s)),
            deadline_s: call.deadline_s,
            start_within_s: call.start_within_s,
            ..CallOptions::default()
        };
        let caller = JobCallContext {
            user: call.user.to_owned(),
            request: Arc::default(),
            nonce: String::new(),
            submitted: self.now(),
        };
        let rights = RequiredJobRights { everyone: true, ..RequiredJobRights::default() };
        let needs = |_: &Declaration, _: &Params| rights;
        let digest = |_: &Value| String::new();
        admit_job_call(&self.state, declaration, caller, options, needs, digest, NoFaults).ok()
    }

    /// The queue does not care how a job ends, and a failure needs no further entry.
    fn result(&self) -> JobFunctionResult {
        JobFunctionResult::unsuccessful(self.state.revision, Outcome::Failed, "it has run")
    }

    pub fn submit(&mut self, call: &Call) {
        if !self.model.admits(call) {
            return;
        }
        let (case, admitted) = (self.case, self.admit(call).unwrap());
        let is_at_once = admitted.fits_single_entry(&self.state);
        assert_eq!(is_at_once, self.model.submit(call), "case {case}: runs at once: {call:?}");
        let (master, params) = ((11, self.state.term), Default::default());
        let submission = admitted.build_submission(&self.state, master, params, None);
        if is_at_once {
            let times = (self.now(), self.now());
            let job = admitted.build_single_entry_job(submission, self.result(), times);
            self.apply(Body::RunOnce(Box::new(job)));
        } else {
            self.apply(Body::Submit(Box::new(submission)));
        }
    }

    pub fn finish(&mut self, job: u64) {
        if self.model.phase_of(job) == Some(Phase::Running) {
            self.model.end(job, Outcome::Failed);
        }
        let (plan, finished) = (self.result(), self.now());
        let finish = FinishJobProposal { job, plan, executed: None, finished };
        self.apply(Body::Finish(Box::new(finish)));
        self.scheduler.on_job_exit(job);
    }

    /// A running job keeps its locks until it has stopped.
    pub fn cancel(&mut self, job: u64) {
        if matches!(self.model.phase_of(job), Some(Phase::Deferred | Phase::Waiting)) {
            self.model.end(job, Outcome::Cancelled);
        }
        let (user, time) = ("root".to_owned(), self.now());
        self.apply(Body::Cancel(CancelJobProposal { job, user, time, late: false }));
    }

    /// A proposal can be outdated when it arrives, so apply must decide for itself.
    pub fn propose_start(&mut self, job: u64) {
        if self.model.startable().contains(&job) {
            self.model.start(job);
        }
        let time = self.now();
        self.apply(Body::Schedule(StartWaitingJobProposal { job, time }));
    }

    pub fn pass_time(&mut self, seconds: u64) {
        self.model.pass_time(seconds);
        for due in self.state.due_deferred_jobs(self.now()) {
            self.apply(Body::Enqueue(due));
        }
    }

    pub fn change_user(&mut self, user: &str) {
        self.model.change_user(user);
        let keys = json!([self.state.revision.to_string()]);
        self.set_config(&["users", user, "authorized_keys"], &keys);
    }

    /// The new master knows only a snapshot.
    pub fn change_master(&mut self, is_upgrade: bool) {
        let mut state = state_snapshot::decode(&state_snapshot::encode(&self.state)).unwrap();
        assert!(state.queue == self.state.queue, "case {}: the rebuilt index", self.case);
        state.apply(state.applied + 1, state.term + 1, None);
        self.state = state;
        self.scheduler = JobScheduler::new(NoFaults);
        self.set_level(self.model.is_level_21 && !is_upgrade);
    }

    pub fn run_scheduler(&mut self) {
        self.rounds += 1;
        let input = JobSchedulerInput {
            own: 11,
            leadership: LocalLeadershipStatus { is_leader: true, term: self.state.term },
            state: &self.state,
            now_us: self.rounds * POLL_INTERVAL_US,
            clock_us: self.model.now_s * SECOND_US,
        };
        let members = |_: u64| MemberApplyProgress::default();
        let mut actions = self.scheduler.next_actions(input, &members).actions;
        actions.retain(|action| !matches!(action, JobSchedulerAction::Run(_)));
        let late = self.model.overdue().into_iter().take(OVERDUE_MAX);
        let expected: Vec<JobSchedulerAction> = late
            .map(|job| JobSchedulerAction::TimeOut { job })
            .chain(self.model.startable().into_iter().map(JobSchedulerAction::Schedule))
            .collect();
        let (case, count) = (self.case, self.state.waiting.len());
        assert_eq!(actions, expected, "case {case}: the round's actions: {count} jobs wait");
        for action in actions {
            match action {
                JobSchedulerAction::TimeOut { job } => self.model.end(job, Outcome::Timeout),
                JobSchedulerAction::Schedule(job) => self.model.start(job),
                _ => {}
            }
            self.apply(action.proposal_body(self.now()).unwrap());
        }
    }

    pub fn compare(&mut self) {
        let case = self.case;
        assert_eq!(take(&mut self.ended), take(&mut self.model.ended), "case {case}: outcomes");
        for (phase, jobs) in [
            (Phase::Deferred, &self.state.deferred),
            (Phase::Waiting, &self.state.waiting),
            (Phase::Running, &self.state.running),
        ] {
            let jobs: Vec<u64> = jobs.iter().copied().collect();
            assert_eq!(jobs, self.model.jobs_in(phase), "case {case}: {phase:?} jobs");
        }
        for id in &self.state.running {
            let (end_s, job) = (self.state.jobs[id].deadline_us / SECOND_US, &self.model.jobs[id]);
            assert_eq!(Some(end_s), job.end_s, "case {case}: a running job's deadline: {job:?}");
        }
    }
}
