//! Changes of members: a machine joins, leaves, or lost its disk and joins again, one at a time.
//!
//! It stands for the operator and for the daemon's join: each step is looked up in the master's
//! State and proposed again until it is there. A machine that joins begins with an empty disk under
//! its next incarnation, as a learner with the master's State; it gets its history and becomes a
//! voter once it has caught up. One that leaves hands the master's office over first, is perhaps a
//! learner for a while, and goes; nobody tells it, so its process goes on for as long as it likes.
//! A voter is removed only if those that stay are a majority that answers.

use super::history;
use super::injected_bugs::InjectedBug;
use super::invariants;
use super::machine::Machine;
use super::pipeline::TicketOwner;
use super::process::{self, Halt, Process};
use super::simulation::{Event, Phase, Simulation};
use tiebeam_core::State;
use tiebeam_core::member::{MemberChange, MemberStep};
use tiebeam_core::proposal::Body;
use tiebeam_replica::Input;
use tiebeam_replica::env::Rng;
use tiebeam_replica::env::mem::{CrashMode, MemDisk};
use tiebeam_replica::membership::Change;

/// Time between two looks at where a change is, in microseconds.
const POLL_INTERVAL_US: u64 = 150_000;
/// Entries that a learner may lack when it becomes a voter.
const MAX_LAG: u64 = 50;

/// What is under way with one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MembershipOp {
    /// It joins with an empty disk.
    Joins(usize),
    /// It goes, as a learner at first or at once.
    Leaves {
        /// The machine.
        at: usize,
        /// Whether it becomes a learner first.
        steps_down: bool,
    },
}

impl MembershipOp {
    fn at(self) -> usize {
        let (MembershipOp::Joins(at) | MembershipOp::Leaves { at, .. }) = self;
        at
    }
}

/// What is to be done next.
enum Step {
    Nothing,
    HandOver,
    Propose(Change, MemberChange),
    Boot,
    Joined(u64),
    Done,
}

impl Simulation {
    /// Whether members change with this machine.
    pub(super) fn is_joining_or_leaving(&self, at: usize) -> bool {
        self.course.is_some_and(|course| course.at() == at)
    }

    /// The machine that leads in the newest term.
    pub(super) fn master(&self) -> Option<usize> {
        let masters = (0..self.machines.len()).filter(|at| self.is_master(*at));
        masters.max_by_key(|at| self.machines[*at].process.as_ref().map(|one| one.role.term))
    }

    fn begin_member_change(&mut self, course: MembershipOp) {
        self.course = Some(course);
        self.schedule(POLL_INTERVAL_US, Event::Swap);
    }

    /// A disk is gone for good, and what is left of it is in its place, if no other one is gone
    /// and a majority of all voters stays. True if it is. A voter that was away while all whom it
    /// knew were replaced answers nobody.
    pub(super) fn lose_disk(&mut self, at: usize, why: &str, left: MemDisk) -> bool {
        let others = self.machines.iter().any(|machine| machine.lost && !machine.out);
        let busy = !self.settings.busy_swaps && self.has_commands(at);
        let has_quorum = self.settings.scripted || self.is_majority_without(at);
        if self.course.is_some() || others || busy || !has_quorum || self.machines[at].out {
            return false;
        }
        self.wipe(at, why);
        self.machines[at].disk = left;
        self.begin_member_change(MembershipOp::Joins(at));
        true
    }

    /// Whether the voters that answer the master without this one are a majority of all.
    fn is_majority_without(&self, at: usize) -> bool {
        let Some(master) = self.master() else { return false };
        let Some(applied_state) = self.machines[master].applied_state() else { return false };
        let voters: Vec<usize> =
            applied_state.voters().filter_map(|(id, _)| self.machine_index(id)).collect();
        let answers = |one: &&usize| **one != at && self.has_contact(master, **one);
        2 * voters.iter().filter(answers).count() > voters.len()
    }

    /// The machine is there without anything on its disk.
    fn wipe(&mut self, at: usize, why: &str) {
        self.crash_process(at, why, Some(CrashMode::LoseAll));
        let machine = &mut self.machines[at];
        machine.disk = MemDisk::new();
        machine.programs.power_cut();
        (machine.lost, machine.promised, machine.written) = (true, 0, false);
        machine.life += 1;
        self.machines.iter_mut().for_each(|machine| machine.clear_durable_range(at));
    }

    fn newest_applied(&self) -> Option<&State> {
        let states = self.machines.iter().filter_map(Machine::applied_state);
        states.max_by_key(|applied_state| applied_state.applied)
    }

    /// Whether a job that is not settled has started a command on this node. With its disk goes its
    /// journal: the next incarnation could not know of it.
    fn has_commands(&self, at: usize) -> bool {
        let node = self.machines[at].identity.node;
        let started = self.ledger.started.iter().filter(|(_, _, of)| *of == node);
        let Some(newest) = self.newest_applied() else { return true };
        let mut jobs = started.map(|(job, _, _)| job);
        jobs.any(|job| newest.jobs.contains_key(job) || newest.doubts.contains_key(job))
    }

    /// The cluster grows or shrinks by a machine, if nothing like it is under way. False if not.
    pub(super) fn grow_or_shrink(&mut self) -> bool {
        let (least, most) = self.settings.voters;
        let Some(applied_state) = self.newest_applied() else { return false };
        let voters = applied_state.voters().count() as u32;
        if self.course.is_some() || least == most {
            return false;
        }
        let grows = voters <= least || (voters < most && self.rng.one_in(2));
        let fits = |machine: &Machine| machine.out == grows && (grows || !machine.lost);
        let mut fitting: Vec<usize> = (0..self.machines.len()).collect();
        fitting.retain(|at| fits(&self.machines[*at]));
        if fitting.is_empty() {
            return false;
        }
        let at = fitting[self.rng.below(fitting.len() as u64) as usize];
        if grows {
            self.counts.count_fault("member joins");
            self.wipe(at, "it is made new");
            let machine = &mut self.machines[at];
            (machine.out, machine.removed_us) = (false, None);
            self.begin_member_change(MembershipOp::Joins(at));
        } else {
            self.counts.count_fault("member leaves");
            let steps_down = self.rng.one_in(2);
            self.trace_node(at, || format!("is to leave, as a learner first: {steps_down}"));
            self.begin_member_change(MembershipOp::Leaves { at, steps_down });
        }
        true
    }

    /// A member that knows none of the voters, because all that it knew were removed while it was
    /// away, joins anew: there is no other way back. Who is to leave meanwhile may need its vote,
    /// and stays.
    pub(super) fn rejoin_stale_member(&mut self) {
        let joins = matches!(self.course, Some(MembershipOp::Joins(_)));
        let Some(master) = self.master().filter(|_| !joins) else { return };
        let Some(newest) = self.newest_applied() else { return };
        let voters: Vec<u64> = newest.voters().map(|(_, voter)| voter.raft_id).collect();
        let stranger = (0..self.machines.len()).find(|at| {
            let machine = &self.machines[*at];
            let own = machine.identity.raft;
            let knows = |applied_state: &State| {
                voters
                    .iter()
                    .any(|voter| *voter != own && applied_state.member_by_raft_id(*voter).is_some())
            };
            let seated = newest.member_by_raft_id(own).is_some() && !machine.out && *at != master;
            seated
                && voters.len() > 2
                && machine.applied_state().is_some_and(|applied_state| !knows(applied_state))
        });
        if let Some(at) = stranger {
            self.counts.count_fault("stranger joins anew");
            self.wipe(at, "it knows nobody any more");
            self.begin_member_change(MembershipOp::Joins(at));
        }
    }

    /// The next step of a change of members.
    pub(super) fn advance_member_change(&mut self) -> Result<(), Halt> {
        let Some(course) = self.course else { return Ok(()) };
        self.schedule(POLL_INTERVAL_US, Event::Swap);
        let Some(master) = self.master() else { return Ok(()) };
        let at = course.at();
        let step = match course {
            MembershipOp::Joins(at) => self.next_join_step(at, master),
            MembershipOp::Leaves { at, steps_down } => self.next_leave_step(at, master, steps_down),
        };
        match step {
            Step::Nothing => {}
            Step::HandOver => self.receive(master, Input::Transfer { to: None }),
            Step::Propose(change, wanted) => {
                self.trace_node(master, || format!("proposes {wanted:?}"));
                let body = Body::Member(MemberStep::Seated { change: wanted });
                self.issue_ticket(master, TicketOwner::Agent, |process, ticket, clock| {
                    process.propose_member(ticket, (change, body), clock);
                });
            }
            Step::Boot => return self.boot_joined(at, master),
            Step::Joined(raft_id) => {
                let node = self.machines[at].identity.node;
                let body = Body::Member(MemberStep::Joined { node, raft_id });
                self.propose(master, TicketOwner::Agent, body);
            }
            Step::Done => self.finish_member_change(course),
        }
        self.drive_replica(master);
        Ok(())
    }

    fn finish_member_change(&mut self, course: MembershipOp) {
        self.course = None;
        let at = course.at();
        match course {
            MembershipOp::Joins(_) => {
                self.counts.swaps += 1;
                self.trace_node(at, || "is a voter again".to_owned());
            }
            MembershipOp::Leaves { .. } => {
                self.counts.removed += 1;
                let machine = &mut self.machines[at];
                (machine.out, machine.removed_us) = (true, Some(self.now_us));
                self.machines.iter_mut().for_each(|machine| machine.clear_durable_range(at));
                self.trace_node(at, || "is no member any more".to_owned());
            }
        }
    }

    fn next_join_step(&mut self, at: usize, master: usize) -> Step {
        let Some(process) = &self.machines[master].process else { return Step::Nothing };
        let applied_state = process.applied_state.clone();
        let knows = |raft_id: u64| process.membership().contains(raft_id);
        let machine = &self.machines[at];
        let (node, raft_id) = (machine.identity.node, machine.identity.raft);
        let Some(member) = applied_state.members.get(&node) else {
            let raft_id = applied_state.next_raft_id(node);
            self.machines[at].identity.raft = raft_id;
            let key_hash = "0".repeat(64);
            let wanted = MemberChange::Add { node, raft_id, key_hash };
            return Step::Propose(Change::AddLearner(raft_id), wanted);
        };
        if member.raft_id != raft_id {
            return Step::Nothing;
        }
        if machine.lost && !member.joining {
            return Step::Propose(Change::Remove(raft_id), MemberChange::Remove { node, raft_id });
        }
        let promote = MemberChange::Promote { node, raft_id };
        if self.settings.plant == Some(InjectedBug::SeatUnready) && !member.voter {
            return Step::Propose(Change::AddVoter(raft_id), promote);
        }
        if machine.lost {
            return if knows(raft_id) { Step::Boot } else { Step::Nothing };
        }
        if member.joining {
            return Step::Joined(raft_id);
        }
        if member.voter {
            return Step::Done;
        }
        let near = applied_state.applied.saturating_sub(MAX_LAG);
        let caught_up = |one: &Process| !one.archive.has_gap() && one.applied_state.applied >= near;
        match machine.process.as_ref().is_some_and(caught_up) {
            true => Step::Propose(Change::AddVoter(raft_id), promote),
            false => Step::Nothing,
        }
    }

    fn next_leave_step(&self, at: usize, master: usize, steps_down: bool) -> Step {
        let Some(process) = &self.machines[master].process else { return Step::Nothing };
        let (node, raft_id) = (self.machines[at].identity.node, self.machines[at].identity.raft);
        let seated =
            process.applied_state.members.get(&node).filter(|member| member.raft_id == raft_id);
        let Some(member) = seated else { return Step::Done };
        if master == at {
            return Step::HandOver;
        }
        if member.voter && !self.have_majority_without(master, &process.applied_state, node) {
            return Step::Nothing;
        }
        if member.voter && steps_down {
            let wanted = MemberChange::Demote { node, raft_id };
            return Step::Propose(Change::AddLearner(raft_id), wanted);
        }
        Step::Propose(Change::Remove(raft_id), MemberChange::Remove { node, raft_id })
    }

    /// Whether a majority of the voters that stay without this one answers the master.
    fn have_majority_without(&self, master: usize, applied_state: &State, node: u32) -> bool {
        let left: Vec<u32> =
            applied_state.voters().map(|(id, _)| id).filter(|id| *id != node).collect();
        let answers =
            |id: &&u32| self.machine_index(**id).is_some_and(|at| self.has_contact(master, at));
        left.iter().filter(answers).count() > left.len() / 2
    }

    /// The new incarnation begins with what the master gives it. If that fails, its operator
    /// empties the folder and joins again.
    fn boot_joined(&mut self, at: usize, master: usize) -> Result<(), Halt> {
        let Some(giver) = &self.machines[master].process else { return Ok(()) };
        let (state, membership) = (giver.applied_state.clone(), giver.membership().clone());
        let seed = self.rng.next_u64();
        let machine: &mut Machine = &mut self.machines[at];
        machine.disk = MemDisk::new();
        if self.phase == Phase::Load && !self.settings.scripted && self.rng.one_in(8) {
            machine.disk.crash_after(self.rng.below(40));
        }
        let made = history::begin_at(&machine.disk, process::chain_head(&state))
            .map_err(|error| error.to_string())
            .and_then(|()| process::init(&machine.disk, seed, &state, membership));
        if let Err(why) = made {
            machine.disk = MemDisk::new();
            self.trace_node(at, || format!("its join failed: {why}"));
            return Ok(());
        }
        (machine.lost, machine.promised) = (false, state.applied);
        machine.life += 1;
        self.restart(at)
    }

    /// Looks at the voters' seats that were given since the last look: who sits there has a disk
    /// with nearly everything on it.
    pub(super) fn check_promotions(&mut self) -> Result<(), Halt> {
        for (raft_id, index) in std::mem::take(&mut self.ledger.seated) {
            let sits = |machine: &&Machine| machine.identity.raft == raft_id;
            let machine = self.machines.iter().find(sits);
            let held = machine.filter(|machine| !machine.lost).map(|machine| machine.promised);
            invariants::new_voter_is_caught_up(raft_id, index, held)?;
        }
        Ok(())
    }
}
