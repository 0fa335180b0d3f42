//! What follows a plan: the request for an approval, the wait for the decision, and the note that
//! names the next command. Every command that changes something uses these.

use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use crate::{ErrorCode, ResultObject, StartOptions};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Intent {
    /// `--dry-run`, which must not disturb the approvers.
    Preview,
    Request,
}

fn lacks_approval(info: &Value) -> bool {
    let plan = &info["open_plan"];
    plan["approvers"].is_string() && plan["approved_by"].is_null() && plan["free"] != true
}

pub(super) fn is_refused_by_rule(error: &CliError) -> bool {
    let CliError::Call(error) = error else { return false };
    error.code() == Some(ErrorCode::Forbidden) && error.field() == Some("plan")
}

/// Says who must approve a plan, and perhaps asks them. Returns whether the rule is on.
pub(super) fn note_approval(session: &mut CliSession, id: &str, intent: Intent) -> bool {
    let Ok(client) = session.client() else { return false };
    let info = client.info(id).unwrap_or_default();
    let Some(group) = info["open_plan"]["approvers"].as_str() else { return false };
    let request =
        || match client.run("approval_request", json!({"plan": id}), &StartOptions::default()) {
            Err(error) if error.code() != Some(ErrorCode::UnknownJob) => {
                session.print_warnings(vec![format!("nobody was asked: {error}")]);
                false
            }
            asked => asked.is_ok(),
        };
    let note = match intent {
        _ if !lacks_approval(&info) => return true,
        Intent::Preview => {
            format!("it needs an approval; ask {group} with: tiebeam approval request {id}")
        }
        _ if info["plan_state"]["state"] == "waiting" || request() => {
            format!("asked {group} for: tiebeam approve {id}")
        }
        Intent::Request => format!("ask {group} for: tiebeam approve {id}"),
    };
    session.print_note_to_stderr(&note);
    true
}

/// Says how to go on after a dry run. Without the rule it prints only if `is_wanted`, so that a
/// script gets no new output. Returns false if the result is no plan.
pub(super) fn print(
    session: &mut CliSession,
    result: &ResultObject,
    intent: Intent,
    is_wanted: bool,
) -> bool {
    let id = &result.result_jobid;
    let is_plan = result.result_plan.as_ref().is_some_and(|plan| plan["plan"] == **id);
    if is_plan && (note_approval(session, id, intent) || is_wanted) {
        session.print_note_to_stderr(&format!("apply with: tiebeam apply {id}"));
    }
    is_plan
}

/// The approved plans of this job that the caller can see, newest first.
pub(super) fn approved_plans(session: &mut CliSession, job: &str) -> Vec<String> {
    let list = session
        .client()
        .ok()
        .and_then(|it| it.run("approval_list", json!({}), &StartOptions::volatile()).ok());
    let rows = list.and_then(|it| it.result_output).unwrap_or_default();
    let rows = rows.as_array().into_iter().flatten().rev();
    let approved = rows.filter(|row| row["name"] == job && row["state"] == "approved");
    approved.filter_map(|row| row["plan"].as_str().map(str::to_owned)).collect()
}

/// Turns a change that its user has confirmed, and that the rule has refused, into a request. The
/// command still fails, because nothing has changed.
pub(super) fn request_if_refused(
    session: &mut CliSession,
    error: CliError,
    (job, params): (&str, Value),
    options: &StartOptions,
) -> CliError {
    if !is_refused_by_rule(&error) {
        return error;
    }
    let options = StartOptions { dry_run: true, ..options.clone() };
    match (session.client().and_then(|it| Ok(it.run(job, params, &options)?)), error) {
        (Ok(planned), CliError::Call(crate::Error::Rpc(refusal))) => {
            let id = &planned.result_jobid;
            note_approval(session, id, Intent::Request);
            crate::Error::Rpc(
                refusal
                    .hint(format!("once it is approved, repeat this or run `tiebeam apply {id}`")),
            )
            .into()
        }
        (Ok(_), error) | (Err(error), _) => error,
    }
}

/// Asks for an approval, and waits for the decision. `Ok` means that the plan can be applied.
pub(super) fn wait_for_approval(
    session: &mut CliSession,
    id: &str,
    limit: Option<Duration>,
) -> Result<CliExitStatus, CliError> {
    let Some(limit) = limit else { return Ok(CliExitStatus::Ok) };
    let begun = Instant::now();
    note_approval(session, id, Intent::Request);
    loop {
        match session.client()?.info(id).map_err(CliError::from) {
            Ok(info) if lacks_approval(&info) => {}
            Ok(info) => {
                let end =
                    info["plan_state"]["text"].as_str().filter(|_| info["open_plan"].is_null());
                let failure =
                    |end| CliError::Failed { message: format!("the plan {id} {end}"), hint: None };
                return end.map_or(Ok(CliExitStatus::Ok), |end| Err(failure(end)));
            }
            Err(error)
                if error.exit_status() == CliExitStatus::Unreachable && begun.elapsed() < limit => {
            }
            Err(error) => return Err(error),
        }
        if begun.elapsed() >= limit {
            session.print_note_to_stderr(&format!("the plan {id} still waits for an approval"));
            return Ok(CliExitStatus::Unfinished);
        }
        std::thread::sleep(POLL);
    }
}
