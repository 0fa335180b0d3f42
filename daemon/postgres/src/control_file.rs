//! Reads an instance's control file: the state in which its server ended, and the limits that a
//! standby must start with.

use crate::programs::{PostgresBinDirectory, run_checked_for_stdout};
use std::collections::BTreeMap;
use std::path::Path;

/// Parameters that must be at least as high as the values in the control file, or a standby does
/// not start. Each entry has the parameter's name, its label in `pg_controldata`, and its default.
pub(crate) const LIMITS: [(&str, &str, &str); 4] = [
    ("max_connections", "max_connections setting:", "100"),
    ("max_worker_processes", "max_worker_processes setting:", "8"),
    ("max_prepared_transactions", "max_prepared_xacts setting:", "0"),
    ("max_locks_per_transaction", "max_locks_per_xact setting:", "64"),
];

/// The output of `pg_controldata`.
pub struct PostgresControlFile(pub String);

/// Whether `value` is higher than the PostgreSQL parameter `name` in `parameters`, or than
/// `default` if that parameter is not set.
fn exceeds_configured_limit(
    value: &str,
    name: &str,
    default: &str,
    parameters: &BTreeMap<String, String>,
) -> bool {
    let configured = parameters.get(name).map_or(default, String::as_str);
    matches!([value, configured].map(str::parse::<u64>), [Ok(own), Ok(limit)] if own > limit)
}

/// Parses a WAL position such as `1/A0000028`.
pub(crate) fn parse_lsn(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    Some(u64::from_str_radix(high, 16).ok()? << 32 | u64::from_str_radix(low, 16).ok()?)
}

impl PostgresControlFile {
    pub(crate) fn read(
        data: &Path,
        programs: &PostgresBinDirectory,
    ) -> Result<PostgresControlFile, String> {
        run_checked_for_stdout(programs.command("pg_controldata").arg(data), "")
            .map(PostgresControlFile)
    }

    fn field(&self, label: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(label)).map(str::trim)
    }

    /// The server's state, such as `shut down` or `in production`.
    pub(crate) fn state(&self) -> &str {
        self.field("Database cluster state:").unwrap_or_default()
    }

    /// Whether the server was a standby when it ended. A promotion changes that, and so does
    /// `pg_resetwal`.
    pub(crate) fn is_in_recovery(&self) -> bool {
        ["in archive recovery", "shut down in recovery"].contains(&self.state())
    }

    pub(crate) fn max_prepared_transactions(&self) -> usize {
        self.field("max_prepared_xacts setting:").and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    pub(crate) fn has_checksums(&self) -> bool {
        self.field("Data page checksum version:") != Some("0")
    }

    /// A foreign server may have more than the default, and its standby needs as many.
    pub(crate) fn wal_senders_option(&self) -> Option<String> {
        Some(format!("--max_wal_senders={}", self.field("max_wal_senders setting:")?))
    }

    pub fn system_id(&self) -> Option<u64> {
        self.field("Database system identifier:")?.parse().ok()
    }

    /// `None` if the file was read in the middle of a write, which its checksum shows.
    pub(crate) fn redo_lsn(&self) -> Option<u64> {
        if self.0.contains("WARNING") {
            return None;
        }
        parse_lsn(self.field("Latest checkpoint's REDO location:")?)
    }

    pub fn timeline(&self) -> Option<u32> {
        self.field("Latest checkpoint's TimeLineID:")?.parse().ok()
    }

    /// Returns `--name=value` server options for each of the [`LIMITS`] that is higher in the
    /// control file than in `parameters`. A standby does not start with the lower value.
    pub(crate) fn limit_override_options(
        &self,
        parameters: &BTreeMap<String, String>,
    ) -> Vec<String> {
        let option = |(name, label, default)| {
            let stored = self.field(label)?;
            exceeds_configured_limit(stored, name, default, parameters)
                .then(|| format!("--{name}={stored}"))
        };
        LIMITS.into_iter().filter_map(option).collect()
    }
}

/// Whether the server was last started with a command-line option that sets one of the [`LIMITS`]
/// higher than `parameters` does.
pub(crate) fn started_with_limit_overrides(
    data: &Path,
    parameters: &BTreeMap<String, String>,
) -> bool {
    let options = std::fs::read_to_string(data.join("postmaster.opts")).unwrap_or_default();
    LIMITS.into_iter().any(|(name, _, default)| {
        let prefix = format!("--{name}=");
        let value = options.split('"').find_map(|option| option.strip_prefix(&prefix));
        value.is_some_and(|value| exceeds_configured_limit(value, name, default, parameters))
    })
}
