//! Completes and orders the triggers in a job's record.

use super::query::TimelineQuery;
use super::record::{Record, has_word};
use super::source::{TimelineError, TimelineScanFilter};
use crate::cause::Trigger;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{Break, Continue};

const LATE_CHANGES_MAX: usize = 5;

pub(super) fn selector_path(template: &str) -> String {
    format!("templates/{template}/nodes")
}

/// A job's triggers, with the likely causes first. One rollout follows all changes that came in
/// the meantime, and a label that selects no node for it rarely explains anything.
pub(super) fn of(
    question: &TimelineQuery<'_>,
    job: &Record,
) -> Result<Vec<Trigger>, TimelineError> {
    let recorded = job.cause.triggers.clone();
    let Some(template) = job.param("name").filter(|_| job.is_rollout() && !recorded.is_empty())
    else {
        return Ok(recorded);
    };
    let all = [late_changes(question, job, template)?, recorded].concat();
    if all.len() == 1 {
        return Ok(all);
    }
    let selector = question.value(&selector_path(template))?.unwrap_or_default().to_string();
    let (mut likely, mut unlikely) = (Vec::new(), Vec::new());
    for trigger in all {
        let cause = job_of(question, &trigger)?;
        if cause.is_some_and(|cause| changes_only_other_labels(&cause, &selector)) {
            unlikely.push(trigger);
        } else {
            likely.push(trigger);
        }
    }
    Ok([likely, unlikely].concat())
}

fn job_of(
    question: &TimelineQuery<'_>,
    trigger: &Trigger,
) -> Result<Option<Record>, TimelineError> {
    if let Trigger::Job(id) = trigger { question.job(id) } else { Ok(None) }
}

/// The changes of a rollout's inputs between its submission and its start, newest first. It has
/// rendered them, so they trigger no later rollout, and no record names them.
fn late_changes(
    question: &TimelineQuery<'_>,
    rollout: &Record,
    template: &str,
) -> Result<Vec<Trigger>, TimelineError> {
    let rendered = rollout.scheduling.base_revision;
    let revision_of =
        |job: &Record| job.result.result_revision.unwrap_or(job.scheduling.base_revision);
    let newest_trigger = job_of(question, &rollout.cause.triggers[0])?;
    let is_complete = newest_trigger.as_ref().is_some_and(|it| revision_of(it) >= rendered);
    if is_complete || rollout.begun.is_none() || !question.sees_all {
        return Ok(Vec::new());
    }
    let then = TimelineQuery { until: rollout.begun, ..question.clone() };
    let is_earlier = |it: &Record| it.param("name") == Some(template) && it.job != rollout.job;
    let previous = then.jobs_named(["template_apply"], template, 1, is_earlier)?.pop();
    // The records account for all changes up to the revision of this job.
    let Some(known) = newest_trigger.as_ref().or(previous.as_ref()) else { return Ok(Vec::new()) };

    let nodes = previous.iter().chain([rollout]).flat_map(Record::results);
    let facts = nodes.flat_map(|(node, _)| {
        ["name", "address", "labels", "suspended"].map(|fact| format!("nodes/{node}/{fact}"))
    });
    let inputs = BTreeSet::from_iter(facts.chain(rollout.cause.uses.keys().cloned()));
    let filter = TimelineScanFilter { since: known.stages.submitted, ..then.until_then() };
    let mut by_revision = BTreeMap::new();
    for path in rollout.cause.uses.keys().map(String::as_str).chain(["nodes"]) {
        question.source.scan_config_changes(path, &filter, &mut |found| {
            let job = Record::read(found.canonical);
            let revision = revision_of(&job);
            if revision <= revision_of(known) {
                return Break(());
            }
            if revision <= rendered && inputs.iter().any(|input| job.changes(input)) {
                by_revision.insert(revision, Trigger::Job(job.id().to_owned()));
            }
            Continue(())
        })?;
    }
    Ok(by_revision.into_values().rev().take(LATE_CHANGES_MAX).collect())
}

fn changes_only_other_labels(job: &Record, selector: &str) -> bool {
    let is_other = |label: &str| !has_word(selector, label);
    job.change.iter().all(|change| match Vec::from_iter(change.path.split('/'))[..] {
        ["nodes", _, "labels", label] => is_other(label),
        ["nodes", _, "labels"] => {
            let maps = change.old.iter().chain(&change.value).filter_map(Value::as_object);
            maps.flat_map(|labels| labels.keys()).all(|label| is_other(label))
        }
        _ => false,
    })
}
