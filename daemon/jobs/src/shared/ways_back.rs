//! Tells a job that takes a change back, which passes a freeze, from one that brings it back.

use crate::framework::environment::History;
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::freezes::{Freeze, WAYS_BACK};
use tiebeam_core::job::declaration::Params;
use tiebeam_core::{ConfigPath, State};
use tiebeam_proto::path::overlap;
use tiebeam_proto::record::{Change, JobRecord};

/// Each takes a read of the history. A bad change is taken back soon after it.
const REVISIONS_MAX: usize = 2000;

fn revision_param(params: &Params) -> Option<u64> {
    params.get("revision").and_then(Value::as_u64)
}

fn by_path<'a>(changes: impl Iterator<Item = &'a Change>) -> BTreeMap<ConfigPath, ()> {
    changes.map(|it| (ConfigPath::from_unchecked(&it.path), ())).collect()
}

fn has_overlap(changes: &[Change], paths: &BTreeMap<ConfigPath, ()>) -> bool {
    changes
        .iter()
        .any(|it| ConfigPath::from_unchecked(&it.path).overlaps_in(paths).next().is_some())
}

/// The oldest revision that this job has reversed.
fn first_reversed(history: &dyn History, record: &JobRecord) -> Option<u64> {
    match &*record.name {
        "config_undo" => revision_param(&record.parameters),
        "config_rollback" => {
            // A rollback of one path leaves the revisions of other paths alone.
            let oldest = revision_param(&record.parameters)? + 1;
            let own = by_path(record.change.iter());
            let is_reversed = |revision: &u64| {
                let other = history.record_of_revision(*revision).ok().flatten();
                other.is_none_or(|other| has_overlap(&other.change, &own))
            };
            let mut since = (oldest..record.result.result_revision?).take(REVISIONS_MAX);
            since.find(is_reversed).or(Some(oldest))
        }
        "config_revert" => {
            let job = history.job_record(record.parameters.get("job_id")?.as_str()?);
            // Without that record, at least the revision before the revert has the change.
            job.and_then(|it| it.result.result_revision)
                .or(Some(record.result.result_revision? - 1))
        }
        _ => None,
    }
}

/// As [`first_reversed`], unless the job has reversed a way back, and so made a change again.
fn first_taken_back(history: &dyn History, record: &JobRecord) -> Option<u64> {
    let first = first_reversed(history, record)?;
    let chain = std::iter::successors(Some(first), |revision| {
        first_reversed(history, &*history.record_of_revision(*revision).ok()??)
    });
    (chain.take(REVISIONS_MAX).count() % 2 == 1).then_some(first)
}

/// Whether a call with this diff passes the freeze. It does not if it returns to a change that was
/// taken back before the freeze began. A revert always passes, because its timer would too.
pub fn passes(
    state: &State,
    history: &dyn History,
    (job, params): (&str, &Params),
    freeze: &Freeze,
    changes: &[Change],
) -> bool {
    let Some(revision) = revision_param(params).filter(|_| WAYS_BACK.contains(&job)) else {
        return WAYS_BACK.contains(&job);
    };
    let (restored, newest) = match job {
        "config_undo" => (revision - 1, revision),
        _ => (revision, state.revision),
    };
    let frozen = changes.iter().filter(|it| freeze.paths.iter().any(|at| overlap(at, &it.path)));
    let frozen = by_path(frozen);
    let reversed = (restored + 1..=newest).take(REVISIONS_MAX);
    let mut records = reversed.filter_map(|it| history.record_of_revision(it).ok()?);
    !records.any(|record| {
        record.stages.finished < Some(freeze.from)
            && has_overlap(&record.change, &frozen)
            && first_taken_back(history, &record).is_some_and(|first| first <= restored)
    })
}
