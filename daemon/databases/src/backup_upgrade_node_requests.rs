//! The messages with which jobs make a node run pgBackRest or `pg_upgrade`.
//!
//! A request gives only the name of the backup store (a remote volume). The node's daemon adds the
//! store's address and secret key.

use crate::archive_history::Lineage;
use crate::config::ResolvedDatabase;
use crate::node_requests::InitOptions;
use serde::{Deserialize, Serialize};

/// A remote volume as pgBackRest needs it. It has no `Debug`, because it holds a secret.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupRepositoryConnection {
    /// `file:///DIRECTORY`, `https://HOST/BUCKET` or `https://BUCKET.HOST`.
    pub url: String,
    pub region: Option<String>,
    /// The server's CA certificate, in PEM.
    pub authority: Option<String>,
    /// The S3 access key and secret key. If `None`, pgBackRest gets temporary credentials from the
    /// machine's IAM role.
    pub keys: Option<(String, String)>,
    /// Encrypts the store. It is empty if the node cannot decrypt it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passphrase: Option<String>,
}

/// Identifies a PostgreSQL instance on the node that receives the request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LocalPostgresInstanceRef {
    /// The name of the instance's directory in the volume.
    pub directory: String,
    pub version: u32,
    pub port: u16,
}

impl From<&ResolvedDatabase> for LocalPostgresInstanceRef {
    fn from(database: &ResolvedDatabase) -> LocalPostgresInstanceRef {
        let config = &database.config;
        LocalPostgresInstanceRef {
            directory: database.directory_name(),
            version: config.version,
            port: config.port,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseBackupStoreOperation {
    /// Lists the backups. Changes nothing, and prints a `Result` with a `DatabaseBackupListing` or
    /// the store's error. For each backup of the database `with_wal_of`, the listing also says how
    /// far the archived WAL after it reaches.
    List {
        with_wal_of: Option<String>,
    },
    /// Creates an empty archive for the running primary.
    CreateArchive {
        instance: LocalPostgresInstanceRef,
        archive: String,
    },
    /// Prints the new `DatabaseBackupCatalogEntry` in its last line.
    Backup(DatabaseBackupOptions),
    /// Removes these backups. If no backup remains, the archive is removed too.
    Remove {
        archive: String,
        labels: Vec<String>,
    },
    SetExpiry {
        archive: String,
        label: String,
        expires_s: Option<i64>,
    },
    /// Restores a backup into a new data directory, which the agent later moves into place. Prints
    /// the resulting timeline and last commit time in its last line.
    Restore(DatabaseRestoreOptions),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DatabaseBackupOptions {
    pub instance: LocalPostgresInstanceRef,
    pub archive: String,
    pub database: String,
    pub database_id: String,
    /// The epoch in which the instance is the primary.
    pub epoch: u32,
    pub bid: u64,
    pub level: u32,
    pub expires_s: Option<i64>,
    /// The master's current time, which decides whether older backups have expired.
    pub now_s: i64,
    #[serde(default)]
    pub lineage: Lineage,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseRecoveryTarget {
    EndOfBackup,
    /// Microseconds since 1970.
    Time(i64),
    EndOfArchive,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DatabaseRestoreOptions {
    pub seed: InitOptions,
    pub archive: String,
    pub label: String,
    /// The name that the SQL database has in the backup.
    pub source: String,
    pub target: DatabaseRecoveryTarget,
    /// Whether the backup is of another database with the same name, as in another cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_of_namesake: bool,
}

impl DatabaseRestoreOptions {
    pub fn is_in_place(&self) -> bool {
        self.source == self.seed.database && !self.is_of_namesake
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DatabaseRestoreResult {
    pub timeline: u32,
    /// The time of the last replayed commit, in RFC 3339.
    pub last_commit: Option<String>,
}

/// The options of a `pg_upgrade` run, which copies `instance` into a new data directory. `seed`
/// describes that directory and its PostgreSQL version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PgUpgradeOptions {
    pub instance: LocalPostgresInstanceRef,
    pub seed: InitOptions,
}

/// The result of `pg_upgrade --check`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PgUpgradeCheckResult {
    /// The size of the data, which the upgrade copies.
    pub needed_bytes: u64,
    pub last_line: String,
    /// Whether the data has the new version already, because an upgrade was interrupted at its end.
    pub is_upgraded: bool,
    /// The reason why the node's pgBackRest could not back the new version up.
    #[serde(default)]
    pub backup_obstacle: Option<String>,
    /// What the upgrade would do to each subscription, with the steps that keep its rows.
    #[serde(default)]
    pub subscriptions: Vec<String>,
    #[serde(default)]
    pub warnings: Vec<String>,
}
