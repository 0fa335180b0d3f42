//! The rules whose timers are too long for a test with a real server.

use super::observations_and_actions::{
    PostgresAgentAction, PostgresAgentObservation, PostgresPollResult, PostgresReplicationSettings,
    PostgresServerState, PrimaryReadinessCheckResult, ReplicationUpstream,
};
use super::{PostgresAgentDurableState, PostgresAgentStateMachine};
use crate::agent_protocol::PostgresInstanceSpec;
use tiebeam_core::database_failover::{DatabaseFailoverState, FailoverElectionQuorum, WalPosition};

const UPSTREAM: ReplicationUpstream =
    ReplicationUpstream { node: 11, epoch: 2, uses_epoch_name: false };

/// Shows node 12 the same server each second for a minute. Returns its distinct actions.
fn actions(primary: Option<u32>, seen: PostgresAgentObservation) -> Vec<PostgresAgentAction> {
    let mut actions = Vec::from_iter(timed_actions(primary, seen).into_iter().map(|(_, it)| it));
    actions.dedup();
    actions
}

fn timed_actions(
    primary: Option<u32>,
    seen: PostgresAgentObservation,
) -> Vec<(u64, PostgresAgentAction)> {
    actions_over_time(primary, |_| seen.clone())
}

fn actions_over_time(
    primary: Option<u32>,
    seen_at: impl Fn(u64) -> PostgresAgentObservation,
) -> Vec<(u64, PostgresAgentAction)> {
    let failover = DatabaseFailoverState::for_new_database(11, 1, "11.1", 0);
    let failover = DatabaseFailoverState { primary, ..failover };
    let spec = PostgresInstanceSpec { node: 12, running: true, failover, ..Default::default() };
    let mut rules = PostgresAgentStateMachine::new(PostgresAgentDurableState::default());
    let step = |second: u64| {
        let now_ms = second * 1000;
        let ready_primary = Some(PrimaryReadinessCheckResult {
            epoch: 2,
            flushed_lsn: 0,
            checked_ms: now_ms,
            has_same_history: None,
        });
        let seen = PostgresAgentObservation {
            now_ms,
            spec_received_ms: now_ms,
            has_data_directory: true,
            ready_primary,
            ..seen_at(second)
        };
        rules.next_action(&spec, &seen).map(|action| (second, action))
    };
    (0..60).filter_map(step).collect()
}

#[test]
fn a_stalled_standby_is_restarted_once_before_it_is_stopped_for_a_copy() {
    for (is_program_replaced, restart_s) in [(false, 12), (true, 2)] {
        let poll = PostgresPollResult { in_recovery: true, ..Default::default() };
        let server = PostgresServerState::Available(poll);
        let mut seen =
            PostgresAgentObservation { server, is_program_replaced, ..Default::default() };
        seen.settings.upstream = Some(UPSTREAM);
        let stops = [restart_s, 32].map(|second| (second, PostgresAgentAction::StopFast));
        assert_eq!(timed_actions(Some(11), seen)[..2], stops);
    }
}

#[test]
fn a_closed_standby_is_stopped_for_a_copy_only_without_a_live_wal_receiver() {
    for (has_live_receiver, expected) in
        [(true, None), (false, Some(PostgresAgentAction::StopFast))]
    {
        let seen = PostgresAgentObservation {
            server: PostgresServerState::Unavailable { progress: 1 },
            settings: PostgresReplicationSettings {
                upstream: Some(UPSTREAM),
                ..Default::default()
            },
            has_live_receiver,
            ..PostgresAgentObservation::default()
        };
        assert_eq!(actions(Some(11), seen), Vec::from_iter(expected));
    }
}

#[test]
fn a_session_that_does_not_end_costs_its_standby_a_restart_in_an_election() {
    let poll = PostgresPollResult {
        in_recovery: true,
        position: WalPosition { timeline: 1, lsn: 5 },
        has_loaded_settings: true,
        is_replay_blocked: true,
        ..PostgresPollResult::default()
    };
    let server = PostgresServerState::Available(poll);
    let seen = PostgresAgentObservation { server, ..PostgresAgentObservation::default() };
    let expected = [PostgresAgentAction::EndClientSessions, PostgresAgentAction::StopImmediately];
    assert_eq!(actions(None, seen), expected);
}

#[test]
fn only_a_copy_that_never_opened_loses_its_data_when_its_replay_ends() {
    let copy = PostgresAgentDurableState { copied_in_epoch: 2, ..Default::default() };
    for (metadata, upstream, is_replaying, has_data) in [
        (copy.clone(), None, false, false),
        (copy.clone(), None, true, true),
        (copy.clone(), Some(UPSTREAM), false, true),
        (PostgresAgentDurableState { is_standby: true, ..copy.clone() }, None, false, true),
        (PostgresAgentDurableState { timeline: 2, ..copy }, None, false, true),
        (PostgresAgentDurableState::default(), None, false, true),
    ] {
        let spec = PostgresInstanceSpec { node: 12, running: true, ..Default::default() };
        let mut rules = PostgresAgentStateMachine::new(metadata.clone());
        let mut seen = PostgresAgentObservation { has_data_directory: true, ..Default::default() };
        seen.settings.upstream = upstream;
        for second in 1..60 {
            seen.now_ms = second * 1000;
            seen.spec_received_ms = seen.now_ms;
            let progress = if is_replaying { second } else { 1 };
            seen.server = PostgresServerState::Unavailable { progress };
            rules.next_action(&spec, &seen);
        }
        let case = format!("{metadata:?} {upstream:?} {is_replaying}");
        assert_eq!(rules.status(&spec, &seen).has_data, has_data, "{case}");
    }
}

#[test]
fn a_crashed_standby_is_copied_anew_only_if_its_replay_gets_no_further() {
    // Each function gives the replayed segment by the seconds since the crash, or 0 for no server.
    let steady: fn(u64) -> u64 = |second| second;
    for (case, segment_at, is_copied) in [
        ("a steady replay", steady, false),
        ("a slow replay", |second| second.div_ceil(20), false),
        ("a second crash", |second| if second < 10 { second } else { second - 10 }, false),
        ("a replay that hangs", |second| second.min(5), true),
        ("a crash loop", |second| second % 8, true),
        ("a server that never starts", |_| 0, true),
    ] {
        let actions = actions_over_time(Some(11), |second| {
            let server = match second.checked_sub(1).map_or(100, segment_at) {
                0 => PostgresServerState::Stopped,
                progress => PostgresServerState::Unavailable { progress },
            };
            PostgresAgentObservation { server, ..Default::default() }
        });
        let has_given_up = actions.iter().any(|(_, action)| {
            matches!(action, PostgresAgentAction::StopFast | PostgresAgentAction::Rebuild(_))
        });
        assert_eq!(has_given_up, is_copied, "{case}: {actions:?}");
    }
}

#[test]
fn a_standby_without_a_session_wins_only_with_force_and_at_the_end_of_its_wal() {
    use FailoverElectionQuorum::{All, Any, Usual};
    let fork = WalPosition { timeline: 2, lsn: 500 };
    for (case, needs, is_replaying, has_opened, wal_end, wins) in [
        ("with force", Any, false, true, Some(fork), true),
        ("without force", Usual, false, true, Some(fork), false),
        ("after a cluster's restore", All, false, true, Some(fork), false),
        ("during its replay", Any, true, true, Some(fork), false),
        ("an unfinished copy", Any, false, false, Some(fork), false),
        ("unreadable WAL", Any, false, true, None, false),
    ] {
        let failover = DatabaseFailoverState { epoch: 3, last: 11, needs, ..Default::default() };
        let mut spec =
            PostgresInstanceSpec { node: 12, running: true, failover, ..Default::default() };
        let mut rules = PostgresAgentStateMachine::new(PostgresAgentDurableState {
            copied_in_epoch: 2,
            is_standby: has_opened,
            ..Default::default()
        });
        let mut seen =
            PostgresAgentObservation { has_data_directory: true, wal_end, ..Default::default() };
        for second in 1..60 {
            seen.now_ms = second * 1000;
            seen.spec_received_ms = seen.now_ms;
            let progress = if is_replaying { second } else { 1 };
            seen.server = PostgresServerState::Unavailable { progress };
            assert_eq!(rules.next_action(&spec, &seen), None, "{case}");
        }
        assert_eq!(rules.status(&spec, &seen).report, wins.then_some(fork), "{case}");

        let won = DatabaseFailoverState::for_new_database(12, fork.timeline, "", 1);
        spec.failover = DatabaseFailoverState { fork, ..won };
        let promotion = wins.then_some(PostgresAgentAction::Promote { from: 2, epoch: 3 });
        assert_eq!(rules.next_action(&spec, &seen), promotion, "{case}");
    }
}
