//! `tiebeam config rollback`: restores an old revision as a new one.

use super::params_without_nulls;
use super::preview_and_apply::confirm_and_run_without_revision;
use super::revision::Revision;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::json;

/// Create a new revision with the content of an old one
///
/// Shows the diff and asks for confirmation. If the diff has changed when you answer, nothing
/// is applied. Changes that others make during the rollback are reverted too, and appear in the
/// diff that is printed at the end. Below `app`, all values and secrets return, or none. Users'
/// passwords, keys, tokens and enabled logins are never restored; warnings say what was left out.
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct ConfigRollbackCommand {
    /// The revision to restore, or a time such as 2h
    #[arg(value_name = "REVISION", value_parser = Revision::parse)]
    revision: Revision,
    /// Restore only this path
    #[arg(value_name = "PATH", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    path: Option<String>,
    #[command(flatten)]
    options: super::ConfigWriteCliArgs,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Fail and change nothing if a part cannot be restored, such as a definition's permits
    #[arg(long)]
    strict: bool,
    /// With `false`, keep the present secrets below `app`, and restore only the other values
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    secrets: Option<bool>,
}

impl ConfigRollbackCommand {
    pub(super) fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let revision = self.revision.resolve(session, self.path.as_deref())?;
        if revision == 1 && self.revision.number().is_none() {
            self.revision.check_cluster_existed(session)?;
        }
        let params = params_without_nulls([
            ("revision", json!(revision)),
            ("path", json!(self.path)),
            ("strict", json!(self.strict.then_some(true))),
            ("secrets", json!(self.secrets)),
        ]);
        let question = (!self.yes).then_some("Roll back?");
        confirm_and_run_without_revision(
            session,
            "config_rollback",
            params,
            question,
            &self.options,
        )
    }
}
