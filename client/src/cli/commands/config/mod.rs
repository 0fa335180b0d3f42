//! `tiebeam config`: reads and changes the configuration. Each subcommand has its own file.

pub mod bisect;
pub mod blame;
pub mod delete;
pub mod diff;
pub mod edit;
mod env;
mod export;
pub mod get;
pub mod import;
mod import_file;
pub mod keys;
mod kubernetes_secret;
mod large_import;
mod layers;
pub mod log;
mod move_path;
mod preview;
mod preview_and_apply;
mod promote;
mod revision;
pub mod rollback;
mod secret_flags;
pub mod set;
pub mod undo;
pub mod watch;

use super::result_printer;
use super::subcommand_trait::RunnableSubcommand;
use crate::cli::args::time_parsing;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::OutputSettings;
use crate::cli::output::output_settings::print_stderr;
use crate::cli::session::CliSession;
use crate::{Error, StartOptions};
use serde_json::{Map, Value};
use std::time::Duration;
use tiebeam_proto::{ErrorCode, ResultObject, RpcError};

/// Show or change the configuration, and show its history
///
/// Paths are written `users/alice`; a `/` within a name is `~1`. `set` and `import` write below
/// `app` only: users, nodes and settings have jobs of their own (`tiebeam jobs`).
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "config", verbatim_doc_comment)]
pub struct ConfigCommand {
    #[command(subcommand)]
    below: ConfigSubcommand,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum ConfigSubcommand {
    Get(get::ConfigGetCommand),
    Keys(keys::Command),
    Set(set::ConfigSetCommand),
    Edit(edit::ConfigEditCommand),
    Delete(delete::ConfigDeleteCommand),
    #[command(aliases = ["mv", "rename"])]
    Move(move_path::Command),
    Diff(diff::ConfigDiffCommand),
    #[command(alias = "history")]
    Log(log::ConfigLogCommand),
    Blame(blame::ConfigBlameCommand),
    Bisect(bisect::ConfigBisectCommand),
    Rollback(rollback::ConfigRollbackCommand),
    Undo(undo::ConfigUndoCommand),
    Promote(promote::Command),
    Import(import::ConfigImportCommand),
    Export(export::Command),
    #[command(aliases = ["exec", "run"])]
    Env(env::Command),
    Watch(watch::Command),
}

/// The options of every subcommand that writes.
#[derive(clap::Args, Clone, Debug, Default)]
pub(super) struct ConfigWriteCliArgs {
    /// The reason, which is kept in the record
    #[arg(long, value_name = "TEXT")]
    pub(super) reason: Option<String>,
    /// Revert the change unless `tiebeam confirm` comes in this time: 90s, 5m
    #[arg(long, value_name = "TIME", value_parser = time_parsing::parse_seconds)]
    pub(super) confirm_within: Option<Duration>,
    /// Wait for the templates and servers that the change concerns, and fail with them
    #[arg(long)]
    pub(super) wait: bool,
    /// Only show the diff, and save it as a plan
    #[arg(long, conflicts_with = "wait")]
    pub(super) dry_run: bool,
    /// Stop the job if it has not finished in this time: 90s, 5m
    #[arg(long, value_name = "TIME", value_parser = time_parsing::parse_seconds)]
    pub(super) deadline: Option<Duration>,
    /// Begin at this time: 2026-11-22T01:00:00+01:00
    #[arg(long, value_name = "TIME")]
    pub(super) not_before: Option<String>,
    /// Ask for an approval, and wait for it; the exit status is 1 after a no, and 5 after TIME
    #[arg(long, value_name = "TIME", value_parser = time_parsing::parse_seconds)]
    #[arg(conflicts_with = "dry_run")]
    pub(super) wait_for_approval: Option<Duration>,
}

impl ConfigWriteCliArgs {
    pub(super) fn start_options(&self, dry_run: bool) -> StartOptions {
        let ConfigWriteCliArgs { reason, confirm_within, deadline, not_before, .. } = self.clone();
        let not_before = not_before.filter(|_| !dry_run);
        StartOptions {
            reason,
            confirm_within,
            deadline,
            not_before,
            dry_run,
            ..StartOptions::default()
        }
    }

    /// Runs the job, or its dry run, and asks for an approval if it needs one.
    pub(super) fn run(
        &self,
        session: &mut CliSession,
        job: &str,
        params: &Value,
    ) -> Result<ResultObject, CliError> {
        let options = (&self.start_options(self.dry_run), self.wait_for_approval);
        super::next_step::run_or_ask(session, options, |session, start| {
            run_job(session, job, params.clone(), start)
        })
    }

    /// With `--wait`, waits for the change's rollouts and names them on standard error.
    pub(super) fn wait_for_rollouts(
        &self,
        session: &mut CliSession,
        change: &ResultObject,
    ) -> Result<CliExitStatus, CliError> {
        if !self.wait {
            return Ok(CliExitStatus::Ok);
        }
        let params = params_without_nulls([("job_id", change.result_jobid.as_str().into())]);
        let waited = super::exec::run_waiting_job(session, "template_wait", params)?;
        session.print_warnings(waited.result_warnings);
        for (name, end) in waited.result_output.iter().filter_map(Value::as_object).flatten() {
            if let Some(job) = end["job"].as_str() {
                session.print_note_to_stderr(&format!("template {name}: rolled out by job {job}"));
            }
        }
        Ok(CliExitStatus::Ok)
    }
}

impl RunnableSubcommand for ConfigCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        match self.below {
            ConfigSubcommand::Get(command) => command.run(session),
            ConfigSubcommand::Keys(command) => command.run(session),
            ConfigSubcommand::Set(command) => command.run(session),
            ConfigSubcommand::Edit(command) => command.run(session),
            ConfigSubcommand::Delete(command) => command.run(session),
            ConfigSubcommand::Move(command) => command.run(session),
            ConfigSubcommand::Diff(command) => command.run(session),
            ConfigSubcommand::Log(command) => command.run(session),
            ConfigSubcommand::Blame(command) => command.run(session),
            ConfigSubcommand::Bisect(command) => command.run(session),
            ConfigSubcommand::Rollback(command) => command.run(session),
            ConfigSubcommand::Undo(command) => command.run(session),
            ConfigSubcommand::Promote(command) => command.run(session),
            ConfigSubcommand::Import(command) => command.run(session),
            ConfigSubcommand::Export(command) => command.run(session),
            ConfigSubcommand::Env(command) => command.run(session),
            ConfigSubcommand::Watch(command) => command.run(session),
        }
    }
}

/// Drops the final `/` that `config keys` prints. Commands that write do not, because `app/$NAME`
/// with an empty variable would then mean all of `app`.
fn parse_read_path(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(text.strip_suffix('/').unwrap_or(text).to_owned())
}

/// Runs a job and prints its warnings on standard error. Any outcome other than ok is an error.
pub(super) fn run_job(
    session: &mut CliSession,
    job: &str,
    params: Value,
    options: &StartOptions,
) -> Result<ResultObject, CliError> {
    let result = super::exec::run_checked(&session.client()?, job, params, options)?;
    print_stderr(&result_printer::render_warnings_and_error(
        &result,
        &OutputSettings::for_stderr(false),
    ));
    Ok(result)
}

/// Repeats the dry run just before a change is applied, and fails if the diff differs from the one
/// shown. A concurrent change between this check and the real call is not detected.
fn recheck_dry_run_diff(
    session: &mut CliSession,
    job: &str,
    params: Value,
    shown: &Value,
) -> Result<(), CliError> {
    ensure_diff_unchanged(shown, preview::diff_of(&preview::fetch(session, job, params)?))
}

fn ensure_diff_unchanged(shown: &Value, now: &Value) -> Result<(), CliError> {
    if without_new_secret_digests(shown) == without_new_secret_digests(now) {
        return Ok(());
    }
    let text = "the configuration has changed since the diff was shown";
    Err(conflict_error(text, "run it again, and look at the new diff"))
}

fn conflict_error(text: &str, hint: &str) -> CliError {
    let error = RpcError::new(ErrorCode::Conflict, format!("{text}; nothing was done"));
    CliError::Call(Error::Rpc(error.hint(hint)))
}

/// Removes the digests that a diff shows in place of newly written secrets. The same secret gets a
/// different digest in every dry run, so the diffs of two dry runs would otherwise never be equal.
fn without_new_secret_digests(diff: &Value) -> Value {
    fn clear(value: &mut Value) {
        if let Value::Object(members) = value {
            members.retain(|name, value| name != "secret" || !value.is_string());
            members.values_mut().for_each(clear);
        }
    }
    let mut diff = diff.clone();
    let changes = diff.as_array_mut().into_iter().flatten();
    changes.filter_map(|change| change.get_mut("value")).for_each(clear);
    diff
}

/// Builds a JSON object from the members that are not null.
fn params_without_nulls<const N: usize>(members: [(&str, Value); N]) -> Value {
    let given = members.into_iter().filter(|(_, value)| !value.is_null());
    Value::Object(given.map(|(key, value)| (key.to_owned(), value)).collect::<Map<_, _>>())
}

/// Prints the new revision on standard error.
pub(super) fn print_new_revision(session: &CliSession, result: &ResultObject) {
    match result.result_revision {
        Some(revision) => session.print_note_to_stderr(&format!("revision {revision}")),
        None if result.result_output.as_ref().is_some_and(|diff| diff[0].is_object()) => {
            session.print_note_to_stderr("only permits have changed");
        }
        None => session.print_note_to_stderr("nothing to change"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn changed_diff_is_a_conflict() {
        let shown = json!([{"op": "replace", "path": "app/a", "old": 2, "value": 1}]);
        assert!(ensure_diff_unchanged(&shown, &shown).is_ok());
        let now = json!([{"op": "replace", "path": "app/a", "old": 3, "value": 1}]);
        let refused = ensure_diff_unchanged(&shown, &now).unwrap_err();
        assert_eq!(refused.exit_status(), CliExitStatus::JobFailed);
        assert!(refused.to_string().contains("nothing was done"), "{refused}");

        let sealed = |old: &str, new: &str| {
            let old = json!({"secret": old});
            let value = json!({"key": {"secret": new}});
            json!([{"op": "replace", "path": "app/a", "old": old, "value": value}])
        };
        let shown = sealed("sha256:01", "sha256:02");
        assert!(
            ensure_diff_unchanged(&shown, &sealed("sha256:01", "sha256:03")).is_ok(),
            "sealed anew"
        );
        assert!(ensure_diff_unchanged(&shown, &sealed("sha256:04", "sha256:02")).is_err());
    }
}
