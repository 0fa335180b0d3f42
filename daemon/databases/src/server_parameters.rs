//! Parses the PostgreSQL parameters that users give, and refuses those that failover depends on.

use std::collections::BTreeMap;

/// The PostgreSQL parameters that users may not set, because the agent sets them, or because
/// failover or security depends on them. A leading or trailing `*` is a wildcard.
const MANAGED: [&str; 33] = [
    "*_command",
    "*_directories",
    "*_directory",
    "*_file",
    "*_keyfile",
    "*_libraries",
    "*_library",
    "*_path",
    "archive_*",
    "bonjour*",
    "data_sync_retry",
    "default_transaction_read_only",
    "fsync",
    "full_page_writes",
    "hot_standby",
    "include*",
    "jit_provider",
    "listen_addresses",
    "log_filename",
    "logging_collector",
    "max_wal_senders",
    "port",
    "primary_*",
    "recovery_*",
    "restart_after_crash",
    "ssl*",
    "synchronous_*",
    "tiebeam.*",
    "unix_socket_*",
    "wal_level",
    "wal_receiver_*",
    "wal_retrieve_retry_interval",
    "wal_sender_timeout",
];
const LOG_DESTINATION: &str = "log_destination";
pub const WAL_KEEP_SIZE: &str = "wal_keep_size";
pub const LIBRARIES: &str = "shared_preload_libraries";
/// Any other library needs the consent of each node's root.
const PRELOADABLE_LIBRARIES: [&str; 2] = ["pg_stat_statements", "auto_explain"];

/// One `name=value` that a user gave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PostgresParameterValue {
    pub value: String,
    /// Whether the name began with `-`. Clients written for the Exasol database send their
    /// parameters in that form.
    pub had_dash: bool,
}

/// The libraries in a value of [`LIBRARIES`] that a node must allow.
pub fn extra_libraries(value: &str) -> Vec<String> {
    let names = value.split(',').map(|name| name.trim().trim_matches('"'));
    let names = names.map(|name| name.strip_prefix("$libdir/").unwrap_or(name));
    let is_extra = |name: &&str| !name.is_empty() && !PRELOADABLE_LIBRARIES.contains(name);
    names.filter(is_extra).map(str::to_owned).collect()
}

pub fn is_library_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    name.starts_with(char::is_alphanumeric) && name.bytes().all(is_allowed)
}

/// Returns whether the value weakens no promise, and the advice for one that does.
fn value_rule(name: &str, value: &str) -> Option<(bool, &'static str)> {
    let value = value.to_ascii_lowercase();
    let mut items = value.split([',', ':', ' ']);
    let is_weak = |cipher: &str| {
        let words = ["null", "complementof", "@seclevel"];
        !cipher.starts_with(['!', '-']) && words.iter().any(|word| cipher.contains(word))
    };
    Some(match name {
        // The agent finds PostgreSQL's errors in the log of `stderr`.
        LOG_DESTINATION => (items.any(|it| it == "stderr"), "add stderr"),
        "ssl_ciphers" => (!items.any(is_weak), "leave out NULL ciphers and @SECLEVEL"),
        "ssl_min_protocol_version" => {
            (matches!(&*value, "tlsv1.2" | "tlsv1.3"), "give TLSv1.2 or TLSv1.3")
        }
        "synchronous_commit" => (value == "remote_apply", "give remote_apply, or leave it out"),
        _ => return None,
    })
}

/// Returns the value to store for a parameter that a user gives.
///
/// # Errors
/// The text names the parameter and the way out.
pub fn accept_value(name: &str, value: &str) -> Result<String, String> {
    if name == LIBRARIES {
        if let Some(wrong) = value.split(',').map(str::trim).find(|it| !is_library_name(it)) {
            return Err(format!("{name} takes names without a path, and {wrong:?} is none"));
        }
    } else if is_reserved_parameter(name, value) {
        let (how, advice) = match value_rule(name, value) {
            _ if name == LOG_DESTINATION => return Ok(format!("stderr,{value}")),
            Some((_, advice)) => (" to this value", advice),
            None => ("", "leave it out"),
        };
        return Err(format!(
            "{name} cannot be set{how}, because failover or security depends on it: {advice}"
        ));
    }
    Ok(value.to_owned())
}

/// Whether the agent reverts this value if a superuser sets it. `name` is in lower case.
pub fn is_reserved_parameter(name: &str, value: &str) -> bool {
    if name == LIBRARIES {
        return !value.split(',').all(|library| PRELOADABLE_LIBRARIES.contains(&library.trim()));
    }
    if let Some((is_allowed, _)) = value_rule(name, value) {
        return !is_allowed;
    }
    let matches = |pattern: &&str| match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(end), _) => name.ends_with(end),
        (_, Some(start)) => name.starts_with(start),
        _ => name == *pattern,
    };
    name != "search_path" && MANAGED.iter().any(matches)
}

/// Parses entries of the form `name=value` into a map that is keyed by the lowercase name.
///
/// # Errors
/// An entry is malformed, repeated or managed by Tiebeam. The text names the entry.
pub fn parse_parameters(
    entries: &[String],
) -> Result<BTreeMap<String, PostgresParameterValue>, String> {
    let mut parameters = BTreeMap::new();
    for (name, value) in crate::parameter_text::split(entries)? {
        let had_dash = name.starts_with('-');
        let name = name.trim_start_matches('-').to_ascii_lowercase();
        let value = accept_value(&name, &value)?;
        if parameters.insert(name.clone(), PostgresParameterValue { value, had_dash }).is_some() {
            return Err(format!("{name} is given twice: keep one"));
        }
    }
    Ok(parameters)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(entries: &[&str]) -> Result<String, String> {
        let entries = Vec::from_iter(entries.iter().map(ToString::to_string));
        let pairs = parse_parameters(&entries)?.into_iter();
        Ok(pairs.map(|(name, given)| format!("{name}={};", given.value)).collect())
    }

    #[test]
    fn lists_and_strings_are_accepted() {
        for (entries, expected) in [
            (&["work_mem=4MB  Max_Connections=50"][..], "max_connections=50;work_mem=4MB;"),
            (&["log_line_prefix='%m [%p] '"], "log_line_prefix=%m [%p] ;"),
            (&["search_path = a, b", "-writeTouchInit=1"], "search_path=a, b;writetouchinit=1;"),
            (&["-forceProtocolEncryption"], "forceprotocolencryption=;"),
            (&["shared_preload_libraries=auto_explain"], "shared_preload_libraries=auto_explain;"),
            (&["log_destination=syslog"], "log_destination=stderr,syslog;"),
            (&["synchronous_commit=remote_apply"], "synchronous_commit=remote_apply;"),
            (&["ssl_min_protocol_version=TLSv1.3"], "ssl_min_protocol_version=TLSv1.3;"),
            (&["ssl_ciphers=HIGH:!aNULL"], "ssl_ciphers=HIGH:!aNULL;"),
            (
                &["shared_preload_libraries='pg_stat_statements, auto_explain' a.track=all"],
                "a.track=all;shared_preload_libraries=pg_stat_statements, auto_explain;",
            ),
            (&[""], ""),
        ] {
            assert_eq!(parse(entries).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn managed_and_malformed_entries_are_refused() {
        for (entry, named) in [
            ("FSYNC=off", "fsync"),
            ("synchronous_commit=remote_write", "remote_apply"),
            ("ssl_min_protocol_version=TLSv1.1", "TLSv1.2"),
            ("ssl_ciphers=HIGH:eNULL", "NULL"),
            ("ssl=off", "ssl"),
            ("-synchronous_commit=off", "synchronous_commit"),
            ("restore_command=x", "restore_command"),
            ("include_dir=/x", "include_dir"),
            ("dynamic_library_path=/x", "dynamic_library_path"),
            ("shared_preload_libraries=auto_explain,/tmp/evil", "/tmp/evil"),
            ("shared_preload_libraries=$libdir/pg_cron", "without a path"),
            ("tiebeam.replication=1", "tiebeam.replication"),
            ("work_mem=1MB work_mem=2MB", "twice"),
            ("work_mem", "entry 1"),
            ("a#b=1", "entry 1"),
        ] {
            assert!(parse(&[entry]).is_err_and(|why| why.contains(named)), "{entry}");
        }
    }
}
