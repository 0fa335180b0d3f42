//! `tiebeam man-pages`: the help texts as manual pages, for packages.

use super::exit::Exit;
use super::failure::Failure;
use super::session::Session;
use super::table::{self, Run};
use std::path::PathBuf;

/// Write a manual page for each command
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "man-pages", hide = true)]
pub struct ManPages {
    /// The folder
    #[arg(value_name = "DIR")]
    path: PathBuf,
}

impl Run for ManPages {
    fn run(self, _: &mut Session) -> Result<Exit, Failure> {
        let written = clap_mangen::generate_to(table::root_shown(), &self.path);
        written
            .map_err(|source| Failure::File { what: "write", path: self.path, source })
            .and(Ok(Exit::Ok))
    }
}
