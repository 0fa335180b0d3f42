//! The requests of `db_import`, and the rules for what can be imported.

use crate::access_rules;
use crate::config::SUPERUSER_ROLE;
use crate::node_requests::InitOptions;
use crate::server_parameters;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The replication slot that keeps the source's WAL for the copy.
pub const SLOT: &str = "tiebeam_import";
/// From this message on, the copy gets the source's last record.
pub const READY_FOR_SHUTDOWN: &str = "caught up; now shut the source down";
const WAL_SEGMENT_BYTES: u64 = 16 << 20;

/// The node's daemon adds the credential's user and password.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Request {
    pub host: String,
    pub port: u16,
    pub credential: String,
    /// The source's CA certificate, in PEM.
    pub authority: Option<String>,
    pub seed: InitOptions,
    /// The longest wait for the source's WAL or for its shutdown.
    pub timeout_s: u64,
    pub step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Changes nothing, and prints a [`Source`].
    Inspect,
    /// Copies the source if there is no copy yet, catches up, and prints a [`CaughtUp`].
    Follow,
    /// Follows the source to its shutdown, makes the copy a seed, and prints a [`Finished`].
    Finish,
    /// Drops the slot and the copy.
    Abort,
}

/// An import that has begun on a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Staged {
    pub system_id: String,
    pub has_copy: bool,
    /// The job that last worked on it, and what it does.
    pub job: String,
    pub progress: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CaughtUp {
    pub behind_bytes: u64,
    /// The source's `shared_preload_libraries`, as the copied files have them.
    pub libraries: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Finished {
    /// The position of the source's last record.
    pub until: String,
    pub timeline: u32,
}

/// The rules by which a source sorts text. Under another version of them, its indexes are corrupt.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Collation {
    pub encoding: String,
    pub collate: String,
    pub ctype: String,
    pub icu: Option<String>,
    pub version: Option<String>,
    /// The SQL databases that use it.
    #[serde(default)]
    pub databases: Vec<String>,
}

impl Collation {
    /// Whether every PostgreSQL has it, without a system library.
    pub fn is_built_in(&self) -> bool {
        let is_c = |name: &String| name == "C" || name == "POSIX";
        self.icu.is_none() && is_c(&self.collate) && is_c(&self.ctype)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Source {
    pub version: u32,
    pub system_id: String,
    pub is_standby: bool,
    pub may_replicate: bool,
    pub replication_error: Option<String>,
    pub wal_segment_bytes: u64,
    pub bytes: u64,
    pub databases: Vec<String>,
    pub tablespaces: Vec<String>,
    pub collations: Vec<Collation>,
    /// The locale of the SQL database that has the target's name.
    pub locale: Option<String>,
    /// The role that `initdb` made.
    pub bootstrap_role: String,
    pub has_own_role: bool,
    pub has_slot: bool,
    pub prepared_transactions: u64,
    /// `None` if the login may not read the setting.
    pub libraries: Option<String>,
    /// The source's parameters that the target would not have so.
    pub parameters: BTreeMap<String, String>,
    /// The names of all parameters that decide how sessions behave.
    pub session_parameters: Vec<String>,
    /// The parameters for which the role's or SQL database's value hides the server's.
    pub hidden_parameters: Vec<String>,
    pub superusers: Vec<String>,
    pub logical_slots: Vec<String>,
    pub unlogged_tables: Vec<String>,
    pub md5_roles: Vec<String>,
    pub other_standbys: u64,
}

pub fn describe_md5_roles(roles: &[String]) -> String {
    format!(
        "these roles have md5 passwords, and need a rule with md5 in `access`: {:.300}",
        roles.join(", ")
    )
}

impl Source {
    /// The reasons against an import that need no look at the nodes.
    pub fn obstacles(&self, target: &InitOptions, staged: Option<&Staged>) -> Vec<String> {
        let InitOptions { version, database, parameters, .. } = target;
        let limit = parameters.get("max_prepared_transactions").and_then(|it| it.parse().ok());
        let rules = [
            (
                self.version != *version,
                format!(
                    "the source has PostgreSQL {}, and {database} has {version}: create it with \
                     the source's `version`, and upgrade afterwards",
                    self.version
                ),
            ),
            (self.is_standby, "the source is a standby: give its primary".to_owned()),
            (!self.may_replicate, "the credential's role lacks REPLICATION".to_owned()),
            (
                self.may_replicate && self.replication_error.is_some(),
                format!(
                    "the source refuses replication: {}",
                    self.replication_error.as_deref().unwrap_or_default()
                ),
            ),
            (
                !self.tablespaces.is_empty(),
                format!(
                    "the source has the tablespaces {:.300}: move their tables, and drop them",
                    self.tablespaces.join(", ")
                ),
            ),
            (
                self.wal_segment_bytes != WAL_SEGMENT_BYTES,
                "the source's WAL segments do not have 16 MiB: use pg_dump".to_owned(),
            ),
            (
                !self.databases.contains(database),
                format!(
                    "the source has no SQL database {database}, only {:.300}: take one of these \
                     but postgres as `db_name`, or run CREATE DATABASE {database} there. An empty \
                     SQL database will do, because all others come too",
                    self.databases.join(", ")
                ),
            ),
            (self.has_own_role, format!("the source has a role {SUPERUSER_ROLE}: rename it")),
            (
                self.prepared_transactions > limit.unwrap_or(0),
                "the source has prepared transactions: end them, or raise \
                 max_prepared_transactions by db_configure"
                    .to_owned(),
            ),
            (
                staged.is_some_and(|staged| staged.system_id != self.system_id),
                "the source's system identifier is not that of the copy: give the first source, or \
                 begin anew after `abort: true`"
                    .to_owned(),
            ),
            (
                staged.is_none() && self.has_slot,
                format!(
                    "the source has the slot {SLOT} of another import: bring that import's node \
                     back, or drop the slot by `abort: true`"
                ),
            ),
        ];
        rules.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text).collect()
    }

    /// The parameters to take over, if the nodes accept them.
    pub fn wanted_parameters(&self, target: &InitOptions) -> BTreeMap<String, String> {
        let mut wanted = self.parameters.clone();
        // Libraries need each node's consent, and the agent reads the log in English.
        let is_own = |name: &str| [server_parameters::LIBRARIES, "lc_messages"].contains(&name);
        wanted.retain(|name, value| {
            self.session_parameters.contains(name)
                && server_parameters::accept_value(name, value).is_ok()
                && !is_own(name)
                && !target.parameters.contains_key(name)
        });
        wanted
    }

    /// The rules for a database that has none. They admit what the default admits, apart from the
    /// source's superusers, whom the source may have kept off the network.
    ///
    /// # Errors
    /// A superuser's name fits into no rule.
    pub fn default_access(&self) -> Result<Vec<String>, String> {
        let reject = |name| format!("host all {name} all reject");
        let others = "hostssl all all all scram-sha-256".to_owned();
        let rules = Vec::from_iter(self.superusers.iter().map(reject).chain([others]));
        access_rules::parse(&rules).map_err(|_| {
            let names = self.superusers.join(", ");
            format!("no rule can name the superusers {names:.300}: give the database `access`")
        })
    }

    fn parameter_warnings(&self, taken: &BTreeMap<String, String>) -> Vec<String> {
        let (mut settable, mut refused) = (Vec::new(), Vec::new());
        for (name, value) in self.parameters.iter().filter(|(name, _)| !taken.contains_key(*name)) {
            let entry = format!("{name}={value}");
            let is_settable = name == server_parameters::LIBRARIES
                || server_parameters::accept_value(name, value).is_ok();
            if is_settable { settable.push(entry) } else { refused.push(entry) }
        }
        let taken = Vec::from_iter(taken.iter().map(|(name, value)| format!("{name}={value}")));
        let lists = [
            ("these parameters of the source are taken over at the finish", &taken),
            ("these parameters of the source are not taken over; see db_configure", &settable),
            ("these parameters of the source cannot be set here", &refused),
            (
                "compare these yourself, because the login has its own values",
                &self.hidden_parameters,
            ),
        ];
        let named = lists.into_iter().filter(|(_, items)| !items.is_empty());
        named.map(|(text, items)| format!("{text}: {}", items.join(", "))).collect()
    }

    pub fn warnings(&self, taken: &BTreeMap<String, String>) -> Vec<String> {
        let lists = [
            ("these unlogged tables arrive empty", &self.unlogged_tables),
            ("these logical slots are not copied", &self.logical_slots),
        ];
        let named = lists.into_iter().filter(|(_, items)| !items.is_empty());
        let mut warnings = self.parameter_warnings(taken);
        warnings.extend(named.map(|(text, items)| format!("{text}: {:.1000}", items.join(", "))));
        warnings.extend((!self.md5_roles.is_empty()).then(|| describe_md5_roles(&self.md5_roles)));
        if self.libraries.is_none() {
            let text = "the source's preloaded libraries are checked only after the copy, because \
                        the credential's role lacks pg_read_all_settings. That also hides some \
                        other parameters";
            warnings.push(text.to_owned());
        }
        if self.parameters.get("synchronous_standby_names").is_some_and(|it| it.contains('*')) {
            let text = "the source's synchronous_standby_names has *, so the copy alone may \
                        confirm its commits: name the source's own standbys there";
            warnings.push(text.to_owned());
        }
        if self.other_standbys > 0 {
            let text = "the source has other standbys: make sure that nothing promotes one when \
                        you shut the source down";
            warnings.push(text.to_owned());
        }
        warnings
    }
}
