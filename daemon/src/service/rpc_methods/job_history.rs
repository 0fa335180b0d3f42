//! `job_history`: pages of history records, newest first. Jobs that are not yet archived precede
//! the first page. A filter such as `{stage: executed}` lists only live jobs.

use super::arguments::RpcArguments;
use super::child_job_fields::add_parent_fields;
use super::{RpcLoginRequirement, RpcMethodDeclaration, caller_name};
use crate::engine::Engine;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_devices::device_selector::DeviceSelectorResolver;
use tiebeam_devices::registry::DeviceRegistry;
use tiebeam_jobs::job_affected_resources;
use tiebeam_proto::record::{JobRecord, Mode};
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Seen;
use tiebeam_proto::{ErrorCode, Outcome, RpcError, Stage};
use tiebeam_proto::{canonical, report};
use tiebeamd_front::service_trait::{RpcCallContext, RpcMethodPlacement};
use tiebeamd_store::history::{
    HistoryError, HistorySearchPage, HistorySearchRequest, JobListingOptions, PAGE_RECORDS_MAX,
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
           stage, since, until, revision, job, kind, whole, parts, dry_runs, bookkeeping, \
           with details, limit and cursor; `missing` lists the chain's \
           numbers that this node does not have, if there are any",
    run: |engine, call, arguments| Box::pin(job_history(engine, call, arguments)),
};

async fn job_history(
    engine: Arc<Engine>,
    call: RpcCallContext,
    a: RpcArguments,
) -> Result<Value, RpcError> {
    let mut request = HistorySearchRequest::from_json(a.value_at(0))?;
    let user = caller_name(&call).to_owned();
    let state = engine.applied.state();
    let viewer = engine.job_visibility_for_user(&user);
    let sees_all = viewer.sees_all;
    request.filter.first_own_job = viewer.first_job;
    request.filter.device = request.filter.device.map(|name| canonical_device_name(&state, name));
    if let Some(parent_id) = &request.filter.parent {
        // The history has no index by parent job, so narrow the search by user and time instead. A
        // child job has the same user as its parent, and ends after the parent was submitted.
        let (parent, _) =
            crate::pipeline::job_result_visibility::visible_job_record(&engine, &user, parent_id)?;
        request.filter.user.get_or_insert_with(|| parent.user.to_string());
        request.filter.since = request.filter.since.max(parent.stages.submitted);
        let last = parent.stages.finished.map(|end| match parent.outcome {
            Some(Outcome::Ok) => end,
            _ => Time(end.0.saturating_add(CHILD_OVERRUN_US)),
        });
        request.filter.until = request.filter.until.or(last);
    }
    let only_live = request.filter.stage.is_some_and(|stage| stage < Stage::Finished);
    if !only_live {
        wait_until_archived(&engine, &state).await;
    }
    let mut records = Vec::new();
    if request.cursor.is_none() {
        let visible_to = (!sees_all).then_some(user.as_str());
        records = live_job_summaries(&engine.applied.state(), &state, &request, visible_to);
    }
    if only_live {
        return Ok(json!({"records": records, "cursor": null}));
    }
    // Read the history's gaps before the search. A gap that is filled during the search may contain
    // records that the result page lacks.
    let missing = engine.history.gaps(state.chain.floor_index.max(1));
    let page = tokio::task::spawn_blocking(move || {
        search_history(&engine, &request, (!sees_all).then_some(user.as_str()))
    });
    let failed = || RpcError::new(ErrorCode::Internal, "the history cannot be searched");
    let page = page.await.map_err(|_| failed())?.map_err(|error| match error {
        HistoryError::BadFilter { field, .. } => {
            RpcError::new(ErrorCode::InvalidArguments, error.to_string()).field(field)
        }
        HistoryError::NotInThisVersion(field) => RpcError::not_in_this_version(field),
        error => {
            tracing::error!(error = %report::chain(&error), "history");
            failed()
        }
    })?;
    append_history_page(&mut records, page.records);
    let mut answer = json!({"records": records, "cursor": page.cursor});
    // Report the gaps, so that the page does not appear complete.
    if !missing.is_empty() {
        answer["missing"] = json!(missing);
    }
    Ok(answer)
}

/// Resolves a name to the device's canonical name, which records use. An unknown name is returned
/// unchanged, so that deleted devices can be found.
fn canonical_device_name(state: &State, name: String) -> String {
    let registry = DeviceRegistry::from_config_for_device(&state.config, &name);
    DeviceSelectorResolver::new(&registry.devices).canonical_name(&name).map_or(name, str::to_owned)
}

fn search_history(
    engine: &Engine,
    request: &HistorySearchRequest,
    visible_to: Option<&str>,
) -> Result<HistorySearchPage, HistoryError> {
    let HistorySearchRequest { filter, cursor, limit, listing } = request;
    let mut page = engine.history.search(filter, visible_to, cursor.as_deref(), *limit)?;
    // The indexes do not identify child jobs or dry runs, so read the full record of each job that
    // might be either.
    page.records.retain_mut(|summary| {
        let reason = summary["reason"].as_str();
        let may_be_child =
            reason.is_some_and(|why| filter.parent.is_some() || why.contains("part of "));
        let may_be_dry = summary["revision"].is_null()
            && ["modify", "act"].iter().any(|kind| summary["kind"] == *kind);
        let is_listing_asked = *listing != JobListingOptions::default();
        let is_job = !summary["stage"].is_null();
        let needs_record = may_be_child || may_be_dry || is_listing_asked && is_job;
        let id = summary["job"].as_str().filter(|_| needs_record);
        let Some((record, _)) = id.and_then(|id| engine.job_record(id).ok()?) else { return true };
        if is_hidden(&record, *listing) {
            return false;
        }
        add_unindexed_summary_fields(summary, &record, *listing);
        true
    });
    page.records
        .retain(|summary| filter.parent.as_ref().is_none_or(|whole| summary["whole"] == **whole));
    let Some(device) = &filter.device else { return Ok(page) };
    for summary in std::mem::take(&mut page.records) {
        let record = engine.history.job_record(summary["job"].as_str().unwrap_or_default())?;
        if record.is_some_and(|record| Seen::read(&record.canonical).is_about_device(device)) {
            page.records.push(summary);
        }
    }
    Ok(page)
}

/// The longest time to wait for finished config changes to reach the history. A change is archived
/// once the master marks it committed, which the master does every 20 ms.
const STAMPS_WAIT: Duration = Duration::from_millis(500);

/// Waits until the changes made before this call are in the history, so that callers can read their
/// own writes.
async fn wait_until_archived(engine: &Engine, at_call: &State) {
    let until = tokio::time::Instant::now() + STAMPS_WAIT;
    let waits =
        |newest: &State| at_call.uncommitted.iter().any(|job| newest.jobs.contains_key(job));
    while waits(&engine.applied.state()) && tokio::time::Instant::now() < until {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Summarizes the matching jobs that are not yet in the history, newest first. Unfinished jobs are
/// included. So are finished config changes that still wait for a lagging node, if their jobs were
/// already in `initial`, the state when the call began.
///
/// The summaries precede the first page regardless of its limit, and never appear on later pages.
fn live_job_summaries(
    state: &State,
    initial: &State,
    request: &HistorySearchRequest,
    visible_to: Option<&str>,
) -> Vec<Value> {
    let jobs = state.jobs.values().rev().filter(|job| {
        (job.stage < Stage::Finished || initial.jobs.contains_key(&job.sequence))
            && request.filter.stage.is_none_or(|stage| stage == job.stage)
            && visible_to.is_none_or(|user| {
                user == &*job.record.user && job.sequence >= request.filter.first_own_job
            })
            && matches_filter(&job.record, request)
            && !is_hidden(&job.record, request.listing)
    });
    jobs.take(PAGE_RECORDS_MAX)
        .map(|job| job_record_summary(&job.record, job.stage.name(), request.listing))
        .collect()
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
        && filter
            .device
            .as_ref()
            .is_none_or(|device| Seen::read(&canonical::of_sorted(record)).is_about_device(device))
        && (filter.kinds.is_empty() || filter.kinds.contains(&record.kind))
        && filter
            .parent
            .as_ref()
            .is_none_or(|parent| record.part_of().is_some_and(|(id, _)| id == parent))
        && filter.outcome.is_none_or(|outcome| record.outcome == Some(outcome))
        && filter.revision.is_none_or(|revision| record.result.result_revision == Some(revision))
        && filter.since.is_none_or(|since| submitted >= since)
        && filter.until.is_none_or(|until| submitted <= until)
}

fn is_hidden(record: &JobRecord, listing: JobListingOptions) -> bool {
    listing.hides_child_jobs && record.part_of().is_some()
        || listing.hides_dry_runs && record.mode == Mode::DryRun
        || listing.hides_bookkeeping && job_affected_resources::is_bookkeeping_job(record)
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
        job_affected_resources::add_subject_fields(summary, record);
        if let Some(error) = job_affected_resources::short_error(record) {
            summary["error"] = json!(error);
        }
    }
    add_parent_fields(summary, record);
    if record.mode == Mode::DryRun {
        summary["mode"] = json!(record.mode);
    }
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
        let mut records = live_job_summaries(&state, &state, &request, Some("admin"));
        assert_eq!((records.len(), &records[0]["job"]), (1, &json!("11.7")));
        assert!(live_job_summaries(&state, &state, &request, Some("eve")).is_empty());
        assert!(
            live_job_summaries(&state, &before, &request, None).is_empty(),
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
