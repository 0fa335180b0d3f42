//! The agent's rules for an instance that is not the primary: report, follow, rewind and rebuild.

use super::PostgresAgentStateMachine;
use super::observations_and_actions::{
    OldDataDirectoryPolicy, PostgresAgentAction, PostgresAgentObservation,
    PostgresReplicationSettings, PostgresServerState, PrimaryReadinessCheckResult,
    ReplicationUpstream,
};
use crate::agent_protocol::PostgresInstanceSpec;
use tiebeam_core::database_failover::{FailoverElectionQuorum, WalPosition};

/// The time for which replay must stay idle before its position counts as final, if more WAL was
/// received than replayed. Replay can appear idle briefly although WAL remains.
const IDLE_CONFIRMATION_MS: u64 = 300;
/// A standby is rebuilt if it neither streams nor replays WAL for this long while its primary is
/// ready.
const STALL_TIMEOUT_MS: u64 = 30_000;
/// A restart may cure a stall, and costs far less than a copy. It comes after this time.
const STALL_RESTART_MS: u64 = 10_000;
/// The stall timeout for a standby that has not streamed since it was rebuilt. It is long, because
/// a second rebuild seldom helps.
const FRESH_COPY_STALL_TIMEOUT_MS: u64 = 600_000;
/// The interval at which a standby checks that its primary is ready. A check's result expires after
/// two intervals.
const PRIMARY_CHECK_EVERY_MS: u64 = 2_000;

fn standby_settings(upstream: ReplicationUpstream) -> PostgresReplicationSettings {
    PostgresReplicationSettings {
        upstream: Some(upstream),
        ..PostgresReplicationSettings::default()
    }
}

impl PostgresAgentStateMachine {
    /// Disconnects the standby from its primary and replays all local WAL. Returns the final WAL
    /// position once replay has ended. Until then, returns `Err` with the next action, or with
    /// `None` to wait.
    pub(super) fn detach_and_finish_replay(
        &mut self,
        seen: &PostgresAgentObservation,
    ) -> Result<WalPosition, Option<PostgresAgentAction>> {
        let idle_since = self.idle_since.take();
        let detached = PostgresReplicationSettings::default();
        if seen.is_stopped() {
            return Err(self.start(detached, seen));
        }
        if seen.settings != detached {
            return Err(Some(PostgresAgentAction::Configure(detached)));
        }
        let poll = seen.last_poll_result().filter(|poll| poll.has_loaded_settings).ok_or(None)?;
        if poll.has_wal_receiver {
            return Err(Some(PostgresAgentAction::StopWalReceiver));
        }
        if let Some(action) = self.replay.unblock(seen) {
            return Err(Some(action));
        }
        self.idle_since = idle_since.filter(|(position, _)| *position == poll.position);
        if !poll.is_replay_idle && self.idle_since.is_none() {
            return Err(None);
        }
        let (_, since_ms) = *self.idle_since.get_or_insert((poll.position, seen.now_ms));
        let has_wal_left = poll.position.lsn < poll.received_lsn;
        let wait_ms = if has_wal_left { IDLE_CONFIRMATION_MS } else { 1 };
        if seen.now_ms - since_ms < wait_ms || !poll.is_replay_idle {
            return Err(None);
        }
        // Remove the history files of newer timelines. If the server were promoted with such a file
        // in `pg_wal`, it would write a timeline history that no standby can follow.
        if poll.has_newer_history {
            return Err(Some(PostgresAgentAction::RemoveTimelinesAbove(poll.position.timeline)));
        }
        if poll.position.timeline < self.metadata.timeline {
            // The timeline has gone backwards, so the data directory was replaced by an older copy.
            // Mark the data as stale.
            self.metadata.raft_id = 0;
        }
        Ok(poll.position)
    }

    pub(super) fn report_position_for_election(
        &mut self,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
    ) -> Option<PostgresAgentAction> {
        if !self.has_data(spec, seen) {
            return None;
        }
        let position = match self.detach_and_finish_replay(seen) {
            Ok(position) => position,
            Err(None) => self.position_without_session(spec, seen)?,
            Err(action) => return action,
        };
        if self.is_data_trusted(spec) || spec.failover.needs != FailoverElectionQuorum::Usual {
            self.metadata.reported = (spec.failover.epoch, spec.raft_id);
            self.report = Some(position);
        }
        None
    }

    /// The position of a standby whose WAL ends before it can open. Nothing proves that its WAL
    /// receiver has stopped, so only a forced election takes it.
    fn position_without_session(
        &mut self,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
    ) -> Option<WalPosition> {
        self.needs_wal_end = spec.failover.needs == FailoverElectionQuorum::Any
            && self.replay.has_ended_closed(seen)
            && !self.is_copy_unfinished(seen);
        self.in_epoch.closed_report = if self.needs_wal_end { seen.wal_end } else { None };
        self.in_epoch.closed_report
    }

    pub(super) fn run_as_standby(
        &mut self,
        primary: u32,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
    ) -> Option<PostgresAgentAction> {
        let state = &spec.failover;
        let is_obsolete = self.metadata.base != state.base;
        self.in_epoch.needs_rebuild |=
            !self.has_data(spec, seen) || is_obsolete || self.has_stalled(spec, seen);
        if self.in_epoch.needs_rebuild || self.in_epoch.needs_rewind {
            return self.copy_from_primary(spec, seen);
        }
        if self.may_restart_cure_stall(seen) {
            self.in_epoch.has_tried_restart = true;
            return Some(PostgresAgentAction::StopFast);
        }
        let upstream = |uses_epoch_name| {
            standby_settings(ReplicationUpstream {
                node: primary,
                epoch: state.epoch,
                uses_epoch_name,
            })
        };
        // Data that was just rewound or rebuilt becomes consistent only with WAL from the primary,
        // so start the server connected to that primary.
        if seen.is_stopped() && self.metadata.copied_in_epoch == state.epoch {
            return self.start(upstream(false), seen);
        }
        let is_connected = seen.settings.upstream.is_some_and(|to| to.epoch == state.epoch);
        if !is_connected && self.needs_primary_to_open(spec, seen) {
            return Some(PostgresAgentAction::Configure(upstream(false)));
        }
        if seen.is_stopped() || !is_connected {
            let position = match self.detach_and_finish_replay(seen) {
                Ok(position) => position,
                Err(action) => return action,
            };
            let precedes_fork = position.timeline == state.fork.timeline && position <= state.fork;
            if position.timeline != state.epoch && !precedes_fork {
                self.in_epoch.needs_rewind = true;
                return self.copy_from_primary(spec, seen);
            }
            self.in_epoch.has_primary_history |= precedes_fork;
        }
        // A standby whose WAL has diverged from the primary's still reports its own position as
        // flushed. The primary could then acknowledge commits that the standby lacks. So the
        // standby connects with an `application_name` from `synchronous_standby_names` only once
        // its replay has reached the primary's timeline.
        let poll = seen.last_poll_result()?;
        let is_on_timeline =
            poll.position.timeline == state.epoch && self.has_primary_history(spec, seen);
        if is_on_timeline && !self.is_data_trusted(spec) {
            self.trust_data_once_caught_up(poll.position, spec, seen);
        }
        self.missing_wal = (is_on_timeline && self.in_epoch.lacks_wal).then_some(poll.position);
        let settings = upstream(is_on_timeline && self.is_data_trusted(spec));
        if seen.settings != settings {
            return Some(PostgresAgentAction::Configure(settings));
        }
        // Replay also starts the WAL receiver. So a client may hold it up only while the standby
        // confirms commits.
        if poll.is_streaming && poll.has_epoch_name {
            return None;
        }
        self.replay.unblock(seen)
    }

    /// A server whose program was replaced may be unable to load its WAL receiver, so it does not
    /// wait. A server that takes no session is left alone, because it would lose its replay.
    fn may_restart_cure_stall(&self, seen: &PostgresAgentObservation) -> bool {
        let Some(ready_since_ms) = self.in_epoch.primary_ready_since_ms else { return false };
        let stalled_ms = self.stalled_ms(seen).min(seen.now_ms - ready_since_ms);
        let wait_ms = if seen.is_program_replaced { 0 } else { STALL_RESTART_MS };
        !self.in_epoch.has_tried_restart
            && seen.last_poll_result().is_some_and(|poll| !poll.is_streaming)
            && self.stalled_ms(seen) >= PRIMARY_CHECK_EVERY_MS
            && stalled_ms >= wait_ms
    }

    /// Whether a standby needs more WAL before its agent can log in. Either its WAL ends inside a
    /// transaction with over 64 subtransactions, or it lacks the repair of the superuser's role.
    fn needs_primary_to_open(
        &self,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
    ) -> bool {
        let lacks_repair =
            seen.is_locked_out && self.metadata.timeline == spec.failover.fork.timeline;
        matches!(seen.server, PostgresServerState::Unavailable { .. })
            && (self.metadata.timeline == spec.failover.epoch || lacks_repair)
            && self.stalled_ms(seen) >= PRIMARY_CHECK_EVERY_MS
    }

    /// Whether a standby on the epoch's timeline got there by following the primary. A promotion by
    /// hand can have taken the same number, so a standby that was there already must have the
    /// primary's history file.
    fn has_primary_history(
        &mut self,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
    ) -> bool {
        let epoch = spec.failover.epoch;
        let has_name = |to: ReplicationUpstream| to.epoch == epoch && to.uses_epoch_name;
        self.in_epoch.has_primary_history |=
            self.metadata.copied_in_epoch == epoch || seen.settings.upstream.is_some_and(has_name);
        if !self.in_epoch.has_primary_history {
            let check = self.recent_primary_readiness(spec, seen);
            match check.and_then(|check| check.has_same_history) {
                Some(true) => self.in_epoch.has_primary_history = true,
                Some(false) => self.mark_as_diverged(),
                None => {}
            }
        }
        self.in_epoch.has_primary_history
    }

    fn trust_data_once_caught_up(
        &mut self,
        position: WalPosition,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
    ) {
        if self.in_epoch.catch_up_lsn.is_none() {
            let primary = self.recent_primary_readiness(spec, seen);
            self.in_epoch.catch_up_lsn = primary.map(|primary| primary.flushed_lsn);
        }
        if self.in_epoch.catch_up_lsn.is_some_and(|lsn| position.lsn >= lsn) {
            self.metadata.raft_id = spec.raft_id;
        }
    }

    /// Returns the last check that found the primary ready, unless it has expired. Also sets
    /// `needs_primary_check` when a new check is due.
    fn recent_primary_readiness(
        &mut self,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
    ) -> Option<PrimaryReadinessCheckResult> {
        let check = seen.ready_primary.filter(|check| check.epoch == spec.failover.epoch);
        let age_ms = check.map_or(u64::MAX, |check| seen.now_ms - check.checked_ms);
        self.needs_primary_check |= age_ms >= PRIMARY_CHECK_EVERY_MS;
        check.filter(|_| age_ms < 2 * PRIMARY_CHECK_EVERY_MS)
    }

    fn has_stalled(
        &mut self,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
    ) -> bool {
        let before = self.in_epoch.stalled_since.take();
        let progress = match &seen.server {
            _ if self.is_streaming_steadily(seen) || seen.has_live_receiver => {
                self.in_epoch.lacks_wal = false;
                self.in_epoch.highest_progress = 0;
                return false;
            }
            PostgresServerState::Available(poll) => poll.position.lsn,
            PostgresServerState::Unavailable { progress } if self.failures == 0 => *progress,
            // A server in a crash loop replays the same WAL after each start. So after a crash,
            // only a higher segment than before is progress.
            PostgresServerState::Unavailable { progress } => {
                self.in_epoch.highest_progress = self.in_epoch.highest_progress.max(*progress);
                self.in_epoch.highest_progress
            }
            PostgresServerState::Stopped => self.in_epoch.highest_progress,
        };
        let unchanged = before.filter(|(last, _)| *last == progress);
        let (_, since_ms) = unchanged.unwrap_or((progress, seen.now_ms));
        self.in_epoch.stalled_since = Some((progress, since_ms));
        if seen.now_ms - since_ms < PRIMARY_CHECK_EVERY_MS {
            return false;
        }
        if self.recent_primary_readiness(spec, seen).is_none() {
            self.in_epoch.primary_ready_since_ms = None;
            return false;
        }
        self.in_epoch.lacks_wal = true;
        let ready_since_ms = *self.in_epoch.primary_ready_since_ms.get_or_insert(seen.now_ms);
        let is_fresh_copy = self.in_epoch.is_rebuild_unproven;
        let timeout_ms = if is_fresh_copy { FRESH_COPY_STALL_TIMEOUT_MS } else { STALL_TIMEOUT_MS };
        seen.now_ms - since_ms.max(ready_since_ms) >= timeout_ms
    }

    /// The time for which a standby has neither streamed nor replayed.
    pub fn stalled_ms(&self, seen: &PostgresAgentObservation) -> u64 {
        self.in_epoch.stalled_since.map_or(0, |(_, since_ms)| seen.now_ms - since_ms)
    }

    /// The error of a standby that has neither streamed nor replayed for too long.
    pub(super) fn stall_error(
        &self,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
    ) -> Option<String> {
        let text = "it gets no WAL from the primary; check the port, and PostgreSQL's log";
        let is_stalled = !self.in_epoch.needs_rebuild && self.stalled_ms(seen) >= STALL_TIMEOUT_MS;
        (spec.running && is_stalled).then(|| text.to_owned())
    }

    fn copy_from_primary(
        &mut self,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
    ) -> Option<PostgresAgentAction> {
        let state = &spec.failover;
        // An instance that needs `pg_rewind` keeps running until the primary is ready. Only a
        // running server can report its WAL position. If the primary fails in the meantime, this
        // instance can thus take part in the next election at once.
        let is_primary_ready = self.recent_primary_readiness(spec, seen).is_some();
        // Stop the server before its data is replaced by a new base backup (a rebuild). A running
        // standby could acknowledge a commit that is newer than the backup, and would lose that
        // commit in the replacement.
        if !seen.is_stopped() && (is_primary_ready || self.in_epoch.needs_rebuild) {
            return Some(PostgresAgentAction::StopFast);
        }
        if !is_primary_ready || seen.now_ms < self.in_epoch.copy_retry_at_ms {
            return None;
        }
        if !self.in_epoch.needs_rebuild {
            self.metadata.is_incomplete = true;
            return Some(PostgresAgentAction::Rewind);
        }
        let disposal = if self.metadata.base != state.base || self.metadata.is_diverged {
            OldDataDirectoryPolicy::SetAside
        } else if state.quorum.contains(&spec.node) {
            OldDataDirectoryPolicy::RemoveAfterCopy
        } else {
            OldDataDirectoryPolicy::RemoveIfNoRoom
        };
        Some(PostgresAgentAction::Rebuild(disposal))
    }
}
