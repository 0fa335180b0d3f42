//! Writes an instance's configuration and password file.
//!
//! These files lie beside the data directory, so `pg_rewind` and `pg_basebackup` do not copy them.

use crate::instance_directory::PostgresInstanceDirectory;
use crate::wal_archiver::WalSegmentArchiveAction;
use crate::{control_file, format_path_error};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use tiebeam_databases::agent_protocol::DesiredState;
use tiebeam_databases::agent_rules::observations_and_actions::{
    PostgresReplicationSettings, SynchronousStandbyNames,
};
use tiebeam_databases::config::SUPERUSER_ROLE;

/// A custom PostgreSQL parameter that holds the [`PostgresReplicationSettings`] as JSON. The agent
/// queries it to learn which settings the server has loaded. A restarted agent reads it from
/// `postgresql.conf` to recover the settings.
pub(crate) const SETTINGS_PARAMETER: &str = "tiebeam.replication";

/// A custom parameter that shows which revision of the configuration the server has loaded.
pub(crate) const REVISION_PARAMETER: &str = "tiebeam.revision";

/// Parameters that users may override.
const DEFAULTS: [(&str, &str); 5] = [
    ("log_line_prefix", "%m [%p] %q%u@%d "),
    ("log_rotation_age", "1d"),
    ("log_rotation_size", "0"),
    ("log_truncate_on_rotation", "on"),
    ("timezone", "UTC"),
];

/// Parameters that failover and security depend on.
const FIXED: [(&str, &str); 11] = [
    // Switching `archive_mode` on later would need a restart.
    ("archive_mode", "on"),
    ("hot_standby", "on"),
    ("log_filename", "postgresql-%a.log"),
    ("logging_collector", "on"),
    ("recovery_init_sync_method", "syncfs"),
    // An automatic restart after a crash would bring the server back as a primary, without a
    // failover election.
    ("restart_after_crash", "off"),
    ("ssl", "on"),
    ("unix_socket_permissions", "0700"),
    ("wal_receiver_timeout", "3s"),
    ("wal_retrieve_retry_interval", "100ms"),
    ("wal_sender_timeout", "5s"),
];

/// Keeps libpq from using the files in `~/.postgresql`. With a `root.crt` there, it would verify
/// every server against that. No file can have this path.
const NO_ROOT_CERTIFICATE: &str = "sslrootcert=/dev/null/none";

/// The value that every instance has, unless its database sets another.
pub(crate) fn constant_value(name: &str) -> Option<&'static str> {
    DEFAULTS.into_iter().chain(FIXED).find(|(own, _)| *own == name).map(|(_, value)| value)
}

/// Whether the agent derives a parameter from the instance's place or role.
pub(crate) fn is_per_instance(name: &str) -> bool {
    const NAMES: [&str; 13] = [
        "archive_command",
        "config_file",
        "data_directory",
        "hba_file",
        "ident_file",
        "listen_addresses",
        "log_directory",
        "port",
        "primary_conninfo",
        "ssl_cert_file",
        "ssl_key_file",
        "synchronous_standby_names",
        "unix_socket_directories",
    ];
    NAMES.contains(&name)
}

pub(crate) fn config_file(directory: &PostgresInstanceDirectory) -> PathBuf {
    directory.root.join("postgresql.conf")
}

/// Quotes a value of a libpq connection string.
pub(crate) fn quote_connection_value(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// Renders lines of `postgresql.conf`. A later line overrides an earlier one.
pub(crate) fn render_parameters<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let quote = |value: &str| value.replace('\\', "\\\\").replace('\'', "''");
    pairs.map(|(name, value)| format!("{name} = '{}'\n", quote(value))).collect()
}

/// The libpq connection string for the instance on another node. It has no password.
pub(crate) fn remote_node_conninfo(
    directory: &PostgresInstanceDirectory,
    input: &DesiredState,
    node: u32,
) -> Option<String> {
    let host = quote_connection_value(input.hosts.get(&node)?.trim_matches(['[', ']']));
    let passfile = quote_connection_value(&directory.root.join(PASSWORD_FILE).to_string_lossy());
    Some(format!(
        "host={host} port={} user={SUPERUSER_ROLE} dbname=postgres passfile={passfile} \
         sslmode=require channel_binding=require connect_timeout=2 keepalives_idle=5 \
         keepalives_interval=2 tcp_user_timeout=15000 {NO_ROOT_CERTIFICATE} sslcert=/dev/null/none",
        input.port
    ))
}

pub(crate) fn synchronous_standby_names(settings: &PostgresReplicationSettings) -> String {
    match &settings.synchronous {
        SynchronousStandbyNames::Unmatched => "nobody".to_owned(),
        SynchronousStandbyNames::Off => String::new(),
        SynchronousStandbyNames::AnyOf { epoch, nodes } => {
            let names = Vec::from_iter(nodes.iter().map(|node| format!("\"n{node}.{epoch}\"")));
            format!("ANY 1 ({})", names.join(","))
        }
    }
}

fn replication_parameters(
    directory: &PostgresInstanceDirectory,
    input: &DesiredState,
    settings: &PostgresReplicationSettings,
) -> BTreeMap<&'static str, String> {
    let upstream = settings.upstream.and_then(|upstream| {
        let connection = remote_node_conninfo(directory, input, upstream.node)?;
        let epoch = upstream.uses_epoch_name.then(|| format!(".{}", upstream.epoch));
        let name = format!("n{}{}", input.spec.node, epoch.unwrap_or_default());
        Some(format!("{connection} application_name={name}"))
    });
    let mut parameters = BTreeMap::from([
        ("synchronous_standby_names", synchronous_standby_names(settings)),
        ("default_transaction_read_only", (!settings.is_open).to_string()),
        (SETTINGS_PARAMETER, serde_json::to_string(settings).unwrap_or_default()),
    ]);
    if upstream.is_none() {
        // Cancel queries that conflict with WAL replay immediately. This standby follows no primary
        // at the moment, and the election of a new primary waits until it has replayed all its WAL.
        parameters.insert("max_standby_archive_delay", "0".to_owned());
        parameters.insert("max_standby_streaming_delay", "0".to_owned());
    }
    parameters.insert("primary_conninfo", upstream.unwrap_or_default());
    parameters
}

/// Replaces a file unless it has this content. Returns whether it changed. The file is not synced,
/// because the agent writes it again before every start.
pub(crate) fn replace_if_different(path: &Path, text: &str) -> Result<bool, String> {
    if fs::read(path).is_ok_and(|old| old == text.as_bytes()) {
        return Ok(false);
    }
    let temporary = path.with_extension("new");
    fs::write(&temporary, text).map_err(format_path_error("write", &temporary))?;
    fs::rename(&temporary, path).map_err(format_path_error("replace", path))?;
    Ok(true)
}

/// Writes the password file and `postgresql.conf`. Returns whether the latter changed.
pub(crate) fn write_config(
    directory: &PostgresInstanceDirectory,
    input: &DesiredState,
    settings: &PostgresReplicationSettings,
    archive_mode: &WalSegmentArchiveAction,
) -> Result<bool, String> {
    write_password_file(directory, input)?;
    let path = |name: &str| directory.root.join(name).to_string_lossy().into_owned();
    let mut own = replication_parameters(directory, input, settings);
    own.extend([
        ("archive_command", archive_mode.prepare_archive_command(directory, input)?),
        ("archive_timeout", if input.archive.is_some() { "60s" } else { "0" }.to_owned()),
        ("hba_file", path("pg_hba.conf")),
        ("ident_file", path("pg_ident.conf")),
        ("listen_addresses", input.listen.clone()),
        ("log_directory", path("log")),
        ("port", input.port.to_string()),
        (REVISION_PARAMETER, input.spec.revision.to_string()),
        ("ssl_cert_file", path("server.pem")),
        ("ssl_key_file", path("server.pem")),
        ("unix_socket_directories", format!("\"{}\"", directory.sockets.display())),
    ]);
    let chosen = input.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let own = own.iter().map(|(name, value)| (*name, value.as_str()));
    // Always write `max_connections` and the other `LIMITS` parameters to the file, even with their
    // defaults. If the server was started with a higher value on its command line, PostgreSQL
    // reports a pending restart only if the file also sets that parameter.
    let limits = control_file::LIMITS.map(|(name, _, default)| (name, default));
    let defaults = DEFAULTS.into_iter().chain(limits);
    let lines = render_parameters(defaults.chain(chosen).chain(FIXED).chain(own));
    let text = format!("# Tiebeam's agent overwrites this file.\n{lines}");
    replace_if_different(&config_file(directory), &text)
}

pub(crate) const PASSWORD_FILE: &str = "pgpass";

pub(crate) fn password_file_text(input: &DesiredState) -> String {
    let password = input.superuser_password.replace('\\', "\\\\").replace(':', "\\:");
    format!("*:*:*:{SUPERUSER_ROLE}:{password}\n")
}

pub(crate) fn write_password_file(
    directory: &PostgresInstanceDirectory,
    input: &DesiredState,
) -> Result<(), String> {
    replace_if_different(&directory.root.join(PASSWORD_FILE), &password_file_text(input)).map(drop)
}

/// Reads the replication settings that an earlier agent stored in `postgresql.conf`.
pub(crate) fn read_replication_settings(
    directory: &PostgresInstanceDirectory,
) -> Option<PostgresReplicationSettings> {
    let text = fs::read_to_string(config_file(directory)).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(SETTINGS_PARAMETER))?;
    serde_json::from_str(line.split('\'').nth(1)?).ok()
}
