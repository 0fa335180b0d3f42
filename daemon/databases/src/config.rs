//! The configuration sections `volumes` and `databases`, which hold the users' settings for each
//! volume and database.

use crate::access_rules::Access;
use crate::server_parameters::{LIBRARIES, WAL_KEEP_SIZE, extra_libraries};
use crate::size_units::parse_size;
use crate::wal_archive_state::WalArchiveConfig;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use tiebeam_core::State;
use tiebeam_core::database_failover::{DatabaseFailoverState, FailoverElectionQuorum, SECTION};

pub const VOLUMES_SECTION: &str = "volumes";
/// The key below a database's entry that holds its sealed [`Passwords`].
pub const PASSWORDS_KEY: &str = "passwords";
/// The key of the sealed password that `db_configure` gave to [`OWNER_ROLE`].
pub const ADMIN_PASSWORD_KEY: &str = "admin_password";
/// The key of the sealed password that `db_configure` gave to [`SUPERUSER_ROLE`].
pub const SUPERUSER_PASSWORD_KEY: &str = "superuser_password";
/// The largest number of active nodes.
pub const INSTANCES_MAX: usize = 5;
/// The SQL role that owns the database.
pub const OWNER_ROLE: &str = "admin";
/// The SQL superuser of agents and standbys.
pub const SUPERUSER_ROLE: &str = "tiebeam";

/// A volume: a directory of this name on one disk of each of its nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeConfig {
    pub id: u32,
    /// The name of the disk that holds the volume. Each node maps this name to a directory in its
    /// setting `databases.disks`.
    pub disk: String,
    /// The disk space that had to be free when the volume was created. It is not enforced as a
    /// quota.
    pub size: String,
    pub nodes: Vec<u32>,
    /// The redundancy level. With 2 or more, each commit of a database on this volume waits for one
    /// standby.
    pub redundancy: u32,
    /// The owner's uid and gid. They are stored only for compatibility with the legacy ConfD API,
    /// and are not applied to any file or process.
    pub owner: [u32; 2],
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DatabaseConfig {
    /// Distinguishes the database from earlier ones of the same name.
    pub id: String,
    /// The major version of PostgreSQL.
    pub version: u32,
    pub port: u16,
    pub volume: String,
    pub memory: String,
    pub running: bool,
    /// Whether the instances skip the shutdown checkpoint when `running` is false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stop_immediately: bool,
    /// Whether commits block while no standby is available, instead of falling back to asynchronous
    /// replication.
    pub strict: bool,
    /// The nodes that run an instance.
    pub active: Vec<u32>,
    /// The nodes that can take the place of an active one.
    pub reserve: Vec<u32>,
    /// The nodes that are out of service. Their data stays.
    pub suspended: Vec<u32>,
    /// The number of active nodes that were suspended without a reserve node taking their place.
    pub vacancies: usize,
    /// PostgreSQL's parameters.
    pub parameters: BTreeMap<String, String>,
    /// The owner's uid and gid. They are stored only for compatibility with the legacy ConfD API,
    /// and are not applied to any file or process.
    pub owner: [u32; 2],
    /// Seconds for which an active node may be offline before a reserve should replace it.
    pub volume_move_delay: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive: Option<WalArchiveConfig>,
    /// The time at which the newest backup ended, in seconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_end_s: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_damage: Option<BackupDamage>,
    /// The locale of a new data directory. `None` means `C`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub locale: Option<String>,
    /// Without a `locale`, the one that says which characters are letters. `None` means `C`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ctype: Option<String>,
    /// The rules of `pg_hba.conf`. Without any, every role may connect with TLS and SCRAM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<Vec<String>>,
    /// The addresses from which each node reaches the others. They are noted only for `access`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub source_addresses: BTreeMap<u32, BTreeSet<IpAddr>>,
    /// Whether [`OWNER_ROLE`] has the roles for monitoring. With `None`, the agent leaves them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub monitoring: Option<bool>,
}

/// The files in which a backup found pages with a wrong checksum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupDamage {
    /// The end of that backup. An older version's later backup changes only `backup_end_s`.
    pub end_s: Option<i64>,
    pub files: Vec<String>,
}

impl BackupDamage {
    pub fn describe(&self) -> String {
        format!(
            "the newest backup has pages with a wrong checksum in {}: run db_switchover or \
             restore an older backup, and back up again",
            self.files.join(", ")
        )
    }
}

impl DatabaseConfig {
    pub fn describe_backup_damage(&self) -> Option<String> {
        let damage = self.backup_damage.as_ref();
        damage.filter(|damage| damage.end_s == self.backup_end_s).map(BackupDamage::describe)
    }

    /// The preloaded libraries that each node must allow.
    pub fn libraries(&self) -> Vec<String> {
        extra_libraries(self.parameters.get(LIBRARIES).map_or("", String::as_str))
    }

    /// The active, the reserve and the suspended nodes.
    pub fn all_configured_nodes(&self) -> Vec<u32> {
        [&self.active, &self.reserve, &self.suspended].into_iter().flatten().copied().collect()
    }

    /// Checks that a `strict` database can have a standby for its commits to wait for.
    ///
    /// # Errors
    /// The database is `strict` but has fewer than 2 active nodes or a redundancy below 2, so every
    /// commit would block forever.
    pub fn validate_strict_replication(&self, redundancy: u32) -> Result<(), String> {
        let count = self.active.len();
        if !self.strict || count >= 2 && redundancy >= 2 {
            return Ok(());
        }
        Err(format!(
            "`strict` needs 2 active nodes and redundancy 2, but there would be {count} and \
             {redundancy}: with fewer, no commit would ever end"
        ))
    }
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Passwords {
    /// The initial password of [`OWNER_ROLE`]. A password stored under `ADMIN_PASSWORD_KEY`
    /// overrides it. `None` if the cluster was restored from a backup without the keys that decrypt
    /// the password.
    pub admin: Option<String>,
    pub superuser: String,
}

/// A database with its configuration, its volume and its failover state.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ResolvedDatabase {
    pub name: String,
    pub config: DatabaseConfig,
    /// The revision of the last change to `config`.
    pub revision: u64,
    pub volume: VolumeConfig,
    /// `None` until `db_create` has created the first data directory.
    pub failover: Option<DatabaseFailoverState>,
    /// Whether the remote volume of `config.archive` no longer exists.
    pub lacks_archive_volume: bool,
}

fn section_entry_names(state: &State, section: &str) -> Vec<String> {
    state.config.children(&[section]).map(|(name, _)| name.to_string()).collect()
}

fn section_entry<T: DeserializeOwned>(state: &State, section: &str, name: &str) -> Option<T> {
    state.config.parse(&[section, name])
}

/// All volumes, by name.
pub fn volumes(state: &State) -> BTreeMap<String, VolumeConfig> {
    let named = |name: String| Some((name.clone(), section_entry(state, VOLUMES_SECTION, &name)?));
    section_entry_names(state, VOLUMES_SECTION).into_iter().filter_map(named).collect()
}

pub fn database(state: &State, name: &str) -> Option<ResolvedDatabase> {
    let config: DatabaseConfig = section_entry(state, SECTION, name)?;
    let is_missing =
        |volume: &str| state.config.get_by_segments(&["remote_volumes", volume]).is_none();
    Some(ResolvedDatabase {
        lacks_archive_volume: config.archive.as_ref().is_some_and(|own| is_missing(&own.volume)),
        name: name.to_owned(),
        revision: state.config.get_by_segments(&[SECTION, name])?.revision(),
        volume: section_entry(state, VOLUMES_SECTION, &config.volume).unwrap_or_default(),
        failover: state.databases.get(&config.id).cloned(),
        config,
    })
}

/// All databases, by name.
pub fn databases(state: &State) -> BTreeMap<String, ResolvedDatabase> {
    let named = |name: String| Some((name.clone(), database(state, &name)?));
    section_entry_names(state, SECTION).into_iter().filter_map(named).collect()
}

/// The host of a node's address. An IPv6 address keeps its brackets.
pub fn node_host(state: &State, node: u32) -> Option<String> {
    let address = state.config.get(&State::node_path(node))?.string_field("address")?;
    Some(address.rsplit_once(':')?.0.to_owned())
}

/// The lock that keeps two jobs from restarting a database's instances at the same time.
pub fn restarts_lock_path(name: &str) -> String {
    format!("database-restarts/{}", name.to_ascii_lowercase())
}

/// The lock that a job holds while it creates or removes a database's data directories.
pub fn directories_lock_path(name: &str) -> String {
    format!("database-directories/{}", name.to_ascii_lowercase())
}

impl ResolvedDatabase {
    /// The name of each instance's directory in the volume.
    pub fn directory_name(&self) -> String {
        format!("{}-{}", self.name, self.config.id)
    }

    /// The nodes that run an instance: the active ones, and those that an election may need.
    pub fn instance_nodes(&self) -> BTreeSet<u32> {
        let mut nodes = BTreeSet::from_iter(self.config.active.iter().copied());
        let Some(state) = &self.failover else { return nodes };
        nodes.insert(state.last);
        nodes.extend(&state.quorum);
        // After a cluster restore or in a forced election, the replicated failover state may be
        // outdated, and so cannot tell which node has the newest data. Even a reserve node may have
        // it, so all configured nodes run an instance.
        if state.held || state.needs != FailoverElectionQuorum::Usual {
            nodes.extend(self.config.all_configured_nodes());
        }
        nodes
    }

    /// The nodes that run an agent. The agent of a reserve or suspended node keeps its instance
    /// stopped, and reports whether the node could run it.
    pub fn agent_nodes(&self) -> BTreeSet<u32> {
        self.instance_nodes().into_iter().chain(self.config.all_configured_nodes()).collect()
    }

    pub fn is_held_after_recovery(&self) -> bool {
        self.failover.as_ref().is_some_and(|state| state.held)
    }

    /// Whether commits should wait for a standby.
    pub fn is_synchronous(&self) -> bool {
        self.volume.redundancy > 1
    }

    /// `None` if every role may connect.
    pub fn access(&self, state: &State) -> Option<Access> {
        let rules = self.config.access.clone().filter(|rules| !rules.is_empty())?;
        let addresses = |node: u32| {
            let own =
                node_host(state, node).and_then(|it| it.trim_matches(['[', ']']).parse().ok());
            self.config.source_addresses.get(&node).into_iter().flatten().copied().chain(own)
        };
        Some(Access { rules, nodes: self.agent_nodes().into_iter().flat_map(addresses).collect() })
    }

    /// The libpq connection URI, without a password.
    pub fn connection_uri(&self, state: &State) -> String {
        let primary = self.failover.as_ref().map(|failover| failover.last);
        let mut nodes = self.config.all_configured_nodes();
        nodes.retain(|node| !self.config.suspended.contains(node) || Some(*node) == primary);
        let hosts = nodes.into_iter().filter_map(|node| node_host(state, node));
        let addresses = Vec::from_iter(hosts.map(|host| format!("{host}:{}", self.config.port)));
        format!(
            "postgresql://{OWNER_ROLE}@{}/{}?target_session_attrs=read-write&sslmode=require\
             &channel_binding=require&connect_timeout=2",
            addresses.join(","),
            self.name
        )
    }

    /// The PostgreSQL parameters that are derived from the database's memory size and volume size,
    /// overridden by the user's parameters.
    pub fn tuning_parameters(&self) -> BTreeMap<String, String> {
        let memory_mib = parse_size(&self.config.memory).unwrap_or_default() >> 20;
        let derived = [
            ("shared_buffers", memory_mib / 4),
            ("effective_cache_size", memory_mib * 3 / 4),
            (WAL_KEEP_SIZE, self.kept_wal_mib(1)),
        ];
        let derived = derived.map(|(name, mib)| (name.to_owned(), format!("{mib}MB")));
        derived.into_iter().chain(self.config.parameters.clone()).collect()
    }

    /// The parameters of the running instances. Databases that share a volume share its kept WAL.
    pub fn instance_parameters(&self, databases_on_volume: u64) -> BTreeMap<String, String> {
        let mut parameters = self.tuning_parameters();
        if !self.config.parameters.contains_key(WAL_KEEP_SIZE) {
            let mib = self.kept_wal_mib(databases_on_volume);
            parameters.insert(WAL_KEEP_SIZE.to_owned(), format!("{mib}MB"));
        }
        parameters
    }

    fn kept_wal_mib(&self, databases_on_volume: u64) -> u64 {
        let volume_mib = parse_size(&self.volume.size).unwrap_or_default() >> 20;
        ((volume_mib / 4).max(256) / databases_on_volume.max(1)).clamp(64, 16 << 10)
    }
}
