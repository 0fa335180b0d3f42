//! `tiebeam man-pages`: the help texts as manual pages, for packages.

use super::subcommand_trait::Execute;
use crate::cli::commands;
use crate::cli::output::cli_error::Failure;
use crate::cli::output::exit_status::Exit;
use crate::cli::session::Session;
use std::path::PathBuf;

/// Write a manual page for each command
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "man-pages", hide = true)]
pub struct ManPages {
    /// The output directory
    #[arg(value_name = "DIR")]
    path: PathBuf,
}

impl Execute for ManPages {
    fn run(self, _: &mut Session) -> Result<Exit, Failure> {
        let written = clap_mangen::generate_to(commands::visible_root_command(), &self.path);
        written
            .map_err(|source| Failure::File { what: "write", path: self.path, source })
            .and(Ok(Exit::Ok))
    }
}
