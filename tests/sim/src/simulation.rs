//! The simulation itself: one clock, one queue of events, one thread, one seed.
//!
//! Owns the machines, the network, the clients and the ledger, and dispatches events to them. All
//! randomness comes from the seed, which therefore determines the run.

use super::agent;
use super::clients::{Client, Reply, Request};
use super::coverage::Counts;
use super::final_checks::FinalCheck;
use super::history::DecodeCache;
use super::invariants::{self, RunFingerprint, Violation};
use super::ledger::Ledger;
use super::machine::Machine;
use super::members::MembershipOp;
use super::net::{Frame, Net};
use super::process::{self, Halt, Identity, Process};
use super::refusals::Refusals;
use super::{Settings, Summary};
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::initial_state::InitialClusterParams;
use tiebeam_core::membership::RaftId;
use tiebeam_core::replicated_state::Member;
use tiebeam_executor::command_result::CommandOutcomeKind;
use tiebeam_proto::time::Time;
use tiebeam_replica::RaftNodeInput;
use tiebeam_replica::io_traits::Rng;
use tiebeam_replica::io_traits::memory_disk::{MemDisk, SeededRng, SimulatedCrashMode};
use tiebeam_replica::membership::RaftMembership;

/// 2026-11-20, the wall clock at the beginning.
pub(super) const WALL_BEGIN_US: i64 = 1_795_132_800_000_000;
/// Node id of the first machine.
pub(super) const FIRST_NODE: u32 = 11;
/// Time limit for becoming idle after healing: the longest job deadline plus the stop grace period.
const QUIESCE_LIMIT_US: u64 = 90_000_000;
/// Events between two checks of the global invariants.
const POLL_INTERVAL: u64 = 1_000;
/// Event limit per simulated minute. Only a livelocked run reaches it.
const EVENTS_A_MINUTE: u64 = 4_000_000;

/// A scheduled event.
pub(super) enum Event {
    /// A client may make its next call.
    Client(usize),
    /// A call reaches a machine.
    Arrive { at: usize, client: usize, attempt: u64, request: Arc<Request> },
    /// A client's connection broke.
    Lost { client: usize, attempt: u64 },
    /// A client's call times out.
    Impatient { client: usize, attempt: u64 },
    /// A client sends its call again.
    Again { client: usize, attempt: u64 },
    /// A random fault is injected.
    Fault,
    /// A membership change advances.
    Swap,
    /// Cancels a job at this stage, with this many retries if there is none.
    Cancel(usize, u32),
    /// Links are cut, for so many microseconds.
    Cut(Vec<(usize, usize)>, u64),
    /// Links are mended, in this order.
    Mend(Vec<(usize, usize)>),
    /// All network faults end.
    Clear,
    /// The disk has room again.
    Room(usize),
    /// A node is started.
    Restart(usize),
    /// A frame arrives from a machine, sent under this raft id.
    Deliver { from: usize, peer: u64, frame: Frame },
    /// A program on the machine ends.
    ProgramEnds(agent::CommandId, CommandOutcomeKind),
    /// A shim begins, unless its attempt was taken back.
    ShimBegins(agent::CommandId),
    /// The node's clock ticks.
    Tick,
    /// The log writer has its turn.
    Write,
    /// The leader sends the commit index.
    TellCommits,
    /// The log writer reports this group as durable.
    Persisted(u64),
    /// Apply has its turn.
    Apply,
    /// The applied State is published late, by an injected bug.
    Show,
    /// The history is synced.
    SyncHistory,
    /// A snapshot is written.
    Snapshot(Box<State>, RaftMembership),
    /// A call goes on.
    Call(u64),
    /// A ticket times out.
    Expire(u64),
    /// The scheduler runs because work is due.
    Schedule,
    /// The scheduler's periodic poll.
    Look,
    /// A job's function runs.
    Run(u64),
    /// The agent polls its commands.
    PollCommands,
    /// The replica's output is processed.
    Settle,
    /// The member sends its progress report.
    Report,
    /// The timer for periodic progress reports.
    ReportAgain,
    /// A message to this raft id did not arrive.
    Unreachable(u64),
    /// The port of this raft id refuses a connection.
    Refused { peer: u64, rank: u32 },
    /// The process ends itself.
    Exit(String),
}

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Clients call, faults happen.
    Load,
    /// All faults are healed and open work finishes.
    Rest,
    /// Clients read every register once more.
    LastReads,
}

/// The machine that an event belongs to, optionally limited to one process generation.
type EventOwner = Option<(usize, Option<u64>)>;

/// One run.
pub(super) struct Simulation {
    pub(super) settings: Settings,
    pub(super) rng: SeededRng,
    pub(super) now_us: u64,
    queue: BTreeMap<(u64, u64), (EventOwner, Event)>,
    numbers: u64,
    events: u64,
    pub(super) phase: Phase,
    healed_us: u64,
    /// Progress of the final checks.
    pub(super) last: FinalCheck,
    pub(super) machines: Vec<Machine>,
    pub(super) net: Net,
    pub(super) refusals: Refusals,
    /// The change of members that is under way.
    pub(super) course: Option<MembershipOp>,
    pub(super) clients: Vec<Client>,
    /// The newest revision that clients know of each register.
    pub(super) revisions: BTreeMap<&'static str, u64>,
    /// The number of request ids that each user has used.
    pub(super) request_ids: BTreeMap<String, u64>,
    pub(super) ledger: Ledger,
    pub(super) broken: Option<Violation>,
    pub(super) counts: Counts,
    pub(super) lines: Vec<String>,
}

/// The first State of a cluster of `nodes` voters, and the entries of all that it may grow to.
fn genesis(nodes: u32, most: u32) -> Result<State, String> {
    let of = |node: u32| (node, format!("n{node}"), format!("127.0.0.{node}:20003"));
    let member = |node: u32| Member {
        raft_id: RaftId::new(node, 1).0,
        key_hash: "0".repeat(64),
        voter: true,
        joining: false,
        since: 0,
    };
    let genesis = InitialClusterParams {
        cluster_id: "simulated".to_owned(),
        cluster_name: "simulated".to_owned(),
        node: of(FIRST_NODE),
        raft_id: RaftId::new(FIRST_NODE, 1).0,
        key_hash: "0".repeat(64),
        admin_hash: "$argon2id$v=19$m=8,t=1,p=1$c2ltdWxhdGlvbg$YWRtaW4".to_owned(),
        wall: Time(WALL_BEGIN_US),
    };
    let mut state = State::from_genesis(&genesis).map_err(|error| error.to_string())?;
    for node in FIRST_NODE + 1..FIRST_NODE + most {
        let mut other = InitialClusterParams { node: of(node), ..genesis.clone() };
        other.raft_id = RaftId::new(node, 1).0;
        let other = State::from_genesis(&other).map_err(|error| error.to_string())?;
        let at = State::node_path(node);
        let entry = other.config.redacted_value(&at).unwrap_or_default();
        state.config = state.config.set(&at, &entry, 1).map_err(|error| error.to_string())?;
        if node < FIRST_NODE + nodes {
            state.members.insert(node, member(node));
        }
    }
    Ok(state)
}

impl Simulation {
    /// Nodes that were just made, and clients that have not called yet.
    pub(super) fn new(settings: Settings) -> Result<Simulation, String> {
        let mut rng = SeededRng::new(settings.seed);
        let most = settings.nodes.max(settings.voters.1);
        let genesis = genesis(settings.nodes, most)?;
        let library = DecodeCache::default();
        let mut machines = Vec::new();
        for node in FIRST_NODE..FIRST_NODE + most {
            let disk = MemDisk::new();
            let is_member = genesis.members.contains_key(&node);
            if is_member {
                let voters = genesis.members.values().map(|member| member.raft_id);
                let voters = RaftMembership::from_voters(voters);
                process::init(&disk, rng.next_u64(), &genesis, voters)?;
            }
            let identity = Identity {
                node,
                raft: RaftId::new(node, 1).0,
                plant: settings.plant,
                library: library.clone(),
            };
            let mut machine = Machine::new(identity, disk);
            (machine.out, machine.lost) = (!is_member, !is_member);
            machines.push(machine);
        }
        let left = settings.calls / settings.clients.max(1);
        let watched = !settings.scripted;
        Ok(Simulation {
            clients: vec![Client::new(left); settings.clients as usize],
            refusals: Refusals::new(settings.seed),
            settings,
            rng,
            now_us: 0,
            queue: BTreeMap::new(),
            numbers: 0,
            events: 0,
            phase: Phase::Load,
            healed_us: 0,
            last: FinalCheck::default(),
            machines,
            net: Net::new(),
            course: None,
            revisions: BTreeMap::new(),
            request_ids: BTreeMap::new(),
            ledger: Ledger { watched, ..Ledger::new(genesis) },
            broken: None,
            counts: Counts::default(),
            lines: Vec::new(),
        })
    }

    /// Returns a new unique number.
    pub(super) fn next_number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// Adds a trace line if tracing is enabled.
    pub(super) fn trace(&mut self, line: impl FnOnce() -> String) {
        if self.settings.trace {
            self.lines.push(format!("{:>10} {}", self.now_us, line()));
        }
    }

    /// Adds a trace line for one machine.
    pub(super) fn trace_node(&mut self, at: usize, line: impl FnOnce() -> String) {
        if self.settings.trace {
            let node = self.machines[at].identity.node;
            self.lines.push(format!("{:>10} n{node} {}", self.now_us, line()));
        }
    }

    fn enqueue_event(&mut self, delay_us: u64, whose: EventOwner, event: Event) {
        let number = self.next_number();
        self.queue.insert((self.now_us + delay_us, number), (whose, event));
    }

    /// Schedules an event that is independent of any node.
    pub(super) fn schedule(&mut self, delay_us: u64, event: Event) {
        self.enqueue_event(delay_us, None, event);
    }

    /// Schedules an event on a machine. The event survives process restarts.
    pub(super) fn schedule_on(&mut self, at: usize, delay_us: u64, event: Event) {
        self.enqueue_event(delay_us, Some((at, None)), event);
    }

    /// Schedules an event that is dropped if the machine's process exits first.
    pub(super) fn schedule_local(&mut self, at: usize, delay_us: u64, event: Event) {
        let life = self.machines[at].life;
        self.enqueue_event(delay_us, Some((at, Some(life))), event);
    }

    /// Begins a run: the machines are switched on, the clients begin to call.
    pub(super) fn begin(&mut self) {
        for at in 0..self.machines.len() {
            self.schedule(0, Event::Restart(at));
        }
        for client in 0..self.clients.len() {
            let delay = 5_000 + self.rng.random_below(5_000);
            self.schedule(delay, Event::Client(client));
        }
    }

    /// Runs to the end.
    pub(super) fn run(&mut self) -> Result<Summary, Violation> {
        self.begin();
        self.schedule(10_000, Event::Fault);
        while self.step()? {
            if self.advance_phase()? {
                break;
            }
        }
        self.finish()
    }

    /// When the next event happens.
    pub(super) fn next_us(&self) -> Option<u64> {
        self.queue.first_key_value().map(|((time_us, _), _)| *time_us)
    }

    /// Lets the next event happen; false if there is none.
    pub(super) fn step(&mut self) -> Result<bool, Violation> {
        let Some(((time_us, number), (whose, event))) = self.queue.pop_first() else {
            return Ok(false);
        };
        self.now_us = self.now_us.max(time_us);
        if let Some((at, life)) = whose {
            let machine = &self.machines[at];
            if life.is_some_and(|life| life != machine.life) {
                return Ok(true);
            }
            let beside = matches!(event, Event::ProgramEnds(..) | Event::ShimBegins(_));
            if self.now_us < machine.paused_until_us && !beside {
                let later = machine.paused_until_us;
                self.queue.insert((later, number), (whose, event));
                return Ok(true);
            }
        }
        self.events += 1;
        let at = whose.map(|(at, _)| at);
        let handled = match at {
            Some(at) => self.dispatch_on(at, event),
            None => self.dispatch(event),
        };
        self.handle_halt(at, handled)?;
        if let Some(violation) = self.broken.take() {
            return Err(violation);
        }
        if self.events.is_multiple_of(POLL_INTERVAL) {
            let disks = self.machines.iter().map(|machine| &machine.disk);
            invariants::check_running(&mut self.ledger, disks)?;
        }
        Ok(true)
    }

    /// Handles crashes and exits after an event. Returns an invariant violation as an error.
    fn handle_halt(
        &mut self,
        at: Option<usize>,
        handled: Result<(), Halt>,
    ) -> Result<(), Violation> {
        let halt = match handled {
            Err(Halt::Broken(violation)) => return Err(violation),
            Err(halt) => Some(halt),
            Ok(()) => None,
        };
        for at in 0..self.machines.len() {
            if let Some(point) = self.machines[at].disk.triggered_crash_point() {
                self.counts.count_crash(&point);
                self.crash_process(at, &format!("stopped at {point}"), None);
            }
        }
        if let (Some(at), Some(Halt::Exits(why))) = (at, halt) {
            // The process stays reachable for a moment, and must not acknowledge anything in that
            // time.
            self.drive_replica(at);
            let delay = 500 + self.rng.random_below(5_000);
            self.schedule_local(at, delay, Event::Exit(why));
        }
        Ok(())
    }

    fn dispatch(&mut self, event: Event) -> Result<(), Halt> {
        match event {
            Event::Client(client) => self.start_next_call(client),
            Event::Arrive { at, client, attempt, request } => {
                let machine = &self.machines[at];
                if machine.process.is_some() && self.now_us < machine.paused_until_us {
                    let wait = machine.paused_until_us - self.now_us;
                    self.schedule(wait, Event::Arrive { at, client, attempt, request });
                } else {
                    self.on_call(at, client, attempt, &request);
                }
            }
            Event::Lost { client, attempt } | Event::Impatient { client, attempt } => {
                self.reply(client, attempt, Reply::Lost);
            }
            Event::Again { client, attempt } => self.retry_call(client, attempt),
            Event::Fault if self.phase == Phase::Load => return self.inject_fault(),
            Event::Swap => return self.advance_member_change(),
            Event::Cancel(stage, tries) if self.phase == Phase::Load => self.cancel(stage, tries),
            Event::Cut(links, lasts) if self.phase == Phase::Load => self.cut(links, lasts),
            Event::Mend(links) => self.restore_links(links),
            Event::Clear => self.net.heal(),
            Event::Room(at) => self.machines[at].disk.set_capacity(None),
            Event::Restart(at) => return self.restart(at),
            _ => {}
        }
        Ok(())
    }

    fn dispatch_on(&mut self, at: usize, event: Event) -> Result<(), Halt> {
        match event {
            Event::Deliver { from, peer, frame } => return self.deliver(at, (from, peer), frame),
            Event::ProgramEnds(name, how) => return self.program_ends(at, name, how),
            Event::ShimBegins(name) => return self.shim_begins(at, &name),
            Event::Tick => self.tick(at),
            Event::Write => return self.write(at),
            Event::TellCommits => self.notify_commits(at),
            Event::Persisted(group) => {
                if let Some(process) = &mut self.machines[at].process {
                    process.persisted(group);
                }
                self.drive_replica(at);
            }
            Event::Apply => return self.apply(at),
            Event::Show => return self.publish_state(at),
            Event::SyncHistory => return self.sync_history(at),
            Event::Snapshot(state, membership) => {
                return self.finish_snapshot(at, state, membership);
            }
            Event::Call(call) => return self.advance_call(at, call),
            Event::Expire(ticket) => return self.expire(at, ticket),
            Event::Schedule => return self.run_scheduler(at),
            Event::Look => return self.poll_scheduler(at),
            Event::Run(job) => return self.run_job(at, job),
            Event::PollCommands => return self.poll_commands(at),
            Event::Settle => self.drive_replica(at),
            Event::Report => self.send_report(at),
            Event::ReportAgain => self.report_periodically(at),
            Event::Unreachable(peer) => self.receive(at, RaftNodeInput::Unreachable { peer }),
            Event::Refused { peer, rank } => self.on_refusal(at, peer, rank),
            Event::Exit(why) => self.crash_process(at, &format!("ends itself: {why}"), None),
            _ => {}
        }
        Ok(())
    }

    /// Advances through the phases of the run. Returns true when the run is over.
    fn advance_phase(&mut self) -> Result<bool, Violation> {
        let minutes = self.settings.pace.load_us / 60_000_000;
        if self.events / EVENTS_A_MINUTE > minutes.max(1) {
            let states = self.intact_members().into_iter().filter_map(Machine::applied_state);
            invariants::jobs_end_in_time(states, self.now_us)?;
            return Ok(true);
        }
        let load_us = self.settings.pace.load_us;
        match self.phase {
            Phase::Load if self.are_clients_done() || (load_us > 0 && self.now_us >= load_us) => {
                self.heal();
            }
            Phase::Rest if self.events.is_multiple_of(16) => {
                if self.events.is_multiple_of(1_024) {
                    self.rejoin_stale_member();
                }
                if self.is_quiescent() {
                    self.phase = Phase::LastReads;
                    self.clients[0].last_reads = self.settings.registers().to_vec();
                    self.start_final_checks();
                } else if self.now_us - self.healed_us > QUIESCE_LIMIT_US {
                    let states =
                        self.intact_members().into_iter().filter_map(Machine::applied_state);
                    invariants::jobs_end_in_time(states, QUIESCE_LIMIT_US)?;
                    invariants::the_cluster_comes_back(&self.intact_members(), QUIESCE_LIMIT_US)?;
                    invariants::requests_are_answered(self.open_calls(), QUIESCE_LIMIT_US)?;
                    return Ok(true);
                }
            }
            Phase::LastReads if self.last != FinalCheck::Over => self.poll_final_checks()?,
            Phase::LastReads if self.are_clients_done() => return Ok(self.is_quiescent()),
            _ => {}
        }
        Ok(false)
    }

    fn are_clients_done(&self) -> bool {
        self.clients.iter().all(Client::is_done)
    }

    /// Machines of members, whose disks are not lost.
    pub(super) fn intact_members(&self) -> Vec<&Machine> {
        self.machines.iter().filter(|machine| !machine.lost && !machine.out).collect()
    }

    fn open_calls(&self) -> usize {
        self.intact_members().iter().map(|machine| machine.pipeline.calls.len()).sum()
    }

    /// Whether nothing is left to do: one master, all nodes equal, all jobs ended and answered.
    pub(super) fn is_quiescent(&self) -> bool {
        let intact = self.intact_members();
        let running = || intact.iter().filter_map(|machine| machine.process.as_ref());
        let masters = running().filter(|process| process.is_master()).count();
        let states: Vec<&State> =
            intact.iter().filter_map(|machine| machine.applied_state()).collect();
        let applied = states.first().map_or(0, |applied_state| applied_state.applied);
        masters == 1
            && states.len() == intact.len()
            && states.iter().all(|applied_state| {
                applied_state.applied == applied && applied_state.jobs.is_empty()
            })
            && running().all(|process| !process.archive.has_gap())
            && self.are_clients_done()
            && self.open_calls() == 0
            && self.are_programs_idle()
            && self.course.is_none()
    }

    /// Ends all faults, cuts the power one last time, and restarts every node.
    pub(super) fn heal(&mut self) {
        self.phase = Phase::Rest;
        self.healed_us = self.now_us;
        self.net.heal();
        for client in &mut self.clients {
            client.stop();
        }
        for at in 0..self.machines.len() {
            self.set_drift(at, 0);
            let machine = &mut self.machines[at];
            machine.write_us = 200;
            machine.paused_until_us = 0;
            machine.hangs_until_us = 0;
            machine.disk.set_capacity(None);
            self.crash_process(
                at,
                "the power is cut for the last time",
                Some(SimulatedCrashMode::LoseAll),
            );
            self.machines[at].disk.crash_and_restart(SimulatedCrashMode::Kill);
            self.schedule(20_000, Event::Restart(at));
        }
    }

    /// Runs the final invariant checks and returns the summary.
    pub(super) fn finish(&mut self) -> Result<Summary, Violation> {
        let broken = |halt: Halt| match halt {
            Halt::Broken(violation) => violation,
            other => invariants::no_assertion_fails(format!("{other:?}")),
        };
        let mut newest = None;
        let alone = self.machines.len() == 1;
        for machine in self.machines.iter_mut().filter(|machine| !machine.lost && !machine.out) {
            let Some(process) = &mut machine.process else { continue };
            process.sync_history().map_err(broken)?;
            let identity = machine.identity.clone();
            let started = Process::start(&machine.disk.deep_copy(), identity, 1, self.now_us);
            let again = invariants::a_stopped_node_starts(started)?;
            if alone {
                invariants::acknowledged_entries_are_there(&self.ledger, again.last_index())?;
            }
            let state = process.applied_state.clone();
            invariants::check_node_at_end(&mut self.ledger, &machine.disk, &state)?;
            newest = Some(state);
        }
        for result in self.ledger.cancels.values() {
            self.counts.count_cancel(result);
        }
        let traffic = self.net.traffic;
        let state = newest.unwrap_or_default();
        invariants::check_run_at_end(&mut self.ledger, &state)?;
        Ok(Summary {
            events: self.events,
            seconds: self.now_us / 1_000_000,
            entries: self.ledger.entries.len() as u64,
            acknowledged: self.ledger.acknowledged.len() as u64,
            lives: self.machines.iter().map(|machine| machine.life + 1).sum(),
            counts: std::mem::take(&mut self.counts),
            frames: (traffic.delivered, traffic.lost, traffic.doubled),
            essence: RunFingerprint::new(&self.ledger, &state),
        })
    }
}
