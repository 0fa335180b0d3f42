//! Detects a disk that hangs under the log. Heartbeats need no disk, so such a leader would
//! otherwise stay leader and commit nothing.
//!
//! So it hands the place to a voter that has on its disk what this node has not. If there is none,
//! all disks hang together, and nobody would do better. A node whose log hangs does not want to
//! lead: it asks for no votes and takes no place that is offered.

use super::{Node, Output};

impl Node {
    /// Whether this node may lead now.
    pub(super) fn may_lead(&self) -> bool {
        self.electable && !self.stalls
    }

    /// Looks how long the oldest group has been waiting for the disk.
    pub(super) fn check_disk_stall(&mut self) {
        let since = self.unpersisted.front().map_or(self.ticks, |oldest| oldest.since);
        let stalls = self.ticks - since >= self.settings.stall_ticks;
        if stalls != self.stalls {
            self.stalls = stalls;
            self.send_priority();
            self.outputs.push(Output::LogStalls(stalls));
        }
        // Raft gives a transfer up after an election timeout; then the next one is tried.
        if stalls && self.leads() && self.raw.raft.lead_transferee.is_none() {
            self.leave_to_a_working_log();
        }
    }

    fn leave_to_a_working_log(&mut self) {
        let persisted = self.raw.raft.raft_log.persisted;
        let mut heirs = self.status().peers;
        heirs.retain(|peer| {
            let votes = self.membership.voters.contains(&peer.id);
            votes && peer.recently_active && peer.matched > persisted
        });
        heirs.sort_by_key(|peer| std::cmp::Reverse(peer.matched));
        if let Some(successor) = heirs.get(self.handed % heirs.len().max(1)) {
            self.handed += 1;
            self.raw.transfer_leader(successor.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::node::test_network::Bus;
    use crate::node::tests::propose;
    use crate::node::{Input, Node, Output, Role};
    use std::collections::VecDeque;

    /// Works all of this off, while the disks of `hanging` take nothing.
    fn work(bus: &mut Bus, hanging: &[u64], inputs: impl IntoIterator<Item = (u64, Input)>) {
        let mut queue: VecDeque<_> = inputs.into_iter().collect();
        while let Some((id, input)) = queue.pop_front() {
            for output in bus.nodes.get_mut(&id).expect("a node").step(input) {
                if !hanging.contains(&id) || !matches!(output, Output::Persist(_)) {
                    bus.carry_out(id, &output, &mut queue);
                }
            }
        }
    }

    /// Lets time pass while the disks of `hanging` take nothing; who leads then?
    fn pass(bus: &mut Bus, hanging: &[u64], ticks: usize) -> Vec<u64> {
        let ids: Vec<u64> = bus.nodes.keys().copied().collect();
        for _ in 0..ticks {
            work(bus, hanging, ids.iter().map(|id| (*id, Input::Tick)));
        }
        let leads = |node: &Node| node.status().role.role == Role::Leader;
        bus.nodes.iter().filter(|(_, node)| leads(node)).map(|(id, _)| *id).collect()
    }

    #[test]
    fn a_leader_whose_disk_hangs_leaves_its_place_to_a_voter_whose_disk_works() {
        let mut bus = Bus::new(&[1, 2, 3]);
        let first = bus.elect();
        work(&mut bus, &[first], [(first, propose(1, "x"))]);
        let after = pass(&mut bus, &[first], 15);
        let newest = after.iter().copied().find(|id| *id != first).expect("another one leads");
        // It would be asked in vain, and does not ask.
        bus.nodes.get_mut(&newest).expect("it leads").receive(Input::Transfer { to: Some(first) });
        let later = pass(&mut bus, &[first], 60);
        assert!(!later.contains(&first), "{later:?}");
    }

    #[test]
    fn where_all_disks_hang_nobody_takes_the_place_until_one_answers() {
        let mut bus = Bus::new(&[1, 2, 3]);
        let first = bus.elect();
        // The entries arrive, and no disk takes them.
        work(&mut bus, &[1, 2, 3], [(first, propose(1, "x"))]);
        let leads = pass(&mut bus, &[1, 2, 3], 60);
        assert!(leads.iter().all(|id| *id == first), "{leads:?}");
        for node in bus.nodes.values_mut() {
            let written = node.unpersisted.back().map(|newest| newest.group);
            written.into_iter().for_each(|group| node.receive(Input::Persisted { group }));
        }
        bus.elect();
    }
}
