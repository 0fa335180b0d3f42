//! The problems and metrics of API tokens, permits and templates.

use crate::background::managed_file_drift::drifted_files;
use crate::engine::Engine;
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::api_tokens::ApiToken;
use tiebeam_core::templates::rollout_lock;
use tiebeam_jobs::templates::due_rollouts::templates_without_nodes;
use tiebeam_proto::time::Time;

fn token_count(engine: &Engine, state: &State, test: fn(&ApiToken, Time) -> bool) -> usize {
    let now = engine.proposer.wall_now();
    state.api_tokens.values().filter(|token| test(token, now)).count()
}

/// The problems of API tokens and permits, each as a key and a text. Every user can read the texts,
/// so they have only counts.
pub(super) fn expiry_problems(engine: &Engine, state: &State) -> Vec<(&'static str, String)> {
    let mut problems = Vec::new();
    if let count @ 1.. = token_count(engine, state, ApiToken::expires_soon) {
        let text = format!("API tokens in use that expire within 14 days: {count}. See token_list");
        problems.push(("api_token", text));
    }
    if let count @ 1.. = token_count(engine, state, ApiToken::is_overdue) {
        let text = format!("expired API tokens that are still presented: {count}. See token_list");
        problems.push(("api_token_expired", text));
    }
    let now = engine.proposer.wall_now();
    if let count @ 1.. = state.permits.issued.values().filter(|it| it.expires_soon(now)).count() {
        let text = format!(
            "permits for paths that expire within 14 days: {count}. See permit_list, issue new \
             ones, and revoke these"
        );
        problems.push(("permit", text));
    }
    problems
}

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
            "the template {name} is held after a restore or recovery. Run \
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

pub(super) fn gauges(engine: &Engine) -> [(&'static str, &'static str, u64); 3] {
    let state = engine.applied.state();
    let failed = state.rollouts.values().filter(|last| last.has_failed()).count();
    let drifted = drifted_files().values().map(Vec::len).sum();
    let expiring =
        token_count(engine, &state, |token, now| token.expires_soon(now) || token.is_overdue(now));
    [
        ("rollouts_failed", "Templates whose last rollout did not end ok", failed),
        ("managed_files_drifted", "Managed files of this node that somebody has changed", drifted),
        ("api_tokens_expiring", "API tokens that are in use and expire within 14 days", expiring),
    ]
    .map(|(name, help, count)| (name, help, count as u64))
}
