//! Selects nodes by ids, names, `label=value`, `group:g` or `all`.
//!
//! The selection depends only on the configuration, never on which nodes are online. After a
//! failover, the new master runs a job's function again, and that run must send its commands to the
//! same nodes as the first one.

use crate::{JobError, Run};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::State;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Caller, Param, ParamType, Params};
use tiebeam_core::saved_plan_targets::JobTargets;
use tiebeam_proto::RpcError;

/// The prefix of a group selector.
const GROUP_PREFIX: &str = "group:";
/// The help text of a parameter that selects nodes.
pub(crate) const NODES_HELP: &str = "\
    which nodes: an id, a name, `label=value`, `group:g`, `all`, or a \
                                list of these; all if not given";
pub(crate) const NODES: Param = Param::optional("nodes", ParamType::Nodes, NODES_HELP);
/// The help text of a mandatory parameter that selects nodes.
pub(crate) const REQUIRED_NODES_HELP: &str =
    "which nodes: an id, a name, `label=value`, `group:g`, `all`, or a list of these";
/// The label that lists a node's groups, separated by commas. A node may be in several groups,
/// which `label=value` cannot express.
const GROUP_LABEL: &str = "group";

/// Returns the nodes that `param` selects, sorted by id. Returns all nodes if the
/// parameter is absent.
pub(crate) fn nodes_from_param(run: &Run, param: Param) -> Result<Vec<u32>, JobError> {
    let field = param.name;
    match run.params().get(field) {
        Some(wanted) => nodes_from_selectors(run, field, wanted),
        None => Ok(node_config_entries(run).into_keys().collect()),
    }
}

/// Returns the nodes that a list of selectors matches, sorted by id. `field` is the parameter name
/// to use in error messages.
pub(crate) fn nodes_from_selectors(
    run: &Run,
    field: &str,
    wanted: &Value,
) -> Result<Vec<u32>, JobError> {
    resolve_selectors(&node_config_entries(run), wanted)
        .map_err(|why| JobError::Failed(format!("`{field}`: {why}")))
}

/// Resolves the nodes that a job acts on from `param`. Selects all nodes if the
/// parameter is absent.
pub(crate) fn job_targets_from_nodes(
    state: &State,
    params: &Params,
    param: Param,
) -> Result<JobTargets, RpcError> {
    let field = param.name;
    let members = node_entries_from_state(state);
    let Some(wanted) = params.get(field) else {
        return Ok(JobTargets::from_nodes(members.into_keys()));
    };
    let nodes = resolve_selectors(&members, wanted).map_err(|why| RpcError::invalid(field, why))?;
    Ok(JobTargets::from_nodes(nodes))
}

/// Resolves the nodes that a job acts on from the parameter `nodes`. Leaves out suspended nodes, as
/// [`select_unsuspended_nodes`] does.
pub(crate) fn unsuspended_node_targets(
    state: &State,
    _: Caller<'_>,
    params: &Params,
) -> Result<JobTargets, RpcError> {
    let mut targets = job_targets_from_nodes(state, params, NODES)?;
    targets.nodes.retain(|node| !state.is_node_suspended(*node));
    Ok(targets)
}

/// Resolves node selectors against `state`. Returns `None` if they select all nodes or cannot be
/// resolved.
pub(crate) fn resolve_nodes_unless_all(state: &State, wanted: &Value) -> Option<Vec<u32>> {
    let members = node_entries_from_state(state);
    resolve_selectors(&members, wanted).ok().filter(|chosen| chosen.len() < members.len())
}

/// Returns the config entries of the nodes that match any of the selectors. A selector that matches
/// no node is not an error.
pub(crate) fn nodes_matching_any(state: &State, selectors: &[String]) -> BTreeMap<u32, Value> {
    let mut members = node_entries_from_state(state);
    let chosen = selectors.iter().flat_map(|one| matching_nodes(&members, one).unwrap_or_default());
    let chosen = BTreeSet::from_iter(chosen);
    members.retain(|node, _| chosen.contains(node));
    members
}

fn resolve_selectors(members: &BTreeMap<u32, Value>, wanted: &Value) -> Result<Vec<u32>, String> {
    let mut chosen = BTreeSet::new();
    for selector in wanted.as_array().into_iter().flatten().filter_map(Value::as_str) {
        chosen.extend(matching_nodes(members, selector)?);
    }
    if chosen.is_empty() {
        return Err("the list of nodes is empty".to_owned());
    }
    Ok(chosen.into_iter().collect())
}

/// Whether the selectors match at most one node, regardless of the configuration.
pub(crate) fn selects_single_node(wanted: Option<&Value>) -> bool {
    let selectors = wanted.and_then(Value::as_array).map(Vec::as_slice);
    let Some([Value::String(only)]) = selectors else { return false };
    only != "all" && !only.contains('=') && !only.starts_with(GROUP_PREFIX)
}

/// Returns the nodes that the parameter `nodes` selects, except suspended ones. Warns about the
/// nodes that it skips.
pub(crate) fn select_unsuspended_nodes(run: &Run) -> Result<Vec<u32>, JobError> {
    without_suspended(run, nodes_from_param(run, NODES)?)
}

/// Drops the suspended nodes with a warning. Fails if none is left.
pub(crate) fn without_suspended(run: &Run, nodes: Vec<u32>) -> Result<Vec<u32>, JobError> {
    let (suspended, active): (Vec<u32>, Vec<u32>) =
        nodes.into_iter().partition(|node| is_suspended(run, *node));
    report_suspended(run, &suspended, active.len())?;
    Ok(active)
}

/// Warns of the nodes that a job skips. Fails if it has no other node.
pub(crate) fn report_suspended(run: &Run, nodes: &[u32], others: usize) -> Result<(), JobError> {
    let text = format!("{} suspended and runs no commands", format_nodes_is_or_are(nodes));
    if others == 0 {
        return Err(JobError::Failed(text));
    }
    if !nodes.is_empty() {
        run.warn(format!("skipped: {text}"));
    }
    Ok(())
}

/// Whether a node is suspended in the configuration that the job sees.
pub(crate) fn is_suspended(run: &Run, node: u32) -> bool {
    run.state().is_node_suspended(node)
}

/// The configuration's entries of all nodes, by id.
pub(crate) fn node_config_entries(run: &Run) -> BTreeMap<u32, Value> {
    node_entries_from_state(&run.state())
}

fn node_entries_from_state(state: &State) -> BTreeMap<u32, Value> {
    let nodes = state.config.redacted_value(&path(&["nodes"]));
    let nodes = nodes.as_ref().and_then(Value::as_object).into_iter().flatten();
    nodes.filter_map(|(id, entry)| Some((id.parse().ok()?, entry.clone()))).collect()
}

/// Formats nodes as `node 11` or `nodes 11, 12`.
pub(crate) fn format_nodes(nodes: &[u32]) -> String {
    let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    let word = if ids.len() == 1 { "node" } else { "nodes" };
    format!("{word} {}", ids.join(", "))
}

/// Formats nodes with a verb: `node 11 is` or `nodes 11, 12 are each`.
pub(crate) fn format_nodes_is_or_are(nodes: &[u32]) -> String {
    let verb = if nodes.len() == 1 { "is" } else { "are each" };
    format!("{} {verb}", format_nodes(nodes))
}

/// Returns the nodes that one selector matches, or an error message if it matches none.
fn matching_nodes(members: &BTreeMap<u32, Value>, selector: &str) -> Result<Vec<u32>, String> {
    let shown: String = selector.chars().take(64).collect();
    if selector == "all" {
        return Ok(members.keys().copied().collect());
    }
    let nodes_where = |fits: &dyn Fn(&Value) -> bool| -> Vec<u32> {
        members.iter().filter(|(_, entry)| fits(entry)).map(|(id, _)| *id).collect()
    };
    let group = selector.strip_prefix(GROUP_PREFIX);
    let (found, what) = match (group, selector.split_once('=')) {
        (Some(group), _) => (nodes_where(&|node| is_in_group(node, group)), "is in"),
        (None, Some((label, value))) => {
            (nodes_where(&|node| node["labels"][label] == value), "has the label")
        }
        (None, None) => match selector.parse::<u32>().ok().filter(|id| members.contains_key(id)) {
            Some(id) => (vec![id], ""),
            None => (nodes_where(&|node| node["name"] == selector), "has the id or name"),
        },
    };
    match found.as_slice() {
        [] if group.is_some() => Err(format!(
            "no node {what} {shown:?}; a node is in the groups that its label `{GROUP_LABEL}` lists"
        )),
        [] => Err(format!("no node {what} {shown:?}; node_list shows all nodes")),
        _ => Ok(found),
    }
}

/// Whether a node's label lists the group.
fn is_in_group(node: &Value, group: &str) -> bool {
    let listed = node["labels"][GROUP_LABEL].as_str().unwrap_or_default();
    !group.is_empty() && listed.split(',').any(|one| one.trim() == group)
}
