//! Tries a dry run's configuration on the nodes of the templates that it would roll out.

use super::{changed_templates, result_name, warn_by_text, with_config};
use crate::Run;
use crate::framework::environment::NodeWork;
use crate::shared::node_selector::nodes_matching_any;
use futures_util::future::join_all;
use serde_json::{Map, Value, json};
use tiebeam_core::config::tree::sealed_ciphertext;
use tiebeam_core::templates::{SECTION, Template, find_template};
use tiebeam_core::{State, feature_level};

/// Takes a secret's place. It passes as a number, as JSON, and as text in Base64.
const STAND_IN: &str = "1400";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sight {
    All,
    /// For a caller who chooses the text, "would fail" could answer any question about a secret or
    /// about a file's present content. So neither has a say in the result.
    NoSecrets,
}

/// A secret that nobody has given has no ciphertext, and gets the stand-in for every caller.
fn mask(value: &mut Value, sight: Sight) {
    if sealed_ciphertext(value).is_some_and(|text| text.is_empty() || sight == Sight::NoSecrets) {
        *value = STAND_IN.into();
    } else if let Some(members) = value.as_object_mut() {
        members.values_mut().for_each(|member| mask(member, sight));
    } else if let Some(items) = value.as_array_mut() {
        items.iter_mut().for_each(|item| mask(item, sight));
    }
}

/// Warns of faults, and returns each node's result in the form of `template_apply`.
async fn preview(run: &Run, state: &State, name: &str, template: &Template, sight: Sight) -> Value {
    let ask = async |node: u32| match state.is_node_suspended(node) {
        true => (node, None),
        false => {
            let mut work = NodeWork::new(state, name, node);
            mask(&mut work.sealed_values, sight);
            work.ignores_files = sight == Sight::NoSecrets;
            (node, run.cluster().preview_rollout(node, work).await)
        }
    };
    // A permit's holder may not read the template or its files.
    let shows_details = run.state().can_cancel_any_job(run.caller());
    let mut results = Map::new();
    let mut warnings = Vec::new();
    let nodes = nodes_matching_any(state, &template.nodes).into_keys();
    for (node, report) in join_all(nodes.map(ask)).await {
        let Some(report) = report else {
            warnings.push((node, format!("the template {name} was not tried")));
            results.insert(node.to_string(), json!({"result": "not_run"}));
            continue;
        };
        let mut result = json!({"result": result_name(&report), "diff": report.diff});
        if let Some(error) = report.error {
            let details = if shows_details { format!(": {error}") } else { String::new() };
            warnings.push((node, format!("the template {name} would fail{details}")));
            result = json!({"result": "failed", "error": error, "diff": report.diff});
        }
        if shows_details && sight == Sight::All {
            warnings.extend(report.warnings.into_iter().map(|it| (node, it)));
        }
        results.insert(node.to_string(), result);
    }
    warn_by_text(run, warnings);
    Value::Object(results)
}

/// Warns of each template that would fail after the job's changes. For `template_set`, this also
/// returns each node's diff or error.
pub(crate) async fn preview_rollouts(run: &Run, job: &str) -> Option<Value> {
    let before = run.state();
    let config = run.config();
    config
        .get_by_segments(&[SECTION])
        .filter(|_| before.feature_level >= feature_level::SITE_SAFETY)?;
    let after = with_config(&before, config);
    if job == "template_set" {
        let name = run.params().get("name")?.as_str()?;
        return Some(
            preview(run, &after, name, &find_template(&after.config, name)?, Sight::All).await,
        );
    }
    failing_templates(run, Sight::All).await;
    None
}

/// Tries each template that the job's changes concern, and warns of those that it returns.
pub(crate) async fn failing_templates(run: &Run, sight: Sight) -> Vec<String> {
    let before = run.state();
    let after = with_config(&before, run.config());
    let changed = changed_templates(&before, &after);
    if sight == Sight::NoSecrets
        && before.feature_level < feature_level::LIFECYCLE
        && !changed.is_empty()
    {
        run.warn("the templates were not tried, which needs this version on all nodes");
        return Vec::new();
    }
    let previews =
        changed.iter().map(|(name, template)| preview(run, &after, name, template, sight));
    let has_failed = |nodes: &Value| {
        nodes.as_object().into_iter().flatten().any(|(_, it)| it["result"] == "failed")
    };
    for (name, _) in
        changed.iter().filter(|(_, it)| nodes_matching_any(&after, &it.nodes).is_empty())
    {
        run.warn(format!("the template {name} was not tried, because it selects no node"));
    }
    let results = join_all(previews).await.into_iter().zip(changed);
    results.filter(|(nodes, _)| has_failed(nodes)).map(|(_, (name, _))| name).collect()
}
