//! Adds child jobs below their parent, for `job_info`, `job_history` and events.

use crate::engine::Engine;
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_proto::record::JobRecord;

/// Adds `whole` and `key` to the description of a child job.
pub(super) fn add_parent(told: &mut Value, record: &JobRecord) {
    if let Some((whole, key)) = record.part_of() {
        (told["whole"], told["key"]) = (json!(whole), json!(key));
    }
}

/// The live child jobs of a job, each with its own children.
pub(super) fn live(engine: &Engine, state: &State, whole: &str) -> Vec<Value> {
    let told = state.live_children(whole).map(|part| {
        let record = &part.record;
        let (percent, text) = engine.metrics.progress.of(&record.job).unzip();
        let mut told =
            json!({"job": record.job, "name": record.name, "percent": percent, "text": text});
        told["parts"] = json!(live(engine, state, &record.job));
        add_parent(&mut told, record);
        told
    });
    told.collect()
}

/// The whole of a job, the whole of that, and so on.
pub(super) fn wholes(engine: &Engine, job: &str) -> Vec<String> {
    let whole = |id: &str| Some(engine.job(id).ok()??.0.part_of()?.0.to_owned());
    std::iter::successors(whole(job), |id| whole(id)).collect()
}
