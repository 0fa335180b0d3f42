//! The state machine by which a node runs its commands, from reading the command journal to
//! reporting a result to the raft log. The state machine does no I/O, so the simulation can run it
//! too.
//!
//! The node runs the commands that its copy of the replicated state assigns to it, regardless of
//! which master requested them. After startup, it first applies everything that was already
//! committed. An older state may still list commands that were abandoned while the node was down.

use crate::command_result::{CommandOutcomeKind, NodeCommandProcessState, NodeCommandResult};
use crate::fault_injection::{FaultInjector, InjectableExecutorFault, NoFaults};
use crate::job_function_driver;
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::job::live::NodeCommand;
use tiebeam_core::raft_proposal::CommandEndedProposal;

/// Delay before a report is repeated while there is no master, in microseconds.
pub const REPORT_RETRY_US: u64 = 500_000;
/// Delay before a command with an unknown result is checked again, in microseconds.
const DOUBT_RETRY_US: u64 = 5_000_000;
/// The reason that is recorded when a command is fenced, which prevents it from ever starting.
const STOPPED: &str = "the job was stopped";

/// Identifies a command by its job's sequence number and its key within the job.
pub type CommandId = (u64, String);

/// The commands that this node tracks.
#[derive(Clone, Debug, Default)]
pub struct TrackedNodeCommands<F = NoFaults> {
    faults: F,
    own: u32,
    tracked: BTreeSet<CommandId>,
}

impl<F: FaultInjector> TrackedNodeCommands<F> {
    /// Creates an agent that tracks no commands yet. `own` is this node's id.
    pub fn new(own: u32, faults: F) -> TrackedNodeCommands<F> {
        TrackedNodeCommands { faults, own, tracked: BTreeSet::new() }
    }

    /// Starts tracking this node's commands that have no tracker yet, and returns the new trackers.
    /// This covers unfinished commands, and commands whose job ended before their result was known.
    /// `caught_up` is whether the node has applied everything that was committed at startup. `term`
    /// is the newest term that the node knows.
    pub fn track_new_commands(
        &mut self,
        state: &State,
        caught_up: bool,
        term: u64,
    ) -> Vec<NodeCommandStateMachine<F>> {
        let mut found = Vec::new();
        if !caught_up {
            return found;
        }
        for job in state.running.iter().filter_map(|sequence| state.jobs.get(sequence)) {
            for command in job.unfinished_commands().filter(|command| command.node == self.own) {
                let name = (job.sequence, command.key.clone());
                if self.tracked.insert(name.clone()) {
                    found.push(NodeCommandStateMachine {
                        faults: self.faults,
                        command_id: name,
                        job_id: job.record.job.to_string(),
                        node: self.own,
                        epoch: command.epoch,
                        command: Some(command.clone()),
                        stage: CommandAgentStage::Query,
                    });
                }
            }
        }
        for (job, doubt) in state.doubts.iter().filter(|(_, one)| !one.gone.contains(&self.own)) {
            for (key, _) in doubt.commands.iter().filter(|(_, node)| *node == self.own) {
                let name = (*job, key.clone());
                if self.tracked.insert(name.clone()) {
                    found.push(NodeCommandStateMachine {
                        faults: self.faults,
                        command_id: name,
                        job_id: doubt.job.clone(),
                        node: self.own,
                        epoch: term,
                        command: None,
                        stage: CommandAgentStage::Fence,
                    });
                }
            }
        }
        found
    }

    /// Stops tracking a command, unless its job had already ended without the command's result when
    /// tracking began. The replicated state may keep listing such a command. If it were untracked,
    /// `track_new_commands` would pick it up again and reread its journal, only to get the same
    /// result.
    pub fn untrack(&mut self, tracker: &NodeCommandStateMachine<F>) {
        if tracker.command.is_some() {
            self.tracked.remove(&tracker.command_id);
        }
    }
}

#[derive(Clone, Debug)]
enum CommandAgentStage {
    Query,
    Start,
    Wait,
    Fence,
    Stop,
    WaitForEnd,
    /// The command failed to start. It must be fenced (barred from ever starting) before the
    /// failure is reported.
    FenceUnstarted(Box<NodeCommandResult>),
    Report(Box<NodeCommandResult>),
    ReportBackoff(Box<NodeCommandResult>),
    /// Reading or writing the command's journal failed while the command's result is unknown. The
    /// agent tries again later.
    RetryLater,
    Done,
}

#[derive(Clone, Debug, PartialEq)]
pub enum CommandAgentAction {
    /// Query the command's state. The result is [`CommandAgentActionResult::State`] or
    /// [`CommandAgentActionResult::Failed`].
    Query,
    /// Write the journal, then start the command. The result is
    /// [`CommandAgentActionResult::Started`], [`CommandAgentActionResult::StartFailed`] or
    /// [`CommandAgentActionResult::Sealed`].
    Start,
    /// Wait for the command to end. The result is [`CommandAgentActionResult::Ended`] or
    /// [`CommandAgentActionResult::Failed`].
    Wait,
    /// Prevent the command from ever starting, and record this reason. The result is
    /// [`CommandAgentActionResult::Fenced`] or [`CommandAgentActionResult::Failed`].
    Fence(String),
    /// Ask the command to terminate. The result is [`CommandAgentActionResult::Done`].
    Stop,
    /// Report the command's result to the cluster. The result is
    /// [`CommandAgentActionResult::Reported`].
    Report(Box<CommandEndedProposal>),
    /// Sleep for this many microseconds. The result is [`CommandAgentActionResult::Done`].
    Sleep(u64),
    /// Stop tracking the command.
    Leave,
}

#[derive(Clone, Debug, PartialEq)]
pub enum CommandAgentActionResult {
    /// The command's current state.
    State(NodeCommandProcessState),
    /// The command was started, was already running, or may have been started.
    Started,
    /// The command could not be started and did not run.
    StartFailed(String),
    /// The node's own settings forbid the command.
    StartRefused(String),
    /// The command's arguments cannot be decrypted with this node's keys.
    Sealed,
    /// The command ended with this result.
    Ended(Box<NodeCommandResult>),
    /// Whether the fence succeeded, so that the command has not run and never will.
    Fenced(bool),
    /// The journal or the process could not be inspected.
    Failed(String),
    /// The action finished and has no result.
    Done,
    /// Whether the report is in the log.
    Reported(bool),
}

/// The state machine of one command on its node.
#[derive(Clone, Debug)]
pub struct NodeCommandStateMachine<F = NoFaults> {
    faults: F,
    command_id: CommandId,
    job_id: String,
    node: u32,
    epoch: u64,
    /// The tracked command, or `None` if its job ended before the command's result was known.
    command: Option<NodeCommand>,
    stage: CommandAgentStage,
}

impl<F: FaultInjector> NodeCommandStateMachine<F> {
    /// The job's sequence number and the command's key.
    pub fn command_id(&self) -> &CommandId {
        &self.command_id
    }

    pub fn job_id(&self) -> &str {
        &self.job_id
    }

    /// The raft term of the log entry that requested the command. If the command's job had already
    /// ended when tracking began, this is the newest term that the node knew at that time.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The command as stored in the replicated state; `None` if its job has ended.
    pub fn command(&self) -> Option<&NodeCommand> {
        self.command.as_ref()
    }

    /// The next action for the command.
    pub fn next_action(&self, state: &State) -> CommandAgentAction {
        match &self.stage {
            CommandAgentStage::Query => CommandAgentAction::Query,
            CommandAgentStage::Start => CommandAgentAction::Start,
            CommandAgentStage::Wait | CommandAgentStage::WaitForEnd => CommandAgentAction::Wait,
            CommandAgentStage::Fence => CommandAgentAction::Fence(STOPPED.to_owned()),
            CommandAgentStage::FenceUnstarted(end) => {
                CommandAgentAction::Fence(end.evidence.clone().unwrap_or_default())
            }
            CommandAgentStage::Stop => CommandAgentAction::Stop,
            CommandAgentStage::Report(end) => {
                let in_doubt = state.doubts.contains_key(&self.command_id.0);
                if in_doubt && end.result == CommandOutcomeKind::Indeterminate {
                    // The job has already ended as indeterminate. Reporting another unknown result
                    // would resolve nothing, so send no report.
                    return CommandAgentAction::Leave;
                }
                let (job, key) = self.command_id.clone();
                let record = end.to_record(&key, self.node);
                CommandAgentAction::Report(Box::new(CommandEndedProposal {
                    job,
                    key,
                    record,
                    sealed_result: None,
                }))
            }
            CommandAgentStage::ReportBackoff(_) => CommandAgentAction::Sleep(REPORT_RETRY_US),
            CommandAgentStage::RetryLater if self.is_in_doubt(state) => {
                CommandAgentAction::Sleep(DOUBT_RETRY_US)
            }
            CommandAgentStage::RetryLater => CommandAgentAction::Leave,
            CommandAgentStage::Done => CommandAgentAction::Leave,
        }
    }

    /// Processes the result of the last [`NodeCommandStateMachine::next_action`].
    pub fn on_result(&mut self, result: CommandAgentActionResult) {
        use CommandAgentActionResult as ActionResult;
        use CommandAgentStage as Stage;
        let none =
            |kind, evidence| Box::new(NodeCommandResult::without_run_details(kind, evidence));
        let stage = std::mem::replace(&mut self.stage, Stage::Done);
        self.stage = match (stage, result) {
            (Stage::Query, ActionResult::State(NodeCommandProcessState::NotStarted)) => {
                Stage::Start
            }
            (
                Stage::Query,
                ActionResult::State(
                    NodeCommandProcessState::Unknown { .. } | NodeCommandProcessState::Starting,
                ),
            ) if self.faults.should_skip_step(InjectableExecutorFault::ReadJournal) => Stage::Start,
            (Stage::Query, ActionResult::State(_)) => Stage::Wait,
            (Stage::Start, ActionResult::Started) => Stage::Wait,
            (Stage::Start, ActionResult::StartFailed(why))
                if self.faults.should_skip_step(InjectableExecutorFault::FenceFirst) =>
            {
                Stage::Report(none(CommandOutcomeKind::Failed, why))
            }
            // Fence the command before reporting that it did not run. If the daemon exits before
            // the report is in the log, the command is still open after the restart, and the fence
            // prevents the daemon from starting it.
            (Stage::Start, ActionResult::StartFailed(why)) => {
                Stage::FenceUnstarted(none(CommandOutcomeKind::Failed, why))
            }
            (Stage::Start, ActionResult::StartRefused(why)) => {
                Stage::FenceUnstarted(none(CommandOutcomeKind::Refused, why))
            }
            (Stage::Start, ActionResult::Sealed) => {
                let why = "the command cannot be opened with this node's keys".to_owned();
                Stage::FenceUnstarted(none(CommandOutcomeKind::Refused, why))
            }
            (Stage::FenceUnstarted(end), ActionResult::Fenced(true)) => Stage::Report(end),
            (Stage::FenceUnstarted(_), ActionResult::Fenced(false)) => Stage::Wait,
            // Fencing (barring the command from starting) failed, so the command might still run.
            // Report its result as indeterminate.
            (Stage::FenceUnstarted(end), ActionResult::Failed(error)) => {
                let why = end.evidence.unwrap_or_default();
                let why = format!("{why}; and it could not be fenced: {error}");
                Stage::Report(none(CommandOutcomeKind::Indeterminate, why))
            }
            (Stage::Wait | Stage::WaitForEnd, ActionResult::Ended(mut end)) => {
                let doubt = end.result == CommandOutcomeKind::Indeterminate;
                if doubt && self.faults.should_skip_step(InjectableExecutorFault::AdmitDoubt) {
                    end.result = CommandOutcomeKind::Failed;
                }
                Stage::Report(end)
            }
            // Continue even if barring the command from starting (`Fence`) or stopping it (`Stop`)
            // failed. The agent next waits for the command to end, and takes the result from the
            // command's journal in either case. The failure is already logged.
            (Stage::Fence, _) => Stage::Stop,
            (Stage::Stop, _) => Stage::WaitForEnd,
            (Stage::WaitForEnd, ActionResult::Failed(_)) if self.command.is_none() => {
                Stage::RetryLater
            }
            (Stage::RetryLater, _) => Stage::Fence,
            (Stage::Report(end), ActionResult::Reported(false)) => Stage::ReportBackoff(end),
            (Stage::Report(_), _) => Stage::Done,
            (Stage::ReportBackoff(end), _) => Stage::Report(end),
            (_, ActionResult::Failed(why)) => {
                Stage::Report(none(CommandOutcomeKind::Indeterminate, why))
            }
            (stage, _) => stage,
        };
    }

    /// Whether the command must be stopped, because it is still in progress and its job is gone,
    /// cancelled or past its deadline.
    pub fn should_stop(&self, state: &State, clock_us: u64) -> bool {
        self.can_be_stopped()
            && job_function_driver::should_stop_commands(state, self.command_id.0, clock_us)
    }

    /// Whether a cancellation or the job's deadline may stop the command. Device requests are
    /// exempt, because an interrupted power cycle would leave the machine off. Commands that undo
    /// an earlier step of the job are exempt too.
    pub fn can_be_stopped(&self) -> bool {
        let terms = self.command.as_ref().map(|command| command.terms).unwrap_or_default();
        self.is_in_progress() && !terms.expires && !terms.restores
    }

    /// Whether the command has no result yet and is not being stopped.
    pub fn is_in_progress(&self) -> bool {
        matches!(
            self.stage,
            CommandAgentStage::Query | CommandAgentStage::Start | CommandAgentStage::Wait
        )
    }

    /// Whether the command's job ended without the command's result, and the replicated state still
    /// awaits that result from this node.
    fn is_in_doubt(&self, state: &State) -> bool {
        let (job, key) = &self.command_id;
        state.doubts.get(job).is_some_and(|doubt| {
            let asked = doubt.commands.iter().any(|(of, node)| of == key && *node == self.node);
            asked && !doubt.gone.contains(&self.node)
        })
    }

    /// Whether only a report or a retry remains for this command. A node that shuts down need not
    /// wait for either, because the node resumes the command after its next start.
    pub fn can_resume_after_restart(&self) -> bool {
        matches!(
            self.stage,
            CommandAgentStage::Report(_)
                | CommandAgentStage::ReportBackoff(_)
                | CommandAgentStage::RetryLater
        )
    }

    /// Starts stopping the command, from any stage.
    pub fn begin_stopping(&mut self) {
        self.stage = CommandAgentStage::Fence;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tracker() -> NodeCommandStateMachine {
        NodeCommandStateMachine {
            faults: NoFaults,
            command_id: (7, "run-n11".to_owned()),
            job_id: "11.7".to_owned(),
            node: 11,
            epoch: 3,
            command: None,
            stage: CommandAgentStage::Query,
        }
    }

    fn end(result: CommandOutcomeKind) -> Box<NodeCommandResult> {
        Box::new(NodeCommandResult::without_run_details(result, "why".to_owned()))
    }

    fn tracker_after(results: &[CommandAgentActionResult]) -> NodeCommandStateMachine {
        let mut tracker = tracker();
        results.iter().for_each(|saw| tracker.on_result(saw.clone()));
        tracker
    }

    fn reported(tracker: &NodeCommandStateMachine) -> String {
        match tracker.next_action(&State::default()) {
            CommandAgentAction::Report(ended) => ended.record.result,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_an_unstarted_command_is_started() {
        let next = |at| {
            tracker_after(&[CommandAgentActionResult::State(at)]).next_action(&State::default())
        };
        assert_eq!(next(NodeCommandProcessState::NotStarted), CommandAgentAction::Start);
        assert_eq!(next(NodeCommandProcessState::Starting), CommandAgentAction::Wait);
        assert_eq!(next(NodeCommandProcessState::Running), CommandAgentAction::Wait);
        assert_eq!(
            next(NodeCommandProcessState::Unknown { evidence: String::new() }),
            CommandAgentAction::Wait
        );
        assert_eq!(
            next(NodeCommandProcessState::Refused { why: String::new() }),
            CommandAgentAction::Wait
        );
    }

    #[test]
    fn unreadable_command_state_is_indeterminate() {
        let failed = || CommandAgentActionResult::Failed("the disk is gone".to_owned());
        let not_started = || CommandAgentActionResult::State(NodeCommandProcessState::NotStarted);
        assert_eq!(reported(&tracker_after(&[failed()])), "indeterminate");
        let waits = [not_started(), CommandAgentActionResult::Started, failed()];
        assert_eq!(reported(&tracker_after(&waits)), "indeterminate");
    }

    #[test]
    fn failed_start_is_fenced_before_it_is_reported() {
        let unrun = || {
            tracker_after(&[
                CommandAgentActionResult::State(NodeCommandProcessState::NotStarted),
                CommandAgentActionResult::StartFailed("no room".to_owned()),
            ])
        };
        assert_eq!(
            unrun().next_action(&State::default()),
            CommandAgentAction::Fence("no room".to_owned())
        );
        let then = |saw| {
            let mut tracker = unrun();
            tracker.on_result(saw);
            tracker
        };
        assert_eq!(reported(&then(CommandAgentActionResult::Fenced(true))), "failed");
        assert_eq!(
            reported(&then(CommandAgentActionResult::Failed("no room".to_owned()))),
            "indeterminate"
        );
        assert_eq!(
            then(CommandAgentActionResult::Fenced(false)).next_action(&State::default()),
            CommandAgentAction::Wait,
            "it runs"
        );
        let sealed = tracker_after(&[
            CommandAgentActionResult::State(NodeCommandProcessState::NotStarted),
            CommandAgentActionResult::Sealed,
        ]);
        assert!(matches!(sealed.next_action(&State::default()), CommandAgentAction::Fence(_)));
    }

    #[test]
    fn a_report_is_made_until_the_log_has_it() {
        let state = State::default();
        let mut tracker =
            tracker_after(&[CommandAgentActionResult::State(NodeCommandProcessState::Running)]);
        tracker.on_result(CommandAgentActionResult::Ended(end(CommandOutcomeKind::Ok)));
        for _ in 0..3 {
            assert_eq!(reported(&tracker), "ok");
            tracker.on_result(CommandAgentActionResult::Reported(false));
            assert_eq!(tracker.next_action(&state), CommandAgentAction::Sleep(REPORT_RETRY_US));
            tracker.on_result(CommandAgentActionResult::Done);
        }
        tracker.on_result(CommandAgentActionResult::Reported(true));
        assert_eq!(tracker.next_action(&state), CommandAgentAction::Leave);
    }

    #[test]
    fn failed_fence_of_in_doubt_command_is_retried() {
        let mut state = State::default();
        let doubt = tiebeam_core::replicated_state::InDoubtCommandLocks {
            job: "11.7".to_owned(),
            locks: Vec::new(),
            commands: vec![("run-n11".to_owned(), 11)],
            since: tiebeam_proto::time::Time(0),
            gone: Vec::new(),
            record_from: 1,
        };
        state.doubts.insert(7, doubt);
        let mut agent = TrackedNodeCommands::new(11, NoFaults);
        let mut found = agent.track_new_commands(&state, true, 3);
        let mut tracker = found.pop().expect("it is in doubt");
        let no_room = || CommandAgentActionResult::Failed("no room for the line".to_owned());
        for _ in 0..3 {
            assert_eq!(tracker.next_action(&state), CommandAgentAction::Fence(STOPPED.to_owned()));
            tracker.on_result(no_room());
            assert_eq!(tracker.next_action(&state), CommandAgentAction::Stop);
            tracker.on_result(CommandAgentActionResult::Done);
            assert_eq!(tracker.next_action(&state), CommandAgentAction::Wait);
            tracker.on_result(CommandAgentActionResult::Failed(
                "it was not started on this node".to_owned(),
            ));
            assert_eq!(tracker.next_action(&state), CommandAgentAction::Sleep(DOUBT_RETRY_US));
            assert!(tracker.can_resume_after_restart(), "a node that stops does not wait for it");
            assert_eq!(
                tracker.next_action(&State::default()),
                CommandAgentAction::Leave,
                "nobody asks any more"
            );
            tracker.on_result(CommandAgentActionResult::Done);
        }
        tracker.on_result(CommandAgentActionResult::Fenced(true));
        tracker.on_result(CommandAgentActionResult::Done);
        tracker.on_result(CommandAgentActionResult::Ended(end(CommandOutcomeKind::Refused)));
        assert_eq!(reported(&tracker), "refused");
        let mut lost = tracker.clone();
        lost.stage = CommandAgentStage::Report(end(CommandOutcomeKind::Indeterminate));
        assert_eq!(
            lost.next_action(&state),
            CommandAgentAction::Leave,
            "what the journal does not know stays so"
        );
    }

    #[test]
    fn stop_fences_first_and_then_awaits_the_result() {
        let state = State::default();
        let mut tracker =
            tracker_after(&[CommandAgentActionResult::State(NodeCommandProcessState::NotStarted)]);
        assert!(tracker.should_stop(&state, 0), "its job is gone");
        tracker.begin_stopping();
        assert!(!tracker.should_stop(&state, 0), "it is being stopped");
        assert_eq!(tracker.next_action(&state), CommandAgentAction::Fence(STOPPED.to_owned()));
        tracker.on_result(CommandAgentActionResult::Failed("no room for the line".to_owned()));
        assert_eq!(tracker.next_action(&state), CommandAgentAction::Stop);
        tracker.on_result(CommandAgentActionResult::Done);
        assert_eq!(tracker.next_action(&state), CommandAgentAction::Wait);
        tracker.on_result(CommandAgentActionResult::Ended(end(CommandOutcomeKind::Refused)));
        assert_eq!(reported(&tracker), "refused");
    }
}
