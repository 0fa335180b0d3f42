//! `tiebeam config undo`: reverts the change of one revision.

use super::params_without_nulls;
use super::preview_and_apply::confirm_and_run_without_revision;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::json;

/// Undo one change, by default the last, and keep later changes
///
/// Shows the diff and asks for confirmation. If one of its paths has changed since, nothing is
/// done. Users' passwords, keys, tokens and enabled logins are never restored; warnings say what
/// was left out.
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
    /// Also bring back the secrets below `app` that the change replaced or deleted within a day
    #[arg(long)]
    secrets: bool,
}

impl ConfigUndoCommand {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let revision = match self.change.as_deref() {
            None | Some("last") => fetch_last_revision(session)?,
            Some(change) => change.parse().or_else(|_| fetch_job_revision(session, change))?,
        };
        let question = (!self.yes).then_some("Undo it?");
        let params = params_without_nulls([
            ("revision", json!(revision)),
            ("strict", json!(self.strict.then_some(true))),
            ("secrets", json!(self.secrets.then_some(true))),
        ]);
        confirm_and_run_without_revision(session, "config_undo", params, question, &self.options)
    }
}

fn fetch_last_revision(session: &mut CliSession) -> Result<u64, CliError> {
    let params = json!({"limit": 1, "bookkeeping": false});
    let log = super::run_job(session, "config_log", params, &crate::StartOptions::volatile())?;
    let last = &log.result_output.unwrap_or_default()[0];
    let revision = last["revision"].as_u64().filter(|revision| *revision > 1);
    let revision = revision.ok_or_else(|| CliError::usage("nothing has changed yet"))?;
    let user = last["user"].as_str().unwrap_or_default();
    session.print_note_to_stderr(&format!("the last change is revision {revision}, by {user}"));
    Ok(revision)
}

fn fetch_job_revision(session: &mut CliSession, job: &str) -> Result<u64, CliError> {
    let revision = session.client()?.result(job)?.result_revision;
    revision.ok_or_else(|| CliError::usage(format!("job {job} did not change the configuration")))
}
