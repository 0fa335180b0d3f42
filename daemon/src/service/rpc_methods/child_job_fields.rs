//! Adds parent and child job information to the results of `job_info`, `job_history` and events.

use crate::engine::Engine;
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_proto::record::JobRecord;

/// For a child job, adds the parent's job id (`whole`) and the child's key within the parent
/// (`key`) to the JSON summary.
pub(super) fn add_parent_fields(summary: &mut Value, record: &JobRecord) {
    if let Some((parent, key)) = record.part_of() {
        (summary["whole"], summary["key"]) = (json!(parent), json!(key));
    }
}

/// Summarizes the child jobs of `parent` that are still in the replicated state, each with its own
/// children.
pub(super) fn live_child_summaries(engine: &Engine, state: &State, parent: &str) -> Vec<Value> {
    let summaries = state.live_child_jobs(parent).map(|child| {
        let record = &child.record;
        let (percent, text) = engine.metrics.progress.latest_for_job(&record.job).unzip();
        let mut summary =
            json!({"job": record.job, "name": record.name, "percent": percent, "text": text});
        summary["parts"] = json!(live_child_summaries(engine, state, &record.job));
        add_parent_fields(&mut summary, record);
        summary
    });
    summaries.collect()
}
