//! Adds what the console shows of a job to the job's row in `what_happened`: the outcome, the
//! target, and a summary in words.

use crate::Run;
use crate::job_subject::{self, ellipsize};
use serde_json::{Value, json};
use tiebeam_proto::record::{Change, ChangeOp, JobRecord};
use tiebeam_proto::timeline::{narrowed, rows};

const LISTED_MAX: usize = 3;
const VALUE_CHARS_MAX: usize = 60;
/// The target shows these parameters already.
const TARGET_PARAMS: [&str; 5] = ["devices", "device", "db_name", "path", "name"];

/// Leaves rows of other kinds unchanged. A non-empty `path` limits the summary to changes there.
pub(super) fn add_job_details(run: &Run, row: &mut Value, path: &str) {
    let job = row["job"].as_str().filter(|_| row["kind"] != "event");
    let Some(record) = job.and_then(|job| run.history().job_record(job)) else { return };
    job_subject::add_subject_fields(row, &record);
    row["outcome"] = json!(record.outcome);
    if let Some((parent, _)) = record.part_of() {
        row["whole"] = json!(parent);
    }
    let changes =
        if path.is_empty() { record.change.to_vec() } else { narrowed(&record.change, path) };
    row["summary"] = json!(match job_subject::short_error(&record) {
        Some(error) => error,
        None if changes.is_empty() => describe_params(&record),
        None => describe_changes(&changes),
    });
}

fn describe_changes(changes: &[Change]) -> String {
    let mut phrases = Vec::from_iter(changes.iter().take(LISTED_MAX).map(describe_change));
    phrases.extend(
        (changes.len() > LISTED_MAX).then(|| format!("{} more", changes.len() - LISTED_MAX)),
    );
    phrases.join("; ")
}

fn describe_change(change: &Change) -> String {
    let is_scalar = |value: &Value| !value.is_object() && !value.is_array();
    if change.old.iter().chain(&change.value).all(is_scalar) {
        return rows::change(change);
    }
    let path = &change.path;
    match (change.op, change.value.as_ref().and_then(describe_value)) {
        (ChangeOp::Remove, _) => format!("removed {path}"),
        (_, Some(value)) => format!("set {path} to {value}"),
        (ChangeOp::Add, None) => format!("added {path}"),
        (ChangeOp::Replace, None) => format!("changed {path}"),
    }
}

fn describe_params(record: &JobRecord) -> String {
    let own = record.parameters.iter().filter(|(name, _)| !TARGET_PARAMS.contains(&name.as_str()));
    let phrases =
        own.filter_map(|(name, value)| Some(format!("{name}: {}", describe_value(value)?)));
    Vec::from_iter(phrases.take(LISTED_MAX)).join("; ")
}

/// Spells out a scalar or a list of scalars. Returns `None` for a value that needs JSON.
fn describe_value(value: &Value) -> Option<String> {
    let text = match value {
        Value::Object(_) => return None,
        Value::Array(list) if list.is_empty() => "none".to_owned(),
        Value::Array(list) => {
            list.iter().map(describe_value).collect::<Option<Vec<_>>>()?.join(" ")
        }
        scalar => rows::shown(scalar),
    };
    Some(ellipsize(&text, VALUE_CHARS_MAX))
}
