//! `tiebeam config promote`: makes one change again at another path.

use super::preview_and_apply::confirm_and_run_without_revision;
use super::secret_flags::SecretFlags;
use super::{params_without_nulls, undo};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use serde_json::json;

/// Make a change again at another path, such as one of staging in production
///
/// No other value is copied, and no secret. A move renames the target's own value. The diff shows
/// what the change replaces.
///
///   tiebeam config promote 11.57 --from app/chat/staging --to app/chat/prod
#[derive(clap::Args, Clone, Debug)]
#[command(verbatim_doc_comment)]
pub struct Command {
    /// The id of the job that made the change, its revision, or `last` for the last one in --from
    #[arg(value_name = "JOB|REVISION")]
    change: String,
    /// The path within which the whole change lies
    #[arg(long, value_name = "PATH", value_parser = parse_path)]
    from: String,
    /// The path that gets the same change; it must exist
    #[arg(long, value_name = "PATH", value_parser = parse_path)]
    to: String,
    /// With `false`, leave out the change's secrets
    #[arg(long, value_name = "BOOL", require_equals = true, value_parser = ["false"])]
    secrets: Option<String>,
    /// Also write a value that --from no longer has, and replace what --to has of its own
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    flags: SecretFlags,
    #[command(flatten)]
    options: super::ConfigWriteCliArgs,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

fn parse_path(text: &str) -> Result<String, &'static str> {
    let is_below_app = text.starts_with("app/") && !text.ends_with('/');
    is_below_app.then(|| text.to_owned()).ok_or("give a path below `app`, without a final `/`")
}

impl Command {
    pub(super) fn run(mut self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let revision = match &*self.change {
            "last" => undo::last_revision(session, vec![json!(self.from)], self.yes)?,
            change => undo::resolve_revision(session, change)?,
        };
        let params = params_without_nulls([
            ("revision", json!(revision)),
            ("from", json!(self.from)),
            ("to", json!(self.to)),
            ("skip_secrets", json!(self.secrets.map(|_| true))),
            ("force", json!(self.force.then_some(true))),
        ]);
        self.options.reason.get_or_insert(format!("promotes revision {revision} of {}", self.from));
        let question = (!self.yes).then_some("Promote it?");
        self.flags.answer(session, |session, answers| {
            let (job, params) = ("config_promote", answers.add_to(params.clone()));
            confirm_and_run_without_revision(session, job, params, question, &self.options)
        })
    }
}
