//! Finds what a change of the configuration means for the templates' files.

pub mod node_work;
pub(crate) mod preview;

use super::node_selector::{format_nodes, nodes_matching_any};
use crate::Run;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::config::path::path;
use tiebeam_core::feature_level::SITE_SAFETY;
use tiebeam_core::file_digest::FileDigest;
use tiebeam_core::raft_proposal::PlannedStateWrite;
use tiebeam_core::rollouts::Retraction;
use tiebeam_core::templates::{SECTION, Template, all_templates, find_template};
use tiebeam_core::{ConfigTree, State};
use tiebeam_proto::rollout::TemplateRolloutStepResult;

/// The hashes of everything that a template's files depend on.
pub(crate) struct InputDigests {
    pub whole: String,
    hashes: serde_json::Value,
    nodes: BTreeMap<u32, serde_json::Value>,
}

impl InputDigests {
    /// A node's hash does not depend on which other nodes the template selects.
    pub fn by_node(&self) -> BTreeMap<u32, String> {
        self.nodes.iter().map(|(id, node)| (*id, digest(&json!([self.hashes, node])))).collect()
    }
}

fn digest(inputs: &serde_json::Value) -> String {
    FileDigest::of(inputs.to_string().as_bytes()).to_string()
}

pub(crate) fn input_digests(state: &State, name: &str, template: &Template) -> InputDigests {
    let paths = template.input_config_paths().chain([path(&[SECTION, name])]);
    let hashes = Vec::from_iter(paths.map(|at| match state.config.get(&at) {
        // A value from before the upgrade keeps its digest, so that the upgrade rolls out nothing.
        Some(node) if state.has_number_types_at(node.revision()) => {
            json!([node.hash(), node.float_digest()])
        }
        node => json!(node.map(|it| it.hash())),
    }));
    let nodes = nodes_matching_any(state, &template.nodes).into_iter().map(|(id, entry)| {
        let raft_id = state.members.get(&id).map(|member| member.raft_id);
        (id, json!([raft_id, entry["name"], entry["address"], entry["labels"]]))
    });
    let nodes = BTreeMap::from_iter(nodes);
    let whole = digest(&json!([hashes, Vec::from_iter(nodes.values())]));
    InputDigests { whole, hashes: json!(hashes), nodes }
}

pub(crate) fn with_config(state: &State, config: ConfigTree) -> State {
    let mut changed = state.clone();
    changed.config = config;
    changed
}

/// The templates of `after` whose inputs are not those in `before`.
pub(crate) fn changed_templates(before: &State, after: &State) -> Vec<(String, Template)> {
    let mut templates = all_templates(&after.config);
    templates.retain(|(name, template)| {
        input_digests(before, name, template).whole != input_digests(after, name, template).whole
    });
    templates
}

/// The other templates that select one of this template's nodes.
pub(crate) fn templates_sharing_a_node(
    state: &State,
    name: &str,
    template: &Template,
) -> Vec<(String, Template)> {
    let own = nodes_matching_any(state, &template.nodes);
    let mut others = all_templates(&state.config);
    others.retain(|(other_name, other)| {
        other_name != name
            && nodes_matching_any(state, &other.nodes).keys().any(|node| own.contains_key(node))
    });
    others
}

pub(crate) fn check_files_are_free(
    state: &State,
    name: &str,
    template: &Template,
) -> Result<(), String> {
    for (other_name, other) in templates_sharing_a_node(state, name, template) {
        if let Some(path) = template.files.keys().find(|path| other.files.contains_key(*path)) {
            return Err(format!("{path} belongs to the template {other_name}"));
        }
    }
    let nodes = nodes_matching_any(state, &template.nodes);
    for (other, retractions) in state.retractions.iter().filter(|(other, _)| *other != name) {
        let shared = retractions.iter().filter(|it| nodes.contains_key(&it.node));
        if let Some(path) =
            shared.flat_map(|it| &it.paths).find(|it| template.files.contains_key(*it))
        {
            return Err(format!(
                "a revert of the template {other} has yet to take {path} back; end that by \
                 template_apply or template_remove"
            ));
        }
    }
    Ok(())
}

/// By node, the files that a template has in `before` and lacks in `after`.
pub(crate) fn dropped_files(
    before: &State,
    after: &State,
    name: &str,
) -> BTreeMap<u32, Vec<String>> {
    let old = find_template(&before.config, name).unwrap_or_default();
    let new = find_template(&after.config, name).unwrap_or_default();
    let staying = nodes_matching_any(after, &new.nodes);
    let dropped_on = |node: u32| {
        let is_kept = |path: &String| staying.contains_key(&node) && new.files.contains_key(path);
        let paths = Vec::from_iter(old.files.keys().filter(|path| !is_kept(path)).cloned());
        (!paths.is_empty()).then_some((node, paths))
    };
    nodes_matching_any(before, &old.nodes).into_keys().filter_map(dropped_on).collect()
}

fn nodes_by_path(dropped: &BTreeMap<u32, Vec<String>>) -> impl Iterator<Item = (&String, String)> {
    BTreeSet::from_iter(dropped.values().flatten()).into_iter().map(|path| {
        let nodes = dropped.iter().filter(|(_, paths)| paths.contains(path));
        (path, format_nodes(&Vec::from_iter(nodes.map(|(node, _)| *node))))
    })
}

pub(crate) fn warn_that_files_stay(run: &Run, name: &str, dropped: &BTreeMap<u32, Vec<String>>) {
    for (path, nodes) in nodes_by_path(dropped) {
        run.warn(format!(
            "{path} leaves the template {name}, and stays on {nodes}; remove it there if the \
             service must not read it"
        ));
    }
}

/// Makes the nodes take back the files that came with the revision `since`. Call this after the job
/// has written the values from before that revision.
pub(crate) fn retract_files(run: &Run, since: u64) {
    run.depend_on(&path(&[SECTION]));
    let before = run.state();
    let after = with_config(&before, run.config());
    for (name, template) in all_templates(&before.config) {
        let dropped = dropped_files(&before, &after, &name);
        if before.feature_level < SITE_SAFETY {
            warn_that_files_stay(run, &name, &dropped);
            continue;
        }
        for (path, nodes) in nodes_by_path(&dropped) {
            run.warn(format!("on {nodes}, {path} will be removed, or be what it was before"));
        }
        for (node, paths) in dropped {
            let reload = template.reload.clone();
            let user = template.user.clone();
            let retraction = Box::new(Retraction { node, paths, since, revision: 0, reload, user });
            run.add_state_write(PlannedStateWrite::Retract { template: name.clone(), retraction });
        }
    }
    for (name, template) in changed_templates(&before, &after) {
        if !template.auto || before.recovery.held_templates.contains(&name) {
            warn_of_manual_template(run, &name);
        }
    }
}

pub(crate) fn warn_of_manual_template(run: &Run, name: &str) {
    run.warn(format!(
        "the files of the template {name} change only by `template_apply name: {name}`"
    ));
}

pub(crate) fn result_name(report: &TemplateRolloutStepResult) -> &'static str {
    if report.is_changed { "changed" } else { "unchanged" }
}

/// Adds one warning for each text, with the nodes that it is about.
pub(crate) fn warn_by_text(run: &Run, warnings: Vec<(u32, String)>) {
    let mut by_text = BTreeMap::<String, BTreeSet<u32>>::new();
    for (node, text) in warnings {
        by_text.entry(text).or_default().insert(node);
    }
    for (text, nodes) in by_text {
        run.warn(format!("{}: {text}", format_nodes(&Vec::from_iter(nodes))));
    }
}
