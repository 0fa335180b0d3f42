//! What the master does without a call: drives [`tiebeam_executor::scheduler`] and, for each job
//! that it runs, [`tiebeam_executor::run`] and [`tiebeam_executor::command`].
//!
//! The decisions are the executor's, the ones that the daemon runs; here are the queue of acts, the
//! clocks, and time between the steps. A job function with commands is run from its start at every
//! step of its commands, as a new master would run it.

use super::injected_bugs::Planted;
use super::pipeline::Asker;
use super::process::{Halt, Process, Told};
use super::simulation::{Event, Simulation};
use super::world::{self, Asked, Live, Planned, Wanted};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use tiebeam_core::declaration::Params;
use tiebeam_core::proposal::{Body, Intent, Plan, RecordedValue};
use tiebeam_core::{Job, State};
use tiebeam_executor::command::{self, CommandRefusal, IntentOutcome};
use tiebeam_executor::run::{self, ClockReading, JobDriver, RunAction};
use tiebeam_executor::scheduler::{
    NextWakeup, POLL_INTERVAL_US, Scheduler, SchedulerAction, SchedulerInput,
};
use tiebeam_jobs::CommandRequest;
use tiebeam_proto::{Outcome, canonical, time::Time};

/// A node's scheduler and what it is about to do.
#[derive(Default)]
pub(super) struct Conducting {
    scheduler: Option<Scheduler<Planted>>,
    acts: VecDeque<SchedulerAction>,
    /// A proposal of it is not answered.
    busy: bool,
    /// Something became due meanwhile.
    due: bool,
    rests_until_us: u64,
}

/// A job whose function runs on this node.
pub(super) struct Running {
    run: JobDriver<Planted>,
    /// It stands still until something becomes of a command.
    stands: bool,
    /// Its end, once it has been proposed, and when it ended.
    end: Option<(Plan, Time)>,
    /// The log has not said yet what became of that.
    proposes: bool,
    /// Commands whose intent is on its way.
    intending: BTreeSet<String>,
    /// Commands that it cannot have.
    refused: BTreeMap<String, CommandRefusal>,
    asked: Asked,
}

impl Simulation {
    /// What this run leaves out of the executor.
    pub(super) fn planted(&self) -> Planted {
        Planted(self.settings.plant)
    }

    /// Something may be due: the scheduler looks, unless it is busy or rests.
    pub(super) fn run_scheduler(&mut self, at: usize) -> Result<(), Halt> {
        self.applied_changed(at)?;
        self.functions_go_on(at);
        let (planted, now_us) = (self.planted(), self.now_us);
        let Some(process) = &self.machines[at].process else { return Ok(()) };
        let (applied_state, leadership) = (process.applied_state.clone(), process.leadership());
        let conducting = &mut self.machines[at].pipeline.conducting;
        conducting.due = true;
        if conducting.busy || now_us < conducting.rests_until_us {
            return Ok(());
        }
        if leadership.is_master(&applied_state) {
            self.reached(at, "conduct.before")?;
        }
        let heard = self.member_view(at);
        let ClockReading { now_us, clock_us } = self.moment(at, &applied_state);
        let own = self.machines[at].identity.node;
        let sight = SchedulerInput { own, leadership, state: &applied_state, now_us, clock_us };
        let conducting = &mut self.machines[at].pipeline.conducting;
        conducting.due = false;
        let scheduler = conducting.scheduler.get_or_insert_with(|| Scheduler::new(planted));
        let round = scheduler.step(sight, &heard);
        conducting.acts = round.acts.into();
        if let NextWakeup::For(us) = round.rest {
            conducting.rests_until_us = self.now_us + us;
        }
        self.act(at);
        self.settle(at);
        Ok(())
    }

    /// Carries out what the scheduler wants, up to the next proposal.
    fn act(&mut self, at: usize) {
        while let Some(act) = self.machines[at].pipeline.conducting.acts.pop_front() {
            if let SchedulerAction::Run(job) = act {
                self.begin_to_run(at, job);
                continue;
            }
            if let SchedulerAction::Stamp { parted, .. } = &act {
                self.counts.pending += parted.pending.len() as u64;
            }
            if let Some(body) = act.body(self.wall(at)) {
                self.machines[at].pipeline.conducting.busy = true;
                return self.propose(at, Asker::Scheduler, body);
            }
        }
        let conducting = &mut self.machines[at].pipeline.conducting;
        conducting.busy = false;
        let rests_us = conducting.rests_until_us.saturating_sub(self.now_us);
        if rests_us > 0 || conducting.due {
            self.after_in_life(at, rests_us, Event::Schedule);
        }
    }

    /// The scheduler's proposal was answered: it goes on.
    pub(super) fn scheduler_notified(&mut self, at: usize) {
        if self.machines[at].pipeline.conducting.busy {
            self.act(at);
            self.after_in_life(at, 0, Event::Settle);
        }
    }

    /// Looks now and then without being told: deadlines.
    pub(super) fn look(&mut self, at: usize) -> Result<(), Halt> {
        self.after_in_life(at, POLL_INTERVAL_US, Event::Look);
        self.run_scheduler(at)
    }

    /// A machine's clocks now.
    pub(super) fn moment(&self, at: usize, applied_state: &State) -> ClockReading {
        let now_us = self.clock_us(at);
        let passed_us = now_us.saturating_sub(self.machines[at].shown_us);
        ClockReading { now_us, clock_us: applied_state.clock_us + passed_us }
    }

    fn begin_to_run(&mut self, at: usize, sequence: u64) {
        let Some(process) = &self.machines[at].process else { return };
        let (applied_state, leadership) = (process.applied_state.clone(), process.leadership());
        let Some(job) = applied_state.jobs.get(&sequence) else {
            return self.leave(at, sequence);
        };
        let began = (leadership, self.moment(at, &applied_state));
        let limits = (self.settings.pace.grace_us, self.planted());
        let run = JobDriver::begin(&applied_state, job, began, self.wall(at), limits);
        let running = Running {
            run,
            stands: false,
            end: None,
            proposes: false,
            intending: BTreeSet::new(),
            refused: BTreeMap::new(),
            asked: Asked::default(),
        };
        self.machines[at].pipeline.running.insert(sequence, running);
        let delay = 50 + self.rng.below(1_000);
        self.after_in_life(at, delay, Event::Run(sequence));
    }

    /// The function of a job does not run here any more.
    fn leave(&mut self, at: usize, sequence: u64) {
        let pipeline = &mut self.machines[at].pipeline;
        pipeline.running.remove(&sequence);
        if let Some(scheduler) = &mut pipeline.conducting.scheduler {
            scheduler.left(sequence);
        }
        self.after_in_life(at, 0, Event::Schedule);
    }

    /// Functions that stand still go on: a command of theirs may have ended.
    fn functions_go_on(&mut self, at: usize) {
        let running = self.machines[at].pipeline.running.iter_mut();
        let stood =
            |(job, one): (&u64, &mut Running)| std::mem::take(&mut one.stands).then_some(*job);
        let status: Vec<u64> = running.filter_map(stood).collect();
        for job in status {
            self.after_in_life(at, 20, Event::Run(job));
        }
    }

    /// Runs the function of a job on the long path, and proposes its end or its commands.
    pub(super) fn run_job(&mut self, at: usize, sequence: u64) -> Result<(), Halt> {
        let (now_us, machine) = (self.clock_us(at), &mut self.machines[at]);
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
        let stopping = running.run.is_stopping(&applied_state, now_us);
        let given_up = stopping && now_us >= running.run.patience_us();
        let conflict = running.run.conflict();
        self.reached(at, "run.before")?;
        let (plan, finished) = match (end, conflict) {
            (Some(end), _) => end,
            (None, Some(conflict)) => (conflict, self.wall(at)),
            (None, None) => match self.plan_job(at, sequence, given_up) {
                Planned::Ended(plan) => {
                    let Some(running) = self.machines[at].pipeline.running.get(&sequence) else {
                        return Ok(());
                    };
                    (running.run.ended(&applied_state, now_us, *plan), self.wall(at))
                }
                Planned::Waits(_) if given_up => {
                    let Some(running) = self.machines[at].pipeline.running.get(&sequence) else {
                        return Ok(());
                    };
                    (running.run.abandoned(&applied_state), self.wall(at))
                }
                Planned::Waits(wanted) => {
                    self.wait_for(at, sequence, wanted);
                    return Ok(());
                }
            },
        };
        self.propose_end(at, sequence, (plan, finished));
        self.settle(at);
        Ok(())
    }

    fn propose_end(&mut self, at: usize, sequence: u64, (plan, finished): (Plan, Time)) {
        let machine = &mut self.machines[at];
        let leadership = machine.process.as_ref().map(Process::leadership).unwrap_or_default();
        let Some(running) = machine.pipeline.running.get_mut(&sequence) else { return };
        running.end = Some((plan.clone(), finished));
        match running.run.finish(leadership, plan, finished) {
            Some(finish) => {
                running.proposes = true;
                self.propose(at, Asker::Runner(sequence), Body::Finish(Box::new(finish)));
            }
            None => self.leave(at, sequence),
        }
    }

    fn plan_job(&self, at: usize, sequence: u64, given_up: bool) -> Planned {
        let ended = |revision, why: &str| {
            Planned::Ended(Box::new(Plan::ended(revision, Outcome::Indeterminate, why)))
        };
        let Some(running) = self.machines[at].pipeline.running.get(&sequence) else {
            return ended(0, "it does not run");
        };
        let (job, view): (&Arc<Job>, _) = (running.run.job(), running.run.view().clone());
        let inputs = job.inputs.as_deref().unwrap_or_default();
        let opened = world::open(inputs).unwrap_or_else(|| inputs.as_bytes().to_vec());
        let params = serde_json::from_slice::<Params>(&opened);
        let nonce = job.record.nonce.clone().unwrap_or_else(|| format!("nonce-of-{sequence}"));
        match (tiebeam_jobs::find(&job.record.name), params) {
            (Some(found), Ok(params)) => {
                let live = Live {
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
        if run::should_stop(applied_state, job, self.moment(at, applied_state).clock_us) {
            return BTreeSet::new();
        }
        let away = |node: &&u32| self.place(**node).is_some_and(|place| !self.hears(at, place));
        applied_state.members.keys().filter(away).copied().collect()
    }

    /// A function stands still until a command ends: what it needs in the log is proposed.
    fn wait_for(&mut self, at: usize, sequence: u64, mut wanted: Vec<Wanted>) {
        let now_us = self.clock_us(at);
        let Some(running) = self.machines[at].pipeline.running.get_mut(&sequence) else { return };
        running.stands = true;
        wanted.retain(|wanted| {
            let (Wanted::Intent(CommandRequest { key, .. }) | Wanted::Absence(key, _)) = wanted;
            running.intending.insert(key.clone())
        });
        let patience_us = running.run.patience_us().saturating_sub(now_us);
        // A clock that is behind true time gets there later.
        self.after_in_life(at, patience_us + patience_us / 1_000 + 1, Event::Run(sequence));
        for wanted in wanted {
            match wanted {
                Wanted::Intent(request) => self.intend(at, sequence, &request),
                Wanted::Absence(command, key) => {
                    let recorded = RecordedValue { job: sequence, key, value: Value::Null };
                    self.propose(at, Asker::Intent(sequence, command), Body::Recorded(recorded));
                }
            }
        }
        self.settle(at);
    }

    fn intend(&mut self, at: usize, job: u64, request: &CommandRequest) {
        let plain = serde_json::to_value(request).unwrap_or_default();
        let intent = Intent {
            terms: Default::default(),
            job,
            key: request.key.clone(),
            node: request.node,
            digest: world::digest_of(request),
            spec: world::seal(&canonical::to_vec(&plain)),
            deadline_us: request.timeout_s.saturating_mul(1_000_000),
            time: self.wall(at),
        };
        self.propose(at, Asker::Intent(job, request.key.clone()), Body::Intent(intent));
    }

    /// The log's word on an intent: its function goes on.
    pub(super) fn intent_told(&mut self, at: usize, sequence: u64, key: &str, told: &Told) {
        let machine = &mut self.machines[at];
        let Some(process) = &machine.process else { return };
        let next = command::intended(
            &process.applied_state,
            sequence,
            in_short(told),
            process.leadership(),
        );
        let Some(running) = machine.pipeline.running.get_mut(&sequence) else { return };
        let again_us = match next {
            IntentOutcome::AskIn(us) => us,
            IntentOutcome::Refused(refusal) => {
                running.refused.insert(key.to_owned(), refusal);
                0
            }
        };
        running.intending.remove(key);
        self.after_in_life(at, again_us + 20, Event::Run(sequence));
    }

    /// The log's word on a job's end.
    pub(super) fn runner_told(&mut self, at: usize, sequence: u64, told: &Told) {
        let machine = &mut self.machines[at];
        let Some(process) = &machine.process else { return };
        let Some(running) = machine.pipeline.running.get_mut(&sequence) else { return };
        running.proposes = false;
        match running.run.on_proposal_outcome(
            in_short(told),
            process.leadership(),
            &process.applied_state,
        ) {
            RunAction::Plan => {
                (running.end, running.refused) = (None, BTreeMap::new());
                self.after_in_life(at, 50, Event::Run(sequence));
            }
            RunAction::ProposeIn(us) => self.after_in_life(at, us, Event::Run(sequence)),
            RunAction::Over => self.leave(at, sequence),
        }
    }

    /// A node says that a command ended: the master puts it into the log.
    pub(super) fn command_reported(
        &mut self,
        at: usize,
        ended: tiebeam_core::proposal::CommandEnded,
    ) {
        if self.machines[at].process.as_ref().is_some_and(Process::is_master) {
            self.propose(at, Asker::Agent, Body::CommandEnded(Box::new(ended)));
            self.settle(at);
        }
    }
}

/// What the log said, in the executor's words.
fn in_short(told: &Told) -> run::ProposalOutcome<'_> {
    match told {
        Told::Applied(_, answer) => run::ProposalOutcome::Answered(answer),
        Told::Refused => run::ProposalOutcome::NotMaster,
        Told::Unknown | Told::Readable(_) => run::ProposalOutcome::Unknown,
    }
}
