//! The agent's inputs and outputs: its observation of PostgreSQL, and the actions that it can take.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use tiebeam_core::database_failover::WalPosition;

/// The primary from which a standby streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationUpstream {
    pub node: u32,
    pub epoch: u32,
    /// Whether the standby connects with the `application_name` that is listed in the primary's
    /// `synchronous_standby_names`. That name contains the election epoch.
    pub uses_epoch_name: bool,
}

/// The standbys that a commit waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SynchronousStandbyNames {
    /// `synchronous_standby_names` is set to a name that no standby uses, so no commit is
    /// acknowledged.
    #[default]
    Unmatched,
    /// Commits do not wait.
    Off,
    /// Commits wait for any one of these nodes. A node counts only if its `application_name`
    /// contains this election epoch.
    AnyOf { epoch: u32, nodes: BTreeSet<u32> },
}

/// The PostgreSQL settings that change with the instance's role. The default is a standby that is
/// connected to nobody.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PostgresReplicationSettings {
    pub upstream: Option<ReplicationUpstream>,
    pub synchronous: SynchronousStandbyNames,
    /// Whether `default_transaction_read_only` is off.
    pub is_open: bool,
}

/// A row of `pg_stat_replication`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectedStandby {
    pub node: u32,
    /// The election epoch in the standby's `application_name`, if the name contains one.
    pub epoch: Option<u32>,
    pub is_streaming: bool,
    /// Whether the standby is synchronous, so that its acknowledgement lets a waiting commit
    /// complete.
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
    /// Whether the server has loaded the settings that the agent wrote last, as seen from the
    /// agent's SQL session, and nothing overrides them.
    pub has_loaded_settings: bool,
    /// Whether the server has loaded those settings, but runs with other values.
    pub is_overridden: bool,
    /// Whether the startup process waits for more WAL.
    pub is_replay_idle: bool,
    /// Whether WAL replay is paused. PostgreSQL pauses it if a limit such as `max_connections` is
    /// higher on the primary.
    pub is_replay_paused: bool,
    /// Whether WAL replay waits for a client's snapshot, lock or buffer pin.
    pub is_replay_blocked: bool,
    pub has_wal_receiver: bool,
    pub is_streaming: bool,
    /// Whether the WAL receiver has connected with the name that contains the epoch.
    pub has_epoch_name: bool,
    /// Whether `pg_wal` has the history file of a timeline that is newer than the timeline of
    /// `position`.
    pub has_newer_history: bool,
    pub standbys: Vec<ConnectedStandby>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum PostgresServerState {
    #[default]
    Stopped,
    /// The server runs, but does not answer. `progress` rises while it replays WAL.
    Unavailable {
        progress: u64,
    },
    Available(PostgresPollResult),
}

/// The result of a standby's check that its primary is ready. A ready primary has left recovery and
/// has written a checkpoint on its new timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrimaryReadinessCheckResult {
    pub epoch: u32,
    pub flushed_lsn: u64,
    pub checked_ms: u64,
    /// Whether the standby's history file of the epoch's timeline equals the primary's. `None` if
    /// the standby has no such file.
    pub has_same_history: Option<bool>,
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
    /// Whether a job has prepared a new data directory (a seed) that the agent has not moved into
    /// place yet.
    pub has_seed_directory: bool,
    pub server: PostgresServerState,
    /// The settings that were written last.
    pub settings: PostgresReplicationSettings,
    pub checkpoint: Option<RequestedPostgresCheckpoint>,
    pub ready_primary: Option<PrimaryReadinessCheckResult>,
    pub has_disk_failed: bool,
    /// Whether the server has stopped answering for too long.
    pub is_server_hung: bool,
    /// Whether the server refuses the agent because the superuser's role was changed.
    pub is_locked_out: bool,
    /// Whether a server that does not answer has had the same WAL receiver for a while.
    pub has_live_receiver: bool,
    /// The end of the WAL according to its files, if the rules have asked for it.
    pub wal_end: Option<WalPosition>,
    pub free_bytes: Option<u64>,
    /// Whether the server was started with a limit such as `max_connections` above its configured
    /// value. A standby needs limits at least as high as those of its last primary.
    pub has_raised_limits: bool,
    pub is_program_replaced: bool,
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
    /// Moves a new data directory that a job has prepared into place. Any old data is kept in a
    /// separate directory.
    InstallSeed,
    /// Starts the server as a standby.
    Start(PostgresReplicationSettings),
    /// Stops the server after a checkpoint.
    StopFast,
    StopImmediately,
    /// Writes the settings, and makes the server load them.
    Configure(PostgresReplicationSettings),
    StopWalReceiver,
    /// Ends all sessions of a standby's clients, so that WAL replay goes on.
    EndClientSessions,
    /// Stops the server, and removes the files of timelines above this one.
    RemoveTimelinesAbove(u32),
    /// Promotes the server, which is on timeline `from`. Its new timeline gets the number of the
    /// election, `epoch`.
    Promote {
        from: u32,
        epoch: u32,
    },
    /// Restarts a just promoted server cleanly, to lower limits such as `max_connections` to their
    /// configured values. As a standby, the server had to keep limits at least as high as its
    /// former primary's. This is the only action that starts PostgreSQL as a primary.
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
    /// Keeps the old data in a separate directory. That data dates from before a reset or a forced
    /// failover of the database, or has diverged. It may hold the only copy of some commits.
    SetAside,
    RemoveAfterCopy,
    /// Removes the old data before the base backup is taken, if disk space is short. The agent
    /// chooses this only if the instance is not among the standbys that an election relies on to
    /// have every acknowledged commit.
    RemoveIfNoRoom,
}
