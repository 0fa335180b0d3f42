//! The trait that every command implements.

use crate::cli::output::cli_error::Failure;
use crate::cli::output::exit_status::Exit;
use crate::cli::session::Session;
use clap::{CommandFactory, FromArgMatches};

/// A subcommand that can run.
pub trait Execute: CommandFactory + FromArgMatches {
    /// Runs the command: calls the cluster, renders the response and prints it.
    ///
    /// # Errors
    /// The arguments are invalid, a call fails, or local I/O fails.
    fn run(self, session: &mut Session) -> Result<Exit, Failure>;
}
