//! The trait that every command implements.

use crate::cli::output::exit::Exit;
use crate::cli::output::failure::Failure;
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
