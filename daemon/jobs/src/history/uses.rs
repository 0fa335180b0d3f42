//! The parts of the configuration that a job's record names as its dependencies.

use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::templates::find_template;
use tiebeam_core::{ConfigPath, State, plugins, templates};

/// A template's entry, and the values that it reads.
pub fn template_inputs(state: &State, name: &str) -> Vec<ConfigPath> {
    let Some(template) = find_template(&state.config, name) else { return Vec::new() };
    template.input_config_paths().chain([path(&[templates::SECTION, name])]).collect()
}

/// The nodes that a template selects now.
pub fn template_nodes(state: &State, name: &str) -> Vec<u32> {
    let selectors = find_template(&state.config, name).map(|it| it.nodes).unwrap_or_default();
    crate::shared::node_selector::nodes_matching_any(state, &selectors).into_keys().collect()
}

/// Lists only what the parameters do not show, and what the job's caller may know. A device's
/// credentials are therefore absent: the holder of a permit reads the record.
pub fn of_call(state: &State, job: &Declaration, params: &Params) -> Vec<(String, String)> {
    if let Some(job) = job.plugin {
        let entry = format!("{}/{}", plugins::SECTION, job.plugin.name);
        return vec![(entry, format!("version {}", job.plugin.version))];
    }
    if job.name != "template_apply" {
        return Vec::new();
    }
    let name = params.get("name").and_then(|name| name.as_str()).unwrap_or_default();
    let with_revision = |at: ConfigPath| {
        let revision = state.config.revision_at(&at).map(|it| format!("revision {it}"));
        (at.as_str().to_owned(), revision.unwrap_or_else(|| "absent".to_owned()))
    };
    template_inputs(state, name).into_iter().map(with_revision).collect()
}
