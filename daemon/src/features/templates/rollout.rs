//! Starts a rollout for each template that has the `auto` flag, after the template, its values or
//! its nodes have changed, and for each reverted template whose files are still on the nodes.

use super::drift::missing_at_start;
use crate::engine::Engine;
use crate::engine::record_lookup::find_revision_record;
use crate::features::DueJob;
use serde_json::json;
use tiebeam_core::ConfigPath;
use tiebeam_core::State;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_history::cause::Trigger;
use tiebeam_jobs::templates::due_rollouts::{AutoRolloutTemplateCache, DueTemplateRollout};
use tiebeam_jobs::templates::inputs::{template_inputs, template_nodes};
use tiebeam_proto::record::Change;
use tiebeam_proto::timeline::narrow_change_to_path;

/// A rollout starts soon after its changes, so they are among this many revisions.
const REVISIONS_READ: usize = 100;
const TRIGGERS_MAX: usize = 5;

pub(super) fn due_rollouts(
    engine: &Engine,
    state: &State,
    templates: &AutoRolloutTemplateCache,
) -> Vec<DueTemplateRollout> {
    let is_online = |node| engine.cluster.node_liveness(node) == MemberLiveness::Online;
    let lacks_files =
        |template: &str, job: &str| !nodes_without_files(engine, template, job).is_empty();
    templates.due_rollouts(state, is_online, lacks_files)
}

pub(super) fn to_template_apply_job(
    engine: &Engine,
    state: &State,
    rollout: &DueTemplateRollout,
) -> DueJob {
    DueJob {
        name: "template_apply",
        key: format!("{rollout:?}"),
        params: json!({"name": rollout.template}),
        reason: rollout.reason.to_owned(),
        triggers: triggers(engine, state, &rollout.template),
        problem: None,
    }
}

/// The jobs that changed the template's inputs since its last rollout, or else a node's return.
fn triggers(engine: &Engine, state: &State, template: &str) -> Vec<Trigger> {
    let inputs = template_inputs(state, template);
    let revision_of = |at: &ConfigPath| state.config.revision_at_or_above(at);
    let last = state.rollouts.get(template);
    let first = match last.and_then(|last| engine.job_record(&last.job).ok().flatten()) {
        Some((record, _)) => record.scheduling.base_revision + 1,
        None => inputs.last().map_or(0, revision_of),
    };
    let reverts = Vec::from_iter(state.retractions_of(template).map(|it| it.revision));
    let nodes = ConfigPath::from_unchecked("nodes");
    let newest = inputs.iter().chain([&nodes]).map(revision_of).chain(reverts.clone()).max();
    let mut own_nodes = template_nodes(state, template);
    own_nodes.extend(last.iter().flat_map(|it| &it.progress).flat_map(|it| it.installed.keys()));
    own_nodes.extend(last.iter().flat_map(|it| &it.awaited));
    let is_input = |change: &Change| match Vec::from_iter(change.path.split('/'))[..] {
        ["nodes", id] | ["nodes", id, "name" | "address" | "labels" | "suspended", ..]
            if id.parse().is_ok_and(|id| own_nodes.contains(&id)) =>
        {
            true
        }
        _ => inputs.iter().any(|at| narrow_change_to_path(change, at.as_str()).is_some()),
    };
    let jobs = (first..=newest.unwrap_or(0)).rev().take(REVISIONS_READ).filter_map(|revision| {
        let record = find_revision_record(engine, revision).ok()??;
        let is_cause = reverts.contains(&revision) || record.change.iter().any(is_input);
        is_cause.then(|| Trigger::Job(record.job.to_string()))
    });
    let is_online = |node: &&u32| engine.cluster.node_liveness(**node) == MemberLiveness::Online;
    let back = last.iter().flat_map(|last| &last.awaited).filter(is_online);
    let back = back.map(|node| Trigger::Event("back".into(), Some(*node)));
    let lacking = last.map(|last| nodes_without_files(engine, template, &last.job));
    let started =
        lacking.into_iter().flatten().map(|it| Trigger::Event("started".into(), Some(it)));
    jobs.chain(back).chain(started).take(TRIGGERS_MAX).collect()
}

/// The nodes that have started without the files of this rollout.
fn nodes_without_files(engine: &Engine, template: &str, rollout: &str) -> Vec<u32> {
    let facts = engine.members_facts.load();
    let own = missing_at_start();
    let others = facts
        .iter()
        .filter_map(|(node, it)| Some((*node, it.templates_missing_at_start.as_ref()?)));
    let all = others.chain([(engine.identity.node_id, &own)]);
    let lacking =
        all.filter(|(_, missing)| missing.get(template).is_some_and(|job| job == rollout));
    lacking.map(|(node, _)| node).collect()
}
