//! Detects a stall of the log's disk. Heartbeats need no disk, so a stalled leader would otherwise
//! stay leader and commit nothing.
//!
//! A stalled leader transfers leadership to a voter that has persisted more entries. If there is no
//! such voter, all disks are stalled and a transfer would not help. A stalled node neither requests
//! votes nor accepts a leadership transfer.

use super::{RaftNode, RaftNodeOutput};

impl RaftNode {
    /// Whether this node may be leader: it is electable and its disk is not stalled.
    pub(super) fn can_lead(&self) -> bool {
        self.electable && !self.is_stalled
    }

    /// Updates the stall state from how long the oldest pending batch has waited for the disk.
    pub(super) fn update_disk_stall_state(&mut self) {
        let since = self.unpersisted.front().map_or(self.ticks, |oldest| oldest.since);
        let is_stalled = self.ticks - since >= self.settings.stall_ticks;
        if is_stalled != self.is_stalled {
            self.is_stalled = is_stalled;
            self.update_raft_priority();
            self.outputs.push(RaftNodeOutput::LogStalled(is_stalled));
        }
        // Raft aborts a transfer after an election timeout. The next candidate is tried then.
        if is_stalled && self.is_leader() && self.raw.raft.lead_transferee.is_none() {
            self.transfer_to_healthy_voter();
        }
    }

    fn transfer_to_healthy_voter(&mut self) {
        let persisted = self.raw.raft.raft_log.persisted;
        let mut candidates = self.status().peers;
        candidates.retain(|peer| {
            let votes = self.membership.voters.contains(&peer.id);
            votes && peer.recently_active && peer.matched > persisted
        });
        candidates.sort_by_key(|peer| std::cmp::Reverse(peer.matched));
        if let Some(successor) = candidates.get(self.stall_transfers % candidates.len().max(1)) {
            self.stall_transfers += 1;
            self.raw.transfer_leader(successor.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::raft_node::test_network::RaftTestNetwork;
    use crate::raft_node::tests::propose;
    use crate::raft_node::{RaftNode, RaftNodeInput, RaftNodeOutput, RaftRole};
    use std::collections::VecDeque;

    /// Processes the inputs and all that follows from them. The nodes in `hanging` persist nothing.
    fn process_inputs(
        bus: &mut RaftTestNetwork,
        hanging: &[u64],
        inputs: impl IntoIterator<Item = (u64, RaftNodeInput)>,
    ) {
        let mut queue: VecDeque<_> = inputs.into_iter().collect();
        while let Some((id, input)) = queue.pop_front() {
            for output in bus.nodes.get_mut(&id).expect("a node").step(input) {
                if !hanging.contains(&id) || !matches!(output, RaftNodeOutput::Persist(_)) {
                    bus.handle_output(id, &output, &mut queue);
                }
            }
        }
    }

    /// Advances time while the nodes in `hanging` persist nothing. Returns the nodes that are
    /// leaders afterwards.
    fn leaders_after(bus: &mut RaftTestNetwork, hanging: &[u64], ticks: usize) -> Vec<u64> {
        let ids: Vec<u64> = bus.nodes.keys().copied().collect();
        for _ in 0..ticks {
            process_inputs(bus, hanging, ids.iter().map(|id| (*id, RaftNodeInput::Tick)));
        }
        let leads = |node: &RaftNode| node.status().role.role == RaftRole::Leader;
        bus.nodes.iter().filter(|(_, node)| leads(node)).map(|(id, _)| *id).collect()
    }

    #[test]
    fn a_stalled_leader_transfers_to_a_voter_with_a_working_disk() {
        let mut bus = RaftTestNetwork::new(&[1, 2, 3]);
        let first = bus.tick_until_elected();
        process_inputs(&mut bus, &[first], [(first, propose(1, "x"))]);
        let after = leaders_after(&mut bus, &[first], 15);
        let newest = after.iter().copied().find(|id| *id != first).expect("another one leads");
        // The stalled node ignores a transfer and does not campaign.
        bus.nodes
            .get_mut(&newest)
            .expect("it leads")
            .receive_input(RaftNodeInput::Transfer { to: Some(first) });
        let later = leaders_after(&mut bus, &[first], 60);
        assert!(!later.contains(&first), "{later:?}");
    }

    #[test]
    fn leadership_does_not_move_while_all_disks_are_stalled() {
        let mut bus = RaftTestNetwork::new(&[1, 2, 3]);
        let first = bus.tick_until_elected();
        // The entries are replicated, but no node persists them.
        process_inputs(&mut bus, &[1, 2, 3], [(first, propose(1, "x"))]);
        let leads = leaders_after(&mut bus, &[1, 2, 3], 60);
        assert!(leads.iter().all(|id| *id == first), "{leads:?}");
        for node in bus.nodes.values_mut() {
            let written = node.unpersisted.back().map(|newest| newest.group);
            written
                .into_iter()
                .for_each(|group| node.receive_input(RaftNodeInput::Persisted { group }));
        }
        bus.tick_until_elected();
    }
}
