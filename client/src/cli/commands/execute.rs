//! The trait that every command implements.

use crate::cli::output::exit::Exit;
use crate::cli::output::failure::Failure;
use crate::cli::session::Session;
use clap::{CommandFactory, FromArgMatches};

/// A subcommand that can run.
pub trait Execute: CommandFactory + FromArgMatches {
    /// Asks, renders, prints.
    ///
    /// # Errors
    /// Whatever kept it from doing so.
    fn run(self, session: &mut Session) -> Result<Exit, Failure>;
}
