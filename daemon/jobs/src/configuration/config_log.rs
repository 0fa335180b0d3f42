//! `config_log`: lists revisions with author, time and reason.

use crate::framework::error::invalid_param;
use crate::framework::params::params;
use crate::reader::{ConfigChangeQuery, HistoryScanCoverage, JobHistoryReader};
use crate::shared::affected_resources::is_bookkeeping_job;
use crate::shared::config_path_permits::{covering_permits, permitted_paths};
use crate::shared::old_secrets::Redactor;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use std::ops::ControlFlow;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::record::{Change, ChangeOp, JobRecord};
use tiebeam_proto::timeline::rows;
use tiebeam_proto::{RpcError, time::Time};

/// Maximum number of changes that a summary lists.
const SUMMARY_PATHS: usize = 3;

params! { struct Args<'a> {
    /// list only changes to this path, such as app/web
    path: ConfigPath = optional(Path);
    /// the earliest revision to list, or an RFC 3339 time
    since: Option<&'a str> = optional(IntOrLine);
    /// the maximum number of entries, 1 to 1000 (default: 50)
    limit: usize = optional(Int).with_range(1, 1000), default 50;
    /// include old and new values in each summary (default: false)
    values: bool = optional(Bool);
    /// list only revisions before this one
    before: Option<i64> = optional(Int).with_minimum(1);
    /// like `values`, but maps are named and not quoted as JSON (default: false)
    details: bool = optional(Bool);
    /// also list changes that only track a job's work, such as its holds (default: true)
    bookkeeping: bool = optional(Bool), default true;
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_log",
        group: "configuration",
        summary: "List configuration changes, newest first",
        description: "Returns a list of `{revision, time, user, job, name, reason, summary}`. \
            With `path`, it lists only changes at, above or below that path. Revision 1 was \
            created by `init`. Pass an entry's `job` to `job_info` to see the whole record, \
            or use `config_diff` to see the whole change.",
        params: Args::PARAMS,
        examples: &["{}", r#"{"path": "users", "since": "2026-11-01T00:00:00Z", "limit": 10}"#],
        groups: &["root", "exaadm", "auditor"],
        precheck: check_params,
        state_check: |state, _, params| {
            crate::shared::wildcards::refuse(
                &state.config,
                "path",
                Args::read(params).path.as_str(),
            )
        },
        scope: Some(|state, caller, params| covering_permits("config_log", state, caller, params)),
        ..Declaration::READ
    },
    run: |run| run.run_history_scan(config_log),
};

#[derive(Clone, Copy)]
enum ConfigLogSinceParam {
    Revision(u64),
    Time(Time),
}

impl ConfigLogSinceParam {
    fn parse(text: &str) -> Option<ConfigLogSinceParam> {
        let revision = text.parse().ok().map(ConfigLogSinceParam::Revision);
        revision.or_else(|| Time::parse(text).map(ConfigLogSinceParam::Time))
    }

    fn includes(self, revision: u64, time: Option<Time>) -> bool {
        match self {
            ConfigLogSinceParam::Revision(first) => revision >= first,
            ConfigLogSinceParam::Time(first) => time.is_none_or(|time| time >= first),
        }
    }
}

fn check_params(params: &Params) -> Result<(), RpcError> {
    let since = Args::read(params).since;
    if since.is_some_and(|text| ConfigLogSinceParam::parse(text).is_none()) {
        let error = invalid_param("since", "`since` must be a revision or an RFC 3339 time");
        return Err(error.hint("for example 17 or 2026-11-20T04:00:00Z"));
    }
    Ok(())
}

fn config_log(run: &Run, history: &dyn JobHistoryReader) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let path = args.path;
    let limit = args.limit;
    let since =
        args.since.and_then(ConfigLogSinceParam::parse).unwrap_or(ConfigLogSinceParam::Revision(0));
    let before = args.before.map(|revision| revision.unsigned_abs() - 1);
    let mut query = ConfigChangeQuery {
        path: path.clone(),
        last_revision: run.state().config.revision_at(&path).into_iter().chain(before).min(),
        ..ConfigChangeQuery::default()
    };
    match since {
        ConfigLogSinceParam::Revision(first) => query.first_revision = first,
        ConfigLogSinceParam::Time(first) => query.since = Some(first),
    }
    let viewer = run.caller_job_visibility();
    let is_holder = permitted_paths(run, "config_log").is_some() && !viewer.sees_all;
    let redactor = Redactor::new(run);
    let summarize = match (args.details, args.values) {
        (true, _) => crate::shared::job_summary::describe_changes,
        (false, true) => rows::changes,
        (false, false) => summarize_changes,
    };
    let lists_bookkeeping = args.bookkeeping;
    let mut lines: Vec<Value> = Vec::new();
    let coverage = history.scan_config_changes(&query, &mut |found| {
        let record = tiebeam_proto::whole_floats::parse_record(found.canonical);
        let record = record.filter(|record| lists_bookkeeping || !is_bookkeeping_job(record));
        let visible = |record: JobRecord| {
            if !is_holder {
                return Some(record);
            }
            let known_reason = record.reason.clone().filter(|_| viewer.can_see(&record));
            let part = redactor.restrict_to_path(record, &path)?;
            Some(JobRecord { reason: known_reason.or(part.reason.clone()), ..part })
        };
        if let Some(record) = record.and_then(visible) {
            let revision = record.result.result_revision.unwrap_or(0);
            if since.includes(revision, record.stages.finished) {
                lines.push(revision_list_entry(revision, &record, summarize(&record.change)));
            }
        }
        if lines.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    if let HistoryScanCoverage::Limit { revision: Some(revision), .. } = coverage {
        run.warn(format!("looked back to revision {revision} only; go on with before: {revision}"));
        return Ok(json!(lines));
    }
    coverage.incompleteness_warning().into_iter().for_each(|caveat| run.warn(caveat));
    let first =
        initial_revision_entry(&run.state(), &path).filter(|(time, _)| since.includes(1, *time));
    lines.extend(first.filter(|_| lines.len() < limit && before != Some(0)).map(|(_, line)| line));
    Ok(json!(lines))
}

fn revision_list_entry(revision: u64, record: &JobRecord, summary: String) -> Value {
    json!({
        "revision": revision,
        "time": record.stages.finished,
        "user": record.user,
        "job": record.job,
        "name": record.name,
        "reason": record.reason,
        "summary": summary,
    })
}

/// Describes the first few changes and counts the rest.
fn summarize_changes(changes: &[Change]) -> String {
    let word = |change: &Change| match change.op {
        ChangeOp::Add => format!("add {}", change.path),
        ChangeOp::Remove => format!("remove {}", change.path),
        ChangeOp::Replace => format!("change {}", change.path),
    };
    let mut words: Vec<String> = changes.iter().take(SUMMARY_PATHS).map(word).collect();
    if changes.len() > SUMMARY_PATHS {
        words.push(format!("{} more", changes.len() - SUMMARY_PATHS));
    }
    words.join("; ")
}

/// The `config_log` entry for config revision 1, if that revision affects `path`. Revision 1 has no
/// job record, because `init` created it.
fn initial_revision_entry(state: &State, path: &ConfigPath) -> Option<(Option<Time>, Value)> {
    let old = state.config.revision_at(path) == Some(1);
    let made = ["cluster", "groups", "users", "nodes", "app"].contains(&path.section());
    if !(path.is_root() || old || (made && path.depth() == 1)) {
        return None;
    }
    let added =
        state.config.children(&["nodes"]).filter_map(|(_, node)| node.as_map()?.get("added"));
    let mut first = added.filter(|leaf| leaf.revision() == 1).map(|leaf| leaf.to_redacted_value());
    let time = first.find_map(|value| value.as_str().and_then(Time::parse));
    let line = json!({
        "revision": 1,
        "time": time,
        "user": "root",
        "job": "",
        "name": "init",
        "reason": "init",
        "summary": "the cluster was made",
    });
    Some((time, line))
}
