//! Membership changes, one at a time: a machine joins, leaves, or rejoins after losing its disk.
//!
//! This module simulates the operator and the daemon's join. Each step is proposed until the
//! master's State shows it. A joining machine starts with an empty disk and its next incarnation,
//! as a learner with the master's State. It fetches its history and becomes a voter once it has
//! caught up. A leaving machine first transfers leadership, may be demoted to learner, and is then
//! removed. It is not notified, so its process keeps running. A voter is removed only if a majority
//! of the remaining voters is reachable.

use super::history;
use super::injected_bugs::InjectedBug;
use super::invariants;
use super::machine::Machine;
use super::pipeline::TicketOwner;
use super::process::{self, Halt, Process};
use super::simulation::{Event, Phase, Simulation};
use tiebeam_core::State;
use tiebeam_core::membership::{AutomaticMemberStatusChange, MemberChange};
use tiebeam_core::raft_proposal::Body;
use tiebeam_replica::RaftNodeInput;
use tiebeam_replica::io_traits::Rng;
use tiebeam_replica::io_traits::memory_disk::{MemDisk, SimulatedCrashMode};
use tiebeam_replica::membership::RaftMemberChange;

/// Polling interval of a membership change, in microseconds.
const POLL_INTERVAL_US: u64 = 150_000;
/// Entries that a learner may lack when it becomes a voter.
const MAX_LAG: u64 = 50;

/// A membership change in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MembershipOp {
    /// It joins with an empty disk.
    Joins(usize),
    /// The machine leaves, directly or after demotion to learner.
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

/// The next step of a membership change.
enum Step {
    Nothing,
    HandOver,
    Propose(RaftMemberChange, MemberChange),
    Boot,
    Joined(u64),
    Done,
}

impl Simulation {
    /// Whether this machine is joining or leaving.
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

    /// Replaces a machine's disk with `left` and starts its rejoin. Returns false instead if
    /// another disk is lost or no majority of voters would remain reachable. A voter that was away
    /// while all members that it knew were replaced counts as unreachable.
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

    /// Crashes the machine and empties its disk.
    fn wipe(&mut self, at: usize, why: &str) {
        self.crash_process(at, why, Some(SimulatedCrashMode::LoseAll));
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

    /// Whether an unfinished or indeterminate job has started a command on this node. Losing the
    /// disk would lose the journal, so the next incarnation could not know of the command.
    fn has_commands(&self, at: usize) -> bool {
        let node = self.machines[at].identity.node;
        let started = self.ledger.started.iter().filter(|(_, _, of)| *of == node);
        let Some(newest) = self.newest_applied() else { return true };
        let mut jobs = started.map(|(job, _, _)| job);
        jobs.any(|job| newest.jobs.contains_key(job) || newest.doubts.contains_key(job))
    }

    /// Starts adding or removing a machine, unless a change is in progress. Returns whether it did.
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
        let at = fitting[self.rng.random_below(fitting.len() as u64) as usize];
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

    /// Wipes and rejoins a member that knows none of the current voters, because all that it knew
    /// were removed while it was away. It cannot recover otherwise. A pending removal is abandoned,
    /// because it may need this member's vote.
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
            Step::HandOver => self.receive(master, RaftNodeInput::Transfer { to: None }),
            Step::Propose(change, wanted) => {
                self.trace_node(master, || format!("proposes {wanted:?}"));
                let body = Body::Member(AutomaticMemberStatusChange::Seated { change: wanted });
                self.issue_ticket(master, TicketOwner::Agent, |process, ticket, clock| {
                    process.propose_member(ticket, (change, body), clock);
                });
            }
            Step::Boot => return self.boot_joined(at, master),
            Step::Joined(raft_id) => {
                let node = self.machines[at].identity.node;
                let body = Body::Member(AutomaticMemberStatusChange::Joined { node, raft_id });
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
        let node = machine.identity.node;
        let raft_id = machine.identity.raft;
        let Some(member) = applied_state.members.get(&node) else {
            let raft_id = applied_state.next_raft_id(node);
            self.machines[at].identity.raft = raft_id;
            let key_hash = "0".repeat(64);
            let wanted = MemberChange::Add { node, raft_id, key_hash };
            return Step::Propose(RaftMemberChange::AddLearner(raft_id), wanted);
        };
        if member.raft_id != raft_id {
            return Step::Nothing;
        }
        if machine.lost && !member.joining {
            return Step::Propose(
                RaftMemberChange::Remove(raft_id),
                MemberChange::Remove { node, raft_id },
            );
        }
        let promote = MemberChange::Promote { node, raft_id };
        if self.settings.plant == Some(InjectedBug::SeatUnready) && !member.voter {
            return Step::Propose(RaftMemberChange::AddVoter(raft_id), promote);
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
            true => Step::Propose(RaftMemberChange::AddVoter(raft_id), promote),
            false => Step::Nothing,
        }
    }

    fn next_leave_step(&self, at: usize, master: usize, steps_down: bool) -> Step {
        let Some(process) = &self.machines[master].process else { return Step::Nothing };
        let node = self.machines[at].identity.node;
        let raft_id = self.machines[at].identity.raft;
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
            return Step::Propose(RaftMemberChange::AddLearner(raft_id), wanted);
        }
        Step::Propose(RaftMemberChange::Remove(raft_id), MemberChange::Remove { node, raft_id })
    }

    /// Whether a majority of the voters that stay without this one answers the master.
    fn have_majority_without(&self, master: usize, applied_state: &State, node: u32) -> bool {
        let left: Vec<u32> =
            applied_state.voters().map(|(id, _)| id).filter(|id| *id != node).collect();
        let answers =
            |id: &&u32| self.machine_index(**id).is_some_and(|at| self.has_contact(master, at));
        left.iter().filter(answers).count() > left.len() / 2
    }

    /// Bootstraps the new incarnation from the master's State. On failure the disk is emptied and
    /// the join is retried, as an operator would.
    fn boot_joined(&mut self, at: usize, master: usize) -> Result<(), Halt> {
        let Some(giver) = &self.machines[master].process else { return Ok(()) };
        let state = giver.applied_state.clone();
        let membership = giver.membership().clone();
        let seed = self.rng.next_u64();
        let machine: &mut Machine = &mut self.machines[at];
        machine.disk = MemDisk::new();
        if self.phase == Phase::Load && !self.settings.scripted && self.rng.one_in(8) {
            machine.disk.crash_after_mutations(self.rng.random_below(40));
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

    /// Checks that every voter promoted since the last call has nearly the full log on disk.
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
