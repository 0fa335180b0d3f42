//! Starts the rollouts of templates with `auto`.

use super::root_job_runner::AutomaticRootJobRequest;
use crate::engine::Engine;
use serde_json::json;
use tiebeam_core::State;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_jobs::templates::due_rollouts::{AutomaticTemplates, DueRollout};

pub(super) fn due_rollouts(
    engine: &Engine,
    state: &State,
    templates: &AutomaticTemplates,
) -> Vec<DueRollout> {
    templates
        .due_rollouts(state, |node| engine.cluster.node_liveness(node) == MemberLiveness::Online)
}

pub(super) fn to_apply_job(rollout: &DueRollout) -> AutomaticRootJobRequest {
    AutomaticRootJobRequest {
        name: "template_apply",
        params: json!({"name": rollout.template}),
        reason: "the template, its values or its nodes have changed".to_owned(),
        problem: None,
    }
}
