//! Node settings: `<data>/tiebeamd.yaml`, this node's own file.
//!
//! This module defines the settings with their defaults and validation. [`key_table`] documents
//! every key, [`load`] reads the file, the environment and the flags, [`template`] renders the
//! commented file, and [`reload`] applies changes on SIGHUP. Settings are not replicated, so each
//! node's root user controls them. They contain no secrets. Errors are returned and never cause a
//! panic.

pub mod byte_size;
pub mod key_table;
pub mod load;
mod parse;
pub mod reload;
pub mod template;

pub use byte_size::ByteSize;
pub use load::SettingsError;

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use tiebeam_databases::node_requests::DatabaseNodeSettings;

/// The file's name below the data folder.
pub const FILE: &str = "tiebeamd.yaml";

/// Everything that can be set on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NodeSettings {
    /// The address for clients and peers.
    pub listen: SocketAddr,
    /// The `HOST:PORT` that is advertised to clients and peers, if it differs from `listen`.
    pub advertise: Option<String>,
    /// Whether stored jobs and controllers are paused while this node is the master.
    pub safe_mode: bool,
    /// Handling of RPC calls, and the allowed origins and hosts.
    pub rpc: RpcSettings,
    /// The unauthenticated metrics listener.
    pub metrics: MetricsSettings,
    /// The web console.
    pub console: WebConsoleSettings,
    /// Loading firmware images and serving them to BMCs.
    pub images: FirmwareImageServingSettings,
    /// The copies of the buckets' files, and the port for BucketFS clients.
    pub files: BucketAndTemplateFileSettings,
    /// The disks, user and programs of database instances.
    pub databases: DatabaseNodeSettings,
    /// The policy for the programs that jobs may run on this node.
    pub exec: CommandExecutionSettings,
    /// The daemon's own log.
    pub log: LoggingSettings,
    /// The size limit of the job history on this node's disk.
    pub history: JobHistorySizeSettings,
    /// Thresholds for free disk space.
    pub disk: FreeDiskSpaceSettings,
    /// The socket for local callers.
    pub unix_socket: UnixSocketSettings,
    /// The connections among members.
    pub peer: PeerAddressSettings,
    /// Raft's timing.
    pub raft: RaftSettings,
}

/// The settings file's section `rpc`: handling of calls, and the allowed origins and hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RpcSettings {
    /// Whether a follower redirects or forwards calls that are meant for the master.
    pub on_follower: FollowerRpcRoutingMode,
    /// Origins from which a browser may call.
    pub origins: Vec<String>,
    /// Allowed values of the `Host` header, in addition to the members' own names.
    pub hosts: Vec<String>,
    /// See [`NodeSettings::allows_stale_reads`].
    pub stale_reads: Option<bool>,
}

/// Value of `rpc.on_follower`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FollowerRpcRoutingMode {
    /// Answer `302` with the master's address.
    #[default]
    Redirect,
    /// Pass the call to the master.
    Forward,
}

/// The settings file's section `metrics`: the unauthenticated metrics listener.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MetricsSettings {
    /// A plain HTTP listener on loopback.
    pub listen: Option<SocketAddr>,
}

/// The settings file's section `exec`: the programs that jobs may run on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CommandExecutionSettings {
    /// Whether jobs may start programs here at all.
    pub enabled: bool,
    /// Absolute paths of the programs that may be started.
    pub allow: Vec<String>,
    /// The operating system users that the programs may run as.
    pub users: Vec<String>,
    /// The plug-ins that may run, as `NAME[:USER]`.
    pub plugins: Vec<String>,
    /// The limit of stored output per command.
    pub output_bytes_max: ByteSize,
}

/// The settings file's section `log`: the daemon's own logging.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LoggingSettings {
    /// The minimum level that is logged.
    pub level: LogLevel,
    /// The format of log lines.
    pub format: LogFormat,
}

/// Value of `log.level`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Failures of the daemon.
    Error,
    /// Conditions that need attention.
    Warn,
    /// Notable state changes in normal operation.
    #[default]
    Info,
    /// Individual processing steps, for debugging.
    Debug,
    /// Everything, down to single messages.
    Trace,
}

impl LogLevel {
    /// The level's name in the settings file.
    pub const fn name(self) -> &'static str {
        match self {
            LogLevel::Error => "error",
            LogLevel::Warn => "warn",
            LogLevel::Info => "info",
            LogLevel::Debug => "debug",
            LogLevel::Trace => "trace",
        }
    }
}

/// Value of `log.format`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The settings file's section `history`: the size limit of the job history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct JobHistorySizeSettings {
    /// Bytes that the history may use on this node.
    pub bytes_max: ByteSize,
    pub job_files: bool,
    pub chain_days: usize,
}

/// The settings file's section `disk`: thresholds for free disk space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct FreeDiskSpaceSettings {
    /// With fewer free bytes than this, jobs that change something are refused.
    pub free_bytes_min: ByteSize,
    /// The minimum of free space in percent of the file system. The larger of the two minimums
    /// counts.
    pub free_percent_min: u8,
    /// Bytes of the reserve file; 0 for none.
    pub reserve_bytes: ByteSize,
}

/// The settings file's section `unix_socket`: access for local callers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct UnixSocketSettings {
    /// The group that may connect.
    pub group: String,
    /// Whether this node treats a caller who is root on another member's unix socket as the cluster
    /// user `root`.
    pub remote_root: bool,
}

/// The settings file's section `peer`: the connections among members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PeerAddressSettings {
    /// Reserved for a separate port for peer connections. This version rejects any value other than
    /// `null`.
    pub listen: Option<SocketAddr>,
    /// `NODE=HOST:PORT` overrides for members whose address in the configuration is outdated.
    pub addresses: Vec<String>,
}

impl PeerAddressSettings {
    /// `addresses` by node id; `None` if an entry is malformed.
    pub fn addresses_by_node(&self) -> Option<BTreeMap<u32, String>> {
        let read = |entry: &String| {
            let (node, address) = entry.split_once('=')?;
            split_host_port(address)?;
            Some((node.parse().ok()?, address.to_owned()))
        };
        self.addresses.iter().map(read).collect()
    }
}

/// The settings file's section `raft`: election and heartbeat timing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RaftSettings {
    /// One tick, in milliseconds.
    pub tick_ms: u32,
    /// Ticks without a message from the master until a member campaigns.
    pub election_ticks: u32,
    /// Ticks between the master's heartbeats. Heartbeats cause two thirds of an idle node's load.
    pub heartbeat_ticks: u32,
}

/// The settings file's section `images`: loading firmware images and serving them to BMCs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct FirmwareImageServingSettings {
    /// The address at which BMCs fetch images.
    pub listen: Option<SocketAddr>,
    /// The address that is given to BMCs, if it differs from `listen`.
    pub advertise: Option<SocketAddr>,
    /// The only directory from which firmware images may be loaded.
    pub folder: Option<std::path::PathBuf>,
}

/// The settings file's section `files`: local copies of buckets, the BucketFS port, and the
/// directories that templates may write to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BucketAndTemplateFileSettings {
    /// The directory in which programs on this machine find the buckets.
    pub folder: Option<std::path::PathBuf>,
    /// The TLS port for BucketFS clients.
    pub listen: Option<SocketAddr>,
    /// The directories below which templates may write.
    pub allow: Vec<std::path::PathBuf>,
    /// Whether this node refuses downloads that need a login while it has no master.
    pub private_needs_master: bool,
}

/// The settings file's section `console`: the web console.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WebConsoleSettings {
    /// Whether this node serves the console.
    pub enabled: bool,
    /// Seconds without user input after which a session ends.
    pub idle_s: u64,
}

impl Default for WebConsoleSettings {
    fn default() -> WebConsoleSettings {
        WebConsoleSettings { enabled: true, idle_s: 3600 }
    }
}

impl Default for NodeSettings {
    fn default() -> NodeSettings {
        NodeSettings {
            // Listen on loopback by default, so that a daemon that was started by mistake is not
            // reachable from the network.
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 20003)),
            advertise: None,
            safe_mode: false,
            rpc: RpcSettings::default(),
            metrics: MetricsSettings::default(),
            console: WebConsoleSettings::default(),
            images: FirmwareImageServingSettings::default(),
            files: BucketAndTemplateFileSettings::default(),
            databases: DatabaseNodeSettings::default(),
            exec: CommandExecutionSettings::default(),
            log: LoggingSettings::default(),
            history: JobHistorySizeSettings::default(),
            disk: FreeDiskSpaceSettings::default(),
            unix_socket: UnixSocketSettings::default(),
            peer: PeerAddressSettings::default(),
            raft: RaftSettings::default(),
        }
    }
}

impl Default for CommandExecutionSettings {
    fn default() -> CommandExecutionSettings {
        CommandExecutionSettings {
            enabled: false,
            allow: Vec::new(),
            users: vec!["nobody".to_owned()],
            plugins: Vec::new(),
            output_bytes_max: ByteSize(16 << 20),
        }
    }
}

/// Harmless, read-only programs that jobs may run by default in a `tiebeamd dev` cluster.
const DEV_PROGRAMS: [&str; 10] = [
    "/bin/date",
    "/bin/echo",
    "/bin/hostname",
    "/bin/sleep",
    "/bin/uname",
    "/usr/bin/date",
    "/usr/bin/echo",
    "/usr/bin/id",
    "/usr/bin/sleep",
    "/usr/bin/uptime",
];

impl CommandExecutionSettings {
    /// The defaults on the nodes of `tiebeamd dev`.
    pub fn dev_defaults() -> CommandExecutionSettings {
        let uid = nix::unistd::geteuid();
        let own = nix::unistd::User::from_uid(uid).ok().flatten().filter(|_| !uid.is_root());
        let exec = CommandExecutionSettings::default();
        CommandExecutionSettings {
            enabled: true,
            allow: DEV_PROGRAMS.map(str::to_owned).into(),
            // Only root can run programs as another user.
            users: own.map_or(exec.users, |user| vec![user.name]),
            plugins: vec!["*".to_owned()],
            ..CommandExecutionSettings::default()
        }
    }

    /// The entries of `exec.plugins`, each as a name and a user.
    pub fn plugin_entries(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        self.plugins.iter().map(|entry| match entry.split_once(':') {
            Some((name, user)) => (name, Some(user)),
            None => (entry.as_str(), None),
        })
    }
}

impl Default for JobHistorySizeSettings {
    fn default() -> JobHistorySizeSettings {
        JobHistorySizeSettings { bytes_max: ByteSize(20 << 30), job_files: true, chain_days: 0 }
    }
}

impl Default for FreeDiskSpaceSettings {
    fn default() -> FreeDiskSpaceSettings {
        FreeDiskSpaceSettings {
            free_bytes_min: ByteSize(1 << 30),
            free_percent_min: 0,
            reserve_bytes: ByteSize(64 << 20),
        }
    }
}

impl Default for UnixSocketSettings {
    fn default() -> UnixSocketSettings {
        UnixSocketSettings { group: "tiebeam".to_owned(), remote_root: true }
    }
}

impl Default for RaftSettings {
    fn default() -> RaftSettings {
        RaftSettings { tick_ms: 50, election_ticks: 20, heartbeat_ticks: 4 }
    }
}

impl NodeSettings {
    /// Whether `values` may answer without a master.
    pub fn allows_stale_reads(&self) -> bool {
        self.rpc.stale_reads.unwrap_or(!self.files.private_needs_master)
    }

    /// The `HOST:PORT` that is advertised to clients and peers.
    pub fn advertised_address(&self) -> String {
        self.advertise.clone().unwrap_or_else(|| self.listen.to_string())
    }

    /// The hosts, without ports, that this node's certificate must cover.
    pub fn certificate_hosts(&self) -> Vec<String> {
        let advertised = self.advertised_address();
        let advertised = split_host_port(&advertised).map(|(host, _)| host.to_owned());
        let mut hosts = vec![self.listen.ip().to_string()];
        hosts.extend(advertised.filter(|host| *host != hosts[0]));
        hosts
    }

    /// Validates the constraints that the types cannot express.
    ///
    /// # Errors
    /// Names the first key whose value is invalid, or that this version does not support.
    pub fn validate(&self) -> Result<(), SettingsError> {
        if self.peer.listen.is_some() {
            return Err(SettingsError::NotInThisVersion("peer.listen"));
        }
        self.first_invalid_key()
            .map_or(Ok(()), |(key, reason)| Err(SettingsError::Value { key, reason }))
    }

    /// The first key with an invalid value, and the reason.
    fn first_invalid_key(&self) -> Option<(&'static str, &'static str)> {
        let NodeSettings { exec, raft, disk, databases, .. } = self;
        let election_min = raft.heartbeat_ticks.saturating_mul(3);
        let absolute = |path: &String| path.starts_with('/') && !path.split('/').any(|p| p == "..");
        let is_absolute = |path: &std::path::PathBuf| path.is_absolute();
        let loopback = self.metrics.listen.is_none_or(|address| address.ip().is_loopback());
        let advertise = self.advertise.as_deref();
        let are_origins_valid = self.rpc.origins.iter().all(|origin| is_valid_http_origin(origin));
        let checks = [
            (self.listen.port() != 0, "listen", "the port must be given"),
            (
                advertise.is_none_or(|text| split_host_port(text).is_some()),
                "advertise",
                "it must be HOST:PORT",
            ),
            (
                advertise.is_some() || !self.listen.ip().is_unspecified(),
                "advertise",
                "it must be given, because `listen` means every address",
            ),
            (are_origins_valid, "rpc.origins", "not SCHEME://HOST"),
            (
                self.rpc.hosts.iter().all(|h| is_ipv4_or_dns_name(h) || is_ipv6(h)),
                "rpc.hosts",
                "not a host without port",
            ),
            (
                self.peer.addresses_by_node().is_some(),
                "peer.addresses",
                "each is NODE=HOST:PORT, such as 12=10.0.0.12:20003",
            ),
            (loopback, "metrics.listen", "it has no login and no TLS: loopback only"),
            ((1..=28_800).contains(&self.console.idle_s), "console.idle_s", "1 to 28800"),
            (self.images.listen.is_none_or(|at| at.port() != 0), "images.listen", "give the port"),
            (self.images.folder.iter().all(|at| at.is_absolute()), "images.folder", "not absolute"),
            (self.files.folder.iter().all(|at| at.is_absolute()), "files.folder", "not absolute"),
            (self.files.allow.iter().all(|at| at.is_absolute()), "files.allow", "not absolute"),
            (self.files.listen.is_none_or(|at| at.port() != 0), "files.listen", "give the port"),
            (databases.disks.values().all(is_absolute), "databases.disks", "not absolute"),
            (databases.programs.iter().all(is_absolute), "databases.programs", "not absolute"),
            (
                databases.certificate.iter().all(is_absolute),
                "databases.certificate",
                "not absolute",
            ),
            (databases.key.iter().all(is_absolute), "databases.key", "not absolute"),
            (exec.allow.iter().all(absolute), "exec.allow", "programs are absolute paths"),
            (exec.users.iter().all(|u| !u.is_empty()), "exec.users", "a name is empty"),
            (
                exec.plugin_entries().all(is_valid_plugin_entry),
                "exec.plugins",
                "each is NAME[:USER]",
            ),
            (exec.output_bytes_max.0 >= 64 << 10, "exec.output_bytes_max", "at least 64KiB"),
            (self.history.bytes_max.0 >= 64 << 20, "history.bytes_max", "at least 64MiB"),
            (disk.free_percent_min <= 50, "disk.free_percent_min", "at most 50"),
            (disk.reserve_bytes.0 <= 64 << 30, "disk.reserve_bytes", "at most 64GiB"),
            (!self.unix_socket.group.is_empty(), "unix_socket.group", "it must have a name"),
            ((10..=1000).contains(&raft.tick_ms), "raft.tick_ms", "10 to 1000"),
            ((1..=100).contains(&raft.heartbeat_ticks), "raft.heartbeat_ticks", "1 to 100"),
            (
                (election_min..=1000).contains(&raft.election_ticks),
                "raft.election_ticks",
                "at least three heartbeats, at most 1000",
            ),
        ];
        checks.into_iter().find(|(fits, ..)| !fits).map(|(_, key, reason)| (key, reason))
    }
}

/// Splits `HOST:PORT`. An IPv6 host must be in brackets, which are stripped.
pub fn split_host_port(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port != 0)?;
    let inner = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    match inner {
        Some(address) => address.parse::<std::net::Ipv6Addr>().ok().map(|_| (address, port)),
        None => is_ipv4_or_dns_name(host).then_some((host, port)),
    }
}

/// Whether a string is an IPv4 address or a DNS name, without port.
fn is_ipv4_or_dns_name(text: &str) -> bool {
    (1..=253).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.'))
}

/// Whether a string is an IPv6 address, without brackets.
fn is_ipv6(text: &str) -> bool {
    text.parse::<std::net::Ipv6Addr>().is_ok()
}

fn is_valid_plugin_entry((name, user): (&str, Option<&str>)) -> bool {
    user != Some("") && (name == "*" || tiebeam_proto::plugin::check_plugin_name(name).is_ok())
}

fn is_valid_http_origin(text: &str) -> bool {
    let host = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    host.is_some_and(|host| {
        let address = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        address.map_or(is_ipv4_or_dns_name(host), is_ipv6) || split_host_port(host).is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_work_and_are_safe() {
        let settings = NodeSettings::default();
        settings.validate().expect("defaults");
        assert!(!settings.exec.enabled && settings.exec.allow.is_empty());
        assert_eq!(settings.exec.users, ["nobody"]);
        assert!(settings.listen.ip().is_loopback());
        assert_eq!(settings.advertised_address(), "127.0.0.1:20003");
        assert_eq!(settings.certificate_hosts(), ["127.0.0.1"]);
    }

    #[test]
    fn invalid_values_are_refused_by_key() {
        type Change = fn(&mut NodeSettings);
        let table: [(&str, Change); 13] = [
            ("listen", |s| s.listen.set_port(0)),
            ("advertise", |s| s.listen = SocketAddr::from(([0, 0, 0, 0], 20003))),
            ("advertise", |s| s.advertise = Some("host".to_owned())),
            ("rpc.origins", |s| s.rpc.origins = vec!["ui.example".to_owned()]),
            ("rpc.hosts", |s| s.rpc.hosts = vec!["ui.example:1".to_owned()]),
            ("metrics.listen", |s| s.metrics.listen = "10.0.0.1:9".parse().ok()),
            ("exec.allow", |s| s.exec.allow = vec!["ls".to_owned()]),
            ("exec.allow", |s| s.exec.allow = vec!["/bin/../x".to_owned()]),
            ("disk.free_percent_min", |s| s.disk.free_percent_min = 99),
            ("disk.reserve_bytes", |s| s.disk.reserve_bytes = ByteSize(1 << 40)),
            ("raft.tick_ms", |s| s.raft.tick_ms = 1),
            ("raft.election_ticks", |s| s.raft.election_ticks = 3),
            ("peer.listen", |s| s.peer.listen = "127.0.0.1:9".parse().ok()),
        ];
        for (key, change) in table {
            let mut settings = NodeSettings::default();
            change(&mut settings);
            let error = settings.validate().expect_err(key).to_string();
            assert!(error.contains(key), "{key}: {error}");
        }
    }

    #[test]
    fn addresses_of_ipv6_can_be_allowed() {
        let mut settings = NodeSettings::default();
        settings.rpc.hosts = vec!["2001:db8::5".to_owned()];
        settings.rpc.origins = vec!["https://[::1]".to_owned(), "https://[::1]:8443".to_owned()];
        settings.validate().expect("requests can have them");
        for origin in ["https://[::1", "https://::1", "https://[ui.example]"] {
            settings.rpc.origins = vec![origin.to_owned()];
            assert!(settings.validate().is_err(), "{origin}");
        }
    }

    #[test]
    fn host_and_port_are_split() {
        for (text, expected) in [
            ("n11.example:20003", Some(("n11.example", 20003))),
            ("[::1]:1", Some(("::1", 1))),
            ("::1:1", None),
            ("n11:0", None),
            ("n11", None),
            (":1", None),
            ("a b:1", None),
        ] {
            assert_eq!(split_host_port(text), expected, "{text}");
        }
        let advertise = Some("n11.example:20003".to_owned());
        let settings = NodeSettings { advertise, ..NodeSettings::default() };
        assert_eq!(settings.certificate_hosts(), ["127.0.0.1", "n11.example"]);
    }
}
