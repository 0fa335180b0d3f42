//! Adds parent and child job information to the results of `job_info`, `job_history` and events.

use crate::engine::Engine;
use serde_json::{Value, json};
use tiebeam_core::State;
pub(super) use tiebeam_history::index_fields::add_parent_fields;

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
