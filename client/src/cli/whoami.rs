//! `tiebeam whoami`: as whom the cluster takes this caller.

use super::exit::Exit;
use super::failure::Failure;
use super::session::Session;
use super::table::Run;

/// Show as whom you are logged in, by what, and until when
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "whoami", verbatim_doc_comment)]
pub struct Whoami {}

impl Run for Whoami {
    fn run(self, session: &mut Session) -> Result<Exit, Failure> {
        let state = session.client()?.state()?;
        session.print_value(&state).and(Ok(Exit::Ok))
    }
}
