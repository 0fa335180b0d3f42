//! The protocol between the daemon and the agent process that supervises one PostgreSQL instance.
//! Each message is one line of JSON. Fields may only be added.

use crate::access_rules::Access;
use crate::backup_upgrade_node_requests::BackupRepositoryConnection;
use crate::config::ResolvedDatabase;
use crate::disk_space::{Lockout, OWN_DISK};
use crate::node_requests::DatabaseNodeSettings;
use crate::wal_archive_state::WalArchiverStatus;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use tiebeam_core::database_failover::{DatabaseFailoverState, WalPosition};

/// The desired state of one instance, derived from the State that its node has applied.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PostgresInstanceSpec {
    pub node: u32,
    /// The node's raft id. A node gets a new raft id when it rejoins the cluster. The agent takes
    /// such a change as a sign that the PostgreSQL data on the node's disk may be stale.
    pub raft_id: u64,
    /// The revision of the database's configuration.
    pub revision: u64,
    pub running: bool,
    /// Whether the instance stays stopped. That is the case if its node is a spare (reserve) or is
    /// suspended, and its data is not needed to elect a new primary.
    pub is_spare: bool,
    pub stop_immediately: bool,
    pub strict: bool,
    pub has_master: bool,
    pub failover: DatabaseFailoverState,
}

impl PostgresInstanceSpec {
    /// The spec for `node`, or `None` if the node runs no agent for the database.
    pub fn for_node(
        database: &ResolvedDatabase,
        node: u32,
        raft_id: u64,
        has_master: bool,
    ) -> Option<PostgresInstanceSpec> {
        database.agent_nodes().get(&node)?;
        let is_spare = !database.instance_nodes().contains(&node);
        Some(PostgresInstanceSpec {
            node,
            raft_id,
            revision: database.revision,
            running: database.config.running && !is_spare,
            is_spare,
            stop_immediately: database.config.stop_immediately,
            strict: database.config.strict,
            has_master,
            failover: database.failover.clone()?,
        })
    }
}

/// The message that the daemon sends to the PostgreSQL agent. The daemon repeats it as a heartbeat.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DesiredState {
    pub spec: PostgresInstanceSpec,
    pub settings: DatabaseNodeSettings,
    pub disk: String,
    pub volume: String,
    /// The name of the instance's directory in the volume.
    pub directory: String,
    pub version: u32,
    /// The value of `listen_addresses`.
    pub listen: String,
    pub port: u16,
    /// The host of each node that has an instance.
    pub hosts: BTreeMap<u32, String>,
    pub parameters: BTreeMap<String, String>,
    pub superuser_password: String,
    /// The name and the store of the WAL archive that is in use.
    pub archive: Option<(String, BackupRepositoryConnection)>,
    /// The time of the newest [`Repair`] that the daemon has recorded, so the agent may forget it.
    pub recorded_repair_us: i64,
    pub access: Option<Access>,
    pub monitoring: Option<bool>,
    /// The site's certificate with its key, in PEM, if the daemon has read a good one.
    pub certificate: Option<String>,
    /// The file system of the daemon's own data, and the free bytes that the daemon needs there.
    pub daemon_limit: Option<(String, u64)>,
}

/// Something that the agent has changed on its own, because it endangered a promise.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Repair {
    /// Microseconds since 1970. Each repair of an instance has a later time than the one before.
    pub time_us: i64,
    pub text: String,
}

/// What users have changed in a server's files. The agent leaves it in place until the next start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HandEdits {
    /// The names of the parameters that `ALTER SYSTEM` has set.
    pub parameters: Vec<String>,
    pub has_access_rules: bool,
}

/// What a server's catalogs show that operators should know. Each list has a few entries at most.
/// A standby reports only its slots and collations, because it shares the rest with its primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CatalogFindings {
    pub tablespaces: Vec<String>,
    /// The roles and SQL databases whose commits wait for no standby by default, each as the start
    /// of the statement that changes it, such as `ALTER ROLE admin`.
    pub asynchronous_defaults: Vec<String>,
    /// The subscriptions that confirm rows before a standby has them, each with its SQL database.
    pub asynchronous_subscriptions: Vec<(String, String)>,
    /// The SQL databases whose collation has another version here, with the recorded and the actual
    /// version.
    pub changed_collations: Vec<(String, String, String)>,
    /// The replication slots that nobody reads, and that keep more WAL than `wal_keep_size`.
    pub idle_slots: Vec<String>,
    /// The oldest open transactions that have written something.
    pub old_transactions: Vec<String>,
    pub lacks_checksums: bool,
    /// PostgreSQL's error, while the agent cannot read or repair the catalogs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PostgresInstanceRole {
    Primary,
    /// The instance streams from a primary.
    Standby,
    Rebuilding,
    Stopped,
    Failed,
    /// The instance's node does not respond. Only the master assigns this role.
    Offline,
    #[default]
    #[serde(other)]
    Starting,
}

/// The configuration that a running server has loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadedPostgresConfig {
    pub revision: u64,
    /// The parameters whose new value needs a restart, each with the value in force.
    pub pending_restart: BTreeMap<String, String>,
}

/// The status of a PostgreSQL instance, which its agent sends to the daemon.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PostgresInstanceStatus {
    /// The configuration revision in the last desired state (spec) that the agent received from the
    /// daemon.
    pub revision: u64,
    /// The database's election number (epoch) in the last desired state (spec) that the agent
    /// received from the daemon.
    pub epoch: u32,
    /// The highest election epoch or PostgreSQL timeline that is recorded for this data directory.
    pub data_epoch: u32,
    /// The generation number of the data in this directory. The database gets a higher number
    /// whenever a reset or a forced failover replaces its contents. A directory with a lower number
    /// is obsolete.
    pub data_base: u64,
    /// Whether the data directory is complete.
    pub has_data: bool,
    /// Whether the data directory is known not to be an outdated copy, such as one from before the
    /// node rejoined the cluster. Only then does its WAL position count in an election of a
    /// primary, unless an operator forces the election.
    pub is_trusted: bool,
    pub role: PostgresInstanceRole,
    /// The WAL position that the instance reports for the election. It is set once the instance has
    /// disconnected from the old primary and replayed all local WAL.
    pub report: Option<WalPosition>,
    /// Whether the instance won this epoch's election but can no longer act as the primary, for
    /// example after a restart. A new election is then needed.
    pub is_deposed: bool,
    /// Whether the job `db_stop` stopped the instance when it last ran as the primary.
    pub was_stopped_by_job: bool,
    /// Set once the primary has confirmed that its synchronous standbys have every commit. The
    /// value is the version number of the standby list that it checked.
    pub confirmed: Option<u64>,
    /// Whether the primary takes writes.
    pub is_open: bool,
    /// The replication lag in bytes, by standby node. A standby is listed only if its
    /// `application_name` contains the current election epoch, which shows that it follows the
    /// current primary.
    pub standbys: BTreeMap<u32, u64>,
    pub timeline: Option<u32>,
    /// The bytes by which a standby's replay is behind the last position that its primary sent.
    pub replay_lag_bytes: Option<u64>,
    /// Whether the instance has no primary, and replays the WAL that it has.
    pub is_replaying: bool,
    /// Whether WAL that the standby has received has waited long for its replay.
    pub is_replay_late: bool,
    /// Whether the standby receives WAL, but does not accept sessions yet.
    pub is_opening: bool,
    /// The last revision whose superuser password the server's catalog was seen to have.
    pub password_revision: u64,
    /// Whether the data has left recovery without an election, or was replaced by hand.
    pub is_diverged: bool,
    /// Whether the primary may have acknowledged commits that no standby has, because its settings
    /// were overridden.
    pub has_unprotected_commits: bool,
    /// The error with which the server refuses the agent's login.
    pub login_error: Option<String>,
    /// The reason why no new client has got in for a while.
    pub client_refusal: Option<String>,
    pub hand_edits: HandEdits,
    pub findings: CatalogFindings,
    /// The repairs that the daemon has not recorded yet, oldest first.
    pub repairs: Vec<Repair>,
    /// Restart requests are numbered. This is the number of the last one for which the agent has
    /// stopped the server.
    pub restart: u64,
    /// The configuration that the running server has loaded.
    pub loaded: Option<LoadedPostgresConfig>,
    /// The version that the server says it has, such as `15.18`.
    pub server_version: Option<String>,
    /// Whether the installed program is not the one that runs.
    pub is_program_replaced: bool,
    /// The reason why PostgreSQL refuses the site's certificate.
    pub certificate_error: Option<String>,
    /// The process id of the postmaster.
    pub pid: Option<u32>,
    pub directory: PathBuf,
    /// The directory of the server's unix socket.
    pub sockets: PathBuf,
    /// The reason why the instance has failed, or why it cannot follow its primary.
    pub error: Option<String>,
    /// The free and the total bytes of the disk.
    pub disk_bytes: Option<[u64; 2]>,
    /// The free bytes that the daemon needs on this disk, or 0 if its data is elsewhere.
    pub daemon_limit_bytes: u64,
    /// The size of the WAL that the instance removes as soon as its room is needed.
    pub kept_wal_bytes: u64,
    /// Whether the primary has become read-only for lack of space, and has not opened again.
    pub lacks_room: bool,
    pub lockout: Lockout,
    /// Directories with obsolete data.
    pub set_aside: Vec<PathBuf>,
    /// Whether `db_import` has a copy here, or had begun one.
    pub has_import: bool,
    /// Present on a primary that archives its WAL, also while the database is stopped.
    pub archiver: Option<WalArchiverStatus>,
    /// Whether a full disk has made the instance remove WAL that the archive may still lack.
    pub lacks_unarchived_wal: bool,
}

impl PostgresInstanceStatus {
    /// Whether the disk has too little room for a primary to take writes.
    pub fn is_disk_full(&self) -> bool {
        self.lacks_room || self.disk_bytes.is_some_and(|[free, _]| free < OWN_DISK.read_only)
    }
}

/// The master's knowledge of one instance.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ObservedPostgresInstance {
    /// Whether the node's daemon does not respond.
    pub is_offline: bool,
    /// The agent's status, if it is fresh.
    pub status: Option<PostgresInstanceStatus>,
}

/// The master's knowledge of a database's instances, by node.
pub type ObservedPostgresInstances = BTreeMap<u32, ObservedPostgresInstance>;

impl ObservedPostgresInstance {
    pub fn role(&self) -> PostgresInstanceRole {
        match &self.status {
            _ if self.is_offline => PostgresInstanceRole::Offline,
            Some(status) => status.role,
            None => PostgresInstanceRole::Starting,
        }
    }

    /// The instance's status, if its node is online and the status belongs to this election epoch.
    pub fn status_in_epoch(&self, epoch: u32) -> Option<&PostgresInstanceStatus> {
        self.status.as_ref().filter(|status| status.epoch == epoch && !self.is_offline)
    }

    /// Whether the node's agent answers and reports no failure.
    pub fn is_usable(&self) -> bool {
        self.status.is_some()
            && !matches!(self.role(), PostgresInstanceRole::Offline | PostgresInstanceRole::Failed)
    }

    /// Whether the instance can report its WAL position in an unforced election. Its agent must
    /// respond, and its data must be complete and not stale.
    pub fn can_join_election(&self) -> bool {
        let has_trusted_data =
            |status: &PostgresInstanceStatus| status.has_data && status.is_trusted;
        self.is_usable() && self.status.as_ref().is_some_and(has_trusted_data)
    }
}
