//! Decides the next step for an OS command that a job wants to run on a node. A command is
//! identified by its key (a name that is unique within the job) and the digest of its arguments. A
//! job function runs again after a failover, so the raft log may already have the command's result.
//! That result is then returned, and the command is not run again.

use crate::LocalLeadershipStatus;
use crate::job_function_driver::ProposalOutcome;
use serde_json::Value;
use std::collections::BTreeSet;
use tiebeam_core::apply_effects::ApplyResult;
pub use tiebeam_core::job::live::GiveUpReason;
use tiebeam_core::{State, feature_level};
use tiebeam_proto::ErrorCode;
use tiebeam_proto::record::CommandRecord;

/// The delay in microseconds before a command's intent entry or a child job's cancellation is
/// proposed again after a failed proposal.
const PROPOSAL_RETRY_US: u64 = 50_000;
/// What a job records for a node that it has skipped. An offline node has null.
const SUSPENDED: &str = "suspended";

#[derive(Clone, Debug, PartialEq)]
pub enum NodeCommandDispatchStep {
    /// The command has ended with this record.
    Ended(Box<CommandRecord>),
    /// The log already has the entry that requests the command (its intent entry), so the caller
    /// awaits the command's result.
    Await,
    /// The log has no intent entry for the command yet. The caller proposes that entry, then asks
    /// for the next action again.
    ProposeIntent,
    /// The command's node is offline, so the caller waits for the node. The log entry that
    /// authorizes the command's start (the intent entry) is not proposed yet. Without that entry
    /// the node cannot start the command, so a job that gives up waiting knows that the command did
    /// not run.
    AwaitNode,
    /// The node is suspended, or the wait for it timed out. The caller records
    /// [`CommandNodeLiveness::marker`] under this key, so that later runs of the job function see
    /// it too, and then asks for the next action again.
    GiveUpNode(String),
    /// The command is refused. The job function receives this reason instead of the command's
    /// result.
    Refused(GiveUpReason),
}

/// The liveness of a command's node, as the job's master sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandNodeLiveness {
    /// The node responds, or the job no longer waits for the node. The command's start is then
    /// proposed to the raft log, which accepts or refuses it.
    Online,
    /// The node is offline, and the job is still waiting for it.
    Offline,
    /// The node stayed offline for the command's entire timeout.
    TimedOut,
    /// The node is suspended, and the command has not begun.
    Suspended,
}

impl CommandNodeLiveness {
    /// The liveness for a command that begins a job's work on `node`. `state` must be the newest
    /// one, because the job itself sees only the configuration of its beginning.
    #[must_use]
    pub fn or_suspended(self, state: &State, (job, key): (u64, &str), node: u32) -> Self {
        let may_skip = state.jobs.get(&job).is_some_and(|job| {
            job.level.unwrap_or(state.feature_level) >= feature_level::LATE_SUSPENSION
                && job.command_by_key(key).is_none()
        });
        if may_skip && state.is_node_suspended(node) { Self::Suspended } else { self }
    }

    /// The value that says why a job has given up this node.
    pub fn marker(self) -> Value {
        if self == Self::Suspended { SUSPENDED.into() } else { Value::Null }
    }

    /// Classifies a command's node as online, offline or timed out, after the job has waited
    /// `waited_us` for the node with a timeout of `timeout_us`.
    pub fn from_offline_duration(
        online: bool,
        waited_us: u64,
        timeout_us: u64,
    ) -> CommandNodeLiveness {
        match online {
            true => CommandNodeLiveness::Online,
            false if waited_us < timeout_us => CommandNodeLiveness::Offline,
            false => CommandNodeLiveness::TimedOut,
        }
    }
}

/// Decides the next action for a job function that requests the command `key` with this argument
/// digest. If `given_up` is true, the job is being stopped and its grace period is over. No command
/// is then started or awaited, and the job function ends with the results known so far.
pub fn next_command_action(
    state: &State,
    (job, key): (u64, &str),
    digest: &str,
    given_up: bool,
    node: CommandNodeLiveness,
) -> NodeCommandDispatchStep {
    let indeterminate =
        |text: &str| NodeCommandDispatchStep::Refused(GiveUpReason::Indeterminate(text.to_owned()));
    let Some(live) = state.jobs.get(&job).filter(|job| !job.has_ended()) else {
        return indeterminate("the job ended before its command did");
    };
    let marker = live.recorded.get(&offline_marker_key(key));
    match live.command_by_key(key) {
        None if marker.is_some_and(|it| it == SUSPENDED) => {
            NodeCommandDispatchStep::Refused(GiveUpReason::Suspended)
        }
        None if marker.is_some() => NodeCommandDispatchStep::Refused(GiveUpReason::NotRun(
            "was offline, and nothing was begun there".to_owned(),
        )),
        None if given_up => {
            NodeCommandDispatchStep::Refused(GiveUpReason::Late("the job is over".to_owned()))
        }
        None => match node {
            CommandNodeLiveness::Online => NodeCommandDispatchStep::ProposeIntent,
            CommandNodeLiveness::Offline => NodeCommandDispatchStep::AwaitNode,
            CommandNodeLiveness::TimedOut | CommandNodeLiveness::Suspended => {
                NodeCommandDispatchStep::GiveUpNode(offline_marker_key(key))
            }
        },
        Some(known) if known.digest != digest => indeterminate(
            "the job's code changed: a command has other arguments than were recorded",
        ),
        Some(_) => match live.record.commands.iter().find(|record| record.name == key) {
            Some(record) if record.result != "open" => {
                NodeCommandDispatchStep::Ended(Box::new(CommandRecord::clone(record)))
            }
            _ if given_up => indeterminate("its node has not said how it ended"),
            _ if node == CommandNodeLiveness::TimedOut => {
                let text = "went offline, and has not said how the command ended";
                NodeCommandDispatchStep::Refused(GiveUpReason::Silent(text.to_owned()))
            }
            _ => NodeCommandDispatchStep::Await,
        },
    }
}

/// The key under which a job records that a command's node stayed offline, or was suspended.
fn offline_marker_key(key: &str) -> String {
    format!("away/{key}")
}

/// The value that the job stored in the raft log under `key`. A job function that runs again, for
/// example on a new master, reads the value instead of computing a different one.
pub fn recorded_value(state: &State, job: u64, key: &str) -> Option<Value> {
    state.jobs.get(&job)?.recorded.get(key).cloned()
}

/// Returns the key of a command that the log records for this job, but that the job function did
/// not request in this run. A job function that runs again must repeat its earlier requests. A
/// missing request therefore shows that another daemon version started the job with different
/// steps, and that this version cannot continue it. Comparing version numbers instead would be too
/// strict, because every job that runs during an upgrade would end as indeterminate.
pub fn find_unrequested_logged_command(
    state: &State,
    job: u64,
    requested: &BTreeSet<String>,
) -> Option<String> {
    let job = state.jobs.get(&job)?;
    let mut keys = job.commands.iter().map(|command| &command.key);
    keys.find(|key| !requested.contains(*key)).cloned()
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandProposalRetryDecision {
    /// Call [`next_command_action`] again after this many microseconds. If the log entry that
    /// requests the command (its intent entry) is still missing then, the entry is proposed again.
    /// A duplicate is harmless, because the state machine treats it as the original entry.
    RetryIn(u64),
    /// The command is refused. The job function receives this reason instead of the command's
    /// result.
    Refused(GiveUpReason),
}

/// Decides what the job function does after proposing a log entry that starts a command (an intent
/// entry) or records a value. If the proposal's outcome is unknown, the job looks for the entry in
/// the replicated state again, and repeats the proposal if the entry is missing. That is safe,
/// because a command runs only after its entry has been applied.
pub fn decide_after_intent_proposal(
    state: &State,
    job: u64,
    outcome: ProposalOutcome<'_>,
    leadership: LocalLeadershipStatus,
) -> CommandProposalRetryDecision {
    match outcome {
        ProposalOutcome::Applied(ApplyResult::Refused(error)) => {
            let live = state.jobs.get(&job);
            let text = error.message.clone();
            CommandProposalRetryDecision::Refused(match live {
                _ if error.code == ErrorCode::Forbidden => GiveUpReason::Denied(text),
                Some(job) if job.cancel.is_some() => GiveUpReason::Cancelled(text),
                Some(job) if state.clock_us >= job.deadline_us => GiveUpReason::Late(text),
                _ => GiveUpReason::Indeterminate(text),
            })
        }
        ProposalOutcome::Applied(_) | ProposalOutcome::Unknown => {
            CommandProposalRetryDecision::RetryIn(0)
        }
        // Retry while this node still leads. Raft refused the proposal because the log is full, or
        // because of a leadership transfer that may still be aborted.
        ProposalOutcome::TooBusy | ProposalOutcome::NotMaster if leadership.is_leader => {
            CommandProposalRetryDecision::RetryIn(PROPOSAL_RETRY_US)
        }
        // This node is no longer the master. The `Indeterminate` refusal below does not become the
        // job's outcome, because the next master runs the job function again.
        ProposalOutcome::TooBusy | ProposalOutcome::NotMaster => {
            CommandProposalRetryDecision::Refused(GiveUpReason::Indeterminate(
                "this node is not the master".to_owned(),
            ))
        }
    }
}

/// The delay in microseconds before a child job's cancel is proposed again. `None` if the cancel is
/// in the log, or another master now runs the job.
pub fn child_cancel_retry_delay(
    outcome: ProposalOutcome<'_>,
    leadership: LocalLeadershipStatus,
) -> Option<u64> {
    match outcome {
        ProposalOutcome::Applied(_) => None,
        _ => leadership.is_leader.then_some(PROPOSAL_RETRY_US),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::fixture::{
        apply_next_entry, command_ended_entry, command_intent_entry, config_set_submission,
        single_node_state,
    };
    use tiebeam_core::raft_proposal::{
        Body, MemoizedJobValueProposal, NodeCommandIntentProposal, StartWaitingJobProposal,
    };

    /// A State in which job 1 runs and has no commands.
    fn running_state() -> State {
        let mut state = single_node_state();
        let call = config_set_submission(&state);
        apply_next_entry(&mut state, Body::Submit(Box::new(call)));
        apply_next_entry(
            &mut state,
            Body::Schedule(StartWaitingJobProposal { job: 1, time: Default::default() }),
        );
        state
    }

    #[test]
    fn child_cancel_is_proposed_until_it_is_in_the_log() {
        let leads = LocalLeadershipStatus { is_leader: true, term: 3 };
        for outcome in
            [ProposalOutcome::TooBusy, ProposalOutcome::NotMaster, ProposalOutcome::Unknown]
        {
            assert_eq!(child_cancel_retry_delay(outcome, leads), Some(PROPOSAL_RETRY_US));
            assert_eq!(
                child_cancel_retry_delay(outcome, LocalLeadershipStatus::default()),
                None,
                "another master's"
            );
        }
        assert_eq!(
            child_cancel_retry_delay(
                ProposalOutcome::Applied(&ApplyResult::Cancel("stopping")),
                leads
            ),
            None
        );
    }

    #[test]
    fn intent_with_unknown_outcome_is_retried() {
        let state = State::default();
        let leadership = LocalLeadershipStatus { is_leader: true, term: 3 };
        let told = |told| decide_after_intent_proposal(&state, 7, told, leadership);
        assert_eq!(told(ProposalOutcome::Unknown), CommandProposalRetryDecision::RetryIn(0));
        assert_eq!(
            told(ProposalOutcome::NotMaster),
            CommandProposalRetryDecision::RetryIn(PROPOSAL_RETRY_US)
        );
        assert_eq!(
            told(ProposalOutcome::TooBusy),
            CommandProposalRetryDecision::RetryIn(PROPOSAL_RETRY_US)
        );
        let gone = decide_after_intent_proposal(
            &state,
            7,
            ProposalOutcome::NotMaster,
            LocalLeadershipStatus::default(),
        );
        assert!(matches!(
            gone,
            CommandProposalRetryDecision::Refused(GiveUpReason::Indeterminate(_))
        ));
    }

    #[test]
    fn intent_after_the_deadline_is_late_not_indeterminate() {
        let mut state = running_state();
        state.clock_us = state.jobs[&1].deadline_us;
        let answer = apply_next_entry(&mut state, command_intent_entry(11)).0;
        let leadership = LocalLeadershipStatus { is_leader: true, term: 1 };
        let next =
            decide_after_intent_proposal(&state, 1, ProposalOutcome::Applied(&answer), leadership);
        assert!(
            matches!(next, CommandProposalRetryDecision::Refused(GiveUpReason::Late(_))),
            "{next:?}"
        );
    }

    #[test]
    fn unrequested_command_is_detected() {
        let mut state = running_state();
        assert_eq!(
            find_unrequested_logged_command(&state, 1, &BTreeSet::new()),
            None,
            "it has none"
        );
        apply_next_entry(&mut state, command_intent_entry(11));
        let key = state.jobs[&1].commands[0].key.clone();
        assert_eq!(
            find_unrequested_logged_command(&state, 1, &BTreeSet::from([key.clone()])),
            None
        );
        assert_eq!(find_unrequested_logged_command(&state, 1, &BTreeSet::new()), Some(key));
    }

    #[test]
    fn a_job_that_is_gone_has_no_commands() {
        let asked = next_command_action(
            &State::default(),
            (7, "run-n11"),
            "d",
            false,
            CommandNodeLiveness::Online,
        );
        assert!(matches!(asked, NodeCommandDispatchStep::Refused(GiveUpReason::Indeterminate(_))));
    }

    #[test]
    fn offline_node_gets_no_intent_and_stays_given_up() {
        let mut state = running_state();
        let asks =
            |state: &State, node| next_command_action(state, (1, "run-n11"), "d", false, node);
        assert_eq!(
            asks(&state, CommandNodeLiveness::from_offline_duration(false, 2, 3)),
            NodeCommandDispatchStep::AwaitNode
        );
        let NodeCommandDispatchStep::GiveUpNode(key) =
            asks(&state, CommandNodeLiveness::from_offline_duration(false, 3, 3))
        else {
            panic!("it was waited for long enough")
        };
        let value = Value::Null;
        apply_next_entry(
            &mut state,
            Body::Recorded(MemoizedJobValueProposal { job: 1, key, value }),
        );
        for node in [
            CommandNodeLiveness::Online,
            CommandNodeLiveness::Offline,
            CommandNodeLiveness::TimedOut,
        ] {
            let asked = asks(&state, node);
            assert!(
                matches!(asked, NodeCommandDispatchStep::Refused(GiveUpReason::NotRun(_))),
                "{node:?}: {asked:?}"
            );
        }
    }

    #[test]
    fn suspended_node_is_skipped_only_before_its_command_and_by_a_new_job() {
        use CommandNodeLiveness::{Online, Suspended};
        let mut state = running_state();
        state.feature_level = feature_level::LATE_SUSPENSION;
        let liveness = |state: &State, key| Online.or_suspended(state, (1, key), 11);
        assert_eq!(liveness(&state, "next"), Online);
        let flag = State::node_path(11).child("suspended");
        state.config = state.config.set(&flag, &true.into(), state.revision).unwrap();
        assert_eq!(liveness(&state, "next"), Suspended);

        apply_next_entry(&mut state, command_intent_entry(11));
        let begun = state.jobs[&1].commands[0].key.clone();
        assert_eq!(liveness(&state, &begun), Online);
        let mut old = state.clone();
        std::sync::Arc::make_mut(&mut old.jobs[&1]).level = Some(feature_level::QUEUES);
        assert_eq!(liveness(&old, "next"), Online);

        let asks = |state: &State, node| next_command_action(state, (1, "next"), "d", false, node);
        let NodeCommandDispatchStep::GiveUpNode(key) = asks(&state, Suspended) else {
            panic!("the node is skipped")
        };
        let marker = MemoizedJobValueProposal { job: 1, key, value: Suspended.marker() };
        apply_next_entry(&mut state, Body::Recorded(marker));
        let skipped = NodeCommandDispatchStep::Refused(GiveUpReason::Suspended);
        assert_eq!(asks(&state, Online), skipped, "the next master agrees, also after a resume");
    }

    #[test]
    fn silent_node_is_awaited_until_the_command_times_out() {
        let mut state = running_state();
        let Body::Intent(begun) = command_intent_entry(11) else { panic!("an intent") };
        let key = begun.key.clone();
        let digest = begun.digest.clone();
        apply_next_entry(&mut state, Body::Intent(begun));
        let asks =
            |state: &State, node| next_command_action(state, (1, &key), &digest, false, node);
        assert_eq!(asks(&state, CommandNodeLiveness::Offline), NodeCommandDispatchStep::Await);
        let asked = asks(&state, CommandNodeLiveness::TimedOut);
        assert!(
            matches!(asked, NodeCommandDispatchStep::Refused(GiveUpReason::Silent(_))),
            "{asked:?}"
        );
        apply_next_entry(&mut state, command_ended_entry("ok"));
        assert!(
            matches!(
                asks(&state, CommandNodeLiveness::TimedOut),
                NodeCommandDispatchStep::Ended(_)
            ),
            "it had said so"
        );
    }

    #[test]
    fn given_up_job_gets_known_results_without_waiting() {
        let mut state = running_state();
        let asks = |state: &State, key: &str, given_up| {
            next_command_action(state, (1, key), "d", given_up, CommandNodeLiveness::Online)
        };
        assert_eq!(asks(&state, "run-n11", false), NodeCommandDispatchStep::ProposeIntent);
        assert!(matches!(
            asks(&state, "run-n11", true),
            NodeCommandDispatchStep::Refused(GiveUpReason::Late(_))
        ));
        let Body::Intent(first) = command_intent_entry(11) else { panic!("an intent") };
        let key = first.key.clone();
        apply_next_entry(
            &mut state,
            Body::Intent(NodeCommandIntentProposal { digest: "d".to_owned(), ..first }),
        );
        assert_eq!(asks(&state, &key, false), NodeCommandDispatchStep::Await);
        assert!(matches!(
            asks(&state, &key, true),
            NodeCommandDispatchStep::Refused(GiveUpReason::Indeterminate(_))
        ));
        apply_next_entry(&mut state, command_ended_entry("ok"));
        assert!(matches!(asks(&state, &key, true), NodeCommandDispatchStep::Ended(_)));
    }
}
