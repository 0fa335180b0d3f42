//! The one-off requests that jobs send to a node: an inspection, and commands on directories.

use crate::backup_upgrade_node_requests::{
    DatabaseBackupStoreOperation, LocalPostgresInstanceRef, PgUpgradeOptions,
};
use crate::config::ResolvedDatabase;
use crate::import::{self, Collation};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The oldest major version of PostgreSQL that the agent supports.
pub const VERSION_MIN: u32 = 15;
/// The error for a node without PostgreSQL.
pub const NOT_INSTALLED: &str =
    "PostgreSQL 15 or newer is not installed; on Debian: apt install postgresql";
/// The start of each line in a command's output that is a warning for the operator.
pub const WARNING_PREFIX: &str = "warning: ";

/// The settings file's section `databases`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DatabaseNodeSettings {
    /// The directories in which volumes are created, by the disk's name.
    pub disks: BTreeMap<String, PathBuf>,
    /// The system user of all instances, if the daemon runs as root.
    pub user: String,
    /// Directories with PostgreSQL's programs. If empty, the usual places are searched.
    pub programs: Vec<PathBuf>,
    /// The libraries that a database may preload, beside the two that need no consent.
    pub libraries: Vec<String>,
    /// The site's certificate for this node's instances, with its chain.
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

impl Default for DatabaseNodeSettings {
    fn default() -> DatabaseNodeSettings {
        let user = "postgres".to_owned();
        DatabaseNodeSettings {
            disks: BTreeMap::new(),
            user,
            programs: Vec::new(),
            libraries: Vec::new(),
            certificate: None,
            key: None,
        }
    }
}

/// A request about one volume on one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeRequest {
    pub disk: String,
    pub volume: String,
    pub operation: NodeOperation,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeOperation {
    /// Changes nothing, and prints a [`PlacementFacts`].
    Inspect {
        ports: Vec<u16>,
    },
    /// Changes nothing, and prints PostgreSQL's error for each parameter that it refuses.
    CheckParameters {
        version: u32,
        parameters: BTreeMap<String, String>,
    },
    /// Checks whether the instance in this directory could start with this combination of
    /// parameters. Prints the reason if it could not, and null otherwise. Changes nothing.
    CheckStart {
        directory: String,
        version: u32,
        parameters: BTreeMap<String, String>,
    },
    CreateVolume,
    /// Removes the volume's directory if it is empty.
    RemoveVolume,
    CreateInstance(InitOptions),
    SetAdminPassword(PasswordChange),
    /// Ends the overrides that `ALTER SYSTEM` has set for these parameters on the running instance.
    ResetOverrides {
        instance: LocalPostgresInstanceRef,
        names: Vec<String>,
    },
    /// Stops the instance in this directory of the volume.
    StopInstance {
        directory: String,
    },
    /// Stops the instance, and removes its directory.
    RemoveInstance {
        directory: String,
    },
    Store {
        remote_volume: String,
        operation: DatabaseBackupStoreOperation,
    },
    /// Changes nothing, and prints the percentage that the instance's running backup has copied.
    BackupProgress {
        directory: String,
    },
    /// Makes a dummy commit on the running primary, and waits until that commit is archived.
    /// Point-in-time recovery recognises its target time only when it finds a later commit in the
    /// WAL, and an idle database may have none.
    ArchiveCommit(LocalPostgresInstanceRef),
    /// Runs `pg_upgrade --check`, and prints a `PgUpgradeCheckResult`. Changes no data.
    CheckUpgrade(PgUpgradeOptions),
    /// Runs `pg_upgrade` to copy the stopped instance's data into a new data directory of a newer
    /// PostgreSQL version.
    Upgrade(PgUpgradeOptions),
    /// Changes nothing, and prints a sentence for each library or collation that the node lacks.
    CheckSoftware {
        version: u32,
        libraries: Vec<String>,
        collations: Vec<Collation>,
    },
    /// Changes nothing, and prints the addresses from which this node reaches these hosts.
    FindSourceAddresses {
        hosts: Vec<String>,
    },
    /// Changes nothing, and prints the instance's [`import::Staged`], or null.
    FindImport {
        directory: String,
    },
    Import(Box<import::Request>),
}

impl NodeOperation {
    /// Whether the operation only reads, so that a job may run it without first recording it in the
    /// raft log.
    pub fn is_query(&self) -> bool {
        use NodeOperation::{
            BackupProgress, CheckParameters, CheckSoftware, CheckStart, CheckUpgrade, FindImport,
            FindSourceAddresses, Import, Inspect, Store,
        };
        if let Import(request) = self {
            return request.step == import::Step::Inspect;
        }
        matches!(
            self,
            Inspect { .. }
                | CheckParameters { .. }
                | CheckStart { .. }
                | BackupProgress { .. }
                | CheckUpgrade(_)
                | CheckSoftware { .. }
                | FindSourceAddresses { .. }
                | FindImport { .. }
                | Store { operation: DatabaseBackupStoreOperation::List { .. }, .. }
        )
    }

    /// The parameters with which the operation runs a server, which then loads their libraries.
    pub fn server_parameters(&self) -> Option<&BTreeMap<String, String>> {
        let seed = match self {
            NodeOperation::CheckStart { parameters, .. } => return Some(parameters),
            NodeOperation::CreateInstance(seed) => seed,
            NodeOperation::CheckUpgrade(options) | NodeOperation::Upgrade(options) => &options.seed,
            NodeOperation::Store {
                operation: DatabaseBackupStoreOperation::Restore(it), ..
            } => &it.seed,
            NodeOperation::Import(request) if request.step != import::Step::Abort => &request.seed,
            _ => return None,
        };
        Some(&seed.parameters)
    }

    /// The time that the operation may take, in seconds.
    pub fn timeout_s(&self) -> u64 {
        match self {
            NodeOperation::CheckUpgrade(_) | NodeOperation::CheckSoftware { .. } => 300,
            NodeOperation::Store { .. } | NodeOperation::Import(_) if self.is_query() => 55,
            NodeOperation::Store { .. } | NodeOperation::Upgrade(_) | NodeOperation::Import(_) => {
                7 * 86_400
            }
            _ if self.is_query() => 30,
            _ => 3_600,
        }
    }
}

/// The options for creating a new data directory.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct InitOptions {
    pub directory: String,
    /// The id of the creating job, which names the new data directory until the agent moves it.
    pub job: String,
    pub version: u32,
    pub database: String,
    /// If this is `None`, the node's daemon fills in the stored password.
    pub admin_password: Option<String>,
    pub parameters: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locale: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ctype: Option<String>,
}

impl InitOptions {
    /// The options for a replacement data directory of an existing database. The stored admin
    /// password is reused.
    pub fn for_database(database: &ResolvedDatabase, job: String, version: u32) -> Self {
        InitOptions {
            directory: database.directory_name(),
            job,
            version,
            database: database.name.clone(),
            admin_password: None,
            parameters: database.tuning_parameters(),
            locale: database.config.locale.clone(),
            ctype: database.config.ctype.clone().filter(|_| database.config.locale.is_none()),
        }
    }
}

impl std::fmt::Debug for InitOptions {
    /// Leaves out the password.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("InitOptions").field("job", &self.job).finish_non_exhaustive()
    }
}

/// A new password for the owner's role, on the running primary that has this port.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct PasswordChange {
    pub version: u32,
    pub port: u16,
    pub password: String,
}

impl std::fmt::Debug for PasswordChange {
    /// Leaves out the password.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("PasswordChange").field("port", &self.port).finish_non_exhaustive()
    }
}

/// The facts that decide whether a node can take a volume or an instance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacementFacts {
    /// The installed major versions of PostgreSQL.
    pub versions: Vec<u32>,
    /// The path of the volume's directory.
    pub directory: PathBuf,
    /// The entries of the volume's directory. `None` if it does not exist.
    pub entries: Option<Vec<String>>,
    pub free_bytes: u64,
    pub memory_bytes: u64,
    /// The requested ports on which the node can listen.
    pub free_ports: Vec<u16>,
}
