//! A network of diskless nodes for unit tests. Writes are persisted and commits are applied at
//! once.

use super::*;
use crate::log_types::RaftLogEntryKind;
use crate::recovery::{FIRST_POSITION, RaftNodeStartState};
use crate::snapshot::SnapshotMeta;
use std::collections::BTreeSet;

pub fn test_node_settings(id: u64) -> RaftNodeSettings {
    RaftNodeSettings { election_extra: id as usize * 3, ..RaftNodeSettings::new(id, 40 + id) }
}

pub fn initial_state(membership: RaftMembership) -> RaftNodeStartState {
    RaftNodeStartState {
        snapshot: SnapshotMeta { position: FIRST_POSITION, membership },
        floor: FIRST_POSITION,
        entries: Vec::new(),
        hard_state: HardState { term: 1, vote: 0, commit: 1 },
    }
}

/// Nodes that exchange messages at once unless a link is cut. Disks are perfect, apply is instant.
pub struct RaftTestNetwork {
    pub nodes: BTreeMap<u64, RaftNode>,
    pub cut: BTreeSet<u64>,
    pub applied: BTreeMap<u64, Vec<Bytes>>,
    pub outputs: BTreeMap<u64, Vec<RaftNodeOutput>>,
    /// The payloads that the sender had applied, by snapshot index. They substitute for real
    /// snapshot bodies.
    pub snapshots: BTreeMap<u64, Vec<Bytes>>,
}

impl RaftTestNetwork {
    pub fn new(voters: &[u64]) -> RaftTestNetwork {
        let membership = RaftMembership::from_voters(voters.iter().copied());
        let make = |id: &u64| {
            (
                *id,
                RaftNode::new(test_node_settings(*id), initial_state(membership.clone())).unwrap(),
            )
        };
        RaftTestNetwork {
            nodes: voters.iter().map(make).collect(),
            cut: BTreeSet::new(),
            applied: BTreeMap::new(),
            outputs: BTreeMap::new(),
            snapshots: BTreeMap::new(),
        }
    }

    pub fn send_input(&mut self, id: u64, input: RaftNodeInput) {
        self.process_queue(VecDeque::from([(id, input)]));
    }

    /// Processes the queued inputs first, and then all inputs that result from them.
    pub fn process_queue(&mut self, mut queue: VecDeque<(u64, RaftNodeInput)>) {
        while let Some((id, input)) = queue.pop_front() {
            let Some(node) = self.nodes.get_mut(&id) else { continue };
            for output in node.step(input) {
                self.handle_output(id, &output, &mut queue);
                self.outputs.entry(id).or_default().push(output);
            }
        }
    }

    pub fn handle_output(
        &mut self,
        id: u64,
        output: &RaftNodeOutput,
        queue: &mut VecDeque<(u64, RaftNodeInput)>,
    ) {
        match output {
            RaftNodeOutput::Persist(group) => {
                queue.push_back((id, RaftNodeInput::Persisted { group: group.number }));
                if let Some(RaftLogPosition { index, .. }) = group.reset {
                    queue.push_back((id, RaftNodeInput::Applied { index }));
                }
            }
            RaftNodeOutput::Committed(entries) => {
                for entry in entries {
                    let index = entry.index;
                    match entry.kind {
                        RaftLogEntryKind::Conf => {
                            queue.push_back((
                                id,
                                RaftNodeInput::ConfApplied { index, accepted: true },
                            ));
                        }
                        RaftLogEntryKind::Normal => {
                            self.applied.entry(id).or_default().push(entry.payload.clone());
                        }
                        RaftLogEntryKind::Empty => {}
                    }
                    queue.push_back((id, RaftNodeInput::Applied { index }));
                }
            }
            RaftNodeOutput::InstallSnapshot { position: mark, .. } => {
                let body = self.snapshots.get(&mark.index).cloned().unwrap_or_default();
                self.applied.insert(id, body);
            }
            RaftNodeOutput::Send(envelopes) => {
                for envelope in envelopes {
                    let to = envelope.recipient_id();
                    if self.cut.contains(&id) || self.cut.contains(&to) {
                        continue;
                    }
                    let bytes = Bytes::from(envelope.encode());
                    queue.push_back((to, RaftNodeInput::Message { from: id, bytes }));
                    if envelope.offered_snapshot_index().is_some() {
                        queue.push_back((
                            id,
                            RaftNodeInput::SnapshotSent { peer: to, delivered: true },
                        ));
                    }
                }
            }
            _ => {}
        }
    }

    pub fn tick_all_nodes(&mut self, times: usize) {
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        for _ in 0..times {
            for id in &ids {
                self.send_input(*id, RaftNodeInput::Tick);
            }
        }
    }

    pub fn leader(&self) -> Option<u64> {
        let leads = |id: &&u64| {
            let role = self.nodes[id].status().role;
            role.role == RaftRole::Leader && !self.cut.contains(id)
        };
        self.nodes.keys().find(leads).copied()
    }

    pub fn tick_until_elected(&mut self) -> u64 {
        for _ in 0..100 {
            if let Some(leader) = self.leader() {
                self.tick_all_nodes(2);
                return leader;
            }
            self.tick_all_nodes(1);
        }
        panic!("no leader after 100 ticks");
    }

    pub fn outputs_of(&self, id: u64) -> &[RaftNodeOutput] {
        self.outputs.get(&id).map_or(&[], |outputs| outputs)
    }
}
