//! `tiebeam config diff`: shows the difference between two revisions.

use super::revision::Revision;
use super::{params_without_nulls, run_job, set};
use crate::StartOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::{Value, json};

/// Print what changed between two revisions (default: the last change)
///
/// `+ path: value`, `- path: value`, `~ path: old → new`; with -j a list of changes.
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct ConfigDiffCommand {
    /// The older revision, or a time such as 10m or yesterday
    #[arg(value_name = "FROM", value_parser = Revision::parse)]
    from: Option<Revision>,
    /// The newer revision (default: the current one)
    #[arg(value_name = "TO", value_parser = Revision::parse)]
    to: Option<Revision>,
}

impl ConfigDiffCommand {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let from = match self.from {
            Some(from) => json!(from.resolve(session, None)?),
            None => previous_revision(session)?,
        };
        let to = self.to.map(|to| to.resolve(session, None)).transpose()?;
        let params = params_without_nulls([("from", from), ("to", json!(to))]);
        let result = run_job(session, "config_diff", params, &StartOptions::default())?;
        session.print(&set::render_change_diff(&result, &session.screen))?;
        Ok(CliExitStatus::Ok)
    }
}

/// The revision before the newest one. It is read from the log, because revision numbers may have
/// gaps.
fn previous_revision(session: &mut CliSession) -> Result<Value, CliError> {
    let log = run_job(
        session,
        "config_log",
        params_without_nulls([("limit", json!(2))]),
        &StartOptions::default(),
    )?;
    let revision = log.result_output.map(|log| log[1]["revision"].clone()).unwrap_or_default();
    match revision {
        Value::Null => Err(CliError::usage("there is one revision: nothing has changed yet")),
        revision => Ok(revision),
    }
}
