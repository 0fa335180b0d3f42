//! Gets the diff of a change. The history must not keep a value that its user then declines.

use crate::StartOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::session::CliSession;
use serde_json::Value;
use tiebeam_proto::ResultObject;
use tiebeam_proto::record::is_hidden_secret;

pub(super) fn diff_of(preview: &ResultObject) -> &Value {
    preview.result_plan.as_ref().map_or(&Value::Null, |plan| &plan["diff"])
}

pub(super) fn recorded(
    session: &mut CliSession,
    job: &str,
    params: Value,
) -> Result<ResultObject, CliError> {
    let options = StartOptions { dry_run: true, ..StartOptions::default() };
    Ok(session.client()?.run(job, params, &options)?)
}

pub(super) fn fetch(
    session: &mut CliSession,
    job: &str,
    params: Value,
) -> Result<ResultObject, CliError> {
    if matches!(job, "config_undo" | "config_rollback") {
        return recorded(session, job, params);
    }
    let options = StartOptions { dry_run: true, ..StartOptions::volatile() };
    let preview = session.client()?.run(job, params.clone(), &options)?;
    // Only a recorded dry run tells whether a secret is the stored one. Its record hides it.
    if replaces_only_secrets(diff_of(&preview)) {
        return recorded(session, job, params);
    }
    Ok(preview)
}

fn replaces_only_secrets(diff: &Value) -> bool {
    let is_secret = |it: &Value| is_hidden_secret(&it["old"]) && is_hidden_secret(&it["value"]);
    diff.as_array().is_some_and(|all| !all.is_empty() && all.iter().all(is_secret))
}
