//! A simulated machine, and the scheduling of its daemon's threads.
//!
//! A machine owns the disk, the clocks, the running commands and the daemon process, if one runs.
//! The steps mirror the daemon's threads. Faults are drawn in [`super::faults`].

mod reports;

use super::agent::MachineCommands;
use super::injected_bugs::InjectedBug;
use super::invariants::{self, Violation};
use super::net::{Frame, Report};
use super::pipeline::Pipeline;
use super::process::{Halt, Identity, Process};
use super::simulation::{Event, Phase, Simulation};
use super::transfer::Transfers;
use std::collections::BTreeMap;
use tiebeam_core::State;
use tiebeam_proto::time::Time;
use tiebeam_replica::compaction::DurableJobHistoryRange;
use tiebeam_replica::io_traits::Rng;
use tiebeam_replica::io_traits::memory_disk::{MemDisk, SimulatedCrashMode};
use tiebeam_replica::membership::RaftMembership;
use tiebeam_replica::raft_node::RaftHaltReason as Stopped;
use tiebeam_replica::{OutgoingRaftMessage, RaftLeadershipState, RaftNodeInput, RaftRole};

/// Time between two syncs of the history, at least, in microseconds.
const SYNC_EVERY_US: u64 = 10_000;
/// Interval between periodic progress reports, in microseconds.
const REPORT_EVERY_US: u64 = 150_000;

/// Time that a commit notification waits for new entries to carry it, in microseconds, as in the
/// daemon.
const COMMIT_NOTIFY_US: u64 = 3_000;
/// Pause before a disk that hangs is tried again, in microseconds.
const DISK_RETRY_US: u64 = 5_000;

/// A machine of the cluster.
pub(super) struct Machine {
    pub(super) identity: Identity,
    pub(super) disk: MemDisk,
    pub(super) process: Option<Process>,
    /// Process generation. Events of earlier generations are dropped.
    pub(super) life: u64,
    pub(super) pipeline: Pipeline,
    pub(super) transfers: Transfers,
    pub(super) programs: MachineCommands,
    pub(super) paused_until_us: u64,
    /// Time that a write takes.
    pub(super) write_us: u64,
    /// The log's disk hangs until this time.
    pub(super) hangs_until_us: u64,
    /// Monotonic time at which the applied State was last published.
    pub(super) shown_us: u64,
    writing: bool,
    telling: bool,
    applying: bool,
    saving: bool,
    reporting: bool,
    pub(super) last_stop: SimulatedCrashMode,
    /// The offset of the wall clock.
    pub(super) wall_offset_us: i64,
    /// The drift of the monotonic clock against true time, in parts per million.
    drift_ppm: i64,
    /// The true time and the monotonic clock at the last change of the drift.
    drift_since_us: (u64, u64),
    /// Log index that must survive a crash.
    pub(super) promised: u64,
    /// Whether the log was written since the last power cut. Only then is all corruption of durable
    /// entries detected. Before that, corruption in the last group looks like a torn tail and is
    /// truncated.
    pub(super) written: bool,
    /// Set by a script to simulate changed job code.
    pub(super) upgraded: bool,
    /// Its disk is damaged or empty: it stays down.
    pub(super) lost: bool,
    /// The machine is not a member and is not joining.
    pub(super) out: bool,
    /// When its removal was known, if it was removed.
    pub(super) removed_us: Option<u64>,
    /// Time of the last contact with each machine.
    heard_us: BTreeMap<usize, u64>,
    /// Time at which each machine last rejected this one as a non-member.
    denied_us: BTreeMap<usize, u64>,
    /// The durable history range that each node reported.
    held: BTreeMap<usize, DurableJobHistoryRange>,
}

impl Machine {
    /// A machine whose disk was just made.
    pub(super) fn new(identity: Identity, disk: MemDisk) -> Machine {
        Machine {
            identity,
            disk,
            process: None,
            life: 0,
            pipeline: Pipeline::default(),
            transfers: Transfers::default(),
            programs: MachineCommands::default(),
            paused_until_us: 0,
            write_us: 200,
            hangs_until_us: 0,
            shown_us: 0,
            writing: false,
            telling: false,
            applying: false,
            saving: false,
            reporting: false,
            last_stop: SimulatedCrashMode::Kill,
            wall_offset_us: 0,
            drift_ppm: 0,
            drift_since_us: (0, 0),
            promised: 0,
            written: false,
            upgraded: false,
            lost: false,
            out: false,
            removed_us: None,
            heard_us: BTreeMap::new(),
            denied_us: BTreeMap::new(),
            held: BTreeMap::new(),
        }
    }

    /// Discards the history range reported by a machine that lost its disk or was removed.
    pub(super) fn clear_durable_range(&mut self, at: usize) {
        self.held.remove(&at);
    }

    /// The newest State that its process shows.
    pub(super) fn applied_state(&self) -> Option<&State> {
        self.process.as_ref().map(|process| &*process.applied_state)
    }
}

impl Simulation {
    /// A machine's monotonic clock.
    pub(super) fn clock_us(&self, at: usize) -> u64 {
        let machine = &self.machines[at];
        let (true_us, clock_us) = machine.drift_since_us;
        let rate_ppm = (1_000_000 + machine.drift_ppm) as u64;
        clock_us + (self.now_us - true_us) * rate_ppm / 1_000_000
    }

    /// Changes the rate of a monotonic clock, which goes on from its present value.
    pub(super) fn set_drift(&mut self, at: usize, drift_ppm: i64) {
        self.machines[at].drift_since_us = (self.now_us, self.clock_us(at));
        self.machines[at].drift_ppm = drift_ppm;
    }

    /// A machine's wall clock.
    pub(super) fn wall_clock(&self, at: usize) -> Time {
        let offset = self.machines[at].wall_offset_us;
        Time(super::simulation::WALL_BEGIN_US + self.now_us as i64 + offset)
    }

    /// Index of the machine with this node id.
    pub(super) fn machine_index(&self, node: u32) -> Option<usize> {
        self.machines.iter().position(|machine| machine.identity.node == node)
    }

    /// The time between two ticks on this machine.
    fn tick_us(&self, at: usize) -> u64 {
        let tick = self.settings.pace.tick_us as i64;
        (tick - tick * self.machines[at].drift_ppm / 1_000_000).max(1) as u64
    }

    pub(super) fn receive(&mut self, at: usize, input: RaftNodeInput) {
        if let Some(process) = &mut self.machines[at].process {
            process.receive(input);
        }
        self.drive_replica(at);
    }

    pub(super) fn tick(&mut self, at: usize) {
        self.receive(at, RaftNodeInput::Tick);
        self.transfers_tick(at);
        let next = self.tick_us(at);
        self.schedule_local(at, next, Event::Tick);
    }

    /// Processes the replica's output and schedules its write and apply steps.
    pub(super) fn drive_replica(&mut self, at: usize) {
        let Some(process) = &mut self.machines[at].process else { return };
        let round = process.drain_outputs();
        let writes = process.has_writes();
        let entries = process.has_entries();
        if let Some(role) = round.role {
            self.role_changed(at, role);
        }
        self.send_all(at, round.sent);
        for group in round.believed {
            self.schedule_local(at, 5, Event::Persisted(group));
        }
        for (ticket, response) in round.told {
            // Refusals and read indices: no acknowledgement of an entry is among them.
            if let Err(Halt::Broken(violation)) = self.on_ticket_result(at, ticket, response) {
                self.broken.get_or_insert(violation);
            }
        }
        if let Some(why) = round.halted {
            self.on_halt(at, why);
        }
        if round.untold && !std::mem::replace(&mut self.machines[at].telling, true) {
            self.schedule_local(at, COMMIT_NOTIFY_US, Event::TellCommits);
        }
        if round.wants_snapshot {
            self.start_snapshot(at);
        }
        let machine = &mut self.machines[at];
        if writes && !std::mem::replace(&mut machine.writing, true) {
            let write_us = machine.write_us;
            let delay = write_us / 2 + self.rng.random_below(write_us);
            self.schedule_local(at, delay, Event::Write);
        }
        let machine = &mut self.machines[at];
        if entries && !std::mem::replace(&mut machine.applying, true) {
            let delay = 20 + self.rng.random_below(300);
            self.schedule_local(at, delay, Event::Apply);
        }
    }

    fn role_changed(&mut self, at: usize, role: RaftLeadershipState) {
        self.trace_node(at, || format!("is {:?} in term {}", role.role, role.term));
        if role.role == RaftRole::Leader {
            self.count_election(at, role.term);
            let node = self.machines[at].identity.node;
            let Some(process) = &self.machines[at].process else { return };
            let held = invariants::one_leads_in_a_term(&mut self.ledger, role.term, node)
                .and_then(|()| invariants::who_leads_has_the_history(process));
            if let Err(violation) = held {
                self.broken.get_or_insert(violation);
            }
            if self.crash_point(at, "elected").is_err() {
                return;
            }
        }
        self.machines[at].pipeline.new_role(role.term);
        self.schedule_local(at, 50, Event::Schedule);
    }

    fn on_halt(&mut self, at: usize, why: Stopped) {
        self.trace_node(at, || format!("the replica halted: {why:?}"));
        if let Stopped::LogLost { .. } = why {
            let held = invariants::no_log_is_lost(&why, self.machines[at].lost);
            if let Err(violation) = held {
                self.broken.get_or_insert(violation);
            }
        }
    }

    /// Passes a crash point of a machine.
    pub(super) fn crash_point(&mut self, at: usize, point: &'static str) -> Result<(), Halt> {
        let process = self.machines[at].process.as_mut();
        process.map_or(Ok(()), |process| process.crash_point(point))
    }

    /// Sends raft's messages; one with a snapshot goes as an offer.
    fn send_all(&mut self, at: usize, envelopes: Vec<OutgoingRaftMessage>) {
        if envelopes.is_empty() || self.crash_point(at, "send.before").is_err() {
            return;
        }
        for envelope in envelopes {
            let bytes = envelope.encode();
            let raft = envelope.recipient_id();
            let to = self.machines.iter().position(|machine| machine.identity.raft == raft);
            let Some(to) = to else { continue };
            if envelope.offered_snapshot_index().is_some() {
                self.offer(at, to, bytes);
            } else {
                self.send(at, to, Frame::Raft(bytes));
            }
        }
        // A crash here does not affect the messages already sent.
        let _ = self.crash_point(at, "send.after");
    }

    /// Sends a frame if the sender's State lists the recipient as a member.
    pub(super) fn send(&mut self, from: usize, to: usize, frame: Frame) {
        let to_raft = self.machines[to].identity.raft;
        if self.machines[from]
            .applied_state()
            .is_none_or(|applied_state| applied_state.member_by_raft_id(to_raft).is_none())
        {
            return;
        }
        let raft = matches!(frame, Frame::Raft(_));
        let arrivals = self.net.arrivals((from, to), self.now_us, &mut self.rng);
        if arrivals.is_empty() && raft && self.rng.one_in(3) {
            // A connection that fails is noticed now and then.
            let peer = self.machines[to].identity.raft;
            self.schedule_local(from, 1_000, Event::Unreachable(peer));
        }
        let peer = self.machines[from].identity.raft;
        for moment in arrivals {
            let delay = moment - self.now_us;
            self.schedule_on(to, delay, Event::Deliver { from, peer, frame: frame.clone() });
        }
    }

    /// Delivers a frame. The receiver rejects it if its State does not list the sender as a member.
    pub(super) fn deliver(
        &mut self,
        at: usize,
        (from, peer): (usize, u64),
        frame: Frame,
    ) -> Result<(), Halt> {
        let Some(applied_state) =
            self.machines[at].applied_state().filter(|_| !self.net.is_cut(from, at))
        else {
            return Ok(());
        };
        if applied_state.member_by_raft_id(peer).is_none() {
            self.counts.denied += 1;
            self.machines[from].denied_us.insert(at, self.now_us);
            return Ok(());
        }
        if !matches!(frame, Frame::Raft(_) | Frame::Report(_)) {
            self.trace_node(at, || format!("gets {} from {from}", frame.name()));
        }
        self.machines[at].pipeline.record_contact(from, self.now_us);
        self.machines[at].heard_us.insert(from, self.now_us);
        match frame {
            Frame::Raft(bytes) => {
                self.crash_point(at, "receive.before")?;
                self.receive(at, RaftNodeInput::Message { from: peer, bytes: bytes.into() });
                self.crash_point(at, "receive.after")?;
            }
            Frame::Offer(bytes, manifest) => self.on_offer(at, from, bytes, manifest)?,
            Frame::Delivered(delivered) => {
                self.receive(at, RaftNodeInput::SnapshotSent { peer, delivered });
            }
            Frame::ChunkRequest(request) => self.send_chunk(at, from, &request)?,
            Frame::Chunk(chunk) => self.on_chunk(at, from, chunk)?,
            Frame::RangeRequest(request) => self.send_range(at, from, &request)?,
            Frame::Range(range) => self.on_range(at, &range)?,
            Frame::Report(report) => self.on_report(at, from, report)?,
            Frame::CommandEnded(ended) => self.command_reported(at, *ended),
        }
        Ok(())
    }

    /// Plans a report to all other members, soon.
    pub(super) fn report_soon(&mut self, at: usize) {
        if !std::mem::replace(&mut self.machines[at].reporting, true) {
            self.schedule_local(at, 2_000, Event::Report);
        }
    }

    /// Sends this member's progress to all others.
    pub(super) fn send_report(&mut self, at: usize) {
        self.machines[at].reporting = false;
        let Some(process) = &self.machines[at].process else { return };
        let report = Report {
            term: process.role.term,
            applied: process.applied_state.applied,
            held: process.archive.durable_range(),
        };
        // Record the range here, because this node may be down when a peer acts on the report.
        self.ledger.record_durable_range(process.identity.raft, report.held);
        for to in (0..self.machines.len()).filter(|to| *to != at) {
            self.send(at, to, Frame::Report(report));
        }
    }

    /// Reports periodically, to make up for lost reports.
    pub(super) fn report_periodically(&mut self, at: usize) {
        self.schedule_local(at, REPORT_EVERY_US, Event::ReportAgain);
        if self.machines.len() > 1 {
            self.report_soon(at);
            self.transfer_to_older_member(at);
        }
    }

    /// Whether anything came from a machine within one election timeout.
    pub(super) fn has_contact(&self, at: usize, from: usize) -> bool {
        let heard_us = self.machines[at].heard_us.get(&from).copied();
        at == from || heard_us.is_some_and(|us| us + self.contact_timeout_us() >= self.now_us)
    }

    fn contact_timeout_us(&self) -> u64 {
        20 * self.settings.pace.tick_us
    }

    /// If a voter rejects the master as an unknown member, transfers leadership to an older member
    /// that the voter may know.
    fn transfer_to_older_member(&mut self, at: usize) {
        let machine = &self.machines[at];
        let Some(process) = machine.process.as_ref().filter(|one| one.is_master()) else { return };
        let applied_state = process.applied_state.clone();
        let place = |raft: u64| self.machines.iter().position(|one| one.identity.raft == raft);
        let refuses = |raft: u64| {
            let refused_us = place(raft).and_then(|other| machine.denied_us.get(&other));
            refused_us.is_some_and(|us| us + self.contact_timeout_us() >= self.now_us)
        };
        let own = machine.identity.raft;
        let answers = |raft: u64| place(raft).is_some_and(|other| self.has_contact(at, other));
        if !applied_state.voters().any(|(_, voter)| refuses(voter.raft_id)) {
            return;
        }
        let elders = applied_state
            .voters_joined_before(own)
            .filter(|older_member| answers(*older_member) && !refuses(*older_member));
        let older_member = elders.min();
        if let Some(to) = older_member {
            self.counts.count_fault("office left to an elder");
            self.receive(at, RaftNodeInput::Transfer { to: Some(to) });
        }
    }

    pub(super) fn restart(&mut self, at: usize) -> Result<(), Halt> {
        if self.machines[at].process.is_some() {
            return Ok(());
        }
        let drawn = self.phase == Phase::Load && !self.settings.scripted && self.rng.one_in(8);
        if drawn && !self.machines[at].lost {
            self.machines[at].disk.crash_after_mutations(self.rng.random_below(40));
        }
        let nonce = self.rng.next_u64();
        let clock_us = self.clock_us(at);
        let machine = &mut self.machines[at];
        match Process::start(&machine.disk, machine.identity.clone(), nonce, clock_us) {
            started if machine.lost => Ok(self.check_start_refused(at, started.map(drop))?),
            Ok(process) => {
                let last = process.last_index();
                invariants::durable_entries_survive(machine.promised, last)?;
                machine.promised = last;
                (machine.writing, machine.applying, machine.saving) = (false, false, false);
                machine.telling = false;
                machine.reporting = false;
                machine.process = Some(process);
                machine.held.clear();
                (machine.denied_us, machine.heard_us) = (BTreeMap::new(), BTreeMap::new());
                self.trace_node(at, || format!("starts, its log ends at {last}"));
                if self.machines.len() == 1 {
                    invariants::acknowledged_entries_are_there(&self.ledger, last)?;
                }
                let tick = self.rng.random_below(self.settings.pace.tick_us);
                self.schedule_local(at, tick, Event::Tick);
                self.schedule_local(at, 2 * SYNC_EVERY_US, Event::SyncHistory);
                self.schedule_local(at, 1_000, Event::Look);
                self.schedule_local(at, REPORT_EVERY_US, Event::ReportAgain);
                self.drive_replica(at);
                Ok(())
            }
            Err(why) if machine.disk.triggered_crash_point().is_some() || is_disk_error(&why) => {
                self.trace_node(at, || format!("could not start: {why}"));
                let stop = SimulatedCrashMode::Random(self.rng.next_u64());
                self.machines[at].disk.crash_and_restart(stop);
                self.machines[at].life += 1;
                self.schedule(1_000, Event::Restart(at));
                Ok(())
            }
            Err(why) => Ok(invariants::a_stopped_node_starts(Err(why))?),
        }
    }

    /// Checks that a node with a damaged log refused to start.
    fn check_start_refused(
        &mut self,
        at: usize,
        started: Result<(), String>,
    ) -> Result<(), Violation> {
        let why = started.err();
        self.trace_node(at, || format!("could not start: {}", why.as_deref().unwrap_or("nothing")));
        invariants::a_damaged_log_is_refused(why.is_some())
    }

    pub(super) fn write(&mut self, at: usize) -> Result<(), Halt> {
        let machine = &mut self.machines[at];
        if self.now_us < machine.hangs_until_us {
            self.schedule_local(at, DISK_RETRY_US, Event::Write);
            return Ok(());
        }
        machine.writing = false;
        let Some(process) = &mut machine.process else { return Ok(()) };
        let written = process.write();
        machine.promised = process.promised;
        if let Some(group) = written? {
            self.machines[at].written = true;
            let delay = 5 + self.rng.random_below(100);
            self.schedule_local(at, delay, Event::Persisted(group));
        }
        self.drive_replica(at);
        Ok(())
    }

    /// Sends the commit index to the members that have not received it with new entries.
    pub(super) fn notify_commits(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.telling = false;
        if let Some(process) = &mut machine.process {
            process.notify_commits();
        }
        self.drive_replica(at);
    }

    pub(super) fn apply(&mut self, at: usize) -> Result<(), Halt> {
        self.machines[at].applying = false;
        let Some(process) = &mut self.machines[at].process else { return Ok(()) };
        let shown = process.apply(&mut self.ledger)?;
        self.check_promotions()?;
        self.machines[at].shown_us = self.clock_us(at);
        for (ticket, response) in shown.told {
            self.on_ticket_result(at, ticket, response)?;
        }
        self.applied_changed(at)?;
        if self.settings.plant == Some(InjectedBug::AnswerBeforeApply) {
            self.schedule_local(at, 3_000, Event::Show);
        }
        if shown.due {
            self.schedule_local(at, 50, Event::Schedule);
        }
        if self.machines.len() > 1 {
            self.report_soon(at);
        }
        let wants = self.machines[at].process.as_ref().is_some_and(Process::wants_snapshot);
        if wants {
            self.start_snapshot(at);
        }
        self.drive_replica(at);
        Ok(())
    }

    /// Takes a snapshot, unless one is being taken.
    fn start_snapshot(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let Some(process) = &mut machine.process else { return };
        if !std::mem::replace(&mut machine.saving, true) {
            let (state, membership) = process.state_to_save();
            let delay = 100 + self.rng.random_below(20_000);
            self.schedule_local(at, delay, Event::Snapshot(state, membership));
        }
    }

    pub(super) fn finish_snapshot(
        &mut self,
        at: usize,
        state: Box<State>,
        membership: RaftMembership,
    ) -> Result<(), Halt> {
        self.machines[at].saving = false;
        let process = self.machines[at].process.as_mut();
        let saved = process.map_or(Ok(()), |process| process.snapshot((state, membership)));
        saved?;
        self.update_durable_ranges(at)
    }

    pub(super) fn publish_state(&mut self, at: usize) -> Result<(), Halt> {
        if let Some(process) = &mut self.machines[at].process {
            process.publish_state();
        }
        self.applied_changed(at)
    }

    pub(super) fn sync_history(&mut self, at: usize) -> Result<(), Halt> {
        let delay = SYNC_EVERY_US + self.rng.random_below(4 * SYNC_EVERY_US);
        self.schedule_local(at, delay, Event::SyncHistory);
        let Some(process) = &mut self.machines[at].process else { return Ok(()) };
        process.sync_history()?;
        self.update_durable_ranges(at)
    }
}

/// Whether a start failed because of an I/O error or a full disk, rather than the disk's content.
fn is_disk_error(why: &str) -> bool {
    why.contains("simulated I/O error") || why.contains("NoSpace")
}
