//! `job_history`: pages of history records, newest first. Jobs that are not yet archived precede
//! the first page. A filter such as `{stage: executed}` lists only live jobs.

use super::arguments::RpcArguments;
use super::{RpcLoginRequirement, RpcMethodDeclaration, caller_name, tree};
use crate::engine::history_scan_permits::{SCANS, run_blocking_with_permit};
use crate::engine::paged_history_search::{PagedHistorySearch, search_failed_error, to_rpc_error};
use crate::engine::{Engine, record_lookup};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_devices::selector::Resolver;
use tiebeam_history::cause::Cause;
use tiebeam_history::index_fields::add_access_fields;
use tiebeam_history::index_fields::add_unindexed_fields;
use tiebeam_history::job_counts::GroupedJobCounts;
use tiebeam_history::search_request::JobListingOptions;
use tiebeam_jobs::shared::affected_resources;
use tiebeam_proto::phrases::PART_OF;
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::time::Time;
use tiebeam_proto::{Outcome, RpcError, Stage, canonical};
use tiebeamd_front::service_trait::{RpcCallContext, RpcMethodPlacement};
use tiebeamd_store::history::{
    HistoryError, HistorySearchRequest, PAGE_RECORDS_MAX, format_cursor, parse_cursor,
};

/// The longest time for which a child job can keep running after its parent job has ended without
/// success. A child job ends by its own deadline, so this value is the longest deadline that a job
/// can have.
const CHILD_OVERRUN_US: i64 = 7 * 86_400_000_000;

pub(super) const JOB_HISTORY: RpcMethodDeclaration = RpcMethodDeclaration {
    name: "job_history",
    class: RpcMethodPlacement::Master,
    right: RpcLoginRequirement::LoggedIn,
    arguments: &["filter"],
    signatures: &[&["struct"], &["struct", "struct"]],
    help: "job_history(filter): {records, cursor}; filter by name, user, node, device, outcome, \
           stage, since, until, revision, job, kind, text, where, path, whole, parts, dry_runs, \
           bookkeeping, with details, limit and cursor; with count it returns {counts, cursor}; \
           `missing` lists the chain's numbers that this node does not have, if there are any",
    run: |engine, call, arguments| tree(job_history(engine, call, arguments)),
};

async fn job_history(
    engine: Arc<Engine>,
    call: RpcCallContext,
    a: RpcArguments,
) -> Result<Value, RpcError> {
    let request = HistorySearchRequest::from_json(a.value_at(0))?;
    let state = engine.applied.state();
    let selection = select_for_user(&engine, caller_name(&call), request)?;
    let request = &selection.request;
    let is_count = !request.count.is_empty();
    let only_live = !is_count && request.filter.stage.is_some_and(|stage| stage < Stage::Finished);
    if !only_live {
        record_lookup::wait_until_changes_archived(&engine, &state).await;
    }
    let mut live = Vec::new();
    if request.cursor.is_none() && !is_count {
        let visible_to = selection.visible_to.as_deref();
        live = live_job_summaries(&engine.applied.state(), &state, request, visible_to, |it| {
            selection.readable(it)
        });
    }
    if only_live {
        return Ok(json!({"records": live, "cursor": null}));
    }
    // Read the history's gaps before the search. A gap that is filled during the search may contain
    // records that the result page lacks.
    let missing = engine.history.gaps(state.chain.floor_index.max(1));
    let is_scan = is_count || request.needs_records();
    let search = move || {
        let newest = selection.request.cursor.as_deref().map_or(Ok(u64::MAX), parse_cursor)?;
        if is_count {
            return count_page(&selection, newest);
        }
        list_page(&engine, &selection, newest, live)
    };
    let answer = if is_scan {
        run_blocking_with_permit(&SCANS, search).await
    } else {
        tokio::task::spawn_blocking(search).await
    };
    let mut answer = answer.map_err(|_| search_failed_error())?.map_err(to_rpc_error)?;
    // Report the gaps, so that the page does not appear complete.
    if !missing.is_empty() {
        answer["missing"] = json!(missing);
    }
    Ok(answer)
}

/// Builds a history search that returns only the jobs that `user` may see. A device name in the
/// filter is replaced by the device's canonical name, and a parent job in the filter narrows the
/// search to that job's user and time span.
pub(super) fn select_for_user(
    engine: &Arc<Engine>,
    user: &str,
    mut request: HistorySearchRequest,
) -> Result<PagedHistorySearch, RpcError> {
    let state = engine.applied.state();
    let viewer = engine.job_visibility_for_user(user);
    // The refusal tells whether a key exists, so it is only for those who see every change.
    if let Some(path) = request.content.changed_path().filter(|_| viewer.sees_all) {
        tiebeam_jobs::shared::wildcards::refuse(&state.config, "path", path)?;
    }
    request.filter.first_own_job = viewer.first_job;
    request.filter.teams.clone_from(&viewer.teams);
    request.filter.device = request.filter.device.map(|name| canonical_device_name(&state, name));
    if let Some(parent_id) = &request.filter.parent {
        // The history has no index by parent job, so narrow the search by user and time instead. A
        // child job has the same user as its parent, and ends after the parent was submitted.
        let (parent, _) =
            crate::pipeline::job_result_visibility::visible_job_record(engine, user, parent_id)?;
        request.filter.user.get_or_insert_with(|| parent.user.to_string());
        request.filter.since = request.filter.since.max(parent.stages.submitted);
        let last = parent.stages.finished.map(|end| match parent.outcome {
            Some(Outcome::Ok) => end,
            _ => Time(end.0.saturating_add(CHILD_OVERRUN_US)),
        });
        request.filter.until = request.filter.until.or(last);
    }
    let visible_to = (!viewer.sees_all).then(|| user.to_owned());
    let redactor = crate::pipeline::job_result_visibility::redactor_for(engine, user);
    Ok(PagedHistorySearch {
        history: engine.history.clone(),
        request,
        visible_to,
        viewer,
        redactor,
    })
}

/// Resolves a name to the device's canonical name, which records use. An unknown name is returned
/// unchanged, so that deleted devices can be found.
fn canonical_device_name(state: &State, name: String) -> String {
    let registry = DeviceRegistry::from_config(&state.config);
    Resolver::new(&registry.devices).canonical_name(&name).map(str::to_owned).unwrap_or(name)
}

fn count_page(selection: &PagedHistorySearch, newest: u64) -> Result<Value, HistoryError> {
    let mut counts = GroupedJobCounts::new(&selection.request.count);
    let next = selection.visit_backwards(newest, |_, fields, _| {
        counts.add(fields);
        ControlFlow::Continue(())
    })?;
    Ok(json!({"counts": counts.to_rows(), "cursor": next.map(format_cursor)}))
}

/// Builds one page of job summaries from the history. `live` holds the summaries of jobs that are
/// not archived yet, which are listed first.
fn list_page(
    engine: &Engine,
    selection: &PagedHistorySearch,
    newest: u64,
    mut live: Vec<Value>,
) -> Result<Value, HistoryError> {
    let HistorySearchRequest { filter, limit, listing, .. } = &selection.request;
    let mut page = Vec::new();
    let next = selection.visit_backwards(newest, |index, fields, found| {
        if page.len() == *limit {
            return ControlFlow::Break(());
        }
        let mut summary = fields.to_summary_json(index);
        found.add_to_summary(&mut summary);
        page.push(summary);
        ControlFlow::Continue(())
    })?;
    // The indexes do not identify child jobs or dry runs, so read the full record of each job that
    // might be either.
    for summary in page.iter_mut().filter(|summary| !summary["stage"].is_null()) {
        let may_be_child = filter.parent.is_some()
            || summary["reason"].as_str().is_some_and(|why| why.contains(PART_OF));
        let may_be_dry = summary["revision"].is_null() && summary["kind"] != "read";
        let needs_record = may_be_child || may_be_dry || *listing != JobListingOptions::default();
        let id = summary["job"].as_str().filter(|_| needs_record);
        if let Some((record, _)) = id.and_then(|id| engine.job_record(id).ok()?) {
            add_unindexed_summary_fields(summary, &record, *listing);
        }
    }
    for summary in page.iter_mut().filter(|summary| summary["kind"] == "audit") {
        if let Ok(Some(record)) = engine.history.record(summary["index"].as_u64().unwrap_or(0)) {
            add_access_fields(summary, &record.canonical);
        }
    }
    append_history_page(&mut live, page);
    Ok(json!({"records": live, "cursor": next.map(format_cursor)}))
}

/// Summarizes the matching jobs that are not yet in the history, newest first. These include all
/// unfinished jobs. A job that has finished also stays out of the history while it waits for a
/// lagging node to apply its config change. Such a job is included only if it already existed in
/// `initial`, the state when the call began.
///
/// The summaries precede the first page regardless of its limit, and never appear on later pages.
fn live_job_summaries(
    state: &State,
    initial: &State,
    request: &HistorySearchRequest,
    visible_to: Option<&str>,
    readable: impl Fn(&[u8]) -> Cow<'_, [u8]>,
) -> Vec<Value> {
    let candidates = state.jobs.values().rev().filter(|job| {
        (job.stage < Stage::Finished || initial.jobs.contains_key(&job.sequence))
            && request.filter.stage.is_none_or(|stage| stage == job.stage)
            && visible_to.is_none_or(|user| {
                user == &*job.record.user && job.sequence >= request.filter.first_own_job
                    || job
                        .record
                        .team
                        .as_ref()
                        .is_some_and(|it| request.filter.teams.contains(&it.id))
            })
            && matches_filter(&job.record, request)
    });
    let summaries = candidates.filter_map(|job| {
        let mut summary = job_record_summary(&job.record, job.stage.name(), request.listing);
        if request.needs_records() {
            let found = crate::engine::paged_history_search::match_record(
                request,
                &readable(&canonical::of_sorted(&job.record)),
            )?;
            found.add_to_summary(&mut summary);
        }
        Some(summary)
    });
    summaries.take(PAGE_RECORDS_MAX).collect()
}

/// Appends a page of history records to `records`, which holds the summaries of jobs that were not
/// archived yet. A job that has been archived since and is also on the page is listed only once,
/// from the page.
fn append_history_page(records: &mut Vec<Value>, page: Vec<Value>) {
    let jobs = page.iter().filter(|record| !record["stage"].is_null());
    let archived: BTreeSet<&str> = jobs.filter_map(|record| record["job"].as_str()).collect();
    records.retain(|live| live["job"].as_str().is_none_or(|job| !archived.contains(job)));
    records.extend(page);
}

fn matches_filter(record: &JobRecord, request: &HistorySearchRequest) -> bool {
    let filter = &request.filter;
    let submitted = record.stages.submitted.unwrap_or_default();
    filter.name.as_ref().is_none_or(|name| **name == *record.name)
        && filter.user.as_ref().is_none_or(|user| **user == *record.user)
        && filter.job.as_ref().is_none_or(|job| **job == *record.job)
        && filter.node.is_none_or(|node| {
            node == record.scheduling.master || record.commands.iter().any(|c| c.node == node)
        })
        && (filter.kinds.is_empty() || filter.kinds.contains(&record.kind))
        && filter.outcome.is_none_or(|outcome| record.outcome == Some(outcome))
        && filter.revision.is_none_or(|revision| record.result.result_revision == Some(revision))
        && filter.since.is_none_or(|since| submitted >= since)
        && filter.until.is_none_or(|until| submitted <= until)
}

fn job_record_summary(record: &JobRecord, stage: &str, listing: JobListingOptions) -> Value {
    let mut summary = json!({
        "job": record.job,
        "name": record.name,
        "user": record.user,
        "kind": record.kind,
        "outcome": record.outcome,
        "stage": stage,
        "submitted": record.stages.submitted,
        "revision": record.result.result_revision,
        "reason": record.reason,
    });
    add_unindexed_summary_fields(&mut summary, record, listing);
    summary
}

/// Adds to a job's summary the fields that the history's indexes do not store: a child job's
/// parent, a dry run's mode and, if `listing` asks for details, the job's subject and error.
fn add_unindexed_summary_fields(
    summary: &mut Value,
    record: &JobRecord,
    listing: JobListingOptions,
) {
    if listing.has_details {
        affected_resources::add_subject_fields(summary, record);
        affected_resources::mark_automatic(summary, record);
        if let Some(token) = Cause::read(&record.request.headers).token {
            summary["token"] = json!(token);
        }
        if let Some(error) = affected_resources::short_error(record) {
            summary["error"] = json!(error);
        }
    }
    add_unindexed_fields(summary, record);
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::Job;
    use tiebeam_core::fixture;

    #[test]
    fn a_change_that_waits_for_its_stamp_is_listed_once() {
        let before = fixture::single_node_state();
        let mut job = Job::from_submission(&fixture::config_set_submission(&before), 7, 0);
        job.stage = Stage::Finished;
        let mut state = before.clone();
        state.jobs.insert(7, Arc::new(job));
        let request = HistorySearchRequest::default();
        let mut records =
            live_job_summaries(&state, &state, &request, Some("admin"), |it| it.into());
        assert_eq!((records.len(), &records[0]["job"]), (1, &json!("11.7")));
        assert!(
            live_job_summaries(&state, &state, &request, Some("eve"), |it| it.into()).is_empty()
        );
        assert!(
            live_job_summaries(&state, &before, &request, None, |it| it.into()).is_empty(),
            "it came after the call"
        );

        let addendum = json!({"job": "11.7", "kind": "addendum"});
        append_history_page(&mut records, vec![addendum]);
        assert_eq!(records.len(), 2, "it adds to a record and is none");
        let archived = json!({"job": "11.7", "stage": "committed"});
        records.truncate(1);
        append_history_page(&mut records, vec![archived.clone()]);
        assert_eq!(records, [archived]);
    }
}
