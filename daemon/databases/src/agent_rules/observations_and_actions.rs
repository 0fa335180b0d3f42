//! The agent's inputs and outputs: its observation of PostgreSQL, and the actions that it can take.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use tiebeam_core::database_failover::WalPosition;

/// The primary from which a standby streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationUpstream {
    pub node: u32,
    pub epoch: u32,
    /// Whether the standby connects under the name that the primary's commits wait for.
    pub uses_epoch_name: bool,
}

/// The standbys that a commit waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SynchronousStandbyNames {
    /// A name that no standby has, so no commit is acknowledged.
    #[default]
    Unmatched,
    /// Commits do not wait.
    Off,
    /// Commits wait for any one of these nodes under its name of this epoch.
    AnyOf { epoch: u32, nodes: BTreeSet<u32> },
}

/// The PostgreSQL settings that change with the instance's role. The default is a standby that is
/// connected to nobody.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationSettings {
    pub upstream: Option<ReplicationUpstream>,
    pub synchronous: SynchronousStandbyNames,
    /// Whether `default_transaction_read_only` is off.
    pub is_open: bool,
}

/// A row of `pg_stat_replication`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectedStandby {
    pub node: u32,
    /// The epoch in the standby's name, if it has one.
    pub epoch: Option<u32>,
    pub is_streaming: bool,
    /// Whether the standby can release a waiting commit.
    pub is_synchronous: bool,
    pub flushed_lsn: u64,
}

/// The result of polling a server that accepts connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PostgresPollResult {
    pub in_recovery: bool,
    /// The replay position of a standby, or the flush position of a primary.
    pub position: WalPosition,
    pub received_lsn: u64,
    /// Whether the agent's session shows the settings that were written last.
    pub has_loaded_settings: bool,
    /// Whether the startup process waits for more WAL.
    pub is_replay_idle: bool,
    /// Whether replay has paused, as it does when the primary has higher limits.
    pub is_replay_paused: bool,
    pub has_wal_receiver: bool,
    pub is_streaming: bool,
    /// Whether `pg_wal` has the history file of a timeline above the position's.
    pub has_newer_history: bool,
    pub standbys: Vec<ConnectedStandby>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum PostgresServerState {
    #[default]
    Stopped,
    /// The server runs, but does not answer. `progress` changes while it replays WAL.
    Unavailable {
        progress: u64,
    },
    Available(PostgresPollResult),
}

/// A primary that has left recovery, and has a checkpoint on its epoch's timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrimaryReadinessCheckResult {
    pub epoch: u32,
    pub flushed_lsn: u64,
    pub checked_ms: u64,
}

/// The last checkpoint that the agent requested from the running server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestedPostgresCheckpoint {
    pub generation: u64,
    pub is_done: bool,
}

/// Everything that the agent knows about its instance at one moment.
#[derive(Clone, Debug, Default)]
pub struct PostgresAgentObservation {
    /// The agent's monotonic clock.
    pub now_ms: u64,
    /// The time at which the daemon last sent the spec.
    pub spec_received_ms: u64,
    pub has_data_directory: bool,
    /// Whether the directory that a job created has not been moved into place yet.
    pub has_seed_directory: bool,
    pub server: PostgresServerState,
    /// The settings that were written last.
    pub settings: ReplicationSettings,
    pub checkpoint: Option<RequestedPostgresCheckpoint>,
    pub ready_primary: Option<PrimaryReadinessCheckResult>,
    pub has_disk_failed: bool,
    /// Whether the server has stopped answering for too long.
    pub is_server_hung: bool,
    pub free_bytes: Option<u64>,
    /// Whether the server was started with a higher limit than the configured one, because a
    /// standby needs the limits of its last primary.
    pub has_raised_limits: bool,
}

impl PostgresAgentObservation {
    pub fn last_poll_result(&self) -> Option<&PostgresPollResult> {
        match &self.server {
            PostgresServerState::Available(poll) => Some(poll),
            _ => None,
        }
    }

    pub fn is_stopped(&self) -> bool {
        self.server == PostgresServerState::Stopped
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PostgresAgentAction {
    /// Moves the directory that a job created into place, and sets any old data aside.
    InstallSeed,
    /// Starts the server as a standby.
    Start(ReplicationSettings),
    /// Stops the server after a checkpoint.
    StopFast,
    StopImmediately,
    /// Writes the settings, and makes the server load them.
    Configure(ReplicationSettings),
    StopWalReceiver,
    /// Stops the server, and removes the files of timelines above this one.
    RemoveTimelinesAbove(u32),
    /// Ends recovery on timeline `from`, so that the new timeline is `epoch`.
    Promote {
        from: u32,
        epoch: u32,
    },
    /// Shuts the promoted server down cleanly, and starts it with the configured limits. This is
    /// the only start as a primary.
    RestartWithLowerLimits,
    SetSuperuserPassword,
    /// Starts a checkpoint in the background.
    Checkpoint {
        generation: u64,
    },
    /// Runs `pg_rewind` against the primary.
    Rewind,
    /// Replaces the data directory by `pg_basebackup`.
    Rebuild(OldDataDirectoryPolicy),
}

/// The fate of the old data directory in a rebuild.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OldDataDirectoryPolicy {
    /// The data is of another history, and may hold the only copy of some commits.
    SetAside,
    RemoveAfterCopy,
    /// No election needs the data, so it may make room for the copy.
    RemoveIfNoRoom,
}
