//! The decisions of the agent that runs one PostgreSQL instance.
//!
//! PostgreSQL starts as a standby, and becomes the primary only after it wins an election. This
//! module does no I/O. Its caller (the driver) observes the server and calls
//! [`PostgresAgentStateMachine::next_action`]. The driver must write [`PostgresAgentDurableState`]
//! to disk before it performs the action or sends the status.

pub mod observations_and_actions;
mod primary;
pub mod replay;
mod standby;
mod tampering;
#[cfg(test)]
mod tests;

use crate::agent_protocol::{PostgresInstanceRole, PostgresInstanceSpec, PostgresInstanceStatus};
use observations_and_actions::{
    PostgresAgentAction, PostgresAgentObservation, PostgresReplicationSettings,
    SynchronousStandbyNames,
};
use serde::{Deserialize, Serialize};
use tiebeam_core::database_failover::{FailoverElectionQuorum, WalPosition};

/// The maximum age of the desired state (spec) on which the agent still acts. An older spec means
/// that the daemon has exited or hangs.
const SPEC_AGE_MAX_MS: u64 = 5_000;
/// A PostgreSQL primary that cannot acknowledge commits is stopped once its node has had no contact
/// with the cluster's raft master for this long.
const FENCE_AFTER_MS: u64 = 10_000;
/// In `db_stop`, a standby waits this long for its primary to stop first.
const PRIMARY_STOP_WAIT_MS: u64 = 10_000;
const STEADY_STREAM_MS: u64 = 1_000;
const RETRY_DELAY_MIN_MS: u64 = 2_000;
const RETRY_DELAY_MAX_MS: u64 = 60_000;

fn retry_delay_ms(failures: u32) -> u64 {
    (RETRY_DELAY_MIN_MS << failures.min(5)).min(RETRY_DELAY_MAX_MS)
}

/// The durable record of an instance, stored beside its data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PostgresAgentDurableState {
    /// The database's `DatabaseFailoverState::base` at the time when this data directory was
    /// filled. If the two differ, the database's data has been replaced and this copy is obsolete.
    pub base: u64,
    /// The node's raft id at the time when this data directory was last known to be up to date, or
    /// 0 if the data was found to be stale. A node gets a new raft id when it rejoins the cluster.
    /// If the ids differ, the data may therefore be outdated and is not trusted.
    pub raft_id: u64,
    /// The highest epoch seen.
    pub epoch: u32,
    /// The highest timeline that the data has reached.
    pub timeline: u32,
    /// The last election epoch in which the instance reported its WAL position, and the node's raft
    /// id at that time.
    pub reported: (u32, u64),
    pub promoted_epoch: u32,
    /// Whether the server has been promoted since its last start.
    pub is_promoted: bool,
    pub was_stopped_by_job: bool,
    /// The election epoch in which this data directory was last synchronized from the primary, by
    /// `pg_rewind` or a base backup.
    pub copied_in_epoch: u32,
    /// Whether a rewind or the replacement of the data directory began and did not end.
    pub is_incomplete: bool,
    pub has_superuser_password: bool,
    /// Restart requests are numbered. This is the number of the last one for which the agent has
    /// stopped the server.
    pub restart: u64,
    /// Whether the data has run as a standby, and the agent has not promoted it since.
    pub is_standby: bool,
    /// Whether the data has left recovery without winning an election, or was replaced by hand. Its
    /// timeline may have the number of another history, so it is copied anew.
    pub is_diverged: bool,
    /// PostgreSQL's identifier of the data at its last start.
    pub system_id: Option<u64>,
    /// Whether commits may have been acknowledged while the primary's settings were overridden, and
    /// no standby has confirmed them yet.
    pub has_unprotected_commits: bool,
}

/// The agent's state machine. Only `metadata` outlives the process.
#[derive(Clone, Debug, Default)]
pub struct PostgresAgentStateMachine {
    pub metadata: PostgresAgentDurableState,
    /// Whether the caller should check that the primary has left recovery and written a checkpoint
    /// on its new timeline.
    pub needs_primary_check: bool,
    /// The position from which the caller should fetch WAL from the archive, because the standby
    /// gets none from its primary.
    pub missing_wal: Option<WalPosition>,
    /// Whether the caller should read the end of the WAL from its files.
    pub needs_wal_end: bool,
    in_epoch: PostgresAgentEpochState,
    report: Option<WalPosition>,
    /// Whether the agent expects the server to be running. If the server is found stopped while
    /// this is set, it has crashed.
    expects_server: bool,
    /// The number of crashes and failed actions since the instance last worked.
    failures: u32,
    retry_at_ms: u64,
    /// The revision of the configuration in the last spec.
    revision: u64,
    master_seen_ms: u64,
    standby_seen_ms: u64,
    streaming_since_ms: Option<u64>,
    stop_requested_ms: Option<u64>,
    /// The position at which replay became idle, and when.
    idle_since: Option<(WalPosition, u64)>,
    replay: replay::Timers,
    overridden_since_ms: Option<u64>,
}

/// The agent's in-memory state for the current election epoch. It is reset when the epoch changes.
#[derive(Clone, Debug, Default)]
struct PostgresAgentEpochState {
    epoch: u32,
    is_deposed: bool,
    /// The position that the instance has reported to a forced election without a session.
    closed_report: Option<WalPosition>,
    has_opened: bool,
    /// Whether the primary is read-only because of its disk.
    lacks_room: bool,
    /// The version of the list of synchronous standbys that PostgreSQL has put into force.
    effective_generation: Option<u64>,
    /// The WAL position that a synchronous standby must flush before the primary confirms the list
    /// of standbys.
    confirm_lsn: Option<u64>,
    confirmed: Option<u64>,
    needs_rewind: bool,
    has_rewind_failed: bool,
    needs_rebuild: bool,
    copy_failures: u32,
    copy_retry_at_ms: u64,
    /// Whether the instance was rebuilt, and has not streamed since.
    is_rebuild_unproven: bool,
    /// The primary's WAL position that this standby must replay before its possibly stale data is
    /// trusted again.
    catch_up_lsn: Option<u64>,
    /// The last observed progress of WAL replay, and the time in milliseconds since which it has
    /// not changed.
    stalled_since: Option<(u64, u64)>,
    /// The highest progress of a replay after a crash, since the standby last streamed.
    highest_progress: u64,
    primary_ready_since_ms: Option<u64>,
    /// Whether the standby's WAL on the epoch's timeline is known to be the primary's.
    has_primary_history: bool,
    /// Whether the standby has stalled, and has not streamed steadily since.
    lacks_wal: bool,
    /// Whether the standby was restarted for a stall, and has not streamed steadily since.
    has_tried_restart: bool,
    has_tried_lower_limits: bool,
}

impl PostgresAgentStateMachine {
    pub fn new(metadata: PostgresAgentDurableState) -> PostgresAgentStateMachine {
        PostgresAgentStateMachine { metadata, ..PostgresAgentStateMachine::default() }
    }

    /// The next action, or `None` to wait.
    pub fn next_action(
        &mut self,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
    ) -> Option<PostgresAgentAction> {
        self.report = None;
        self.needs_primary_check = false;
        self.missing_wal = None;
        self.needs_wal_end = false;
        if self.in_epoch.epoch != spec.failover.epoch {
            self.in_epoch =
                PostgresAgentEpochState { epoch: spec.failover.epoch, ..Default::default() };
        }
        let is_spec_fresh = seen.now_ms - seen.spec_received_ms < SPEC_AGE_MAX_MS;
        self.update_timers(spec, seen, is_spec_fresh);
        self.replay.update(seen);
        self.detect_tampering(seen);
        // If the database's configuration has changed, reset the failure count and retry at once.
        // The change may have fixed whatever made the server fail.
        if std::mem::replace(&mut self.revision, spec.revision) != spec.revision {
            self.failures = 0;
            self.retry_at_ms = 0;
        }
        let is_spec_older =
            spec.failover.base == self.metadata.base && spec.failover.epoch < self.metadata.epoch;
        let action = if spec.failover.held {
            None
        } else if self.should_stop_isolated_primary(seen) {
            Some(PostgresAgentAction::StopImmediately)
        } else if is_spec_fresh && !is_spec_older {
            self.reconcile_with_spec(spec, seen)
        } else {
            None
        };
        if matches!(
            action,
            Some(
                PostgresAgentAction::StopFast
                    | PostgresAgentAction::StopImmediately
                    | PostgresAgentAction::RemoveTimelinesAbove(_)
            )
        ) {
            self.expects_server = false;
        }
        action
    }

    fn update_timers(
        &mut self,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
        is_fresh: bool,
    ) {
        if is_fresh && spec.has_master {
            self.master_seen_ms = seen.spec_received_ms;
        }
        let mut standbys = seen.last_poll_result().into_iter().flat_map(|poll| &poll.standbys);
        if standbys.any(|standby| standby.is_synchronous && standby.is_streaming) {
            self.standby_seen_ms = seen.now_ms;
        }
        if seen.is_stopped() && self.expects_server {
            self.record_server_failure(seen.now_ms);
        }
        self.expects_server = !seen.is_stopped();
        let is_streaming = seen.last_poll_result().is_some_and(|poll| poll.is_streaming);
        self.streaming_since_ms =
            self.streaming_since_ms.or(Some(seen.now_ms)).filter(|_| is_streaming);
        if self.is_streaming_steadily(seen)
            || seen.last_poll_result().is_some() && seen.settings.is_open
        {
            self.failures = 0;
            self.in_epoch.is_rebuild_unproven = false;
            self.in_epoch.has_tried_restart = false;
        }
        self.in_epoch.has_opened |= seen.settings.is_open && !seen.is_stopped();
    }

    /// Whether the standby has streamed without interruption for a while. A single poll is not
    /// enough, because a standby also streams briefly on each attempt to fetch WAL that its primary
    /// no longer has.
    fn is_streaming_steadily(&self, seen: &PostgresAgentObservation) -> bool {
        self.streaming_since_ms.is_some_and(|since_ms| seen.now_ms - since_ms >= STEADY_STREAM_MS)
    }

    /// Delays the next attempt to rewind or rebuild. The instance does not count as failed, and can
    /// still take part in an election.
    pub fn record_resync_failure(&mut self, now_ms: u64) {
        self.in_epoch.copy_retry_at_ms = now_ms + retry_delay_ms(self.in_epoch.copy_failures);
        self.in_epoch.copy_failures += 1;
    }

    /// Delays the next start, because the server crashed or an action failed.
    pub fn record_server_failure(&mut self, now_ms: u64) {
        self.retry_at_ms = now_ms + retry_delay_ms(self.failures);
        self.failures += 1;
        self.expects_server = false;
    }

    pub fn may_have_been_promoted(&self, seen: &PostgresAgentObservation) -> bool {
        let has_left_recovery = seen.last_poll_result().is_some_and(|poll| !poll.in_recovery);
        !seen.is_stopped() && (self.metadata.is_promoted || has_left_recovery)
    }

    /// Whether a primary that has lost contact with the cluster's master, and cannot acknowledge
    /// commits, should stop. Stopping disconnects the clients whose commits are blocked. It is not
    /// needed for safety.
    fn should_stop_isolated_primary(&self, seen: &PostgresAgentObservation) -> bool {
        let lacks_standby = seen.settings.synchronous != SynchronousStandbyNames::Off
            && seen.now_ms - self.standby_seen_ms >= FENCE_AFTER_MS;
        self.may_have_been_promoted(seen)
            && seen.now_ms - self.master_seen_ms >= FENCE_AFTER_MS
            && (!self.in_epoch.has_opened || lacks_standby)
    }

    fn reconcile_with_spec(
        &mut self,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
    ) -> Option<PostgresAgentAction> {
        let state = &spec.failover;
        if state.last == spec.node
            && state.is_primary_freshly_initialized()
            && seen.has_seed_directory
        {
            return Some(self.install_new_data_directory(spec, seen));
        }
        self.update_metadata(spec, seen);
        if seen.is_stopped() {
            self.metadata.restart = state.restart_count(spec.node);
        }
        if !spec.running {
            return self.stop(spec, seen);
        }
        self.stop_requested_ms = None;
        // PostgreSQL pauses WAL replay on a standby if a limit such as `max_connections` is higher
        // on the primary. Stop the standby so that the agent restarts it. That start uses the
        // primary's higher limits, which are recorded in the standby's control file.
        if seen.last_poll_result().is_some_and(|poll| poll.is_replay_paused)
            && !self.may_have_been_promoted(seen)
        {
            return Some(PostgresAgentAction::StopFast);
        }
        let is_restart_due = self.is_restart_due(spec, seen);
        if is_restart_due && seen.last_poll_result().is_some() {
            // The server works, so an earlier crash must not make this stop look like a failure.
            self.failures = 0;
        }
        if is_restart_due || self.stays_overridden(seen) {
            return Some(PostgresAgentAction::StopFast);
        }
        if state.primary == Some(spec.node) {
            return self.run_as_primary(spec, seen);
        }
        if self.may_have_been_promoted(seen) || seen.is_server_hung {
            return Some(PostgresAgentAction::StopImmediately);
        }
        match state.primary {
            _ if seen.has_disk_failed => None,
            None => self.report_position_for_election(spec, seen),
            Some(primary) => self.run_as_standby(primary, spec, seen),
        }
    }

    fn install_new_data_directory(
        &mut self,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
    ) -> PostgresAgentAction {
        if !seen.is_stopped() {
            return PostgresAgentAction::StopImmediately;
        }
        let reported = (spec.failover.won_epoch, spec.raft_id);
        self.metadata =
            PostgresAgentDurableState { reported, ..PostgresAgentDurableState::default() };
        self.update_metadata(spec, seen);
        PostgresAgentAction::InstallSeed
    }

    /// Whether the server must stop now for a requested restart. This is false during an election.
    /// It is also false for a former primary that has lost its role, because the agent stops such a
    /// server in PostgreSQL's immediate mode instead.
    fn is_restart_due(&self, spec: &PostgresInstanceSpec, seen: &PostgresAgentObservation) -> bool {
        let Some(primary) = spec.failover.primary else { return false };
        self.metadata.restart != spec.failover.restart_count(spec.node)
            && seen.last_poll_result().is_some()
            && (primary == spec.node || !self.may_have_been_promoted(seen))
    }

    fn update_metadata(&mut self, spec: &PostgresInstanceSpec, seen: &PostgresAgentObservation) {
        let state = &spec.failover;
        let metadata = &mut self.metadata;
        let is_last = state.last == spec.node;
        if is_last && metadata.reported == (state.won_epoch, spec.raft_id) {
            // This instance won the election, so its data directory defines the database's current
            // contents. Record the database's current generation number (`base`) for it, so that
            // the directory is not taken for an obsolete copy.
            if metadata.base != state.base {
                metadata.base = state.base;
                metadata.epoch = state.won_epoch;
                metadata.promoted_epoch = 0;
                metadata.has_superuser_password = false;
                metadata.raft_id = spec.raft_id;
                metadata.is_diverged = false;
            }
        } else if is_last && metadata.reported.0 < state.won_epoch {
            // This node won the last election, but its data directory has no record of taking part
            // in that election. The directory must therefore have been replaced by an older copy.
            // Mark the data as stale.
            metadata.raft_id = 0;
        }
        if metadata.base == state.base {
            metadata.epoch = metadata.epoch.max(state.epoch);
        }
        if let Some(poll) =
            seen.last_poll_result().filter(|poll| !poll.in_recovery || poll.is_streaming)
        {
            metadata.timeline = metadata.timeline.max(poll.position.timeline);
        }
    }

    /// Whether the instance has data that an election can use. Diverged data counts only in a
    /// forced election, because it may be the last copy.
    fn has_data(&self, spec: &PostgresInstanceSpec, seen: &PostgresAgentObservation) -> bool {
        let is_forced = spec.failover.needs == FailoverElectionQuorum::Any;
        seen.has_data_directory
            && !self.metadata.is_incomplete
            && (!self.metadata.is_diverged || is_forced)
    }

    /// Whether the data is a copy that has never opened, and lacks the primary's WAL to do so. Such
    /// a copy has acknowledged no commit and can never report, so no election may wait for it.
    fn is_copy_unfinished(&self, seen: &PostgresAgentObservation) -> bool {
        let has_opened = self.metadata.is_standby || self.metadata.timeline != 0;
        self.metadata.copied_in_epoch != 0 && !has_opened && self.replay.has_ended_closed(seen)
    }

    fn is_data_trusted(&self, spec: &PostgresInstanceSpec) -> bool {
        self.metadata.base == spec.failover.base
            && self.metadata.raft_id == spec.raft_id
            && !self.metadata.is_diverged
    }

    fn stop(
        &mut self,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
    ) -> Option<PostgresAgentAction> {
        self.failures = 0;
        self.retry_at_ms = 0;
        if seen.is_stopped() {
            return None;
        }
        self.metadata.was_stopped_by_job |= self.may_have_been_promoted(seen);
        if spec.stop_immediately {
            return Some(PostgresAgentAction::StopImmediately);
        }
        // A standby that still streams waits a while for its primary to stop first, so that it
        // receives the primary's shutdown checkpoint.
        let waited_ms = seen.now_ms - *self.stop_requested_ms.get_or_insert(seen.now_ms);
        let is_streaming = seen.last_poll_result().is_some_and(|poll| poll.is_streaming);
        (spec.is_spare || !is_streaming || waited_ms >= PRIMARY_STOP_WAIT_MS)
            .then_some(PostgresAgentAction::StopFast)
    }

    fn start(
        &mut self,
        settings: PostgresReplicationSettings,
        seen: &PostgresAgentObservation,
    ) -> Option<PostgresAgentAction> {
        if seen.now_ms < self.retry_at_ms {
            return None;
        }
        self.metadata.is_promoted = false;
        self.metadata.has_unprotected_commits = false;
        self.expects_server = true;
        self.idle_since = None;
        Some(PostgresAgentAction::Start(settings))
    }

    /// Records that `pg_rewind` failed before it changed any data, so the instance can still take
    /// part in an election. After a second such failure, the instance is rebuilt from a base
    /// backup. The old data is kept until that copy is complete.
    pub fn record_early_rewind_failure(&mut self) {
        self.metadata.is_incomplete = false;
        self.in_epoch.needs_rebuild = self.in_epoch.has_rewind_failed;
        self.in_epoch.has_rewind_failed = true;
    }

    /// Records that the data now is a copy of the primary's, by a rewind or a rebuild.
    pub fn record_resync_finished(&mut self, spec: &PostgresInstanceSpec) {
        self.metadata = PostgresAgentDurableState {
            base: spec.failover.base,
            // The data counts as up to date only while this field equals the node's current raft
            // id. Set it only after a rebuild from a base backup. `pg_rewind` copies nothing if it
            // finds no divergence, so stale data may still be stale after a rewind.
            raft_id: if self.in_epoch.needs_rebuild { spec.raft_id } else { self.metadata.raft_id },
            epoch: spec.failover.epoch,
            copied_in_epoch: spec.failover.epoch,
            has_superuser_password: true,
            restart: self.metadata.restart,
            ..PostgresAgentDurableState::default()
        };
        self.in_epoch = PostgresAgentEpochState {
            epoch: spec.failover.epoch,
            is_rebuild_unproven: self.in_epoch.needs_rebuild,
            ..PostgresAgentEpochState::default()
        };
    }

    /// The status that follows from the last call of [`Self::next_action`]. The driver adds the
    /// process id, paths, disk space and error text.
    pub fn status(
        &self,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
    ) -> PostgresInstanceStatus {
        let role = match seen.last_poll_result() {
            _ if seen.is_stopped() && !spec.running => PostgresInstanceRole::Stopped,
            _ if seen.has_disk_failed || seen.is_server_hung => PostgresInstanceRole::Failed,
            // An election does not wait for the report of a failed instance.
            None if seen.is_locked_out && spec.failover.primary.is_none() => {
                PostgresInstanceRole::Failed
            }
            Some(poll) if !poll.in_recovery => PostgresInstanceRole::Primary,
            Some(poll) if poll.is_streaming => PostgresInstanceRole::Standby,
            None if self.in_epoch.copy_failures > 0 && seen.is_stopped() => {
                PostgresInstanceRole::Rebuilding
            }
            None if self.failures > 0 && seen.is_stopped() => PostgresInstanceRole::Failed,
            None if seen.is_stopped() && spec.failover.held => PostgresInstanceRole::Stopped,
            _ => PostgresInstanceRole::Starting,
        };
        let primary = seen.last_poll_result().filter(|poll| !poll.in_recovery);
        let lags = primary.into_iter().flat_map(|poll| {
            let named = poll.standbys.iter().filter(|s| s.epoch == Some(spec.failover.epoch));
            let streaming = named.filter(|standby| standby.is_streaming);
            streaming.map(|s| (s.node, poll.position.lsn.saturating_sub(s.flushed_lsn)))
        });
        PostgresInstanceStatus {
            revision: spec.revision,
            epoch: spec.failover.epoch,
            data_epoch: self.metadata.epoch.max(self.metadata.timeline),
            data_base: self.metadata.base,
            has_data: self.has_data(spec, seen) && !self.is_copy_unfinished(seen),
            is_diverged: self.metadata.is_diverged,
            has_unprotected_commits: self.metadata.has_unprotected_commits,
            is_replaying: self.replay.is_under_way(seen),
            is_replay_late: self.replay.is_late(seen),
            is_opening: seen.has_live_receiver,
            is_trusted: self.is_data_trusted(spec),
            role,
            report: self.report,
            is_deposed: self.in_epoch.is_deposed,
            was_stopped_by_job: self.metadata.was_stopped_by_job,
            confirmed: self.in_epoch.confirmed,
            is_open: primary.is_some_and(|poll| poll.has_loaded_settings && seen.settings.is_open),
            lacks_room: primary.is_some() && self.in_epoch.lacks_room,
            standbys: lags.collect(),
            error: self.stall_error(spec, seen),
            restart: self.metadata.restart,
            timeline: seen.last_poll_result().map(|poll| poll.position.timeline),
            ..PostgresInstanceStatus::default()
        }
    }
}
