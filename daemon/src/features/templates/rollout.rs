//! Starts a rollout for each template that has the `auto` flag, after the template, its values or
//! its nodes have changed, and for each reverted template whose files are still on the nodes.

use super::drift::missing_at_start;
use crate::engine::Engine;
use crate::features::DueJob;
use serde_json::json;
use tiebeam_core::State;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_jobs::templates::due_rollouts::{AutoRolloutTemplateCache, DueTemplateRollout};

pub(super) fn due_rollouts(
    engine: &Engine,
    state: &State,
    templates: &AutoRolloutTemplateCache,
) -> Vec<DueTemplateRollout> {
    let is_online = |node| engine.cluster.node_liveness(node) == MemberLiveness::Online;
    let facts = engine.members_facts.load();
    let lacks_files = |template: &str, last_job: &str| {
        let own = missing_at_start();
        let others = facts.values().filter_map(|node| node.templates_missing_at_start.as_ref());
        others.chain([&own]).any(|missing| missing.get(template).is_some_and(|job| job == last_job))
    };
    templates.due_rollouts(state, is_online, lacks_files)
}

pub(super) fn to_template_apply_job(rollout: &DueTemplateRollout) -> DueJob {
    DueJob {
        name: "template_apply",
        key: format!("{rollout:?}"),
        params: json!({"name": rollout.template}),
        reason: rollout.reason.to_owned(),
        problem: None,
    }
}
