//! Drives the daemon's [`tiebeam_executor::agent`] on each node's applied State. The simulated
//! processes and journals are in [`super::shims`].

use super::injected_bugs::InjectedFaults;
use super::invariants;
use super::net::Frame;
use super::pipeline::TicketOwner;
use super::process::{Halt, Process, TicketResult};
use super::shims::{self, Shims};
use super::simulation::{Event, Simulation};
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::raft_proposal::{Body, CommandEndedProposal};
pub(super) use tiebeam_executor::command_agent::CommandId;
use tiebeam_executor::command_agent::{
    CommandAgentAction, CommandAgentActionResult, NodeCommandStateMachine, TrackedNodeCommands,
};
use tiebeam_executor::command_journal::{
    CommandStartDecision, FailedCommandStartOutcome, JournalLine,
};
use tiebeam_executor::command_result::{
    CommandOutcomeKind, NodeCommandProcessState, NodeCommandResult,
};
use tiebeam_replica::RaftNodeInput;

/// Timeout of a report for the master's answer, in microseconds.
const ANSWER_US: u64 = 100_000;

/// A machine's command state, both inside and outside the daemon process.
#[derive(Default)]
pub(super) struct MachineCommands {
    /// Survives a daemon restart.
    pub(super) shims: Shims,
    /// Lost when the daemon exits.
    trackers: Trackers,
}

/// The agent of a process.
#[derive(Default)]
struct Trackers {
    agent: Option<TrackedNodeCommands<InjectedFaults>>,
    tracked: BTreeMap<CommandId, TrackedCommand>,
    /// Whether the journals have been scanned since the process started.
    opened: bool,
    caught_up: CaughtUp,
}

/// Whether a process has applied what had been committed when it started.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum CaughtUp {
    #[default]
    No,
    Asked,
    /// Caught up once this index is applied.
    At(u64),
    Yes,
}

struct TrackedCommand {
    tracker: NodeCommandStateMachine<InjectedFaults>,
    /// Nonce of the start attempt whose shim has not reported yet.
    attempt: Option<String>,
    /// Deadline of the current wait.
    until_us: Option<u64>,
}

impl MachineCommands {
    /// The power was cut: no program runs any more.
    pub(super) fn power_cut(&mut self) {
        self.shims.power_cut();
    }

    /// Drops the daemon's trackers. The commands keep running.
    pub(super) fn on_daemon_exit(&mut self) {
        self.trackers = Trackers::default();
    }
}

impl Simulation {
    /// Picks up new commands from State and advances all tracked ones.
    pub(super) fn poll_commands(&mut self, at: usize) -> Result<(), Halt> {
        let planted = self.injected_faults();
        self.open_journals(at)?;
        self.catch_up(at);
        let machine = &mut self.machines[at];
        let Some(process) = &machine.process else { return Ok(()) };
        let applied_state = process.applied_state.clone();
        let own = process.identity.node;
        let trackers = &mut machine.programs.trackers;
        let caught_up = trackers.caught_up == CaughtUp::Yes;
        let agent = trackers.agent.get_or_insert_with(|| TrackedNodeCommands::new(own, planted));
        for tracker in agent.track_new_commands(&applied_state, caught_up, process.role.term) {
            let tracked = TrackedCommand { tracker, attempt: None, until_us: None };
            trackers.tracked.insert(tracked.tracker.command_id().clone(), tracked);
        }
        let names: Vec<CommandId> = trackers.tracked.keys().cloned().collect();
        for name in names {
            self.track_command(at, &name, &applied_state)?;
        }
        Ok(())
    }

    /// Once after startup, voids the start attempts that no shim has taken over.
    fn open_journals(&mut self, at: usize) -> Result<(), Halt> {
        let machine = &mut self.machines[at];
        let Some(process) = &machine.process else { return Ok(()) };
        if std::mem::replace(&mut machine.programs.trackers.opened, true) {
            return Ok(());
        }
        let voided = shims::void_orphans(&mut machine.disk);
        process.exit_on_disk_error("the command journal", voided)
    }

    /// Requests the commit index at startup, and checks whether it has been applied.
    fn catch_up(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let Some(process) = &machine.process else { return };
        let caught_up = &mut machine.programs.trackers.caught_up;
        match *caught_up {
            CaughtUp::No => {
                *caught_up = CaughtUp::Asked;
                self.issue_ticket(at, TicketOwner::CatchUp, |process, ticket, _| {
                    process.receive(RaftNodeInput::Read { ticket });
                });
                self.schedule_local(at, 0, Event::Settle);
            }
            CaughtUp::At(index) if process.applied_state.applied >= index => {
                *caught_up = CaughtUp::Yes
            }
            CaughtUp::At(_) | CaughtUp::Asked | CaughtUp::Yes => {}
        }
    }

    /// Handles the result of the catch-up read: stores the index or schedules a retry.
    pub(super) fn on_catch_up_result(
        &mut self,
        at: usize,
        response: &TicketResult,
    ) -> Result<(), Halt> {
        let caught_up = &mut self.machines[at].programs.trackers.caught_up;
        let (next, delay) = match response {
            TicketResult::Readable(index) => (CaughtUp::At(*index), 1),
            _ => (CaughtUp::No, ANSWER_US),
        };
        *caught_up = next;
        self.schedule_local(at, delay, Event::PollCommands);
        Ok(())
    }

    /// Advances a command until it has to wait.
    fn track_command(
        &mut self,
        at: usize,
        name: &CommandId,
        applied_state: &Arc<State>,
    ) -> Result<(), Halt> {
        loop {
            let clock_us = self.read_clocks(at, applied_state).clock_us;
            let trackers = &mut self.machines[at].programs.trackers;
            let Some(tracked) = trackers.tracked.get_mut(name) else { return Ok(()) };
            if tracked.tracker.should_stop(applied_state, clock_us) {
                tracked.tracker.begin_stopping();
                tracked.until_us = None;
            }
            let result = match tracked.tracker.next_action(applied_state) {
                CommandAgentAction::Leave => {
                    if let (Some(agent), Some(tracked)) =
                        (&mut trackers.agent, trackers.tracked.remove(name))
                    {
                        agent.untrack(&tracked.tracker);
                    }
                    if applied_state.doubts.contains_key(&name.0) {
                        // The job became indeterminate while the command was tracked, so poll
                        // again.
                        self.schedule_local(at, 1, Event::PollCommands);
                    }
                    return Ok(());
                }
                CommandAgentAction::Query => Some(match self.command_state(at, name)? {
                    Ok(state) => CommandAgentActionResult::State(state),
                    Err(why) => CommandAgentActionResult::Failed(why),
                }),
                CommandAgentAction::Start => self.start_command(at, name)?,
                CommandAgentAction::Wait => self.wait_for_end(at, name, applied_state)?,
                CommandAgentAction::Fence(why) => Some(self.fence(at, name, why)?),
                CommandAgentAction::Stop => {
                    self.stop_program(at, name);
                    Some(CommandAgentActionResult::Done)
                }
                CommandAgentAction::Report(ended) => {
                    self.report_end(at, name, *ended, applied_state)?
                }
                CommandAgentAction::Sleep(us) => {
                    self.has_waited(at, name, us).then_some(CommandAgentActionResult::Done)
                }
            };
            let Some(result) = result else { return Ok(()) };
            if let Some(tracked) = self.machines[at].programs.trackers.tracked.get_mut(name) {
                tracked.until_us = None;
                tracked.tracker.on_result(result);
            }
        }
    }

    /// Returns whether the command has waited `us` microseconds. The first call starts the timer.
    fn has_waited(&mut self, at: usize, name: &CommandId, us: u64) -> bool {
        let now_us = self.now_us;
        let tracked = self.machines[at].programs.trackers.tracked.get_mut(name);
        let Some(tracked) = tracked else { return false };
        match tracked.until_us {
            Some(until_us) => now_us >= until_us,
            None => {
                tracked.until_us = Some(now_us + us);
                self.schedule_local(at, us, Event::PollCommands);
                false
            }
        }
    }

    /// Journals the intent, then launches the command's shim. Returns `None` until the shim
    /// reports.
    fn start_command(
        &mut self,
        at: usize,
        name: &CommandId,
    ) -> Result<Option<CommandAgentActionResult>, Halt> {
        let planted = self.injected_faults();
        let machine = &mut self.machines[at];
        let Some(tracked) = machine.programs.trackers.tracked.get_mut(name) else {
            return Ok(None);
        };
        let Some(command) = tracked.tracker.command().cloned() else {
            return Ok(Some(CommandAgentActionResult::Sealed));
        };
        if let Some(attempt) = tracked.attempt.clone() {
            return self.poll_start_result(at, name, &attempt);
        }
        self.crash_point(at, "command.start.before")?;
        let summary = shims::read(&self.machines[at].disk, name);
        match summary.decide_command_start(&command.digest, &planted) {
            CommandStartDecision::Begin => {}
            CommandStartDecision::OtherArguments => {
                let why = "it was started with other arguments".to_owned();
                return Ok(Some(CommandAgentActionResult::StartFailed(why)));
            }
            CommandStartDecision::Known => {
                return Ok(Some(match self.command_state(at, name)? {
                    Ok(NodeCommandProcessState::Refused { why }) => {
                        CommandAgentActionResult::StartFailed(why)
                    }
                    Ok(_) => CommandAgentActionResult::Started,
                    Err(why) => CommandAgentActionResult::StartFailed(why),
                }));
            }
        }
        let nonce = format!("attempt-{}", self.next_number());
        let epoch = command.epoch;
        let digest = command.digest.clone();
        let line = JournalLine::Intent { nonce: nonce.clone(), epoch, digest, at_us: 0 };
        if let Err(why) = self.append(at, name, &line)? {
            return Ok(Some(CommandAgentActionResult::StartFailed(why)));
        }
        self.crash_point(at, "command.start.journaled")?;
        if let Some(tracked) = self.machines[at].programs.trackers.tracked.get_mut(name) {
            tracked.attempt = Some(nonce.clone());
        }
        self.launch_shim(at, name, nonce, command);
        Ok(None)
    }

    /// Reads the result of a start attempt from the journal, once its shim has reported.
    fn poll_start_result(
        &mut self,
        at: usize,
        name: &CommandId,
        nonce: &str,
    ) -> Result<Option<CommandAgentActionResult>, Halt> {
        let machine = &mut self.machines[at];
        if machine.programs.shims.is_starting(name) {
            return Ok(None);
        }
        if let Some(tracked) = machine.programs.trackers.tracked.get_mut(name) {
            tracked.attempt = None;
        }
        let failed = || "the shim ended without a word".to_owned();
        let result = match shims::read(&machine.disk, name).classify_failed_start(nonce) {
            FailedCommandStartOutcome::Begun => CommandAgentActionResult::Started,
            FailedCommandStartOutcome::Refused(why) => {
                CommandAgentActionResult::StartFailed(why.to_owned())
            }
            FailedCommandStartOutcome::AlreadyVoid => {
                CommandAgentActionResult::StartFailed(failed())
            }
            FailedCommandStartOutcome::Void => {
                let line = JournalLine::Void { nonce: nonce.to_owned(), why: failed() };
                self.append(at, name, &line)?
                    .map_or_else(CommandAgentActionResult::StartFailed, |()| {
                        CommandAgentActionResult::StartFailed(failed())
                    })
            }
        };
        self.crash_point(at, "command.start.after")?;
        Ok(Some(result))
    }

    /// Returns the command's result, or `None` while it runs.
    fn wait_for_end(
        &mut self,
        at: usize,
        name: &CommandId,
        applied_state: &State,
    ) -> Result<Option<CommandAgentActionResult>, Halt> {
        let end = match self.command_state(at, name)? {
            Ok(NodeCommandProcessState::Ended(end)) => *end,
            Ok(NodeCommandProcessState::Refused { why }) => {
                NodeCommandResult::without_run_details(CommandOutcomeKind::Refused, why)
            }
            Ok(NodeCommandProcessState::Unknown { evidence }) => {
                NodeCommandResult::without_run_details(CommandOutcomeKind::Indeterminate, evidence)
            }
            Ok(NodeCommandProcessState::NotStarted) => {
                return Ok(Some(CommandAgentActionResult::Failed(
                    "it was not started on this node".to_owned(),
                )));
            }
            Err(why) => return Ok(Some(CommandAgentActionResult::Failed(why))),
            Ok(NodeCommandProcessState::Starting | NodeCommandProcessState::Running) => {
                // Schedule a poll at the job's deadline, in case no other event triggers one.
                let clock_us = self.read_clocks(at, applied_state).clock_us;
                let tracked = self.machines[at].programs.trackers.tracked.get_mut(name);
                if let Some(tracked) = tracked
                    && tracked.until_us.is_none()
                    && tracked.tracker.is_in_progress()
                    && let Some(job) = applied_state.jobs.get(&name.0)
                {
                    let left_us = job.deadline_us.saturating_sub(clock_us);
                    tracked.until_us = Some(self.now_us + left_us);
                    self.schedule_local(at, left_us + left_us / 1_000 + 1, Event::PollCommands);
                }
                return Ok(None);
            }
        };
        Ok(Some(CommandAgentActionResult::Ended(Box::new(end))))
    }

    /// Ensures that a command that has not started never starts.
    fn fence(
        &mut self,
        at: usize,
        name: &CommandId,
        why: String,
    ) -> Result<CommandAgentActionResult, Halt> {
        let machine = &self.machines[at];
        let tracked = machine.programs.trackers.tracked.get(name);
        let epoch = tracked.map_or(0, |tracked| tracked.tracker.epoch());
        let summary = shims::read(&machine.disk, name);
        if !summary.can_fence_command() {
            return Ok(CommandAgentActionResult::Fenced(summary.refused.is_some()));
        }
        self.crash_point(at, "command.fence.before")?;
        let line = JournalLine::Refused { epoch, why, at_us: 0 };
        if let Err(why) = self.append(at, name, &line)? {
            return Ok(CommandAgentActionResult::Failed(why));
        }
        let node = self.machines[at].identity.node;
        invariants::commands_are_fenced(&mut self.ledger, name, node)?;
        self.counts.fences += 1;
        self.crash_point(at, "command.fence.after")?;
        Ok(CommandAgentActionResult::Fenced(true))
    }

    /// Reports a command's result to the master. The report counts as acknowledged once State does
    /// not list the command as open.
    fn report_end(
        &mut self,
        at: usize,
        name: &CommandId,
        ended: CommandEndedProposal,
        applied_state: &State,
    ) -> Result<Option<CommandAgentActionResult>, Halt> {
        if is_in_log(applied_state, name) {
            return Ok(Some(CommandAgentActionResult::Reported(true)));
        }
        let tracked = self.machines[at].programs.trackers.tracked.get(name);
        let new = tracked.is_some_and(|tracked| tracked.until_us.is_none());
        if self.has_waited(at, name, ANSWER_US) {
            return Ok(Some(CommandAgentActionResult::Reported(false)));
        }
        if new {
            self.crash_point(at, "command.report")?;
            self.send_end(at, ended);
        }
        Ok(None)
    }

    fn send_end(&mut self, at: usize, ended: CommandEndedProposal) {
        let Some(process) = &self.machines[at].process else { return };
        if process.is_master() {
            self.propose(at, TicketOwner::Agent, Body::CommandEnded(Box::new(ended)));
            self.schedule_local(at, 1, Event::Settle);
            return;
        }
        let master = process.leader().and_then(|node| self.machine_index(node));
        if let Some(to) = master.filter(|to| *to != at) {
            self.send(at, to, Frame::CommandEnded(Box::new(ended)));
        }
    }

    /// Whether this machine's process acts as master.
    pub(super) fn is_master(&self, at: usize) -> bool {
        self.machines[at].process.as_ref().is_some_and(Process::is_master)
    }
}

/// Whether State has the command's result or has stopped waiting for it.
fn is_in_log(applied_state: &State, name: &CommandId) -> bool {
    let open = applied_state.running.contains(&name.0)
        && applied_state.jobs.get(&name.0).is_some_and(|job| {
            let mut open = job.unfinished_commands();
            open.any(|command| command.key == name.1)
        });
    let doubt = applied_state.doubts.get(&name.0);
    let doubted = doubt.is_some_and(|doubt| doubt.commands.iter().any(|(key, _)| *key == name.1));
    !open && !doubted
}
