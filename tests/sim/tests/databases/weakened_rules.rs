//! Weakens one rule of the protocol at a time, to prove that the simulation notices.
//!
//! The product has no switches for this. Each rule is weakened from outside, by falsifying what the
//! product's code gets or by changing what it has made.

use tiebeam_core::database_failover::{DatabaseFailoverState, DatabaseFailoverStep, WalPosition};
use tiebeam_databases::agent_protocol::{PostgresInstanceSpec, PostgresInstanceStatus};
use tiebeam_databases::agent_rules::observations_and_actions::{
    PostgresAgentObservation, PostgresServerState, PrimaryReadinessCheckResult,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WeakenedRule {
    OneStandbyDecidesAnElection,
    PositionsAreNotCompared,
    TimelinesAreNotCompared,
    OldPrimaryStaysOutOfQuorum,
    QuorumShrinksBeforeConfirmation,
    EmptySetKeepsQuorum,
    OldConfirmationCounts,
    ReportWhileConnected,
    ReportBeforeReplayEnds,
    DivergedStandbyTakesEpochName,
    ConfirmWithoutCheckpoint,
    ConfirmWithoutFlush,
    EmptyInstanceReports,
}

impl WeakenedRule {
    pub const ALL: [WeakenedRule; 13] = [
        WeakenedRule::OneStandbyDecidesAnElection,
        WeakenedRule::PositionsAreNotCompared,
        WeakenedRule::TimelinesAreNotCompared,
        WeakenedRule::OldPrimaryStaysOutOfQuorum,
        WeakenedRule::QuorumShrinksBeforeConfirmation,
        WeakenedRule::EmptySetKeepsQuorum,
        WeakenedRule::OldConfirmationCounts,
        WeakenedRule::ReportWhileConnected,
        WeakenedRule::ReportBeforeReplayEnds,
        WeakenedRule::DivergedStandbyTakesEpochName,
        WeakenedRule::ConfirmWithoutCheckpoint,
        WeakenedRule::ConfirmWithoutFlush,
        WeakenedRule::EmptyInstanceReports,
    ];

    /// Changes the result of applying `step` to `before`.
    pub fn change_state(
        self,
        step: &DatabaseFailoverStep,
        before: &DatabaseFailoverState,
        after: &mut DatabaseFailoverState,
    ) {
        use DatabaseFailoverStep::{Confirmed, Elected, Synchronous};
        match (self, step) {
            (WeakenedRule::OneStandbyDecidesAnElection, Confirmed { .. }) => {
                after.quorum = after.quorum.iter().take(1).copied().collect();
            }
            (WeakenedRule::PositionsAreNotCompared, Elected { reports, .. }) => {
                elect_by(reports, before, after, |_| 0);
            }
            (WeakenedRule::TimelinesAreNotCompared, Elected { reports, .. }) => {
                elect_by(reports, before, after, |position| position.lsn);
            }
            (WeakenedRule::OldPrimaryStaysOutOfQuorum, Elected { .. }) => {
                after.quorum.remove(&before.last);
            }
            (WeakenedRule::QuorumShrinksBeforeConfirmation, Synchronous { set, .. })
                if !before.quorum.is_empty() =>
            {
                after.quorum.clone_from(set);
            }
            (WeakenedRule::EmptySetKeepsQuorum, Synchronous { set, .. }) if set.is_empty() => {
                after.quorum.clone_from(&before.quorum);
            }
            (WeakenedRule::EmptySetKeepsQuorum, Confirmed { .. }) if after.quorum.is_empty() => {
                after.quorum.clone_from(&before.quorum);
            }
            _ => {}
        }
    }

    pub fn falsify_observation(
        self,
        spec: &PostgresInstanceSpec,
        seen: &mut PostgresAgentObservation,
    ) {
        let state = &spec.failover;
        if let (WeakenedRule::ConfirmWithoutCheckpoint, Some(last)) = (self, &mut seen.checkpoint) {
            last.generation = state.generation;
            last.is_done = true;
        }
        let PostgresServerState::Available(poll) = &mut seen.server else { return };
        match self {
            WeakenedRule::ReportWhileConnected if state.primary.is_none() && poll.in_recovery => {
                seen.settings = Default::default();
                poll.has_wal_receiver = false;
                poll.is_replay_idle = true;
                poll.position.lsn = poll.received_lsn;
            }
            WeakenedRule::ReportBeforeReplayEnds if state.primary.is_none() => {
                poll.is_replay_idle = true;
                poll.received_lsn = 0;
            }
            WeakenedRule::DivergedStandbyTakesEpochName
                if state.primary.is_some_and(|primary| primary != spec.node) =>
            {
                poll.position.timeline = state.epoch;
                seen.ready_primary = Some(PrimaryReadinessCheckResult {
                    epoch: state.epoch,
                    flushed_lsn: 0,
                    checked_ms: seen.now_ms,
                    has_same_history: Some(true),
                });
            }
            WeakenedRule::ConfirmWithoutFlush => {
                poll.standbys.iter_mut().for_each(|standby| standby.flushed_lsn = u64::MAX);
            }
            _ => {}
        }
    }

    /// Changes a status as the master reads it.
    pub fn falsify_status(
        self,
        state: &DatabaseFailoverState,
        status: &mut PostgresInstanceStatus,
    ) {
        match self {
            WeakenedRule::OldConfirmationCounts if status.confirmed.is_some() => {
                status.confirmed = Some(state.generation);
            }
            WeakenedRule::EmptyInstanceReports if !status.has_data => {
                status.has_data = true;
                status.is_trusted = true;
                status.data_base = state.base;
                status.report = Some(WalPosition::default());
            }
            _ => {}
        }
    }
}

/// Repeats an election with another order of positions.
fn elect_by(
    reports: &std::collections::BTreeMap<u32, WalPosition>,
    before: &DatabaseFailoverState,
    after: &mut DatabaseFailoverState,
    rank: fn(&WalPosition) -> u64,
) {
    let ranked =
        reports.iter().map(|(node, at)| (*node, WalPosition { timeline: 0, lsn: rank(at) }));
    let base = after.base;
    *after = before.clone();
    after.apply_step(
        &DatabaseFailoverStep::Elected { reports: ranked.collect(), highest_base: 0 },
        base,
    );
    after.fork = reports[&after.last];
}
