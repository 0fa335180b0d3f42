//! `tiebeam config move`: renames a value or a subtree.

use super::preview_and_apply::confirm_and_run_without_revision;
use super::{run_job, set};
use crate::cli::commands::next_step::{self, Intent};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::json;

const JOB: &str = "config_move";

/// Rename a value or a subtree in one revision, with its secrets
///
/// A schema must mark the new path of each secret. If none does, the error has the command for it.
///
///   tiebeam config move app/db app/shop/db --reason 'ticket 4711'
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct Command {
    /// The path to rename, below `app`
    from: String,
    /// Its new path, which must not exist yet
    to: String,
    #[command(flatten)]
    options: super::ConfigWriteCliArgs,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Only show the diff, and save it as a plan
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
}

impl Command {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let params = json!({"from": self.from, "to": self.to});
        if !self.dry_run {
            let question = (!self.yes).then_some("Move it?");
            return confirm_and_run_without_revision(session, JOB, params, question, &self.options);
        }
        let plan = run_job(session, JOB, params, &self.options.start_options(true))?;
        session.print_result(&set::render_change_diff(&plan, &session.screen))?;
        next_step::print(session, &plan, Intent::Preview, true);
        Ok(CliExitStatus::Ok)
    }
}
