//! `tiebeam man-pages`: writes the help texts as manual pages, which distribution packages install.

use super::subcommand_trait::RunnableSubcommand;
use crate::cli::commands;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use std::path::PathBuf;

/// Write a manual page for each command
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "man-pages", hide = true)]
pub struct ManPagesCommand {
    /// The output directory
    #[arg(value_name = "DIR")]
    path: PathBuf,
}

impl RunnableSubcommand for ManPagesCommand {
    fn run(self, _: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let written = clap_mangen::generate_to(commands::visible_root_command(), &self.path);
        written
            .map_err(|source| CliError::File { what: "write", path: self.path, source })
            .and(Ok(CliExitStatus::Ok))
    }
}
