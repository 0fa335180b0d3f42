//! Checks that a membership change leaves a majority of voters online.
//!
//! The membership jobs share these rules: one node changes at a time, voters and learners are
//! limited in number, and a majority must stay online. The state machine decides whether a change
//! is possible, and this module decides whether it is safe. This module writes no replicated state.

use super::node_add;
use crate::framework::error::invalid_param;
use crate::framework::params::params;
use crate::shared::node_selector;
use crate::{JobError, Run};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::State;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Param, ParamType, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_core::replicated_state::Member;
use tiebeam_proto::RpcError;

/// Maximum number of voters. Every entry waits for a majority of them.
pub(crate) const VOTERS_MAX: usize = 7;
/// Maximum number of learners. Each costs the master one replication stream.
pub(crate) const LEARNERS_MAX: usize = 64;
/// A joining node becomes a voter by default while the cluster has fewer voters than this. After
/// that it becomes a voter only if that role is requested.
pub(crate) const DEFAULT_VOTERS: usize = 3;
/// The largest node id. `tiebeamd init` and `tiebeamd join` enforce the same limit on `--node-id`.
pub(crate) const NODE_ID_MAX: i64 = 0xffff;
/// The number of polls while waiting for nodes to come online. Together the polls last longer than
/// an election timeout.
const POLLS_MAX: u32 = 8;
const POLL_EVERY_MS: u64 = 200;
/// The number of polls for which online voters may lag before they no longer count.
const LAG_POLLS_MAX: u32 = 50;

/// The parameter that names one node.
pub(crate) const NODE_PARAM: Param =
    Param::mandatory("nid", ParamType::Nodes, "the id or name of the node");

/// An alias of the `address` parameter, for clients of the legacy ConfD daemon.
pub(crate) const PRIV_NET: Param =
    Param::optional("priv_net", ParamType::Line, "ConfD's name for `address`");

/// The lock that serializes membership changes.
pub(crate) fn membership_lock(_: &State, _: &Params) -> Vec<PathLock> {
    vec![PathLock::write("nodes")]
}

/// Resolves `nid` to exactly one node. Adds the node entries to the job's read set.
pub(crate) fn resolve_single_node(run: &Run) -> Result<u32, JobError> {
    run.get_config(&path(&["nodes"]));
    match node_selector::nodes_from_param(run, NODE_PARAM)?.as_slice() {
        [node] => Ok(*node),
        many => Err(JobError::Failed(format!(
            "this would change {}: nodes are changed one after the other, by a job each",
            node_selector::format_nodes(many)
        ))),
    }
}

/// The configuration entries of all nodes, by id. Adds them to the job's read set.
pub(crate) fn read_and_track_node_entries(run: &Run) -> BTreeMap<u32, Value> {
    run.get_config(&path(&["nodes"]));
    node_selector::node_config_entries(run)
}

/// A node's raft membership. Fails if the node is not a member.
pub(crate) fn find_member(run: &Run, node: u32) -> Result<Member, JobError> {
    let state = run.state();
    state.members.get(&node).cloned().ok_or_else(|| {
        JobError::Failed(format!("node {node} is no member of the cluster; node_list shows them"))
    })
}

/// The number of nodes whose configured role is voter, including those that are still catching up.
pub(crate) fn count_configured_voters(entries: &BTreeMap<u32, Value>) -> usize {
    entries.values().filter(|entry| entry["role"] == "voter").count()
}

/// Declines to remove or demote a voter if the remaining voters would have no online majority.
pub(crate) async fn check_quorum_without_node(run: &Run, node: u32) -> Result<(), JobError> {
    let state = run.state();
    let remaining: Vec<u32> = state.voters().map(|(id, _)| id).filter(|id| *id != node).collect();
    check_online_majority(run, &remaining).await
}

/// Declines the removal of `node` unless a majority of the other voters has a copy of every bucket
/// file.
pub(crate) async fn check_bucket_copies_remain(run: &Run, node: u32) -> Result<(), JobError> {
    if run.state().files.is_empty() {
        return Ok(());
    }
    let mut lacking = Vec::from_iter(run.state().voters().map(|(voter, _)| voter));
    lacking.retain(|voter| *voter != node);
    let lacking_max = lacking.len().saturating_sub(1) / 2;
    for _ in 0..POLLS_MAX {
        let asked = lacking.iter().map(|voter| run.environment().files().has_all_files(*voter));
        let mut answers = futures_util::future::join_all(asked).await.into_iter();
        lacking.retain(|_| answers.next() != Some(true));
        if lacking.len() <= lacking_max {
            return Ok(());
        }
        run.clock().sleep(POLL_EVERY_MS).await;
    }
    let names = Vec::from_iter(lacking.iter().map(|voter| run.state().node_name(*voter)));
    Err(JobError::Declined(format!(
        "node {node} may have the last copy of a file, because files are missing on {}: wait \
         until they have fetched them, see `problems`, or give force: true",
        names.join(", ")
    )))
}

/// Declines unless a majority of these voters is online and has applied this job's log entries. A
/// voter still counts as online for some seconds after its link has failed. Polls briefly first,
/// because a new master has not heard from every node yet.
pub(crate) async fn check_online_majority(run: &Run, remaining: &[u32]) -> Result<(), JobError> {
    let index = run.environment().latest_state().applied;
    let online =
        || remaining.iter().filter(|id| run.cluster().node_state(**id) == MemberLiveness::Online);
    let count_current = || online().filter(|id| run.cluster().has_applied(**id, index)).count();
    for poll in 0..LAG_POLLS_MAX {
        if count_current() > remaining.len() / 2 {
            return Ok(());
        }
        if poll >= POLLS_MAX && online().count() <= remaining.len() / 2 {
            break;
        }
        run.clock().sleep(POLL_EVERY_MS).await;
    }
    Err(JobError::Declined(format!(
        "of the {} voters that would be left {} answer, which is no majority",
        remaining.len(),
        count_current()
    )))
}

/// Waits briefly until at least one of these nodes is not offline. A newly elected master reports
/// nodes as offline until it hears from them.
pub(crate) async fn wait_until_any_online(run: &Run, nodes: &[u32]) {
    let is_silent = || nodes.iter().all(|node| run.cluster().node_state(*node).is_offline());
    for _ in 0..POLLS_MAX {
        if !is_silent() {
            return;
        }
        run.clock().sleep(POLL_EVERY_MS).await;
    }
}

/// Declines to remove or demote the last voter, even with `force`.
pub(crate) fn check_not_last_voter(run: &Run, node: u32) -> Result<(), JobError> {
    if run.state().voters().any(|(other, _)| other != node) {
        return Ok(());
    }
    Err(JobError::Declined(format!("node {node} is the only voter: a cluster has at least one")))
}

/// Transfers leadership if `node` is the master. The job then starts again on the new master, and
/// this run's result is discarded.
pub(crate) async fn step_down_if_master(run: &Run, node: u32) -> Result<(), JobError> {
    if run.master_node_id() != node {
        return Ok(());
    }
    run.environment().report_progress(10, "another voter becomes the master first");
    run.cluster().transfer_leadership(&[]).await?;
    Err(JobError::failed("the job goes on on the new master"))
}

/// Warns about an even number of voters, which should only be temporary.
pub(crate) fn warn_if_even_voters(run: &Run, voters: usize) {
    if voters.is_multiple_of(2) {
        let fewer = voters.saturating_sub(1);
        run.warn(format!("even voters: {voters} survive {} failures, as {fewer} would", fewer / 2));
    }
}

/// Whether `name` is a valid node name. It must be usable as a DNS name in certificates.
fn is_node_name(name: &str) -> bool {
    let fits = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '.';
    (1..=63).contains(&name.len()) && name.chars().all(fits) && !name.starts_with(['-', '.'])
}

/// Whether `text` has the form `HOST:PORT`, with an IPv6 address in brackets.
fn is_host_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let inner = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let host_fits = match inner {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => host.len() <= 253 && host.split('.').all(is_node_name),
    };
    host_fits && port.parse::<u16>().is_ok_and(|port| port != 0)
}

params! { struct NodeArgs<'a> {
    name: Option<&'a str> = node_add::Args::name;
    address: Option<&'a str> = node_add::Args::address;
    priv_net: Option<&'a str> = node_add::Args::priv_net;
    role: Option<&'a str> = node_add::Args::role;
}}

/// Validates the `name`, `address` and `role` parameters, if present.
pub(crate) fn check_node_params(params: &Params) -> Result<(), RpcError> {
    let args = NodeArgs::read(params);
    if args.name.is_some_and(|name| !is_node_name(name)) {
        return Err(invalid_param(
            "name",
            "`name` must have 1 to 63 letters, digits, dots or dashes",
        ));
    }
    for (name, address) in [("address", args.address), ("priv_net", args.priv_net)] {
        if address.is_some_and(|address| !is_host_port(address)) {
            let must = format!("`{name}` must be HOST:PORT, as others reach the node");
            let hint = "for example 10.0.0.12:20003 or [fd00::12]:20003";
            return Err(invalid_param(name, must).hint(hint));
        }
    }
    if args.role.is_some_and(|role| !["voter", "learner"].contains(&role)) {
        return Err(invalid_param("role", "`role` must be voter or learner"));
    }
    Ok(())
}

/// Refuses a name or an address that another node has.
pub(crate) fn check_node_field_unique(
    entries: &BTreeMap<u32, Value>,
    node: u32,
    field: &str,
    value: &str,
) -> Result<(), JobError> {
    let other = entries.iter().find(|(id, entry)| **id != node && entry[field] == value);
    match other {
        Some((id, _)) => Err(JobError::Failed(format!("the {field} {value} belongs to node {id}"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_addresses_are_what_certificates_and_sockets_take() {
        for good in ["127.0.0.12:20003", "n12.example:1", "[fd00::12]:20003", "n12:65535"] {
            assert!(is_host_port(good), "{good}");
        }
        for bad in ["", "n12", "n12:0", "n12:65536", ":1", "a b:1", "fd00::12:1", "[x]:1", "n:-1"] {
            assert!(!is_host_port(bad), "{bad}");
        }
        assert!(
            is_node_name("n12") && !is_node_name("") && !is_node_name("-n") && !is_node_name("a_b")
        );
    }
}
