//! `tiebeam config rollback`: restores an old revision as a new one.

use super::confirm::confirm_and_apply;
use super::params;
use crate::cli::output::exit::Exit;
use crate::cli::output::failure::Failure;
use crate::cli::session::Session;
use serde_json::json;

/// Make a new revision with the content of an old one
///
/// Shows what would change, and asks. If that is no longer the same when you have answered, nothing
/// is done; what others change in the very moment of the rollback goes with it, and stands in the
/// diff that is printed at the end. Passwords, keys, tokens and enabled logins never come back;
/// warnings say what was left out.
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct Rollback {
    /// The revision whose content is wanted
    #[arg(value_name = "REVISION")]
    revision: u64,
    /// Only this part
    #[arg(value_name = "PATH")]
    path: Option<String>,
    /// Why; kept in the record
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

impl Rollback {
    pub(super) fn run(self, session: &mut Session) -> Result<Exit, Failure> {
        let params = params([("revision", json!(self.revision)), ("path", json!(self.path))]);
        let question = (!self.yes).then_some("Roll back?");
        confirm_and_apply(session, "config_rollback", params, question, self.reason)
    }
}
