//! Adds a job's outcome, target and summary to its row in the timeline of `what_happened`. The
//! console displays these fields.

use crate::Run;
use crate::shared::affected_resources;
use crate::shared::job_summary::{describe_changes, describe_params};
use crate::shared::old_secrets::Redactor;
use serde_json::{Value, json};
use tiebeam_proto::timeline::narrow_changes_to_path;

/// Adds a job's outcome, target and summary to its timeline row. Rows that are not jobs stay
/// unchanged. If `path` is not empty, the summary covers only the changes at that config path.
pub(super) fn add_job_details(run: &Run, row: &mut Value, path: &str) {
    let job = row["job"].as_str().filter(|_| row["kind"] != "event");
    let Some(record) = job.and_then(|job| run.history().job_record(job)) else { return };
    // A permit with `config_log` gives rows of jobs whose records stay hidden.
    let viewer = run.caller_job_visibility();
    if !viewer.can_see(&record) {
        return;
    }
    let record = Redactor::new(run).shared_record(&viewer, record);
    affected_resources::add_subject_fields(row, &record);
    row["outcome"] = json!(record.outcome);
    if let Some((parent, _)) = record.part_of() {
        row["whole"] = json!(parent);
    }
    let changes = if path.is_empty() {
        record.change.to_vec()
    } else {
        narrow_changes_to_path(&record.change, path)
    };
    row["summary"] = json!(match affected_resources::short_error(&record) {
        Some(error) => error,
        None if changes.is_empty() => describe_params(&record),
        None => describe_changes(&changes),
    });
}
