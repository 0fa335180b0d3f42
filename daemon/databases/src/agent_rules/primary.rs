//! The agent's rules for the winner of an election: promote, confirm the standbys, take writes.

use super::PostgresAgentStateMachine;
use super::observations_and_actions::{
    PostgresAgentAction, PostgresAgentObservation, PostgresPollResult, PostgresReplicationSettings,
    RequestedPostgresCheckpoint, SynchronousStandbyNames,
};
use crate::agent_protocol::PostgresInstanceSpec;
use crate::disk_space::OWN_DISK;

fn synchronous_standby_names(spec: &PostgresInstanceSpec) -> SynchronousStandbyNames {
    let nodes = spec.failover.synchronous.clone();
    match nodes.is_empty() {
        true if spec.strict => SynchronousStandbyNames::Unmatched,
        true => SynchronousStandbyNames::Off,
        false => SynchronousStandbyNames::AnyOf { epoch: spec.failover.epoch, nodes },
    }
}

impl PostgresAgentStateMachine {
    pub(super) fn run_as_primary(
        &mut self,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
    ) -> Option<PostgresAgentAction> {
        let epoch = spec.failover.epoch;
        let was_promoted =
            self.metadata.promoted_epoch == epoch && self.metadata.base == spec.failover.base;
        if self.may_have_been_promoted(seen) {
            // Only crash recovery can repair the superuser's role without a session.
            if !was_promoted || !self.metadata.is_promoted || seen.is_locked_out {
                return Some(PostgresAgentAction::StopImmediately);
            }
            // Mark the data as up to date by storing the node's current raft id. A node gets a new
            // id when it rejoins the cluster, which normally makes its data suspect. This server
            // has run as the primary without interruption, though, so its data is the newest.
            self.metadata.raft_id = spec.raft_id;
            let poll = seen.last_poll_result()?;
            if poll.in_recovery {
                return Some(PostgresAgentAction::Promote { from: poll.position.timeline, epoch });
            }
            // A promotion by hand came before the agent's, and took another timeline.
            if poll.position.timeline != epoch {
                return Some(PostgresAgentAction::StopImmediately);
            }
            // As a standby, this server had to keep limits such as `max_connections` at least as
            // high as its former primary's. Lowering them to the configured values needs a restart
            // as the primary. Restart now, while the server is still read-only and serves no
            // clients.
            let is_unconfigured = seen.settings == PostgresReplicationSettings::default();
            let may_restart = is_unconfigured && !spec.failover.writable;
            if seen.has_raised_limits && may_restart && !self.in_epoch.has_tried_lower_limits {
                self.in_epoch.has_tried_lower_limits = true;
                return Some(PostgresAgentAction::RestartWithLowerLimits);
            }
            return self.reconcile_running_primary(spec, seen, poll);
        }
        let has_won = self.metadata.reported == (epoch, spec.raft_id)
            && self.is_data_trusted(spec)
            && self.has_data(spec, seen);
        // Promote a server at most once per election epoch. A primary that has restarted may have
        // lost WAL that it had already sent to standbys. The epoch is also the timeline number, so
        // a second promotion would write different WAL at the same positions of the same timeline.
        self.in_epoch.is_deposed |= was_promoted || !has_won;
        if self.in_epoch.is_deposed || seen.has_disk_failed {
            return None;
        }
        let position = match self.detach_and_finish_replay(seen) {
            Ok(position) => position,
            Err(None) if self.replay.has_ended_closed(seen) => self.in_epoch.closed_report?,
            Err(action) => return action,
        };
        if position < spec.failover.fork || position.timeline >= epoch {
            self.in_epoch.is_deposed = true;
            return None;
        }
        // `synchronous_standby_names` still matches no standby, so the promoted server acknowledges
        // no commit until `reconcile_running_primary` sets the real names.
        self.metadata.promoted_epoch = epoch;
        self.metadata.is_promoted = true;
        self.metadata.is_standby = false;
        self.metadata.was_stopped_by_job = false;
        Some(PostgresAgentAction::Promote { from: position.timeline, epoch })
    }

    fn reconcile_running_primary(
        &mut self,
        spec: &PostgresInstanceSpec,
        seen: &PostgresAgentObservation,
        poll: &PostgresPollResult,
    ) -> Option<PostgresAgentAction> {
        let state = &spec.failover;
        let needed = if self.in_epoch.lacks_room { OWN_DISK.reopening } else { OWN_DISK.read_only };
        self.in_epoch.lacks_room = seen.free_bytes.is_some_and(|free| free < needed);
        let settings = PostgresReplicationSettings {
            upstream: None,
            synchronous: synchronous_standby_names(spec),
            is_open: state.writable && !self.in_epoch.lacks_room,
        };
        self.in_epoch.has_opened |= state.writable;
        if seen.settings != settings {
            return Some(PostgresAgentAction::Configure(settings));
        }
        if !self.metadata.has_superuser_password {
            return Some(PostgresAgentAction::SetSuperuserPassword);
        }
        if !poll.has_loaded_settings {
            return None;
        }
        // Request a checkpoint to learn when a new `synchronous_standby_names` is in force. In
        // PostgreSQL, commits begin to wait for standbys only once the checkpointer process has
        // reloaded that setting, and a finished checkpoint shows that it has. Standbys also need
        // one checkpoint after the promotion before they can run `pg_rewind` against this primary.
        let generation = state.generation;
        let has_not_waited = state.quorum.is_empty() || self.metadata.has_unprotected_commits;
        let needs_checkpoint = has_not_waited && !state.synchronous.is_empty();
        match seen.checkpoint {
            None => return Some(PostgresAgentAction::Checkpoint { generation }),
            Some(last) if needs_checkpoint && last.generation != generation => {
                return Some(PostgresAgentAction::Checkpoint { generation });
            }
            Some(RequestedPostgresCheckpoint { is_done: false, .. }) if needs_checkpoint => {
                return None;
            }
            Some(_) => {}
        }
        if self.has_sync_standby_flushed_wal(spec, poll) {
            self.in_epoch.confirmed = Some(generation);
            self.metadata.has_unprotected_commits = false;
        }
        None
    }

    /// Whether one of the current synchronous standbys has flushed all WAL that was written before
    /// commits began to wait for these standbys.
    fn has_sync_standby_flushed_wal(
        &mut self,
        spec: &PostgresInstanceSpec,
        poll: &PostgresPollResult,
    ) -> bool {
        let state = &spec.failover;
        if state.synchronous.is_empty() {
            return !spec.strict;
        }
        let (named, others): (Vec<_>, Vec<_>) =
            poll.standbys.iter().copied().partition(|standby| {
                standby.epoch == Some(state.epoch) && state.synchronous.contains(&standby.node)
            });
        if others.iter().any(|standby| standby.is_synchronous) {
            return false;
        }
        // The new list of synchronous standbys has just been seen in force. Wait for the next poll
        // to choose the WAL position that they must flush. This poll may have read its position
        // before the list took effect, and so could miss commits that did not wait for these
        // standbys.
        if self.in_epoch.effective_generation != Some(state.generation) {
            self.in_epoch.effective_generation = Some(state.generation);
            self.in_epoch.confirm_lsn = None;
            return false;
        }
        let lsn = *self.in_epoch.confirm_lsn.get_or_insert(poll.position.lsn);
        named.iter().any(|standby| standby.flushed_lsn >= lsn)
    }
}
