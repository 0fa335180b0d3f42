//! Configures and runs pgBackRest for one store.
//!
//! Options go into the environment or a private file, and never into arguments, because they
//! include the store's secret key.

use crate::format_path_error;
use crate::programs::{
    command_with_clean_env, find_pgbackrest, run_and_capture, run_checked_for_stdout,
};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output};
use tiebeam_databases::backup_upgrade_node_requests::BackupRepositoryConnection;
use tiebeam_databases::node_requests::DatabaseNodeSettings;

/// The directory in a remote volume that holds all archives.
const REPOSITORY: &str = "tiebeam-backups";
/// The file in the private directory that holds the store's CA certificate.
pub(crate) const CA_FILE: &str = "store-ca.pem";
const ERROR_CHARS_MAX: usize = 400;
const WARNINGS_MAX: usize = 10;

/// pgBackRest's options by name.
pub(crate) type PgBackRestOptions = Vec<(&'static str, String)>;

/// The options for a store. `private` is a directory for locks and [`CA_FILE`].
pub(crate) fn repository_options(
    store: &BackupRepositoryConnection,
    private: &Path,
) -> PgBackRestOptions {
    let fixed = [
        ("compress-type", "zst"),
        ("io-timeout", "30"),
        ("log-level-console", "off"),
        ("log-level-file", "off"),
        ("log-level-stderr", "warn"),
        ("log-timestamp", "n"),
        // Bundle small files. Otherwise each of a database's thousands of small files costs one
        // request to the backup store.
        ("repo1-bundle", "y"),
    ];
    let mut options = Vec::from_iter(fixed.map(|(name, value)| (name, value.to_owned())));
    options.push(("lock-path", private.join("locks").display().to_string()));
    if let Some(passphrase) = &store.passphrase {
        options.push(("repo1-cipher-type", "aes-256-cbc".to_owned()));
        // Without this option, pgBackRest refuses to touch the store.
        options.extend((!passphrase.is_empty()).then(|| ("repo1-cipher-pass", passphrase.clone())));
    }
    match store.url.strip_prefix("file://") {
        Some(directory) => {
            options
                .push(("repo1-path", Path::new(directory).join(REPOSITORY).display().to_string()));
        }
        None => options.extend(s3_options(store, private)),
    }
    options
}

fn s3_options(store: &BackupRepositoryConnection, private: &Path) -> PgBackRestOptions {
    let address = store.url.trim_start_matches("https://").trim_end_matches('/');
    let (style, endpoint, bucket) = match address.split_once('/') {
        Some((endpoint, bucket)) => ("path", endpoint, bucket),
        None => {
            let (bucket, endpoint) = address.split_once('.').unwrap_or_default();
            ("host", endpoint, bucket)
        }
    };
    let mut options = vec![
        ("repo1-type", "s3".to_owned()),
        ("repo1-path", format!("/{REPOSITORY}")),
        ("repo1-s3-uri-style", style.to_owned()),
        ("repo1-s3-endpoint", endpoint.to_owned()),
        ("repo1-s3-bucket", bucket.to_owned()),
        ("repo1-s3-region", store.region.as_deref().unwrap_or("us-east-1").to_owned()),
    ];
    match store.keys.clone() {
        Some((key, secret)) => {
            options.extend([("repo1-s3-key", key), ("repo1-s3-key-secret", secret)])
        }
        None => options.push(("repo1-s3-key-type", "auto".to_owned())),
    }
    if store.authority.is_some() {
        options.push(("repo1-storage-ca-file", private.join(CA_FILE).display().to_string()));
    }
    options
}

/// Returns the last error in pgBackRest's output, as one line. pgBackRest's hints, and the HTTP
/// headers that it prints for a failed request to the backup store, are left out.
pub fn parse_last_error(output: &str) -> Option<String> {
    // Skip the summary error that some pgBackRest commands print last. It only counts the earlier
    // errors and names no cause. pgBackRest writes an error line by line, so the newest one in a
    // log may still end with the colon before its cause.
    let has_cause = |error: &&String| {
        !error.contains("check the log file for details") && !error.ends_with(':')
    };
    let errors = Vec::from_iter(output.split("ERROR: [").skip(1).filter_map(parse_error));
    errors.iter().rfind(has_cause).or(errors.last()).cloned()
}

fn parse_error(error: &str) -> Option<String> {
    let (_, error) = error.split_once("]: ")?;
    let mut lines = error.lines();
    let first = lines.next()?;
    let continued = lines.take_while(|line| line.starts_with(' ')).map(str::trim);
    let mut details = continued.take_while(|line| !line.starts_with(['*', '[']));
    let detail = details.find(|line| !line.starts_with("HINT")).unwrap_or_default();
    let code = error.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<'));
    let detail = code.map_or(detail, |(code, _)| code);
    Some(format!("{first} {detail}").trim().chars().take(ERROR_CHARS_MAX).collect())
}

/// Returns the first line of each warning in pgBackRest's output. Those about its own retention are
/// left out, because Tiebeam expires backups itself.
fn parse_warnings(output: &str) -> impl Iterator<Item = &str> {
    let warnings = output.lines().filter_map(|line| Some(line.split_once("WARN: ")?.1));
    warnings.filter(|text| !text.contains("retention")).take(WARNINGS_MAX)
}

/// Passes on the warnings in the output of a successful run.
pub(crate) fn forward_warnings(output: &str) {
    parse_warnings(output).for_each(|text| crate::warn(&format!("pgBackRest: {text:.400}")));
}

/// The error of a failed run. pgBackRest often has the cause only in a warning before the error.
pub(crate) fn describe_failure(output: &str, status: ExitStatus) -> String {
    let error = parse_last_error(output).unwrap_or_else(|| status.to_string());
    match parse_warnings(output).last() {
        Some(warning) => format!("pgBackRest: {error}, after the warning: {warning:.400}"),
        None => format!("pgBackRest: {error}"),
    }
}

/// pgBackRest with the options for one store.
pub(crate) struct PgBackRestRunner {
    pub program: PathBuf,
    options: PgBackRestOptions,
    /// The directory of the backup store, if its URL is `file://`.
    directory: Option<PathBuf>,
    /// The directory for pgBackRest's locks.
    pub private: tempfile::TempDir,
}

impl PgBackRestRunner {
    pub(crate) fn new(
        settings: &DatabaseNodeSettings,
        store: &BackupRepositoryConnection,
    ) -> Result<PgBackRestRunner, String> {
        PgBackRestRunner::new_in(&std::env::temp_dir(), settings, store)
    }

    /// Keeps the private directory in `parent`.
    pub(crate) fn new_in(
        parent: &Path,
        settings: &DatabaseNodeSettings,
        store: &BackupRepositoryConnection,
    ) -> Result<PgBackRestRunner, String> {
        if store.passphrase.as_deref() == Some("") {
            return Err(
                "this node cannot read the volume's passphrase: remove the volume, and add \
                it with its `passphrase`"
                    .to_owned(),
            );
        }
        let program = find_pgbackrest(settings)?;
        let private =
            tempfile::tempdir_in(parent).map_err(format_path_error("write to", parent))?;
        if let Some(authority) = &store.authority {
            let path = private.path().join(CA_FILE);
            std::fs::write(&path, authority).map_err(format_path_error("write", &path))?;
        }
        let mut options = repository_options(store, private.path());
        let processes = std::thread::available_parallelism().map_or(1, usize::from).min(4);
        options.push(("process-max", processes.to_string()));
        let directory = store.url.strip_prefix("file://").map(PathBuf::from);
        Ok(PgBackRestRunner { program, options, directory, private })
    }

    /// Fails if the directory of a `file://` backup store cannot be read. pgBackRest would report a
    /// missing directory as an empty store.
    pub(crate) fn check_repository_directory(&self) -> Result<(), String> {
        let Some(directory) = &self.directory else { return Ok(()) };
        std::fs::read_dir(directory).map(drop).map_err(format_path_error("read", directory))
    }

    /// Sets pgBackRest's options as environment variables of `command`. The command is pgBackRest
    /// itself, or a PostgreSQL server that runs it.
    pub(crate) fn set_option_env_vars(&self, command: &mut Command) {
        for (name, value) in &self.options {
            command.env(format!("PGBACKREST_{}", name.to_uppercase().replace('-', "_")), value);
        }
    }

    pub(crate) fn command(&self, verb: &str) -> Command {
        let mut command = command_with_clean_env(&self.program);
        self.set_option_env_vars(&mut command);
        command.args([verb, "--no-config"]);
        command
    }

    /// Names both versions if `error` says that this pgBackRest cannot read PostgreSQL's files.
    pub(crate) fn explain_version_error(&self, error: &str, postgres: u32) -> Option<String> {
        error.contains("unexpected control version").then(|| {
            let mut command = command_with_clean_env(&self.program);
            let own = run_checked_for_stdout(command.arg("version"), "").unwrap_or_default();
            format!("{} does not support PostgreSQL {postgres}: install a newer one", own.trim())
        })
    }

    /// Copies a WAL segment of the server in `data` from the archive to the file `to`.
    pub(crate) fn fetch_command(
        &self,
        archive: &str,
        data: &Path,
        segment: &str,
        to: &Path,
    ) -> Command {
        let mut command = self.stanza_command("archive-get", archive);
        command.arg(format!("--pg1-path={}", data.display())).arg(segment).arg(to);
        command
    }

    pub(crate) fn stanza_command(&self, verb: &str, archive: &str) -> Command {
        let mut command = self.command(verb);
        command.arg(format!("--stanza={archive}"));
        command
    }
}

/// Runs pgBackRest, and returns its output or its error.
pub(crate) fn run_pgbackrest(command: &mut Command) -> Result<String, String> {
    check_output(&run_and_capture(command, "")?)
}

pub(crate) fn check_output(output: &Output) -> Result<String, String> {
    let messages = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        return Err(describe_failure(&messages, output.status));
    }
    forward_warnings(&messages);
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_error_is_its_cause_without_hints() {
        let cases = [
            ("WARN: slow\n", None),
            ("ERROR: [037]: no path\n       HINT: is it set?\n", Some("no path")),
            ("ERROR: [104]: errors:\n       repo1: disk full\n", Some("errors: repo1: disk full")),
            (
                "ERROR: [042]: timeout\nERROR: [104]: check the log file for details",
                Some("timeout"),
            ),
            (
                "ERROR: [104]: errors:\n       repo1: disk full\nERROR: [104]: errors:\n",
                Some("errors: repo1: disk full"),
            ),
            (
                "ERROR: [039]: 403:\n   *** Headers ***:\n   <Code>AccessDenied</Code>",
                Some("403: AccessDenied"),
            ),
        ];
        for (output, expected) in cases {
            assert_eq!(parse_last_error(output).as_deref(), expected, "{output}");
        }
    }
}
