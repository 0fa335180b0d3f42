//! `tiebeam config get`: prints the tree or a subtree, now or at a revision.

use super::{params_without_nulls, run_job};
use crate::StartOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::json;

/// Print the configuration or a part of it
///
/// Secrets are shown as commitments (hashes). Prints YAML, or JSON with -j.
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct ConfigGetCommand {
    /// The path to print, e.g. users/alice (default: everything)
    #[arg(value_name = "PATH")]
    path: Option<String>,
    /// Print it as it was at this revision
    #[arg(long, value_name = "NUMBER")]
    revision: Option<u64>,
}

impl ConfigGetCommand {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let params =
            params_without_nulls([("path", json!(self.path)), ("revision", json!(self.revision))]);
        let result = run_job(session, "config_get", params, &StartOptions::default())?;
        session.print_value(&result.result_output.unwrap_or_default())?;
        Ok(CliExitStatus::Ok)
    }
}
