//! Previews a change as a diff, asks for confirmation, and applies exactly that change. The
//! subcommands that write share it.

use super::{
    ConfigWriteCliArgs, conflict_error, params_without_nulls, preview, print_new_revision,
    recheck_dry_run_diff, run_job, set,
};
use crate::ErrorCode;
use crate::StartOptions;
use crate::cli::commands::next_step;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::config_diff;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::OutputSettings;
use crate::cli::output::output_settings::print_stderr;
use crate::cli::output::prompt;
use crate::cli::session::CliSession;
use serde_json::{Value, json};
use tiebeam_proto::ResultObject;
use tiebeam_proto::record::is_hidden_secret;

/// A change that is shown to the user before it is applied.
pub(super) struct PreviewedConfigChange<'a> {
    /// The job that makes the change.
    pub job: &'a str,
    /// The path that changes.
    pub path: &'a str,
    /// The prompt.
    pub question: String,
    pub options: ConfigWriteCliArgs,
    /// Skips the confirmation.
    pub yes: bool,
    /// The revision of the path's last change, as of the time when the user read its value. Set
    /// only if the user read the value in an earlier step, as in `config edit`.
    pub base_revision: Option<Value>,
}

impl PreviewedConfigChange<'_> {
    /// The value for `expect_revision`: as of the user's read, or else of the preview.
    fn expected_revision(&self, preview: &ResultObject) -> Value {
        let previewed = preview.result_plan.as_ref().map(|plan| &plan["path_revision"]);
        let read = self.base_revision.as_ref().filter(|it| it.is_u64());
        read.or(previewed).cloned().unwrap_or_default()
    }

    fn save_plan(
        &self,
        session: &mut CliSession,
        params: impl Fn(Value) -> Value,
        shown: &ResultObject,
    ) -> Result<CliExitStatus, CliError> {
        session.print_result(&set::render_change_diff(shown, &session.screen))?;
        if preview::diff_of(shown).as_array().is_some_and(Vec::is_empty) {
            session.print_note_to_stderr("nothing to change");
            return Ok(CliExitStatus::Ok);
        }
        // The real import finds an approved plan only if their parameters are equal.
        let params = params(self.expected_revision(shown));
        let plan = session.client()?.run(self.job, params, &self.options.start_options(true))?;
        let id = &plan.result_jobid;
        if is_hidden_secret(&session.client()?.info(id)?["parameters"]["value"]) {
            next_step::note_approval(session, id, next_step::Intent::Preview);
            session
                .print_note_to_stderr("a plan keeps no secret, so repeat this without --dry-run");
        } else {
            next_step::print(session, &plan, next_step::Intent::Preview, true);
        }
        Ok(CliExitStatus::Ok)
    }

    /// Shows the diff, asks for confirmation, and applies the change unless the path has changed
    /// meanwhile. `params` builds the job's parameters from the value for `expect_revision`.
    pub(super) fn confirm_and_run(
        &self,
        session: &mut CliSession,
        params: impl Fn(Value) -> Value,
    ) -> Result<CliExitStatus, CliError> {
        let shown = preview::fetch(session, self.job, params(Value::Null))?;
        if let Some(base) = &self.base_revision
            && *base != last_change_revision(session, self.path)?
        {
            return Err(edit_conflict(self.path));
        }
        session.print_warnings(shown.result_warnings.clone());
        if self.options.dry_run {
            return self.save_plan(session, params, &shown);
        }
        let diff = preview::diff_of(&shown);
        if diff.as_array().is_some_and(Vec::is_empty) {
            session.print_note_to_stderr("nothing to change");
            if !self.options.wait {
                return Ok(CliExitStatus::Ok);
            }
            // The wait needs a job's record, and this one has no value that is not stored already.
            let planned = preview::recorded(session, self.job, params(Value::Null))?;
            return self.options.wait_for_rollouts(session, &planned);
        }
        let expected = self.expected_revision(&shown);
        if !self.yes {
            if !confirm_diff(diff, &self.question)? {
                return Ok(CliExitStatus::JobFailed);
            }
            if expected.is_null() {
                recheck_dry_run_diff(session, self.job, params(Value::Null), diff)?;
            }
        }
        apply_change(session, self.job, params(expected), &self.options)
    }
}

pub(super) fn edit_conflict(path: &str) -> CliError {
    let text = format!("{path} was changed while the editor was open");
    conflict_error(&text, &format!("`tiebeam config log {path}` names the change; edit again"))
}

/// Runs a job that has no `expect_revision` parameter. If `question` is set, shows the diff and
/// asks for confirmation first.
pub(super) fn confirm_and_run_without_revision(
    session: &mut CliSession,
    job: &str,
    params: Value,
    question: Option<&str>,
    options: &ConfigWriteCliArgs,
) -> Result<CliExitStatus, CliError> {
    if options.dry_run {
        let plan = run_job(session, job, params, &options.start_options(true))?;
        session.print_result(&set::render_change_diff(&plan, &session.screen))?;
        next_step::print(session, &plan, next_step::Intent::Preview, true);
        return Ok(CliExitStatus::Ok);
    }
    if let Some(question) = question {
        let diff = dry_run(session, job, params.clone())?;
        let is_empty = diff.as_array().is_some_and(Vec::is_empty);
        if !is_empty && !confirm_diff(&diff, question)? {
            return Ok(CliExitStatus::JobFailed);
        }
        recheck_dry_run_diff(session, job, params.clone(), &diff)?;
    }
    apply_change(session, job, params, options)
}

/// Prints the warnings of a job, and returns the diff that it would make.
fn dry_run(session: &mut CliSession, job: &str, params: Value) -> Result<Value, CliError> {
    let result = preview::fetch(session, job, params)?;
    session.print_warnings(result.result_warnings.clone());
    Ok(preview::diff_of(&result).clone())
}

pub(super) fn confirm_diff(diff: &Value, question: &str) -> Result<bool, CliError> {
    print_stderr(&config_diff::render_config_diff(diff, &OutputSettings::for_stderr(false)));
    prompt::ask_confirmation(question)
}

/// Runs the job and prints what it changed.
fn apply_change(
    session: &mut CliSession,
    job: &str,
    params: Value,
    options: &ConfigWriteCliArgs,
) -> Result<CliExitStatus, CliError> {
    let result = options.run(session, job, &params)?;
    session.print_result(&set::render_change_diff(&result, &session.screen))?;
    print_new_revision(session, &result);
    options.wait_for_rollouts(session, &result)
}

/// A permit to write need not allow a read, and a denied call would be reported.
pub(super) fn may_run(session: &mut CliSession, job: &str, path: &str) -> Result<bool, CliError> {
    let question = json!({"job": job, "params": {"path": path}});
    let right = session.client()?.exec("right_check", question, &StartOptions::volatile())?;
    Ok(right.0.result_output.is_none_or(|it| it["allowed"] != false))
}

/// The revision of the last change at or below a path, or null if the caller cannot learn it.
pub(super) fn last_change_revision(
    session: &mut CliSession,
    path: &str,
) -> Result<Value, CliError> {
    if may_run(session, "config_get", path)? {
        match session.client()?.values(&[path]) {
            Ok(values) => return Ok(json!(values.paths.get(path).map(|entry| entry.revision))),
            // The job names a bad path as its parameter.
            Err(error) if error.code() == Some(ErrorCode::InvalidArguments) => {}
            Err(error) => return Err(error.into()),
        }
    }
    if !may_run(session, "config_log", path)? {
        return Ok(Value::Null);
    }
    let params = params_without_nulls([("path", json!(path)), ("limit", json!(1))]);
    let log = run_job(session, "config_log", params, &StartOptions::default())?;
    Ok(log.result_output.map(|list| list[0]["revision"].clone()).unwrap_or_default())
}
