//! `template_list`: lists the templates, each with its last rollout and the rendered files that
//! were changed locally on a node (drift).

use crate::node_selector::nodes_matching_any;
use crate::{Job, Run};
use serde_json::{Map, Value, json};
use tiebeam_core::job_declaration::JobDeclaration;
use tiebeam_core::templates::{ConfigFileTemplateSet, all_templates};

pub(crate) static JOB: Job = Job {
    declaration: JobDeclaration {
        name: "template_list",
        summary: "List the templates, their last rollouts and their drift",
        description: "Returns `[{name, nodes, reads, files, auto, last, drift}]`. `last` is \
            `{job, outcome, finished}`. `drift` has, by node, the files that somebody has \
            changed there. `config_get path: templates/NAME` shows a whole template.",
        ..super::READ
    },
    run: |run| {
        let templates = all_templates(&run.state().config).into_iter();
        let rows =
            templates.map(|(name, template)| describe_template(&run, &name, &template)).collect();
        Box::pin(async { Ok(rows) })
    },
};

fn describe_template(run: &Run, name: &str, template: &ConfigFileTemplateSet) -> Value {
    let state = run.state();
    let nodes = Vec::from_iter(nodes_matching_any(&state, &template.nodes).into_keys());
    let drift_on = |node: &u32| {
        let paths = run.cluster().node_facts(*node)["drifted_files"].get(name).cloned()?;
        Some((node.to_string(), paths))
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
    })
}
