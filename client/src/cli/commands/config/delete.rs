//! `tiebeam config delete`: deletes a path, after a preview.

use super::confirm_change::PendingChange;
use super::params_without_nulls;
use crate::cli::output::cli_error::Failure;
use crate::cli::output::exit_status::Exit;
use crate::cli::session::Session;
use serde_json::json;

/// Delete a path below `app`: show the diff, ask, then apply exactly that diff
#[derive(clap::Args, Clone, Debug)]
pub struct Delete {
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

impl Delete {
    pub(super) fn run(self, session: &mut Session) -> Result<Exit, Failure> {
        let change = PendingChange {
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
