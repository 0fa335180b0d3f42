//! The problems of templates.

use super::drift::drifted_files;
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::templates::rollout_lock;
use tiebeam_jobs::templates::due_rollouts::templates_without_nodes;
use tiebeam_proto::phrases::RESTORE;

/// The problems of templates, each as a key and a text.
pub(super) fn rollout_problems(state: &State) -> Vec<(&'static str, String)> {
    let failed = state.rollouts.iter().filter(|(_, last)| last.has_failed());
    let describe = |(name, last): (&String, &tiebeam_core::rollouts::LastTemplateRollout)| {
        let job = &last.job;
        (
            "rollout",
            format!("the last rollout of the template {name} did not end ok: see job {job}"),
        )
    };
    let mut problems = Vec::from_iter(failed.map(describe));
    let is_idle = |name: &&String| !state.has_lock_conflict(&[rollout_lock(name)]);
    for name in state.retractions.keys().filter(is_idle) {
        let nodes =
            BTreeSet::from_iter(state.retractions_of(name).map(|it| state.node_name(it.node)));
        let nodes = Vec::from_iter(nodes).join(", ");
        let text = format!(
            "a revert of the template {name} has not ended on {nodes}. Run \
             `template_apply name: {name}` when the node is online"
        );
        problems.push(("rollout", text));
    }
    for name in &state.recovery.held_templates {
        let text = format!(
            "the template {name} is held after a {RESTORE} or recovery. Run \
             `template_apply name: {name}` when all its nodes have joined"
        );
        problems.push(("rollout_held", text));
    }
    for (name, last) in &state.rollouts {
        for node in last.progress.iter().flat_map(|progress| &progress.unable) {
            let text = format!(
                "the new node {} cannot take the files of the template {name}: see job {}. Remove \
                 the cause, and run `template_apply name: {name}`",
                state.node_name(*node),
                last.job
            );
            problems.push(("rollout", text));
        }
    }
    for name in templates_without_nodes(state) {
        let text = format!("the template {name} selects no node: see node_label, or remove it");
        problems.push(("rollout", text));
    }
    problems
}

pub(super) fn template_drift_problems() -> Vec<String> {
    let describe = |(name, paths): (&String, &Vec<String>)| {
        format!(
            "not as the template {name} wrote it: {}. Take the edit back, or overwrite it by \
             `template_apply name: {name} force: true`",
            paths.join(", ")
        )
    };
    drifted_files().iter().map(describe).collect()
}
