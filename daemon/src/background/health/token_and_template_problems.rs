//! The problems and metrics of API tokens and templates.

use crate::background::managed_file_drift::drifted_files;
use crate::engine::Engine;
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::templates::rollout_lock;

fn expiring_token_count(engine: &Engine, state: &State) -> usize {
    let now = engine.proposer.wall_now();
    state.api_tokens.values().filter(|token| token.expires_soon(now)).count()
}

/// The health problems of template rollouts and API tokens, each as a key and a text. Every user
/// can read the texts, so they name no token.
pub(super) fn cluster_problems(engine: &Engine, state: &State) -> Vec<(&'static str, String)> {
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
    if let count @ 1.. = expiring_token_count(engine, state) {
        let text = format!("API tokens in use that expire within 14 days: {count}. See token_list");
        problems.push(("api_token", text));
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

pub(super) fn gauges(engine: &Engine) -> [(&'static str, &'static str, u64); 3] {
    let state = engine.applied.state();
    let failed = state.rollouts.values().filter(|last| last.has_failed()).count();
    let drifted = drifted_files().values().map(Vec::len).sum();
    let expiring = expiring_token_count(engine, &state);
    [
        ("rollouts_failed", "Templates whose last rollout did not end ok", failed),
        ("managed_files_drifted", "Managed files of this node that somebody has changed", drifted),
        ("api_tokens_expiring", "API tokens that are in use and expire within 14 days", expiring),
    ]
    .map(|(name, help, count)| (name, help, count as u64))
}
