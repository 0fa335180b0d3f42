//! What a template's files depend on.

use tiebeam_core::config::path::path;
use tiebeam_core::templates::find_template;
use tiebeam_core::{ConfigPath, State, templates};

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
