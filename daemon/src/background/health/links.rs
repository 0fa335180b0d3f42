//! Finds broken links between running members, and how many voters may still fail.
//!
//! A node sees its own links. It learns of the links between other members from their facts.

use crate::cluster::peer::Direction;
use crate::cluster::{master_succession, member_address};
use crate::engine::Engine;
use std::collections::BTreeMap;
use std::time::Instant;
use tiebeam_core::State;
use tiebeam_executor::change_propagation_wait::MemberApplyProgressSource;
use tiebeam_executor::fault_tolerance::{self, Voter};
use tiebeam_jobs::shared::node_facts::NodeFacts;

/// A problem describes at most this many links. One closed port breaks a link to every member.
const DESCRIBED_MAX: usize = 3;

/// A direction in which no messages pass, although both nodes run.
pub struct BrokenLink {
    pub from: u32,
    pub to: u32,
    /// The error of the dial. Only the node that dials knows it.
    error: Option<String>,
}

impl BrokenLink {
    fn describe(&self, state: &State) -> String {
        let BrokenLink { from, to, error } = self;
        let address = state.members.get(to).and_then(|it| member_address(state, it.raft_id));
        match error {
            Some(error) => format!("node {from} cannot reach node {to} ({error})"),
            None => {
                format!("node {from} cannot reach node {to} at {}", address.unwrap_or_default())
            }
        }
    }
}

/// The error of the last dial to each member that this node has not reached for some seconds.
pub fn dial_errors(engine: &Engine) -> BTreeMap<u32, String> {
    let state = engine.applied.state();
    let errors = state.members.iter().filter_map(|(node, member)| {
        let link = engine.cluster.link_status(member.raft_id)?;
        let error = link.dial_error().filter(|_| link.has_lasting_fault(Instant::now()))?;
        Some((*node, error.to_owned()))
    });
    errors.collect()
}

/// Removes another member's errors about nodes that were down a moment ago. Facts are kept for
/// seconds, so such an error would look like a broken link once that node is back.
pub fn discard_outdated_errors(engine: &Engine, facts: &mut NodeFacts) {
    let state = engine.applied.state();
    facts.dial_errors.retain(|node, _| {
        let link = state.members.get(node).and_then(|it| engine.cluster.link_status(it.raft_id));
        link.is_some_and(|link| link.is_steady(Instant::now()))
    });
}

/// This node's links that have worked in only one direction for some seconds.
pub fn one_way_links(engine: &Engine, state: &State) -> Vec<BrokenLink> {
    let own = engine.identity.node_id;
    let links = state.members.iter().filter_map(|(node, member)| {
        let link = engine.cluster.link_status(member.raft_id)?;
        let missing = link.missing_direction().filter(|_| link.has_lasting_fault(Instant::now()));
        let error = link.dial_error().map(str::to_owned);
        Some(match missing? {
            Direction::Outgoing => BrokenLink { from: own, to: *node, error },
            Direction::Incoming => BrokenLink { from: *node, to: own, error },
        })
    });
    links.collect()
}

/// The links between other members that would be missed if a voter at one end became the master.
pub fn broken_links_of_others(engine: &Engine, state: &State) -> Vec<BrokenLink> {
    let reachable = |node: &u32| {
        state.members.get(node).filter(|member| engine.cluster.is_reachable(member.raft_id))
    };
    let mut links = Vec::new();
    for (from, facts) in engine.members_facts.load().iter() {
        for (to, error) in &facts.dial_errors {
            if reachable(from).zip(reachable(to)).is_some_and(|(from, to)| from.voter || to.voter) {
                links.push(BrokenLink { from: *from, to: *to, error: Some(error.clone()) });
            }
        }
    }
    links
}

pub fn problem(state: &State, links: &[BrokenLink]) -> Option<String> {
    let mut texts = Vec::from_iter(links.iter().take(DESCRIBED_MAX).map(|it| it.describe(state)));
    if links.len() > DESCRIBED_MAX {
        texts.push(format!("{} more links are broken", links.len() - DESCRIBED_MAX));
    }
    let remedy = "open the port in the firewall, or correct the address with node_modify";
    (!texts.is_empty()).then(|| format!("{}. These nodes are running: {remedy}", texts.join("; ")))
}

/// Why no messages pass between this node and another, as far as this node knows.
pub fn fault_of_link_to(engine: &Engine, node: u32) -> Option<String> {
    let state = engine.applied.state();
    let link = engine.cluster.link_status(state.members.get(&node)?.raft_id)?;
    let own = engine.identity.node_id;
    let broken = match (link.dial_error(), link.missing_direction()) {
        (Some(error), _) => BrokenLink { from: own, to: node, error: Some(error.to_owned()) },
        (None, Some(Direction::Incoming)) => BrokenLink { from: node, to: own, error: None },
        (None, _) => return None,
    };
    Some(broken.describe(&state))
}

/// The number of voters that may fail, as the master sees it.
pub fn survivable_losses(engine: &Engine) -> usize {
    let state = engine.applied.state();
    let cluster = &engine.cluster;
    let members = cluster.member_progress_source(engine.role.borrow().term);
    let voters = Vec::from_iter(state.voters().map(|(node, member)| Voter {
        node,
        is_working: members.progress(member.raft_id).online
            && !cluster.has_stopped_applying(member.raft_id),
        can_lead: master_succession::is_eligible_leader(cluster, &state, member.raft_id),
    }));
    let broken = broken_links_of_others(engine, &state);
    let reaches = |from, to| !broken.iter().any(|link| (link.from, link.to) == (from, to));
    fault_tolerance::survivable_losses(&voters, reaches)
}
