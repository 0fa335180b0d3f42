//! `tiebeam whoami`: prints the caller's authenticated identity.

use super::subcommand_trait::RunnableSubcommand;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;

/// Show who you are logged in as, by which method, and until when
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "whoami", verbatim_doc_comment)]
pub struct WhoamiCommand {}

impl RunnableSubcommand for WhoamiCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let state = session.client()?.state()?;
        session.print_value(&state).and(Ok(CliExitStatus::Ok))
    }
}
