//! `tiebeam config bisect`: finds the first revision that a test program rejects.

use super::edit::write_temp_file;
use super::revision::{Revision, revision_of};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::OutputSettings;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::process::{Command, Stdio};
use tiebeam_proto::jobfile;
use tiebeam_proto::record::Change;
use tiebeam_proto::timeline::narrow_changes_to_path;

/// The exit status by which the program says that it cannot judge, as with `git bisect run`.
const SKIP_STATUS: i32 = 125;

/// Find the first revision that a program rejects
///
/// The program gets the configuration below --path as a YAML file, named in TIEBEAM_BISECT_FILE,
/// and its revision in TIEBEAM_BISECT_REVISION. Exit status 0 means good, 125 skip, and 1 to 124
/// bad. The cluster's configuration does not change.
///
///   tiebeam config bisect --good yesterday --path app/web -- ./check-proxy
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct ConfigBisectCommand {
    /// A revision or a time at which the program accepts the configuration
    #[arg(long, value_name = "REVISION|TIME", value_parser = Revision::parse)]
    good: Revision,
    /// A later revision or time at which the program rejects it (default: the newest revision)
    #[arg(long, value_name = "REVISION|TIME", value_parser = Revision::parse)]
    bad: Option<Revision>,
    /// Try only revisions that changed this path (default: everything)
    #[arg(long, value_name = "PATH")]
    path: Option<String>,
    /// The program and its arguments; no shell is involved
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    program: Vec<OsString>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConfigBisectVerdict {
    Good,
    Bad,
    Skip,
}

fn failed(message: String, hint: &str) -> CliError {
    CliError::Failed { message, hint: Some(hint.to_owned()) }
}

impl ConfigBisectCommand {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let (before, changes) = self.list_changes(session)?;
        let Some(newest) = changes.last().map(revision_of) else {
            let text = "nothing was changed there between --good and --bad".to_owned();
            return Err(failed(text, "`tiebeam config log PATH` lists the changes"));
        };
        let good = self.good.number().unwrap_or(before);
        let bad = self.bad.and_then(Revision::number).unwrap_or(newest);
        if self.judge(session, bad)? != ConfigBisectVerdict::Bad {
            return Err(failed(
                format!("revision {bad} is not bad"),
                "check --bad and the program",
            ));
        }
        if self.judge(session, good)? != ConfigBisectVerdict::Good {
            return Err(failed(format!("revision {good} is not good"), "give an earlier --good"));
        }
        let mut runs = 2;
        let suspects = bisect(changes.len(), |at| {
            runs += 1;
            self.judge(session, revision_of(&changes[at]))
        })?;
        match &changes[suspects] {
            [first_bad] => self.print_first_bad(session, first_bad, changes.len(), runs),
            suspects => print_suspects(session, suspects, changes.len(), runs),
        }
    }

    /// The last revision that changed the path up to `--good`, and the later changes up to `--bad`,
    /// oldest first.
    fn list_changes(&self, session: &mut CliSession) -> Result<(u64, Vec<Value>), CliError> {
        let before = self.bad.and_then(Revision::number).map(|bad| bad.saturating_add(1));
        let (good, mut changes) = self.good.split_log(session, self.path.as_deref(), before)?;
        changes.retain(|entry| !self.bad.is_some_and(|bad| bad.is_before(entry)));
        changes.reverse();
        Ok((good, changes))
    }

    /// Runs the program on one revision.
    fn judge(
        &self,
        session: &mut CliSession,
        revision: u64,
    ) -> Result<ConfigBisectVerdict, CliError> {
        let path = self.path.as_deref().unwrap_or_default();
        let value = session.client()?.value_at(path, Some(revision))?.unwrap_or_default();
        let file = write_temp_file(&jobfile::yaml(&value))?;
        let program = &self.program[0];
        let status = Command::new(program)
            .args(&self.program[1..])
            .env("TIEBEAM_BISECT_FILE", &file)
            .env("TIEBEAM_BISECT_REVISION", revision.to_string())
            .stdin(Stdio::null())
            .stdout(std::io::stderr())
            .status();
        // The program may have removed the file itself.
        let _ = std::fs::remove_file(&file);
        let status = status.map_err(|source| CliError::File {
            what: "run",
            path: program.into(),
            source,
        })?;
        match status.code() {
            Some(0) => Ok(ConfigBisectVerdict::Good),
            Some(SKIP_STATUS) => Ok(ConfigBisectVerdict::Skip),
            Some(1..SKIP_STATUS) => Ok(ConfigBisectVerdict::Bad),
            _ => Err(CliError::usage_with_hint(
                format!("at revision {revision} the program ended with {status}"),
                "it must exit with 0 for good, 1 to 124 for bad, or 125 to skip",
            )),
        }
    }

    fn print_first_bad(
        &self,
        session: &mut CliSession,
        entry: &Value,
        changes: usize,
        runs: u64,
    ) -> Result<CliExitStatus, CliError> {
        if !session.screen.json {
            session.print(&render_first_bad(entry, changes, runs, &session.screen))?;
            return Ok(CliExitStatus::Ok);
        }
        // Ignore a failure to fetch the record of the job that made this revision. A user whose
        // rights cover only a configuration path may list its revisions, but may not read the jobs
        // of other users.
        let job = entry["job"].as_str().unwrap_or_default();
        let change = session.client()?.info(job).ok().map(|mut record| record["change"].take());
        let change = change.and_then(|all| serde_json::from_value::<Vec<Change>>(all).ok());
        let path = self.path.as_deref().unwrap_or_default().trim_start_matches('/');
        let mut answer = to_json(entry);
        answer["change"] = json!(change.map(|all| narrow_changes_to_path(&all, path)));
        answer["runs"] = json!(runs);
        session.print_value(&answer)?;
        Ok(CliExitStatus::Ok)
    }
}

/// Names the first bad revision, which is an entry of `config_log`, and how to undo it.
#[must_use]
pub fn render_first_bad(
    entry: &Value,
    changes: usize,
    runs: u64,
    screen: &OutputSettings,
) -> String {
    let effort = describe_effort(changes, runs);
    let description = describe(entry);
    let first = screen.escape_to_single_line(&description);
    let job = screen.escape_to_single_line(entry["job"].as_str().unwrap_or_default());
    format!("{effort} The first bad revision is {first}\nTake it back: tiebeam config undo {job}\n")
}

fn print_suspects(
    session: &CliSession,
    suspects: &[Value],
    changes: usize,
    runs: u64,
) -> Result<CliExitStatus, CliError> {
    if session.screen.json {
        let candidates = Vec::from_iter(suspects.iter().map(to_json));
        session.print_value(&json!({"candidates": candidates, "runs": runs}))?;
    } else {
        let effort = describe_effort(changes, runs);
        session.print(&format!("{effort} After the skips, the first bad revision is one of:\n"))?;
        for entry in suspects {
            session
                .print(&format!("{}\n", session.screen.escape_to_single_line(&describe(entry))))?;
        }
    }
    Ok(CliExitStatus::JobFailed)
}

fn to_json(entry: &Value) -> Value {
    Value::from_iter(
        ["revision", "job", "user", "time", "reason"].map(|key| (key, entry[key].clone())),
    )
}

fn describe(entry: &Value) -> String {
    let parts = ["user", "job", "reason"].into_iter().filter_map(|key| entry[key].as_str());
    format!("{}: {}", revision_of(entry), Vec::from_iter(parts).join(", "))
}

fn describe_effort(changes: usize, runs: u64) -> String {
    format!("{changes} {}, {runs} runs.", if changes == 1 { "change" } else { "changes" })
}

/// Bisects `count` configuration changes, of which the last is known to be bad. Returns the
/// candidates for the first bad change. There are several only if the callback `judge` skipped some
/// changes.
fn bisect<E>(
    count: usize,
    mut judge: impl FnMut(usize) -> Result<ConfigBisectVerdict, E>,
) -> Result<RangeInclusive<usize>, E> {
    let mut first = 0;
    let mut bad = count - 1;
    let mut untried = Vec::from_iter(first..bad);
    while !untried.is_empty() {
        let at = untried.remove(untried.len() / 2);
        match judge(at)? {
            ConfigBisectVerdict::Good => first = at + 1,
            ConfigBisectVerdict::Bad => bad = at,
            ConfigBisectVerdict::Skip => {}
        }
        untried.retain(|at| (first..bad).contains(at));
    }
    Ok(first..=bad)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_first_bad_change_or_the_skipped_ones_around_it() {
        for count in 1..=8_usize {
            for (first_bad, skips) in (0..count).flat_map(|at| (0..128).map(move |s| (at, s))) {
                let is_skipped = |at: usize| at + 1 < count && skips >> at & 1 == 1;
                let mut runs = 0;
                let found = bisect(count, |at| {
                    runs += 1;
                    let verdict = if at < first_bad {
                        ConfigBisectVerdict::Good
                    } else {
                        ConfigBisectVerdict::Bad
                    };
                    Ok::<_, ()>(if is_skipped(at) { ConfigBisectVerdict::Skip } else { verdict })
                });
                let from = (0..first_bad).rfind(|at| !is_skipped(*at)).map_or(0, |at| at + 1);
                let to = (first_bad..count).find(|at| !is_skipped(*at)).unwrap();
                assert_eq!(found, Ok(from..=to), "{count} changes, skips {skips:b}");
                assert!(skips != 0 || runs <= 3, "{runs} runs for {count} changes");
            }
        }
    }
}
