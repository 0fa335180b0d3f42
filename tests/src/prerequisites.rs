//! Checks for a test's prerequisites, and lists the tests that were skipped for lack of one.
//!
//! A test calls [`need`] first and returns early on false. The full test run reads the list,
//! `target/tiebeam-not-run.txt`, whose lines are `group | reason`. With `TIEBEAM_TESTS=all`, a
//! missing prerequisite fails the test.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// The name of the list, in the target folder.
const LIST: &str = "tiebeam-not-run.txt";
/// The environment variable and value that turn a missing prerequisite into a failure.
const DEMAND: (&str, &str) = ("TIEBEAM_TESTS", "all");

/// Runs `probe`, a program with arguments such as `["perl", "-MRPC::XML", "-e1"]`, and returns
/// whether it exits with 0. Otherwise adds `group` and the reason to the list of skipped tests.
///
/// # Panics
/// The probe fails and `TIEBEAM_TESTS=all`, or the list cannot be written.
pub fn need(group: &str, probe: &[&str]) -> bool {
    let [program, arguments @ ..] = probe else { panic!("{group}: an empty probe") };
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let reason = match command.status() {
        Ok(status) if status.success() => return true,
        Ok(status) => format!("`{}` ended with {status}", probe.join(" ")),
        Err(error) => format!("`{program}` cannot be run: {error}"),
    };
    not_run(group, &reason);
    false
}

/// The interpreter for which `tests/prepare` installs packages from PyPI.
pub fn prepared_python() -> String {
    let environment = crate::program::profile_folder().with_file_name("system-venv");
    environment.join("bin/python").display().to_string()
}

/// Writes to the list that `group` did not run.
///
/// # Panics
/// `TIEBEAM_TESTS=all`, or the list cannot be written.
pub fn not_run(group: &str, reason: &str) {
    let demanded = std::env::var(DEMAND.0).is_ok_and(|value| value == DEMAND.1);
    assert!(!demanded, "{group} cannot run: {reason}");
    eprintln!("not run: {group}: {reason}");
    let path = skip_list_path();
    let file = OpenOptions::new().create(true).append(true).open(&path);
    // One write per line: tests of several processes may append at once.
    let line = format!("{group} | {}\n", reason.replace('\n', " "));
    file.and_then(|mut file| file.write_all(line.as_bytes()))
        .unwrap_or_else(|error| panic!("{} cannot be written: {error}", path.display()));
}

/// `target/tiebeam-not-run.txt`, beside the profile's folder of the running test.
fn skip_list_path() -> PathBuf {
    let profile = crate::program::profile_folder();
    profile.parent().map_or_else(|| PathBuf::from(LIST), |target| target.join(LIST))
}
