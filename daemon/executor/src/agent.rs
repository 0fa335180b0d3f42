//! The state machine by which a node runs its commands, from reading the journal to a result in the
//! log. It does no I/O, so the simulation runs it too.
//!
//! It acts on State as its node has applied it, once that has caught up with what was committed at
//! the start: a State of the past has commands open that were given up while the node was away.
//! Which master asked does not matter to it.

use crate::command_result::{CommandEnd, CommandResult, CommandState};
use crate::fault_injection::{Faults, NoFaults, SkippableStep};
use crate::run;
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::job::Command;
use tiebeam_core::proposal::CommandEnded;

/// Delay before a report is repeated while there is no master, in microseconds.
pub const REPORT_AGAIN_US: u64 = 500_000;
/// Delay before a command in doubt is checked again, in microseconds.
const DOUBT_AGAIN_US: u64 = 5_000_000;
/// The reason that a fenced command gets.
const STOPPED: &str = "the job was stopped";

/// A command, by job and key.
pub type CommandId = (u64, String);

/// The commands that this node tracks.
#[derive(Clone, Debug, Default)]
pub struct Agent<F = NoFaults> {
    faults: F,
    own: u32,
    tracked: BTreeSet<CommandId>,
}

impl<F: Faults> Agent<F> {
    /// An agent for the node `own`, without commands.
    pub fn new(own: u32, faults: F) -> Agent<F> {
        Agent { faults, own, tracked: BTreeSet::new() }
    }

    /// Commands that State holds open for this node and that nobody looks after yet. `caught_up`
    /// tells whether the node has applied what was committed at its start; `term` is the newest
    /// that it knows.
    pub fn untracked_commands(
        &mut self,
        state: &State,
        caught_up: bool,
        term: u64,
    ) -> Vec<CommandTracker<F>> {
        let mut found = Vec::new();
        if !caught_up {
            return found;
        }
        for job in state.running.iter().filter_map(|sequence| state.jobs.get(sequence)) {
            for command in job.open_commands().filter(|command| command.node == self.own) {
                let name = (job.sequence, command.key.clone());
                if self.tracked.insert(name.clone()) {
                    found.push(CommandTracker {
                        faults: self.faults,
                        name,
                        id: job.record.job.to_string(),
                        node: self.own,
                        epoch: command.epoch,
                        command: Some(command.clone()),
                        stage: Stage::Ask,
                    });
                }
            }
        }
        for (job, doubt) in state.doubts.iter().filter(|(_, one)| !one.gone.contains(&self.own)) {
            for (key, _) in doubt.commands.iter().filter(|(_, node)| *node == self.own) {
                let name = (*job, key.clone());
                if self.tracked.insert(name.clone()) {
                    found.push(CommandTracker {
                        faults: self.faults,
                        name,
                        id: doubt.job.clone(),
                        node: self.own,
                        epoch: term,
                        command: None,
                        stage: Stage::Fence,
                    });
                }
            }
        }
        found
    }

    /// Stops tracking a command. One in doubt stays tracked, because its journal will not say more
    /// later.
    pub fn left(&mut self, tracker: &CommandTracker<F>) {
        if tracker.command.is_some() {
            self.tracked.remove(&tracker.name);
        }
    }
}

#[derive(Clone, Debug)]
enum Stage {
    Ask,
    Start,
    Wait,
    Fence,
    Stop,
    WaitForEnd,
    /// The start failed. The command must be fenced before that is reported.
    Settle(Box<CommandEnd>),
    Report(Box<CommandEnd>),
    Rest(Box<CommandEnd>),
    /// The journal of a command in doubt could not be read or written, so it is tried again later.
    Later,
    Over,
}

#[derive(Clone, Debug, PartialEq)]
pub enum AgentAction {
    /// Query the command's state. The result is [`ActionResult::Where`] or
    /// [`ActionResult::Failed`].
    Ask,
    /// Start it, journal first: [`ActionResult::Started`], [`ActionResult::Unrun`] or
    /// [`ActionResult::Sealed`].
    Start,
    /// Wait for its end: [`ActionResult::Ended`], or [`ActionResult::Failed`].
    Wait,
    /// See to it that it never runs, if it has not, for this reason: [`ActionResult::Fenced`], or
    /// [`ActionResult::Failed`].
    Fence(String),
    /// Ask it to end: [`ActionResult::Done`].
    Stop,
    /// Tell the cluster how it ended: [`ActionResult::Told`].
    Report(Box<CommandEnded>),
    /// Wait for so many microseconds: [`ActionResult::Done`].
    Rest(u64),
    /// Nothing more.
    Leave,
}

#[derive(Clone, Debug, PartialEq)]
pub enum ActionResult {
    /// It is there.
    Where(CommandState),
    /// The command was started, was already running, or its start is unknown.
    Started,
    /// It could not be started and did not run.
    Unrun(String),
    /// Its arguments cannot be opened with this node's keys.
    Sealed,
    /// It ended so.
    Ended(Box<CommandEnd>),
    /// Whether it has not run and never will.
    Fenced(bool),
    /// The journal or the process cannot be looked at.
    Failed(String),
    /// That is done.
    Done,
    /// Whether the report is in the log.
    Told(bool),
}

/// One command that a node looks after.
#[derive(Clone, Debug)]
pub struct CommandTracker<F = NoFaults> {
    faults: F,
    name: CommandId,
    id: String,
    node: u32,
    epoch: u64,
    /// `None` for one whose job has ended without knowing of it.
    command: Option<Command>,
    stage: Stage,
}

impl<F: Faults> CommandTracker<F> {
    /// Job and key.
    pub fn name(&self) -> &CommandId {
        &self.name
    }

    /// The job's id.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The epoch of the intent, or of the master that gave the command up.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The command as State has it; `None` if its job has ended.
    pub fn command(&self) -> Option<&Command> {
        self.command.as_ref()
    }

    /// The next action for the command.
    pub fn next(&self, state: &State) -> AgentAction {
        match &self.stage {
            Stage::Ask => AgentAction::Ask,
            Stage::Start => AgentAction::Start,
            Stage::Wait | Stage::WaitForEnd => AgentAction::Wait,
            Stage::Fence => AgentAction::Fence(STOPPED.to_owned()),
            Stage::Settle(end) => AgentAction::Fence(end.evidence.clone().unwrap_or_default()),
            Stage::Stop => AgentAction::Stop,
            Stage::Report(end) => {
                let in_doubt = state.doubts.contains_key(&self.name.0);
                if in_doubt && end.result == CommandResult::Indeterminate {
                    // Only an end that is known ends a doubt.
                    return AgentAction::Leave;
                }
                let (job, key) = self.name.clone();
                let record = end.record(&key, self.node);
                AgentAction::Report(Box::new(CommandEnded { job, key, record }))
            }
            Stage::Rest(_) => AgentAction::Rest(REPORT_AGAIN_US),
            Stage::Later if self.is_in_doubt(state) => AgentAction::Rest(DOUBT_AGAIN_US),
            Stage::Later => AgentAction::Leave,
            Stage::Over => AgentAction::Leave,
        }
    }

    /// Takes the result of the last [`CommandTracker::next`].
    pub fn on_result(&mut self, saw: ActionResult) {
        let none = |result, evidence| Box::new(CommandEnd::without_run(result, evidence));
        let stage = std::mem::replace(&mut self.stage, Stage::Over);
        self.stage = match (stage, saw) {
            (Stage::Ask, ActionResult::Where(CommandState::NotStarted)) => Stage::Start,
            (
                Stage::Ask,
                ActionResult::Where(CommandState::Unknown { .. } | CommandState::Starting),
            ) if self.faults.skips(SkippableStep::ReadJournal) => Stage::Start,
            (Stage::Ask, ActionResult::Where(_)) => Stage::Wait,
            (Stage::Start, ActionResult::Started) => Stage::Wait,
            (Stage::Start, ActionResult::Unrun(why))
                if self.faults.skips(SkippableStep::FenceFirst) =>
            {
                Stage::Report(none(CommandResult::Failed, why))
            }
            // Before the report is in the log this process may end; the next one finds the command
            // open, and must not start what was said not to have run.
            (Stage::Start, ActionResult::Unrun(why)) => {
                Stage::Settle(none(CommandResult::Failed, why))
            }
            (Stage::Start, ActionResult::Sealed) => {
                let why = "the command cannot be opened with this node's keys".to_owned();
                Stage::Settle(none(CommandResult::Refused, why))
            }
            (Stage::Settle(end), ActionResult::Fenced(true)) => Stage::Report(end),
            (Stage::Settle(_), ActionResult::Fenced(false)) => Stage::Wait,
            // No fence, no "not run".
            (Stage::Settle(end), ActionResult::Failed(error)) => {
                let why = end.evidence.unwrap_or_default();
                let why = format!("{why}; and it could not be fenced: {error}");
                Stage::Report(none(CommandResult::Indeterminate, why))
            }
            (Stage::Wait | Stage::WaitForEnd, ActionResult::Ended(mut end)) => {
                let doubt = end.result == CommandResult::Indeterminate;
                if doubt && self.faults.skips(SkippableStep::AdmitDoubt) {
                    end.result = CommandResult::Failed;
                }
                Stage::Report(end)
            }
            // A failed fence or stop is already logged, and the journal still decides the result.
            (Stage::Fence, _) => Stage::Stop,
            (Stage::Stop, _) => Stage::WaitForEnd,
            (Stage::WaitForEnd, ActionResult::Failed(_)) if self.command.is_none() => Stage::Later,
            (Stage::Later, _) => Stage::Fence,
            (Stage::Report(end), ActionResult::Told(false)) => Stage::Rest(end),
            (Stage::Report(_), _) => Stage::Over,
            (Stage::Rest(end), _) => Stage::Report(end),
            (_, ActionResult::Failed(why)) => {
                Stage::Report(none(CommandResult::Indeterminate, why))
            }
            (stage, _) => stage,
        };
    }

    /// Whether the command is to be stopped: its job is gone, cancelled or past its deadline, and
    /// its end is not known yet.
    pub fn is_to_stop(&self, state: &State, clock_us: u64) -> bool {
        self.can_be_stopped() && run::should_stop(state, self.name.0, clock_us)
    }

    /// Whether cancel and deadline end the command. A cycle that was stopped would leave its
    /// machine off.
    pub fn can_be_stopped(&self) -> bool {
        self.is_under_way() && !self.command.as_ref().is_some_and(|command| command.terms.expires)
    }

    /// Whether how the command ended is not known yet, and nobody has given it up.
    pub fn is_under_way(&self) -> bool {
        matches!(self.stage, Stage::Ask | Stage::Start | Stage::Wait)
    }

    /// Whether State still asks this node how the command ended.
    fn is_in_doubt(&self, state: &State) -> bool {
        let (job, key) = &self.name;
        state.doubts.get(job).is_some_and(|doubt| {
            let asked = doubt.commands.iter().any(|(of, node)| of == key && *node == self.node);
            asked && !doubt.gone.contains(&self.node)
        })
    }

    /// Whether all that is left is to report the end, or to try again later: a node that stops
    /// does so after its next start.
    pub fn can_be_left(&self) -> bool {
        matches!(self.stage, Stage::Report(_) | Stage::Rest(_) | Stage::Later)
    }

    /// Begins to stop it, whatever was under way.
    pub fn stop(&mut self) {
        self.stage = Stage::Fence;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tracker() -> CommandTracker {
        CommandTracker {
            faults: NoFaults,
            name: (7, "run-n11".to_owned()),
            id: "11.7".to_owned(),
            node: 11,
            epoch: 3,
            command: None,
            stage: Stage::Ask,
        }
    }

    fn end(result: CommandResult) -> Box<CommandEnd> {
        Box::new(CommandEnd::without_run(result, "why".to_owned()))
    }

    fn after(saws: &[ActionResult]) -> CommandTracker {
        let mut tracker = tracker();
        saws.iter().for_each(|saw| tracker.on_result(saw.clone()));
        tracker
    }

    fn reported(tracker: &CommandTracker) -> String {
        match tracker.next(&State::default()) {
            AgentAction::Report(ended) => ended.record.result,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_what_nothing_has_run_of_is_started() {
        let next = |at| after(&[ActionResult::Where(at)]).next(&State::default());
        assert_eq!(next(CommandState::NotStarted), AgentAction::Start);
        assert_eq!(next(CommandState::Starting), AgentAction::Wait);
        assert_eq!(next(CommandState::Running), AgentAction::Wait);
        assert_eq!(next(CommandState::Unknown { evidence: String::new() }), AgentAction::Wait);
        assert_eq!(next(CommandState::Refused { why: String::new() }), AgentAction::Wait);
    }

    #[test]
    fn what_cannot_be_looked_at_is_not_called_failed() {
        let failed = || ActionResult::Failed("the disk is gone".to_owned());
        let not_started = || ActionResult::Where(CommandState::NotStarted);
        assert_eq!(reported(&after(&[failed()])), "indeterminate");
        let waits = [not_started(), ActionResult::Started, failed()];
        assert_eq!(reported(&after(&waits)), "indeterminate");
    }

    #[test]
    fn what_could_not_be_started_is_fenced_before_that_is_told() {
        let unrun = || {
            after(&[
                ActionResult::Where(CommandState::NotStarted),
                ActionResult::Unrun("no room".to_owned()),
            ])
        };
        assert_eq!(unrun().next(&State::default()), AgentAction::Fence("no room".to_owned()));
        let then = |saw| {
            let mut tracker = unrun();
            tracker.on_result(saw);
            tracker
        };
        assert_eq!(reported(&then(ActionResult::Fenced(true))), "failed");
        assert_eq!(reported(&then(ActionResult::Failed("no room".to_owned()))), "indeterminate");
        assert_eq!(
            then(ActionResult::Fenced(false)).next(&State::default()),
            AgentAction::Wait,
            "it runs"
        );
        let sealed = after(&[ActionResult::Where(CommandState::NotStarted), ActionResult::Sealed]);
        assert!(matches!(sealed.next(&State::default()), AgentAction::Fence(_)));
    }

    #[test]
    fn a_report_is_made_until_the_log_has_it() {
        let state = State::default();
        let mut tracker = after(&[ActionResult::Where(CommandState::Running)]);
        tracker.on_result(ActionResult::Ended(end(CommandResult::Ok)));
        for _ in 0..3 {
            assert_eq!(reported(&tracker), "ok");
            tracker.on_result(ActionResult::Told(false));
            assert_eq!(tracker.next(&state), AgentAction::Rest(REPORT_AGAIN_US));
            tracker.on_result(ActionResult::Done);
        }
        tracker.on_result(ActionResult::Told(true));
        assert_eq!(tracker.next(&state), AgentAction::Leave);
    }

    #[test]
    fn a_doubt_whose_fence_failed_is_looked_at_again() {
        let mut state = State::default();
        let doubt = tiebeam_core::state::InDoubtLocks {
            job: "11.7".to_owned(),
            locks: Vec::new(),
            commands: vec![("run-n11".to_owned(), 11)],
            since: tiebeam_proto::time::Time(0),
            gone: Vec::new(),
            record_from: 1,
        };
        state.doubts.insert(7, doubt);
        let mut agent = Agent::new(11, NoFaults);
        let mut found = agent.untracked_commands(&state, true, 3);
        let mut tracker = found.pop().expect("it is in doubt");
        let no_room = || ActionResult::Failed("no room for the line".to_owned());
        for _ in 0..3 {
            assert_eq!(tracker.next(&state), AgentAction::Fence(STOPPED.to_owned()));
            tracker.on_result(no_room());
            assert_eq!(tracker.next(&state), AgentAction::Stop);
            tracker.on_result(ActionResult::Done);
            assert_eq!(tracker.next(&state), AgentAction::Wait);
            tracker.on_result(ActionResult::Failed("it was not started on this node".to_owned()));
            assert_eq!(tracker.next(&state), AgentAction::Rest(DOUBT_AGAIN_US));
            assert!(tracker.can_be_left(), "a node that stops does not wait for it");
            assert_eq!(tracker.next(&State::default()), AgentAction::Leave, "nobody asks any more");
            tracker.on_result(ActionResult::Done);
        }
        tracker.on_result(ActionResult::Fenced(true));
        tracker.on_result(ActionResult::Done);
        tracker.on_result(ActionResult::Ended(end(CommandResult::Refused)));
        assert_eq!(reported(&tracker), "refused");
        let mut lost = tracker.clone();
        lost.stage = Stage::Report(end(CommandResult::Indeterminate));
        assert_eq!(
            lost.next(&state),
            AgentAction::Leave,
            "what the journal does not know stays so"
        );
    }

    #[test]
    fn whoever_gives_up_fences_first_and_then_looks_how_it_ended() {
        let state = State::default();
        let mut tracker = after(&[ActionResult::Where(CommandState::NotStarted)]);
        assert!(tracker.is_to_stop(&state, 0), "its job is gone");
        tracker.stop();
        assert!(!tracker.is_to_stop(&state, 0), "it is being stopped");
        assert_eq!(tracker.next(&state), AgentAction::Fence(STOPPED.to_owned()));
        tracker.on_result(ActionResult::Failed("no room for the line".to_owned()));
        assert_eq!(tracker.next(&state), AgentAction::Stop);
        tracker.on_result(ActionResult::Done);
        assert_eq!(tracker.next(&state), AgentAction::Wait);
        tracker.on_result(ActionResult::Ended(end(CommandResult::Refused)));
        assert_eq!(reported(&tracker), "refused");
    }
}
