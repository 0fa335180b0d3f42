//! Finds the installed versions of PostgreSQL, and runs their programs.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use tiebeam_databases::database_node_requests::{DatabaseNodeSettings, VERSION_MIN};

/// The directory with the programs of one major version.
#[derive(Clone, Debug)]
pub struct PostgresBinDirectory(PathBuf);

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
        let programs = PostgresBinDirectory(directory);
        if let Some(version) = programs.major_version().filter(|version| *version >= VERSION_MIN) {
            versions.entry(version).or_insert(programs);
        }
    }
    versions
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

    /// Parses `postgres (PostgreSQL) 15.18 (Debian …)`.
    fn major_version(&self) -> Option<u32> {
        let printed = run_checked_for_stdout(self.command("postgres").arg("--version"), "").ok()?;
        let version = printed.split_whitespace().nth(2)?;
        version.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.0
    }

    pub(crate) fn command(&self, program: &str) -> Command {
        command_with_clean_env(&self.0.join(program))
    }

    /// A `psql` that prints bare values and never asks for a password.
    pub(crate) fn psql(&self, connection: &str) -> Command {
        let mut command = self.command("psql");
        command.args(["--no-psqlrc", "--no-password", "--quiet", "--no-align", "--tuples-only"]);
        command.args(["--dbname", connection]);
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
    let program = PathBuf::from(command.get_program());
    let output = run_and_capture(command, input)?;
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
