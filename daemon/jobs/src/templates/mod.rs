//! The jobs that render the configuration into files on the nodes.
//!
//! A rollout is due when the hash of a template's inputs differs from that of its last rollout.
//! Each step on a node is a command, `tiebeamd render`, so it outlives the daemon and needs no
//! master to restore its files. The node takes the values from the job's base revision. A step can
//! be repeated, so a rollout's lock is never kept in doubt.

pub mod due_rollouts;
pub mod inputs;
mod server_wait;
mod step;
pub(crate) mod template_apply;
pub(crate) mod template_list;
pub(crate) mod template_servers;
pub(crate) mod template_set;
pub(crate) mod template_wait;

use crate::framework::params::params;
use tiebeam_core::job::declaration::{Declaration, Param, ParamType, Params};
use tiebeam_core::templates::{Template, all_templates, find_template};
use tiebeam_core::{State, feature_level};
use tiebeam_proto::RpcError;

const NAME: Param = Param::mandatory("name", ParamType::Name, "the template's name");

const READ: Declaration =
    Declaration { group: "templates", since_level: feature_level::TEMPLATES, ..Declaration::READ };

params! { struct SharedArgs<'a> {
    name: &'a str = NAME;
}}

fn name_param(params: &Params) -> &str {
    SharedArgs::read(params).name
}

/// A reverted template whose files are still on a node counts as one without nodes and files.
fn find_template_from_params(state: &State, params: &Params) -> Result<Template, RpcError> {
    let name = name_param(params);
    let reverted = || state.retractions_of(name).next().map(|_| Template::default());
    find_template(&state.config, name).or_else(reverted).ok_or_else(|| {
        let known = all_templates(&state.config);
        RpcError::no_such(NAME.name, "template", name, known.iter().map(|(name, _)| name.as_str()))
    })
}
