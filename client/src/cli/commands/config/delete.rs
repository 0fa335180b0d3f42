//! `tiebeam config delete`: deletes a path, after a preview.

use super::confirm_change::UnconfirmedConfigChange;
use super::params_without_nulls;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::json;

/// Delete a path below `app`: show the diff, ask, then apply exactly that diff
#[derive(clap::Args, Clone, Debug)]
pub struct ConfigDeleteCommand {
    /// The path to delete, e.g. app/web/port
    #[arg(value_name = "PATH")]
    path: String,
    /// The reason, which is kept in the record
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl ConfigDeleteCommand {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let change = UnconfirmedConfigChange {
            job: "config_delete",
            path: &self.path,
            question: format!("Delete {}?", self.path),
            reason: self.reason,
            yes: self.yes,
            base_revision: None,
        };
        change.confirm_and_run(session, |expected| {
            params_without_nulls([("path", json!(self.path)), ("expect_revision", expected)])
        })
    }
}
