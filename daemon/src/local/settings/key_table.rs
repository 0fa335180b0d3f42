//! The keys of the settings file, each with its help, its environment variable, and whether SIGHUP
//! reloads it.
//!
//! The commented file, the environment variable names and the reload are all derived from this
//! table. A test checks that it matches [`super::NodeSettings`].

/// The syntax of a value in an environment variable or flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeSettingSyntax {
    /// A string.
    Text,
    /// An optional string. The empty string means "not set".
    Optional,
    /// `true` or `false`, nothing else.
    Bool,
    /// Decimal digits.
    Number,
    /// Comma-separated entries. An empty string is an empty list.
    List,
    /// Comma-separated entries of the form `NAME=VALUE`.
    Map,
}

/// The description of one key in the settings file.
#[derive(Clone, Copy, Debug)]
pub struct NodeSettingDeclaration {
    /// `section.name`, or only the name for a top-level key.
    pub path: &'static str,
    pub kind: NodeSettingSyntax,
    /// Whether SIGHUP can change the value. Otherwise a change needs a restart.
    pub reloadable: bool,
    /// The help text, in lines of at most 85 characters.
    pub doc: &'static [&'static str],
}

const fn define_setting_key(
    path: &'static str,
    kind: NodeSettingSyntax,
    reloadable: bool,
    doc: &'static [&'static str],
) -> NodeSettingDeclaration {
    NodeSettingDeclaration { path, kind, reloadable, doc }
}

/// All keys, in the order of the file.
pub const KEYS: &[NodeSettingDeclaration] = &[
    define_setting_key(
        "listen",
        NodeSettingSyntax::Text,
        false,
        &[
            "ADDRESS:PORT where clients and other nodes connect. All traffic uses TLS on this",
            "port. 0.0.0.0 and [::] mean every address, and require `advertise` to be set.",
        ],
    ),
    define_setting_key(
        "advertise",
        NodeSettingSyntax::Optional,
        false,
        &["HOST:PORT announced to clients and other nodes, if it differs from `listen`."],
    ),
    define_setting_key(
        "safe_mode",
        NodeSettingSyntax::Bool,
        true,
        &[
            "As the master, run no stored jobs, schedules, automatic jobs or feeds. New calls and",
            "databases still run. Use it on all voters if the masters die one after another.",
        ],
    ),
    define_setting_key(
        "rpc.on_follower",
        NodeSettingSyntax::Text,
        true,
        &[
            "How this node handles a call while it is not the master: `redirect` answers 302 with",
            "the master's address, and `forward` passes the call on to the master.",
        ],
    ),
    define_setting_key(
        "rpc.origins",
        NodeSettingSyntax::List,
        true,
        &[
            "Origins (SCHEME://HOST[:PORT]) whose web pages may call this node. By default there",
            "are none, so requests that a browser sends for such pages are refused.",
        ],
    ),
    define_setting_key(
        "rpc.hosts",
        NodeSettingSyntax::List,
        true,
        &["Names, without a port, accepted in `Host` besides the nodes' addresses and names."],
    ),
    define_setting_key(
        "rpc.stale_reads",
        NodeSettingSyntax::Bool,
        true,
        &[
            "Whether callers of `values` may ask for an answer while there is no master. Without",
            "one, this node does not learn that a token or a permit was revoked. The default is",
            "true, unless `files.private_needs_master` is set.",
        ],
    ),
    define_setting_key(
        "metrics.listen",
        NodeSettingSyntax::Optional,
        false,
        &[
            "ADDRESS:PORT of a plain HTTP listener for /metrics. It has no login, so use loopback",
            "only.",
        ],
    ),
    define_setting_key(
        "console.enabled",
        NodeSettingSyntax::Bool,
        true,
        &["Whether this node serves /console/ to browsers."],
    ),
    define_setting_key(
        "console.idle_s",
        NodeSettingSyntax::Number,
        true,
        &["Seconds without a click or a key press after which a console session ends."],
    ),
    define_setting_key(
        "images.listen",
        NodeSettingSyntax::Optional,
        false,
        &["ADDRESS:PORT of a plain HTTP listener from which BMCs fetch firmware images."],
    ),
    define_setting_key(
        "images.advertise",
        NodeSettingSyntax::Optional,
        true,
        &["IP:PORT announced to BMCs, if they reach that listener through NAT."],
    ),
    define_setting_key(
        "images.folder",
        NodeSettingSyntax::Optional,
        true,
        &["The only directory on this machine from which firmware_image_load may read."],
    ),
    define_setting_key(
        "files.folder",
        NodeSettingSyntax::Optional,
        true,
        &[
            "The directory in which this node keeps a copy of each bucket, for its programs. It",
            "must be outside the data directory. Under systemd the default is /var/cache/tiebeam.",
        ],
    ),
    define_setting_key(
        "files.listen",
        NodeSettingSyntax::Optional,
        true,
        &["ADDRESS:PORT of a second TLS port, which serves only the buckets to BucketFS clients."],
    ),
    define_setting_key(
        "files.allow",
        NodeSettingSyntax::List,
        true,
        &[
            "The directories below which templates may write. Whoever may write into one such as",
            "/etc/cron.d can run any program as root.",
        ],
    ),
    define_setting_key(
        "files.private_needs_master",
        NodeSettingSyntax::Bool,
        true,
        &[
            "Refuse downloads from private buckets while there is no master. Without one, this",
            "node does not learn that a token or a password was revoked.",
        ],
    ),
    define_setting_key(
        "databases.disks",
        NodeSettingSyntax::Map,
        false,
        &[
            "The directories in which volumes are created, by name: {disk1: /srv/tiebeam}.",
            "A node without disks takes no database. A disk must be outside the data directory.",
        ],
    ),
    define_setting_key(
        "databases.user",
        NodeSettingSyntax::Text,
        false,
        &["The system user that runs PostgreSQL, if the daemon runs as root."],
    ),
    define_setting_key(
        "databases.programs",
        NodeSettingSyntax::List,
        false,
        &[
            "Directories with PostgreSQL's programs. If empty: /usr/lib/postgresql/*/bin,",
            "/usr/pgsql-*/bin and PATH.",
        ],
    ),
    define_setting_key(
        "databases.libraries",
        NodeSettingSyntax::List,
        true,
        &[
            "Libraries that a database may preload, beside pg_stat_statements and auto_explain:",
            "[pg_cron, pgaudit]. A library runs as the databases' system user.",
        ],
    ),
    define_setting_key(
        "databases.certificate",
        NodeSettingSyntax::Optional,
        true,
        &[
            "A PEM file with the certificate and chain that this node's PostgreSQL presents. It",
            "is read again at each SIGHUP. By default each instance signs its own.",
        ],
    ),
    define_setting_key(
        "databases.key",
        NodeSettingSyntax::Optional,
        true,
        &["A PEM file with that certificate's key, without a passphrase, if it is another file."],
    ),
    define_setting_key(
        "exec.enabled",
        NodeSettingSyntax::Bool,
        true,
        &["Whether jobs may start programs on this node at all."],
    ),
    define_setting_key(
        "exec.allow",
        NodeSettingSyntax::List,
        true,
        &["The programs that may be started, as absolute paths. Nothing else is ever started."],
    ),
    define_setting_key(
        "exec.users",
        NodeSettingSyntax::List,
        true,
        &[
            "The operating system users that programs may run as. The first one is the default.",
            "Nothing runs as uid 0 unless `root` is named here.",
        ],
    ),
    define_setting_key(
        "exec.plugins",
        NodeSettingSyntax::List,
        true,
        &[
            "The plug-ins that may run, as NAME or NAME:USER, where * is any name. The default",
            "user is nobody. An entry lets the administrators run any program as its user.",
        ],
    ),
    define_setting_key(
        "exec.output_bytes_max",
        NodeSettingSyntax::Text,
        true,
        &["Maximum output kept per command. Further output is dropped and counted."],
    ),
    define_setting_key(
        "log.level",
        NodeSettingSyntax::Text,
        true,
        &["The minimum level of the daemon's own log: error, warn, info, debug or trace."],
    ),
    define_setting_key(
        "log.format",
        NodeSettingSyntax::Text,
        false,
        &["The format of log lines on standard error: `text` or `json`."],
    ),
    define_setting_key(
        "history.bytes_max",
        NodeSettingSyntax::Text,
        true,
        &[
            "Maximum size of the history. Warns at 80 %. Above the limit, the oldest records are",
            "deleted, and those of reads go first.",
        ],
    ),
    define_setting_key(
        "history.job_files",
        NodeSettingSyntax::Bool,
        false,
        &["Whether jobs/ has a file for each job. `tiebeam file` works without them."],
    ),
    define_setting_key(
        "history.chain_days",
        NodeSettingSyntax::Number,
        false,
        &[
            "The number of days that jobs/ keeps, with their lines of the hash chains. The history",
            "itself is not affected. With 0, a day stays as long as its records.",
        ],
    ),
    define_setting_key(
        "disk.free_bytes_min",
        NodeSettingSyntax::Text,
        true,
        &[
            "If the data directory has less free space than this, jobs that change something are",
            "refused as too_busy. Reads still work, and running jobs can finish.",
        ],
    ),
    define_setting_key(
        "disk.free_percent_min",
        NodeSettingSyntax::Number,
        true,
        &["The same limit as a percentage of the file system. The larger of the two applies."],
    ),
    define_setting_key(
        "disk.reserve_bytes",
        NodeSettingSyntax::Text,
        true,
        &[
            "Size of the file `reserve` in the data directory, or 0 for none. When free space",
            "falls below half this size, the reserve is released to finish work and truncate the",
            "log.",
        ],
    ),
    define_setting_key(
        "unix_socket.group",
        NodeSettingSyntax::Text,
        false,
        &["The operating system group that may connect to tiebeam.sock."],
    ),
    define_setting_key(
        "unix_socket.remote_root",
        NodeSettingSyntax::Bool,
        true,
        &["Whether root on another node's socket counts as the cluster's `root` on this node."],
    ),
    define_setting_key(
        "peer.listen",
        NodeSettingSyntax::Optional,
        false,
        &["ADDRESS:PORT of a second port, for nodes only. (Not supported in this version.)"],
    ),
    define_setting_key(
        "peer.addresses",
        NodeSettingSyntax::List,
        true,
        &[
            "NODE=HOST:PORT of nodes that have moved, for use when there is no master to run",
            "node_modify. Remove the entries once the configuration has the new addresses.",
        ],
    ),
    define_setting_key(
        "raft.tick_ms",
        NodeSettingSyntax::Number,
        false,
        &[
            "Length of one tick of the replicated log in milliseconds. Must be the same on all",
            "nodes.",
        ],
    ),
    define_setting_key(
        "raft.election_ticks",
        NodeSettingSyntax::Number,
        false,
        &[
            "Ticks without hearing from the master before a node starts an election. At least 3",
            "heartbeats.",
        ],
    ),
    define_setting_key(
        "raft.heartbeat_ticks",
        NodeSettingSyntax::Number,
        false,
        &["Ticks between two heartbeats from the master."],
    ),
];

impl NodeSettingDeclaration {
    /// The key's environment variable: `TIEBEAMD_<SECTION>_<KEY>`.
    pub fn env_var(&self) -> String {
        format!("{}{}", super::load::PREFIX, self.path.replace('.', "_").to_uppercase())
    }

    /// The key's JSON pointer (RFC 6901) into the serialized settings.
    pub fn json_pointer(&self) -> String {
        format!("/{}", self.path.replace('.', "/"))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::NodeSettings, *};
    use serde_json::Value;
    use std::collections::BTreeSet;

    fn leaves(prefix: &str, value: &Value, into: &mut BTreeSet<String>) {
        for (name, value) in value.as_object().expect("a section") {
            let path = format!("{prefix}{name}");
            match value {
                // Sections do not nest, so a map inside a section is one key.
                Value::Object(_) if prefix.is_empty() => leaves(&format!("{path}."), value, into),
                _ => assert!(into.insert(path)),
            }
        }
    }

    #[test]
    fn the_table_has_every_key_once_and_no_other() {
        let mut expected = BTreeSet::new();
        leaves("", &serde_json::to_value(NodeSettings::default()).expect("json"), &mut expected);
        let listed: BTreeSet<String> = KEYS.iter().map(|key| key.path.to_owned()).collect();
        assert_eq!(listed, expected);
        assert_eq!(KEYS.len(), expected.len(), "a key stands twice");
        let variables: BTreeSet<String> =
            KEYS.iter().map(NodeSettingDeclaration::env_var).collect();
        assert_eq!(variables.len(), KEYS.len(), "two keys with one variable");
    }

    #[test]
    fn every_key_is_documented_in_lines_that_fit() {
        for key in KEYS {
            assert!(!key.doc.is_empty(), "{}", key.path);
            assert!(key.doc.iter().all(|line| line.len() <= 85), "{}", key.path);
        }
    }
}
