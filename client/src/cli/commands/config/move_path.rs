//! `tiebeam config move`: renames a value or a subtree.

use super::preview_and_apply::confirm_and_run_without_revision;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::json;

const JOB: &str = "config_move";

/// Rename a value or a subtree in one revision, with its secrets and schemas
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
}

impl Command {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let params = json!({"from": self.from, "to": self.to});
        let question = (!self.yes).then_some("Move it?");
        confirm_and_run_without_revision(session, JOB, params, question, &self.options)
    }
}
