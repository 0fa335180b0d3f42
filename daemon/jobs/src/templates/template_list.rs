//! `template_list`: lists the templates, each with its last rollout and the rendered files that
//! were changed locally on a node (drift).

use crate::shared::node_selector::nodes_matching_any;
use crate::shared::template_changes::input_digests;
use crate::{Job, Run};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use tiebeam_core::State;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::templates::{Template, all_templates};

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "template_list",
        summary: "List the templates, their last rollouts and their drift",
        description: "Returns `[{name, nodes, reads, files, auto, last, drift, stale}]`. `last` is \
            `{job, outcome, finished}`. `drift` has, by node, the files that somebody has \
            changed there. `stale` lists the nodes that no rollout has brought the present \
            text and values. `config_get path: templates/NAME` shows a whole template.",
        ..super::READ
    },
    run: |run| {
        let templates = all_templates(&run.state().config).into_iter();
        let rows =
            templates.map(|(name, template)| describe_template(&run, &name, &template)).collect();
        Box::pin(async { Ok(rows) })
    },
};

pub(super) fn stale_nodes(state: &State, name: &str, template: &Template) -> Vec<u32> {
    let digests = input_digests(state, name, template);
    let node_digests = digests.by_node();
    let is_current = |node: &u32, digest: &String| {
        state.rollouts.get(name).is_some_and(|last| match &last.progress {
            Some(progress) => progress.installed.get(node) == Some(digest),
            None => {
                !last.has_failed() && last.digest == digests.whole && !last.awaited.contains(node)
            }
        })
    };
    let stale = node_digests.iter().filter(|(node, digest)| !is_current(node, digest));
    let retracting = state.retractions_of(name).map(|retraction| retraction.node);
    Vec::from_iter(BTreeSet::from_iter(stale.map(|(node, _)| *node).chain(retracting)))
}

fn describe_template(run: &Run, name: &str, template: &Template) -> Value {
    let state = run.state();
    let nodes = Vec::from_iter(nodes_matching_any(&state, &template.nodes).into_keys());
    let drift_on = |node: &u32| {
        let paths = run.cluster().node_facts(*node).drifted_files?.remove(name)?;
        Some((node.to_string(), json!(paths)))
    };
    let last = state.rollouts.get(name);
    let last =
        last.map(|it| json!({"job": it.job, "outcome": it.outcome, "finished": it.finished}));
    json!({
        "name": name,
        "nodes": nodes,
        "reads": template.reads,
        "files": Vec::from_iter(template.files.keys()),
        "auto": template.auto,
        "last": last,
        "drift": Map::from_iter(nodes.iter().filter_map(drift_on)),
        "stale": stale_nodes(&state, name, template),
    })
}
