//! `tiebeam config delete`: deletes a path, after a preview.

use super::params_without_nulls;
use super::preview_and_apply::PreviewedConfigChange;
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
    #[command(flatten)]
    options: super::ConfigWriteCliArgs,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl ConfigDeleteCommand {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let change = PreviewedConfigChange {
            job: "config_delete",
            path: &self.path,
            question: format!("Delete {}?", self.path),
            options: self.options,
            yes: self.yes,
            base_revision: None,
        };
        change.confirm_and_run(session, |expected| {
            params_without_nulls([("path", json!(self.path)), ("expect_revision", expected)])
        })
    }
}
