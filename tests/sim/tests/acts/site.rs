//! Data shared by all tasks of one seed: State, leadership, the machines and the random generator.

use super::clock::{Clock, SECOND, TICK};
use super::ledger::Ledger;
use super::machine::{DEVICES, Machine, VOTERS};
use super::{master, member};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use tiebeam_core::apply_effects::RaftApplyEffect;
use tiebeam_core::raft_proposal::{Body, CancelJobProposal, Proposal, RaftProposalHeader};
use tiebeam_core::{ApplyResult, State};
use tiebeam_executor::LocalLeadershipStatus;
use tiebeam_executor::job_function_driver::should_stop_commands;
use tiebeam_proto::time::Time;
use tiebeam_testkit::SplitMixRng;

/// A fault in the simulated world that an invariant has to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActFault {
    /// The master considers every member online.
    AllOnline,
    /// Every probe returns a different boot id.
    NewBootIds,
    /// Members lose their journal of started commands when the master changes.
    NoJournal,
    /// Slurm acknowledges an undrain but leaves the machine drained.
    NoUndrain,
}

pub struct SimulatedSite {
    pub clock: Arc<Clock>,
    pub dice: SplitMixRng,
    pub plant: Option<ActFault>,
    pub state: Arc<State>,
    pub master: u32,
    /// Time until which a new master has had no contact with other members.
    pub no_contact_until_us: u64,
    /// The jobs whose functions run on this master.
    pub running_jobs: BTreeSet<u64>,
    /// The commands that members have begun.
    pub journal: BTreeSet<(u64, String)>,
    pub machines: BTreeMap<&'static str, Machine>,
    pub ledger: Ledger,
    is_over: bool,
}

impl SimulatedSite {
    pub fn now_us(&self) -> u64 {
        self.clock.now_us()
    }

    pub fn one_in(&mut self, cases: u64) -> bool {
        self.dice.below(cases) == 0
    }

    pub fn pick<T: Copy>(&mut self, among: &[T]) -> T {
        among[self.dice.below(among.len() as u64) as usize]
    }

    pub fn leadership(&self) -> LocalLeadershipStatus {
        LocalLeadershipStatus { is_leader: true, term: self.state.term }
    }

    pub fn must_stop(&self, job: u64) -> bool {
        should_stop_commands(&self.state, job, self.now_us())
    }

    pub fn apply(&mut self, body: Body) -> ApplyResult {
        let ending = match &body {
            Body::Finish(finish) => self.state.jobs.get(&finish.job).cloned(),
            _ => None,
        };
        let elapsed_us = self.now_us() - self.state.clock_us;
        let header = RaftProposalHeader { wall: Time(0), elapsed_us, proposer: self.master };
        let state = Arc::make_mut(&mut self.state);
        let (answer, effects) =
            state.apply(state.applied + 1, state.term, Some(&Proposal { header, body }));
        if let (Some(job), ApplyResult::Job { record: Some(record), .. }) = (ending, &answer) {
            self.check_end(&job, record);
        }
        for effect in effects {
            if let RaftApplyEffect::Archive(_, Some(record)) = effect {
                self.archive(record);
            }
        }
        answer
    }

    pub fn cancel(&mut self, job: u64, late: bool) {
        self.trace(format!("job {job} is cancelled"));
        self.apply(Body::Cancel(CancelJobProposal {
            job,
            user: "admin".into(),
            time: Time(0),
            late,
        }));
    }

    /// Elects another running voter, even one that is about to go down.
    pub fn elect(&mut self) {
        let fit = |node: &u32| *node != self.master && self.current_boot(*node).is_some();
        let others = Vec::from_iter(VOTERS.into_iter().filter(fit));
        if !others.is_empty() {
            self.master = self.pick(&others);
        }
        self.trace(format!("node {} is the master", self.master));
        self.no_contact_until_us = self.now_us() + self.dice.below(SECOND);
        self.running_jobs.clear();
        if self.plant == Some(ActFault::NoJournal) {
            self.journal.clear();
        }
        let state = Arc::make_mut(&mut self.state);
        state.apply(state.applied + 1, state.term + 1, None);
    }
}

/// A task's handle of the site.
#[derive(Clone)]
pub struct Sim {
    pub clock: Arc<Clock>,
    site: Arc<Mutex<SimulatedSite>>,
}

impl Sim {
    pub fn new(state: Arc<State>, seed: u64, plant: Option<ActFault>) -> Sim {
        let clock = Clock::at(state.clock_us);
        let site = SimulatedSite {
            clock: clock.clone(),
            dice: SplitMixRng::new(seed),
            plant,
            state,
            master: VOTERS[0],
            no_contact_until_us: 0,
            running_jobs: BTreeSet::new(),
            journal: BTreeSet::new(),
            machines: DEVICES.map(|name| (name, Machine::default())).into(),
            ledger: Ledger::default(),
            is_over: false,
        };
        Sim { clock, site: Arc::new(Mutex::new(site)) }
    }

    pub fn site(&self) -> MutexGuard<'_, SimulatedSite> {
        self.site.try_lock().expect("the one thread has the site once at most")
    }

    /// Runs the cluster until `script` ends or an invariant is broken.
    pub fn run(&self, script: impl Future<Output = ()> + Send + 'static) {
        let sim = self.clone();
        let ended = self.clone();
        self.clock.spawn(async move {
            script.await;
            ended.site().is_over = true;
        });
        self.clock.spawn(async move {
            loop {
                sim.site().advance_machines();
                master::run_scheduler(&sim);
                member::poll_commands(&sim);
                sim.clock.sleep(TICK).await;
            }
        });
        let goes_on = |site: &SimulatedSite| !site.is_over && site.ledger.broken.is_none();
        while goes_on(&self.site()) {
            self.clock.step();
        }
        self.clock.stop();
    }

    /// Sleeps for a random time below `most_us`.
    pub async fn sleep_random(&self, most_us: u64) {
        let us = self.site().dice.below(most_us);
        self.clock.sleep(us).await;
    }

    /// Waits until `condition` holds. Returns false on timeout.
    pub async fn wait_until(
        &self,
        most_us: u64,
        condition: impl Fn(&SimulatedSite) -> bool,
    ) -> bool {
        let end_us = self.clock.now_us().saturating_add(most_us);
        while !condition(&self.site()) {
            match end_us - self.clock.now_us() {
                0 => return false,
                left_us => self.clock.sleep(left_us.min(TICK)).await,
            }
        }
        true
    }
}
