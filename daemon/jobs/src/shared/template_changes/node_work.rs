//! Derives one node's part of a rollout from State.

use super::input_digests;
use crate::framework::environment::NodeWork;
use crate::shared::node_selector::nodes_matching_any;
use serde_json::{Value, json};
use tiebeam_core::templates::{Template, all_templates, find_template};
use tiebeam_core::{ConfigTree, State, feature_level};
use tiebeam_jinja::Dialect;
use tiebeam_proto::Outcome;

/// The template of this name, if it selects the node.
pub fn template_on_node(state: &State, name: &str, node: u32) -> Option<Template> {
    let template = find_template(&state.config, name)?;
    nodes_matching_any(state, &template.nodes).contains_key(&node).then_some(template)
}

pub(crate) fn dialect(state: &State, template: &Template) -> Dialect {
    match template.strict {
        _ if state.feature_level < feature_level::SITE_SAFETY => Dialect::Plain,
        true if template.edition.is_some() => Dialect::Strict2,
        false if template.edition.is_some() => Dialect::Lenient2,
        true => Dialect::Strict,
        false => Dialect::Lenient,
    }
}

fn collect_values(
    config: &ConfigTree,
    template: &Template,
    node: u32,
    keeps_sealed: bool,
) -> Value {
    let entry = config.redacted_value(&State::node_path(node)).unwrap_or_default();
    let labels = entry.get("labels").cloned().unwrap_or_else(|| json!({}));
    let own =
        json!({"id": node, "name": entry["name"], "address": entry["address"], "labels": labels});
    let mut values = json!({"node": own});
    for at in template.input_config_paths() {
        let Some(found) = config.get(&at) else { continue };
        let place = at.segments().fold(&mut values, |parent, name| &mut parent[&*name]);
        *place = match keeps_sealed && at.section() == "app" {
            true => found.to_sealed_value(),
            false => found.to_redacted_value(),
        };
    }
    values
}

impl NodeWork {
    /// `state` must have the configuration and the revision that are rolled out.
    pub fn new(state: &State, name: &str, node: u32) -> NodeWork {
        let retractions = state.retractions_of(name).filter(|it| it.node == node);
        let retractions = Vec::from_iter(retractions.cloned());
        let leaving = retractions.last().map(|retraction| Template {
            reload: retraction.reload.clone(),
            user: retraction.user.clone(),
            ..Template::default()
        });
        let template = template_on_node(state, name, node).or(leaving).unwrap_or_default();
        let unreported = state.rollouts.get(name).filter(|last| {
            last.outcome == Outcome::Indeterminate
                && last.digest == input_digests(state, name, &template).whole
        });
        let is_same = |own: &[String], other: &[String]| !own.is_empty() && own == other;
        let siblings = all_templates(&state.config).into_iter().filter(|(other_name, other)| {
            other_name != name
                && (is_same(&template.check, &other.check)
                    || is_same(&template.reload, &other.reload))
        });
        NodeWork {
            ignores_files: false,
            siblings: siblings.map(|(name, _)| name).collect(),
            name: name.to_owned(),
            dialect: dialect(state, &template),
            revision: state.revision,
            sealed_values: collect_values(&state.config, &template, node, true),
            masked_values: collect_values(&state.config, &template, node, false),
            unreported_job: unreported.map(|last| last.job.to_string()),
            template,
            retractions,
        }
    }
}
