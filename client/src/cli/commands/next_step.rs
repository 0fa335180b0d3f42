//! What follows a plan: the request for an approval, the wait for the decision, and the note that
//! names the next command. Every command that changes something uses these.

use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use crate::{ErrorCode, ResultObject, StartOptions};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tiebeam_proto::record::is_hidden_secret;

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

fn is_refused_by_rule(error: &CliError) -> bool {
    let CliError::Call(error) = error else { return false };
    error.code() == Some(ErrorCode::Forbidden) && error.field() == Some("plan")
}

/// Null if the call fails, because a note must not fail its command.
fn plan_info(session: &mut CliSession, id: &str) -> Value {
    session.client().ok().and_then(|it| it.info(id).ok()).unwrap_or_default()
}

/// Says who must approve a plan, and perhaps asks them. Returns whether the rule is on.
pub(super) fn note_approval(session: &mut CliSession, id: &str, intent: Intent) -> bool {
    let info = plan_info(session, id);
    note_approvers(session, id, &info, intent)
}

fn note_approvers(session: &mut CliSession, id: &str, info: &Value, intent: Intent) -> bool {
    let Ok(client) = session.client() else { return false };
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
        _ if !lacks_approval(info) => return true,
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
    if result.result_plan.as_ref().is_none_or(|plan| plan["plan"] != **id) {
        return false;
    }
    let info = plan_info(session, id);
    if note_approvers(session, id, &info, intent) || is_wanted {
        let secrets = String::from_iter(secret_params(&info).map(|it| format!(" {it}: VALUE")));
        session.print_note_to_stderr(&format!("apply with: tiebeam apply {id}{secrets}"));
        if !secrets.is_empty() {
            session.print_note_to_stderr("a plan keeps no secret, so give the same VALUE again");
        }
    }
    true
}

/// The parameters that a plan's record does not keep.
fn secret_params(info: &Value) -> impl Iterator<Item = &String> {
    let params = info["parameters"].as_object().into_iter().flatten();
    params.filter(|(_, value)| is_hidden_secret(value)).map(|(name, _)| name)
}

/// The caller's earlier requests for the same change as this plan, approved ones first.
fn equal_requests(info: &Value) -> Vec<&Value> {
    let mut rows = Vec::from_iter(info["open_plan"]["equal"].as_array().into_iter().flatten());
    rows.sort_by_key(|row| row["approved_by"].is_null());
    rows
}

fn plan_id(row: &Value) -> Option<String> {
    row["plan"].as_str().map(str::to_owned)
}

/// The request that an earlier run of a pipeline has made for this plan's change. A request that
/// was lengthened may be meant for a later day, and an undecided one must not expire in the `wait`.
fn reusable_request(info: &Value, wait: Option<Duration>) -> Option<String> {
    let lasts = |row: &Value| {
        row["approved_by"].is_string()
            || row["expires_in_s"].as_u64().map(Duration::from_secs) >= wait
    };
    let usual = equal_requests(info).into_iter().find(|it| it["lengthened"] != true && lasts(it));
    usual.filter(|_| lacks_approval(info)).and_then(plan_id)
}

fn approved_plans(info: &Value) -> Vec<String> {
    let approved = equal_requests(info).into_iter().filter(|it| it["approved_by"].is_string());
    approved.filter_map(plan_id).collect()
}

/// Other jobs may have an effect outside their diff, such as a permit or a command.
fn changes_nothing(info: &Value, planned: &ResultObject) -> bool {
    let plan = planned.result_plan.as_ref().unwrap_or(&Value::Null);
    info["name"].as_str().is_some_and(|name| name.starts_with("config_"))
        && plan["diff"] == json!([])
        && plan["effects"].is_null()
}

/// Runs a change that its user has confirmed. If the two-person rule refuses it, this applies its
/// plan if that is exempt, or else the caller's equal approved one. Without one it names an equal
/// request or makes one, and fails unless the approval comes within the `wait`.
/// The plan of `options`, if there is one, is the only one that is asked for.
pub(super) fn run_or_ask(
    session: &mut CliSession,
    (options, wait): (&StartOptions, Option<Duration>),
    run: impl Fn(&mut CliSession, &StartOptions) -> Result<ResultObject, CliError>,
) -> Result<ResultObject, CliError> {
    let refusal = match run(session, options) {
        Err(error) if is_refused_by_rule(&error) => error,
        ended => return ended,
    };
    if let Some(id) = &options.plan {
        if note_approval(session, id, Intent::Request) {
            session.print_note_to_stderr(&format!("then repeat this command with --plan {id}"));
        }
        return Err(refusal);
    }
    // The request is needed now, also if the change is deferred.
    let preview =
        StartOptions { dry_run: true, not_before: None, request_id: None, ..options.clone() };
    let planned = run(session, &preview)?;
    if planned.result_code != 0 {
        return Ok(planned);
    }
    let info = session.client()?.info(&planned.result_jobid)?;
    if info["open_plan"].is_null() {
        return Err(refusal);
    }
    let exempt = (info["open_plan"]["free"] == true).then(|| planned.result_jobid.clone());
    if exempt.is_none() && changes_nothing(&info, &planned) {
        return Ok(planned);
    }
    for plan in exempt.into_iter().chain(approved_plans(&info)) {
        match run(session, &StartOptions { plan: Some(plan), ..options.clone() }) {
            Err(CliError::Call(error)) if error.field() == Some("plan") => {}
            ended => return ended,
        }
    }
    if !info["open_plan"]["approvers"].is_string() {
        return Err(refusal);
    }
    if wait.is_some() {
        let Some(plan) = reuse_and_wait(session, &planned.result_jobid, wait)? else {
            let text = "nobody has decided on the plan in time".to_owned();
            return Err(CliError::Unfinished(text));
        };
        return run(session, &StartOptions { plan: Some(plan), ..options.clone() });
    }
    let waiting = equal_requests(&info).into_iter().find(|row| row["approved_by"].is_null());
    let id = waiting.and_then(plan_id).unwrap_or(planned.result_jobid);
    note_approval(session, &id, Intent::Request);
    let CliError::Call(crate::Error::Rpc(error)) = refusal else { return Err(refusal) };
    let hint = match secret_params(&info).next() {
        Some(_) => "once it is approved, repeat this command".to_owned(),
        None => format!("once it is approved, repeat this or run `tiebeam apply {id}`"),
    };
    Err(crate::Error::Rpc(error.hint(hint)).into())
}

/// Asks for an approval, and waits for the decision. Returns the plan to apply, or `None` if
/// nobody has decided in time.
pub(super) fn wait_for_approval(
    session: &mut CliSession,
    id: &str,
    limit: Option<Duration>,
) -> Result<Option<String>, CliError> {
    poll_approval(session, id, limit, |_| None)
}

/// Like `wait_for_approval`, for a plan that the user has not named. An earlier request for the
/// same change serves as well, because an approver may well pick the older of the two.
pub(super) fn reuse_and_wait(
    session: &mut CliSession,
    id: &str,
    limit: Option<Duration>,
) -> Result<Option<String>, CliError> {
    let reused = reusable_request(&session.client()?.info(id)?, limit);
    let find_approved = |info: &Value| reusable_request(info, Some(Duration::MAX));
    poll_approval(session, reused.as_deref().unwrap_or(id), limit, find_approved)
}

fn poll_approval(
    session: &mut CliSession,
    id: &str,
    limit: Option<Duration>,
    find_other: impl Fn(&Value) -> Option<String>,
) -> Result<Option<String>, CliError> {
    let Some(limit) = limit else { return Ok(Some(id.to_owned())) };
    let begun = Instant::now();
    note_approval(session, id, Intent::Request);
    loop {
        match session.client()?.info(id).map_err(CliError::from) {
            Ok(info) if lacks_approval(&info) => {
                if let Some(other) = find_other(&info) {
                    session.print_note_to_stderr(&format!("the equal plan {other} is approved"));
                    return Ok(Some(other));
                }
            }
            Ok(info) => {
                let end =
                    info["plan_state"]["text"].as_str().filter(|_| info["open_plan"].is_null());
                let failure =
                    |end| CliError::Failed { message: format!("the plan {id} {end}"), hint: None };
                return end.map_or(Ok(Some(id.to_owned())), |end| Err(failure(end)));
            }
            Err(error)
                if error.exit_status() == CliExitStatus::Unreachable && begun.elapsed() < limit => {
            }
            Err(error) => return Err(error),
        }
        if begun.elapsed() >= limit {
            session.print_note_to_stderr(&format!("the plan {id} still waits for an approval"));
            return Ok(None);
        }
        std::thread::sleep(POLL);
    }
}
