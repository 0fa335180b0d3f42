//! Starts a rollout for each template that has the `auto` flag, after the template, its values or
//! its nodes have changed.

use super::controller_job_runner::ControllerJobRequest;
use crate::engine::Engine;
use serde_json::json;
use tiebeam_core::State;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_jobs::templates::due_rollouts::{AutoRolloutTemplateCache, DueTemplateRollout};

pub(super) fn due_rollouts(
    engine: &Engine,
    state: &State,
    templates: &AutoRolloutTemplateCache,
) -> Vec<DueTemplateRollout> {
    templates
        .due_rollouts(state, |node| engine.cluster.node_liveness(node) == MemberLiveness::Online)
}

pub(super) fn to_template_apply_job(rollout: &DueTemplateRollout) -> ControllerJobRequest {
    ControllerJobRequest {
        name: "template_apply",
        params: json!({"name": rollout.template}),
        reason: "the template, its values or its nodes have changed".to_owned(),
        problem: None,
    }
}
