//! The trait that every command implements.

use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use clap::{CommandFactory, FromArgMatches};

/// A subcommand that can run.
pub trait RunnableSubcommand: CommandFactory + FromArgMatches {
    /// Runs the command: calls the cluster, renders the response and prints it.
    ///
    /// # Errors
    /// The arguments are invalid, a call fails, or local I/O fails.
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError>;
}
