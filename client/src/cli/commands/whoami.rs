//! `tiebeam whoami`: prints the user as whom the cluster authenticates the caller.

use super::subcommand_trait::Execute;
use crate::cli::output::cli_error::Failure;
use crate::cli::output::exit_status::Exit;
use crate::cli::session::Session;

/// Show who you are logged in as, by which method, and until when
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "whoami", verbatim_doc_comment)]
pub struct Whoami {}

impl Execute for Whoami {
    fn run(self, session: &mut Session) -> Result<Exit, Failure> {
        let state = session.client()?.state()?;
        session.print_value(&state).and(Ok(Exit::Ok))
    }
}
