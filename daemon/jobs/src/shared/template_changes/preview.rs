//! Tries a dry run's configuration on the nodes of the templates that it would roll out.

use super::{changed_templates, result_name, warn_by_text, with_config};
use crate::Run;
use crate::framework::environment::NodeWork;
use crate::shared::node_selector::{is_suspended_in_state, nodes_matching_any};
use futures_util::future::join_all;
use serde_json::{Map, Value, json};
use tiebeam_core::templates::{SECTION, Template, find_template};
use tiebeam_core::{State, feature_level};

/// Warns of faults, and returns each node's result in the form of `template_apply`.
async fn preview(run: &Run, state: &State, name: &str, template: &Template) -> Value {
    let ask = async |node: u32| match is_suspended_in_state(state, node) {
        true => (node, None),
        false => {
            (node, run.cluster().preview_rollout(node, NodeWork::new(state, name, node)).await)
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
        warnings.extend(report.warnings.into_iter().filter(|_| shows_details).map(|it| (node, it)));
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
        return Some(preview(run, &after, name, &find_template(&after.config, name)?).await);
    }
    let changed = changed_templates(&before, &after);
    join_all(changed.iter().map(|(name, template)| preview(run, &after, name, template))).await;
    None
}
