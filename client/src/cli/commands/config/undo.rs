//! `tiebeam config undo`: reverts the change of one revision.

use super::params_without_nulls;
use super::preview_and_apply::{confirm_and_run_without_revision, may_run};
use super::revision::revision_of;
use crate::StartOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::{Value, json};

/// Undo one change, by default the last, and keep later changes
///
/// Shows the diff and asks for confirmation. If one of its paths has changed since, nothing is
/// done. Below `app`, all values and secrets return, or none. Users' passwords, keys, tokens and
/// enabled logins are never restored; warnings say what was left out. The permits of a definition
/// go back too.
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct ConfigUndoCommand {
    /// The id of the job that made the change (e.g. 11.982), its revision (e.g. 41), or `last`
    #[arg(value_name = "JOB|REVISION")]
    change: Option<String>,
    #[command(flatten)]
    options: super::ConfigWriteCliArgs,
    /// Do not ask for confirmation
    // An empty variable in a script must not undo whatever came last.
    #[arg(long, short, requires = "change")]
    yes: bool,
    /// Fail and change nothing if a part of the change cannot be undone
    #[arg(long)]
    strict: bool,
    /// With `false`, keep the present secrets below `app`, and restore only the other values
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    secrets: Option<bool>,
}

impl ConfigUndoCommand {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let revision = match self.change.as_deref() {
            None | Some("last") => {
                let own = permitted_paths(session, "config_log")?;
                last_revision(session, own, self.yes)?
            }
            Some(change) => resolve_revision(session, change)?,
        };
        let question = (!self.yes).then_some("Undo it?");
        let params = params_without_nulls([
            ("revision", json!(revision)),
            ("strict", json!(self.strict.then_some(true))),
            ("secrets", json!(self.secrets)),
        ]);
        confirm_and_run_without_revision(session, "config_undo", params, question, &self.options)
    }
}

/// Passes over the changes of freezes, which no undo takes back, and which often follow a bad
/// change.
fn last_change(session: &mut CliSession, path: Option<&Value>) -> Result<Value, CliError> {
    let filter = [("path", json!(path)), ("limit", json!(1)), ("bookkeeping", json!(false))];
    let mut params = params_without_nulls(filter);
    loop {
        let log = super::run_job(session, "config_log", params.clone(), &StartOptions::volatile())?;
        let last = log.result_output.unwrap_or_default()[0].clone();
        if !last["name"].as_str().is_some_and(|job| job.starts_with("cluster_freeze_")) {
            return Ok(last);
        }
        params["before"] = last["revision"].clone();
    }
}

/// The paths for which a permit's holder may run `job`. An administrator, who may read even
/// `users`, needs none.
pub(super) fn permitted_paths(session: &mut CliSession, job: &str) -> Result<Vec<Value>, CliError> {
    if may_run(session, "config_get", "users")? {
        return Ok(Vec::new());
    }
    let list = session.client()?.run("permit_list", json!({}), &StartOptions::volatile())?;
    let permits = list.result_output.iter().filter_map(Value::as_array).flatten();
    let has_job =
        |permit: &&Value| permit["may"].as_array().is_some_and(|may| may.contains(&json!(job)));
    let paths = permits.filter(has_job).filter_map(|it| it["paths"].as_array()).flatten();
    // An auditor's list has the permits of others too.
    let is_auditor = may_run(session, "config_log", "users")?;
    let mut own = Vec::new();
    for path in std::collections::BTreeSet::from_iter(paths.filter_map(Value::as_str)) {
        if !is_auditor || may_run(session, "config_get", path)? {
            own.push(path.into());
        }
    }
    Ok(own)
}

/// The last change within these paths, or without any, of everything. If nobody will see its diff,
/// it must be the caller's own.
pub(super) fn last_revision(
    session: &mut CliSession,
    paths: Vec<Value>,
    is_unseen: bool,
) -> Result<u64, CliError> {
    let mut changes = Vec::new();
    for path in paths {
        changes.push(last_change(session, Some(&path))?);
    }
    let last = match changes.into_iter().max_by_key(revision_of) {
        Some(last) => last,
        None => last_change(session, None)?,
    };
    let revision = last["revision"].as_u64().filter(|revision| *revision > 1);
    let revision = revision.ok_or_else(|| CliError::usage("nothing has changed yet"))?;
    let user = last["user"].as_str().unwrap_or_default();
    let found = format!("the last change is revision {revision}, by {user}");
    if is_unseen && session.client()?.state()?["user"] != user {
        let hint = format!(
            "name another user's change by its revision: give {revision} in place of `last`"
        );
        return Err(CliError::Failed { message: found, hint: Some(hint) });
    }
    session.print_note_to_stderr(&found);
    Ok(revision)
}

/// A holder's log also lists the changes of jobs that the holder may not see.
fn find_in_log(session: &mut CliSession, job: &str) -> Result<Option<u64>, CliError> {
    let number = |id: &str| id.split_once('.').and_then(|(_, it)| it.parse::<u64>().ok());
    for path in permitted_paths(session, "config_log")? {
        let mut params = params_without_nulls([("path", path), ("limit", json!(1000))]);
        loop {
            let log =
                super::run_job(session, "config_log", params.clone(), &StartOptions::volatile())?;
            let log = log.result_output.unwrap_or_default();
            let rows = log.as_array().map_or(&[][..], Vec::as_slice);
            if let Some(row) = rows.iter().find(|row| row["job"] == job) {
                return Ok(row["revision"].as_u64());
            }
            let is_later = |row: &&Value| row["job"].as_str().and_then(number) > number(job);
            let Some(oldest) = rows.last().filter(is_later) else { break };
            params["before"] = oldest["revision"].clone();
        }
    }
    Ok(None)
}

/// The revision that a number or a job's id stands for.
pub(super) fn resolve_revision(session: &mut CliSession, job: &str) -> Result<u64, CliError> {
    if let Ok(revision) = job.parse() {
        return Ok(revision);
    }
    let revision = match session.client()?.result(job) {
        Ok(result) => result.result_revision,
        Err(error) if error.code() == Some(crate::ErrorCode::UnknownJobId) => {
            Some(find_in_log(session, job)?.ok_or(error)?)
        }
        Err(error) => return Err(error.into()),
    };
    revision.ok_or_else(|| CliError::usage(format!("job {job} did not change the configuration")))
}
