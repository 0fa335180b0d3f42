//! `what_happened`: returns a summary of a period, and its timeline.

use super::timeline_scan::{HistoryTimelineScanResult, TimelineRowInclusion};
use super::timeline_subject::HistoryTimelineSubject;
use super::what_happened_context::{HistoryTimelineReport, TimelineQuery};
use super::{
    config_path_timeline, database_timeline, job_timeline, live_job_summary, node_timeline,
    user_timeline,
};
use super::{file_timeline, timeline_job_details};
use crate::error::invalid_param;
use crate::{Job, JobError};
use serde_json::{Value, json};
use tiebeam_core::config_path::PATH_BYTES_MAX;
use tiebeam_core::device_action::PastDeviceAction;
use tiebeam_core::job_declaration::{JobDeclaration, Param, ParamType, Params};
use tiebeam_core::{State, feature_level};
use tiebeam_proto::RpcError;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::answers;

/// The tolerance for a `since` parameter that lies in the future, because the caller's clock may be
/// ahead.
const CLOCK_SKEW_US: i64 = 60_000_000;

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "what_happened",
        group: "history",
        summary: "Show what happened: a summary first, then every event in order",
        description: "Returns `{answers, rows, left_out, from, to}`. Each row is `{time, kind, \
            who, what, text, job, reason, count, log, record}`. Successful reads are not \
            listed. `about` is a path (`app/web`), a node, a device, a database, a user or a \
            job id. If a name is ambiguous, write `user:eve`, `node:n12`, `device:n12`, \
            `database:shop` or `path:app`. A bucket or a file is `file:BUCKET[/PATH]`. \
            Without `since`, the job covers the last hour or, for a path, the entire \
            history. It reads at most 200,000 records, and reports if there are more. If a \
            time was corrected, `off_s` says how far ahead the clock was. Users who may not \
            see all jobs see only their own.",
        params: &[
            Param::optional(
                "about",
                ParamType::Line,
                "a path, node, device, database, user or job, such as app/web, n12 or 11.951",
            ),
            Param::optional(
                "since",
                ParamType::Line,
                "show only what happened at or after this RFC 3339 time",
            ),
            Param::optional(
                "until",
                ParamType::Line,
                "show only what happened at or before this RFC 3339 time",
            ),
            Param::optional(
                "limit",
                ParamType::Int,
                "how many of the newest rows to return, 1 to 1000 (default: 200)",
            )
            .with_range(1, 1000),
            Param::optional(
                "details",
                ParamType::Bool,
                "add `outcome`, `target`, `whole` and a `summary` without JSON to the rows of jobs",
            ),
        ],
        users: &[],
        groups: &[],
        everyone: true,
        examples: &["{}", r#"{"about": "app/web", "since": "2026-12-01T00:00:00Z"}"#],
        precheck: check_params,
        since_level: feature_level::RECORDED,
        ..JobDeclaration::READ
    },
    run: |run| {
        run.run_history_scan(|run, history| what_happened(&TimelineQuery::new(run, history)))
    },
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    for name in ["since", "until"] {
        let text = params.get(name).and_then(Value::as_str);
        if text.is_some_and(|text| Time::parse(text).is_none()) {
            let error = invalid_param(name, format!("`{name}` must be an RFC 3339 time"));
            return Err(error.hint("for example 2026-12-23T04:00:00Z"));
        }
    }
    let time = |name: &str| params.get(name).and_then(Value::as_str).and_then(Time::parse);
    if time("since").zip(time("until")).is_some_and(|(since, until)| since > until) {
        return Err(invalid_param("since", "`since` is later than `until`").hint("swap the two"));
    }
    let about = params.get("about").and_then(Value::as_str).unwrap_or_default();
    if about.len() > PATH_BYTES_MAX + "path:".len() {
        return Err(invalid_param("about", format!("`about` has {PATH_BYTES_MAX} bytes at most")));
    }
    Ok(())
}

fn what_happened(question: &TimelineQuery<'_>) -> Result<Value, JobError> {
    if question.start_time().0 > question.to.0 + CLOCK_SKEW_US {
        return Err(JobError::Failed(format!(
            "`since` is in the future: it is {} now",
            question.to
        )));
    }
    let about = HistoryTimelineSubject::from_params(question)?;
    let live = live_job_summary::describe_live_jobs(question, &about);
    let mut answer = match &about {
        HistoryTimelineSubject::Everything => build_cluster_timeline(question, !live.is_empty())?,
        HistoryTimelineSubject::Device(device) => {
            build_device_timeline(question, device, !live.is_empty())?
        }
        HistoryTimelineSubject::File(path) => {
            file_timeline::build_file_timeline(question, path, !live.is_empty())?
        }
        HistoryTimelineSubject::Database(name) => {
            let visible_database =
                database_timeline::may_see_events(question).then(|| name.clone());
            let question = TimelineQuery { visible_database, ..question.clone() };
            database_timeline::build_database_timeline(&question, name, !live.is_empty())?
        }
        HistoryTimelineSubject::Node(node) => node_timeline::build_node_timeline(question, *node)?,
        HistoryTimelineSubject::User(user) => user_timeline::build_user_timeline(question, user)?,
        HistoryTimelineSubject::Path(path) => {
            config_path_timeline::build_path_timeline(question, path)?
        }
        HistoryTimelineSubject::Job(id) => job_timeline::build_job_timeline(question, id)?,
    };
    let is_partial = !question.viewer.sees_all && !matches!(about, HistoryTimelineSubject::Job(_));
    if is_partial {
        // Replace the summary with plain counts, because the full summary would reveal facts from
        // records that the caller may not see.
        let counts = answer.summary_sentence(!live.is_empty());
        answer.sentences = vec![format!("You see only your own jobs. {counts}")];
    }
    // For a device, list a running action first, because it matters more than the last finished
    // action.
    let live_comes_first = matches!(about, HistoryTimelineSubject::Device(_)) && !is_partial;
    let at = if live_comes_first { 0 } else { answer.sentences.len() };
    answer.sentences.splice(at..at, live);
    answer.sentences.extend(answer.coverage.incompleteness_warning());

    let surplus = answer.rows.len().saturating_sub(question.limit);
    answer.rows.drain(..surplus);
    // A config change that is not in the history's hash chain yet has no record index.
    for row in answer.rows.iter_mut().filter(|row| row.record > question.state.chain.index) {
        row.record = 0;
    }
    let mut rows = Vec::from_iter(answer.rows.iter().map(|row| json!(row)));
    if question.run.bool_param("details", false) {
        let path = if let HistoryTimelineSubject::Path(path) = &about { path.as_str() } else { "" };
        rows.iter_mut()
            .for_each(|row| timeline_job_details::add_job_details(question.run, row, path));
    }
    Ok(json!({
        "answers": answer.sentences,
        "rows": rows,
        "left_out": answer.left_out + surplus as u64,
        "from": answer.from,
        "to": question.to,
    }))
}

fn build_cluster_timeline(
    question: &TimelineQuery<'_>,
    has_live_jobs: bool,
) -> Result<HistoryTimelineReport, JobError> {
    let HistoryTimelineScanResult { placed, mut answer } = HistoryTimelineScanResult::scan_history(
        question,
        question.start_time(),
        question.until,
        |_| TimelineRowInclusion::Counted,
    )?;
    answer.sentences = answers::incidents(&placed, &question.names);
    answer.sentences.push(answer.summary_sentence(has_live_jobs));
    Ok(answer)
}

fn build_device_timeline(
    question: &TimelineQuery<'_>,
    device: &str,
    has_live_jobs: bool,
) -> Result<HistoryTimelineReport, JobError> {
    let period = HistoryTimelineScanResult::scan_history(
        question,
        question.start_time(),
        question.until,
        |seen| TimelineRowInclusion::counted_if(seen.is_about_device(device)),
    )?;
    let mut answer = period.answer;
    answer.sentences = vec![
        describe_last_device_action(&question.state, device),
        answer.summary_sentence(has_live_jobs),
    ];
    Ok(answer)
}

fn describe_last_device_action(state: &State, device: &str) -> String {
    let Some(PastDeviceAction { job, user, aim, outcome, time, .. }) =
        state.past_device_actions(device).last()
    else {
        return format!("No action on {device} is known.");
    };
    format!(
        "The last action on {device} was {} by {user} at {time} ({job}): {}.",
        aim.verb,
        outcome.name()
    )
}
