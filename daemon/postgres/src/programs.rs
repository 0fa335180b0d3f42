//! Finds the installed versions of PostgreSQL, and runs their programs.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use tiebeam_databases::node_requests::{DatabaseNodeSettings, VERSION_MIN};

/// Connection options for Tiebeam's own sessions. They override PostgreSQL parameters that a user
/// may have set, and that would end the session, make it wait for a standby, take its rights, or
/// write the superuser's password into a log.
const SESSION_OPTIONS: &str = "-c statement_timeout=0 -c lock_timeout=0 \
    -c idle_session_timeout=0 -c default_transaction_read_only=off -c synchronous_commit=local \
    -c default_transaction_isolation=read\\ committed -c search_path=pg_catalog -c jit=off \
    -c log_statement=none -c log_min_error_statement=panic -c log_min_duration_statement=-1 \
    -c log_min_duration_sample=-1 -c log_transaction_sample_rate=0 -c log_duration=off \
    -c log_replication_commands=off -c pg_stat_statements.track=none \
    -c password_encryption=scram-sha-256 -c standard_conforming_strings=on \
    -c idle_in_transaction_session_timeout=0 -c role=none -c session_preload_libraries= \
    -c local_preload_libraries= -c client_min_messages=warning -c client_encoding=UTF8 \
    -c exit_on_error=off -c lc_messages=C -c pgaudit.log=none";
/// The options that versions before 17 would refuse. An event trigger can fail every login.
const SESSION_OPTIONS_SINCE_17: &str = "-c transaction_timeout=0 -c event_triggers=off";

/// The directory with the programs of one major version.
#[derive(Clone, Debug)]
pub struct PostgresBinDirectory {
    path: PathBuf,
    version: u32,
}

/// The directories that Debian's and Red Hat's packages use, and then `PATH`.
fn default_bin_directories() -> Vec<PathBuf> {
    let entries = |parent| std::fs::read_dir(parent).into_iter().flatten().flatten();
    let red_hat = entries("/usr").filter(|e| e.file_name().to_string_lossy().starts_with("pgsql-"));
    let packaged = entries("/usr/lib/postgresql").chain(red_hat);
    let path = std::env::var_os("PATH").unwrap_or_default();
    packaged.map(|entry| entry.path().join("bin")).chain(std::env::split_paths(&path)).collect()
}

/// Finds the supported major versions of PostgreSQL that are installed on this machine. If several
/// directories have the same version, the first one is used.
pub fn installed_versions(settings: &DatabaseNodeSettings) -> BTreeMap<u32, PostgresBinDirectory> {
    let directories = match settings.programs.is_empty() {
        true => default_bin_directories(),
        false => settings.programs.clone(),
    };
    let mut versions = BTreeMap::new();
    for directory in directories.into_iter().filter(|path| path.join("initdb").is_file()) {
        if let Some(version) = major_version(&directory).filter(|version| *version >= VERSION_MIN) {
            versions.entry(version).or_insert(PostgresBinDirectory { path: directory, version });
        }
    }
    versions
}

/// Parses `postgres (PostgreSQL) 15.18 (Debian …)`.
fn full_version(directory: &Path) -> Option<String> {
    let mut postgres = command_with_clean_env(&directory.join("postgres"));
    let printed = run_checked_for_stdout(postgres.arg("--version"), "").ok()?;
    printed.split_whitespace().nth(2).map(str::to_owned)
}

fn major_version(directory: &Path) -> Option<u32> {
    full_version(directory)?.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()
}

impl PostgresBinDirectory {
    pub(crate) fn find(
        settings: &DatabaseNodeSettings,
        version: u32,
    ) -> Result<PostgresBinDirectory, String> {
        installed_versions(settings).remove(&version).ok_or_else(|| {
            format!("PostgreSQL {version} is not installed: install it, or set databases.programs")
        })
    }

    pub(crate) fn version(&self) -> u32 {
        self.version
    }

    /// Asks the program that is installed now. The answer has the minor version too.
    pub(crate) fn installed_version(&self) -> Option<String> {
        full_version(&self.path)
    }

    /// The value of `PGOPTIONS` for a program that connects as the superuser.
    pub(crate) fn session_options(&self) -> String {
        match self.version {
            ..17 => SESSION_OPTIONS.to_owned(),
            _ => format!("{SESSION_OPTIONS} {SESSION_OPTIONS_SINCE_17}"),
        }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.path
    }

    pub(crate) fn command(&self, program: &str) -> Command {
        command_with_clean_env(&self.path.join(program))
    }

    /// A `psql` that prints bare values and never asks for a password.
    pub(crate) fn psql(&self, connection: &str) -> Command {
        let mut command = self.command("psql");
        command.args(["--no-psqlrc", "--no-password", "--quiet", "--no-align", "--tuples-only"]);
        command.args(["--dbname", connection]).env("PGOPTIONS", self.session_options());
        command
    }
}

/// Finds pgBackRest in the directories of `databases.programs`, or in the usual ones.
pub(crate) fn find_pgbackrest(settings: &DatabaseNodeSettings) -> Result<PathBuf, String> {
    let directories = settings.programs.iter().cloned().chain(default_bin_directories());
    let mut paths = directories.map(|directory| directory.join("pgbackrest"));
    paths
        .find(|path| path.is_file())
        .ok_or_else(|| "pgBackRest is not installed; on Debian: apt install pgbackrest".to_owned())
}

/// A command with a clean environment and English messages.
pub(crate) fn command_with_clean_env(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("LC_ALL", "C").env("PATH", "/usr/bin:/bin");
    command.current_dir(Path::new("/"));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command
}

/// Quotes a path for `sh`.
pub(crate) fn shell_quote_path(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', "'\\''"))
}

/// Runs a program with a short `input`, and collects both of its outputs.
pub(crate) fn run_and_capture(command: &mut Command, input: &str) -> Result<Output, String> {
    let program = PathBuf::from(command.get_program());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(crate::format_path_error("run", &program))?;
    // Ignore write errors. If the program exits without reading its input, its standard error has
    // the cause.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
    child.wait_with_output().map_err(crate::format_path_error("wait for", &program))
}

/// Runs a program with a short `input`. Returns its output, or the end of its error output.
pub(crate) fn run_checked_for_stdout(command: &mut Command, input: &str) -> Result<String, String> {
    let output = run_and_capture(command, input)?;
    checked_stdout(command, &output)
}

pub(crate) fn checked_stdout(command: &Command, output: &Output) -> Result<String, String> {
    let program = Path::new(command.get_program());
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    // Fall back to the last line, because some of PostgreSQL's startup errors have no prefix such
    // as `FATAL:`.
    let last_line = || errors.lines().last().map(|line| line.chars().take(300).collect());
    let error = crate::server_log::last_error_line(&errors).or_else(last_line);
    Err(error.unwrap_or_else(|| format!("{} ended with {}", program.display(), output.status)))
}
