//! Decides the next step for a command that a job requests. A command is identified by its key and
//! digest, and a recorded result is returned at once.

use crate::Leadership;
use crate::run::ProposalOutcome;
use serde_json::Value;
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::effect::ApplyResult;
pub use tiebeam_core::job::CommandRefusal;
use tiebeam_proto::ErrorCode;
use tiebeam_proto::record::CommandRecord;

/// Pause before an intent, or the cancel of a child job, that the log did not take is proposed
/// again, in microseconds.
const INTEND_AGAIN_US: u64 = 50_000;

#[derive(Clone, Debug, PartialEq)]
pub enum CommandAction {
    /// It ended; this is its record.
    Ended(Box<CommandRecord>),
    /// The command's intent is in the log, so the caller awaits its result.
    Await,
    /// The command has no intent yet. The caller proposes one, and asks again.
    Intend,
    /// Its node is offline, so it gets no intent: it could begin there at any later time. The node
    /// is waited for.
    AwaitNode,
    /// The node has been waited for long enough: that it stayed away is to be recorded under this
    /// key, for every later run of the function, and then this is asked again.
    GiveUpNode(String),
    /// The function cannot have it.
    Refused(CommandRefusal),
}

/// The liveness of a command's node, as the job's master sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// The node responds, or is not awaited. The log then decides whether the command may start.
    Online,
    /// It is offline, and will be waited for.
    Offline,
    /// The node is offline, and was awaited for the command's whole timeout.
    StaysAway,
}

impl Presence {
    /// The presence of a node that has been awaited for `waited_us`, of at most `timeout_us`.
    pub fn of(online: bool, waited_us: u64, timeout_us: u64) -> Presence {
        match online {
            true => Presence::Online,
            false if waited_us < timeout_us => Presence::Offline,
            false => Presence::StaysAway,
        }
    }
}

/// Decides the next action for a function that requests the command `key` with this digest. With
/// `given_up`, the job is being stopped and its grace period is over: nothing is started or
/// awaited, and the function ends with the known results.
pub fn next_action(
    state: &State,
    (job, key): (u64, &str),
    digest: &str,
    given_up: bool,
    node: Presence,
) -> CommandAction {
    let indeterminate =
        |text: &str| CommandAction::Refused(CommandRefusal::Indeterminate(text.to_owned()));
    let Some(live) = state.jobs.get(&job).filter(|job| !job.has_ended()) else {
        return indeterminate("the job ended before its command did");
    };
    match live.command(key) {
        None if live.recorded.contains_key(&away_key(key)) => CommandAction::Refused(
            CommandRefusal::NotRun("was offline, and nothing was begun there".to_owned()),
        ),
        None if given_up => {
            CommandAction::Refused(CommandRefusal::Late("the job is over".to_owned()))
        }
        None => match node {
            Presence::Online => CommandAction::Intend,
            Presence::Offline => CommandAction::AwaitNode,
            Presence::StaysAway => CommandAction::GiveUpNode(away_key(key)),
        },
        Some(known) if known.digest != digest => indeterminate(
            "the job's code changed: a command has other arguments than were recorded",
        ),
        Some(_) => match live.record.commands.iter().find(|record| record.name == key) {
            Some(record) if record.result != "open" => {
                CommandAction::Ended(Box::new(CommandRecord::clone(record)))
            }
            _ if given_up => indeterminate("its node has not said how it ended"),
            _ if node == Presence::StaysAway => {
                let text = "went offline, and has not said how the command ended";
                CommandAction::Refused(CommandRefusal::Silent(text.to_owned()))
            }
            _ => CommandAction::Await,
        },
    }
}

/// The key under which a job records that a command's node stayed offline.
fn away_key(key: &str) -> String {
    format!("away/{key}")
}

/// The value that an earlier run of the job recorded under this key.
pub fn recorded(state: &State, job: u64, key: &str) -> Option<Value> {
    state.jobs.get(&job)?.recorded.get(key).cloned()
}

/// A command of the job that is not among those that its function asked for. So it is found out
/// whether this version may go on with a job that another one began. A version number would not do:
/// every long job would end in doubt at an upgrade.
pub fn unasked(state: &State, job: u64, asked: &BTreeSet<String>) -> Option<String> {
    let job = state.jobs.get(&job)?;
    let mut keys = job.commands.iter().map(|command| &command.key);
    keys.find(|key| !asked.contains(*key)).cloned()
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IntentOutcome {
    /// [`next_action`] again, after so many microseconds: the command has its intent, or gets it by
    /// another proposal. Apply takes the second one for the first.
    AskIn(u64),
    /// The function cannot have its command.
    Refused(CommandRefusal),
}

/// Decides the next step after an intent or a recorded value was proposed. An unknown result leaves
/// no doubt about the job, because only commands in State ever run.
pub fn intended(
    state: &State,
    job: u64,
    told: ProposalOutcome<'_>,
    leadership: Leadership,
) -> IntentOutcome {
    match told {
        ProposalOutcome::Answered(ApplyResult::Refused(error)) => {
            let live = state.jobs.get(&job);
            let text = error.message.clone();
            IntentOutcome::Refused(match live {
                _ if error.code == ErrorCode::Forbidden => CommandRefusal::Denied(text),
                Some(job) if job.cancel.is_some() => CommandRefusal::Cancelled(text),
                Some(job) if state.clock_us >= job.deadline_us => CommandRefusal::Late(text),
                _ => CommandRefusal::Indeterminate(text),
            })
        }
        ProposalOutcome::Answered(_) | ProposalOutcome::Unknown => IntentOutcome::AskIn(0),
        // The log is full, or leadership is being handed over and may stay.
        ProposalOutcome::TooBusy | ProposalOutcome::NotMaster if leadership.leads => {
            IntentOutcome::AskIn(INTEND_AGAIN_US)
        }
        // This is not the job's outcome, because the next master runs the function again.
        ProposalOutcome::TooBusy | ProposalOutcome::NotMaster => IntentOutcome::Refused(
            CommandRefusal::Indeterminate("this node is not the master".to_owned()),
        ),
    }
}

/// The delay in microseconds before a child job's cancel is proposed again. `None` if the cancel is
/// in the log, or another master now runs the job.
pub fn cancelled(told: ProposalOutcome<'_>, leadership: Leadership) -> Option<u64> {
    match told {
        ProposalOutcome::Answered(_) => None,
        _ => leadership.leads.then_some(INTEND_AGAIN_US),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::fixture::{apply, command_ended, intent, state, submission};
    use tiebeam_core::proposal::{Body, Intent, RecordedValue, Schedule};

    /// A State in which job 1 runs and has no commands.
    fn running() -> State {
        let mut state = state();
        let call = submission(&state);
        apply(&mut state, Body::Submit(Box::new(call)));
        apply(&mut state, Body::Schedule(Schedule { job: 1, time: Default::default() }));
        state
    }

    #[test]
    fn the_cancel_of_a_part_is_proposed_until_it_is_in_the_log() {
        let leads = Leadership { leads: true, term: 3 };
        for told in [ProposalOutcome::TooBusy, ProposalOutcome::NotMaster, ProposalOutcome::Unknown]
        {
            assert_eq!(cancelled(told, leads), Some(INTEND_AGAIN_US));
            assert_eq!(cancelled(told, Leadership::default()), None, "another master's");
        }
        assert_eq!(
            cancelled(ProposalOutcome::Answered(&ApplyResult::Cancel("stopping")), leads),
            None
        );
    }

    #[test]
    fn an_intent_of_which_nobody_knows_is_asked_for_again() {
        let state = State::default();
        let leadership = Leadership { leads: true, term: 3 };
        let told = |told| intended(&state, 7, told, leadership);
        assert_eq!(told(ProposalOutcome::Unknown), IntentOutcome::AskIn(0));
        assert_eq!(told(ProposalOutcome::NotMaster), IntentOutcome::AskIn(INTEND_AGAIN_US));
        assert_eq!(told(ProposalOutcome::TooBusy), IntentOutcome::AskIn(INTEND_AGAIN_US));
        let gone = intended(&state, 7, ProposalOutcome::NotMaster, Leadership::default());
        assert!(matches!(gone, IntentOutcome::Refused(CommandRefusal::Indeterminate(_))));
    }

    #[test]
    fn a_command_that_came_too_late_for_its_job_makes_no_doubt() {
        let mut state = running();
        state.clock_us = state.jobs[&1].deadline_us;
        let answer = apply(&mut state, intent(11)).0;
        let leadership = Leadership { leads: true, term: 1 };
        let next = intended(&state, 1, ProposalOutcome::Answered(&answer), leadership);
        assert!(matches!(next, IntentOutcome::Refused(CommandRefusal::Late(_))), "{next:?}");
    }

    #[test]
    fn a_command_that_is_not_asked_for_any_more_is_told() {
        let mut state = running();
        assert_eq!(unasked(&state, 1, &BTreeSet::new()), None, "it has none");
        apply(&mut state, intent(11));
        let key = state.jobs[&1].commands[0].key.clone();
        assert_eq!(unasked(&state, 1, &BTreeSet::from([key.clone()])), None);
        assert_eq!(unasked(&state, 1, &BTreeSet::new()), Some(key));
    }

    #[test]
    fn a_job_that_is_gone_has_no_commands() {
        let asked = next_action(&State::default(), (7, "run-n11"), "d", false, Presence::Online);
        assert!(matches!(asked, CommandAction::Refused(CommandRefusal::Indeterminate(_))));
    }

    #[test]
    fn an_offline_node_gets_no_intent_and_is_given_up_once_for_all() {
        let mut state = running();
        let asks = |state: &State, node| next_action(state, (1, "run-n11"), "d", false, node);
        assert_eq!(asks(&state, Presence::of(false, 2, 3)), CommandAction::AwaitNode);
        let CommandAction::GiveUpNode(key) = asks(&state, Presence::of(false, 3, 3)) else {
            panic!("it was waited for long enough")
        };
        let value = Value::Null;
        apply(&mut state, Body::Recorded(RecordedValue { job: 1, key, value }));
        for node in [Presence::Online, Presence::Offline, Presence::StaysAway] {
            let asked = asks(&state, node);
            assert!(
                matches!(asked, CommandAction::Refused(CommandRefusal::NotRun(_))),
                "{node:?}: {asked:?}"
            );
        }
    }

    #[test]
    fn a_node_that_falls_silent_is_waited_for_as_long_as_the_command_may_take() {
        let mut state = running();
        let Body::Intent(begun) = intent(11) else { panic!("an intent") };
        let (key, digest) = (begun.key.clone(), begun.digest.clone());
        apply(&mut state, Body::Intent(begun));
        let asks = |state: &State, node| next_action(state, (1, &key), &digest, false, node);
        assert_eq!(asks(&state, Presence::Offline), CommandAction::Await);
        let asked = asks(&state, Presence::StaysAway);
        assert!(matches!(asked, CommandAction::Refused(CommandRefusal::Silent(_))), "{asked:?}");
        apply(&mut state, command_ended("ok"));
        assert!(
            matches!(asks(&state, Presence::StaysAway), CommandAction::Ended(_)),
            "it had said so"
        );
    }

    #[test]
    fn a_function_that_is_given_up_is_told_what_is_known_and_waits_for_nothing() {
        let mut state = running();
        let asks = |state: &State, key: &str, given_up| {
            next_action(state, (1, key), "d", given_up, Presence::Online)
        };
        assert_eq!(asks(&state, "run-n11", false), CommandAction::Intend);
        assert!(matches!(
            asks(&state, "run-n11", true),
            CommandAction::Refused(CommandRefusal::Late(_))
        ));
        let Body::Intent(first) = intent(11) else { panic!("an intent") };
        let key = first.key.clone();
        apply(&mut state, Body::Intent(Intent { digest: "d".to_owned(), ..first }));
        assert_eq!(asks(&state, &key, false), CommandAction::Await);
        assert!(matches!(
            asks(&state, &key, true),
            CommandAction::Refused(CommandRefusal::Indeterminate(_))
        ));
        apply(&mut state, command_ended("ok"));
        assert!(matches!(asks(&state, &key, true), CommandAction::Ended(_)));
    }
}
