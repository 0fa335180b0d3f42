//! A seeded chaos test of three nodes with real logs on simulated disks. It injects message loss,
//! duplication, reordering, cut links, slow disks, power cuts and snapshots. After every event it
//! checks that each term has one leader, that an applied entry is the same on every node and never
//! changes, and that no read misses an acknowledged write.

use super::*;
use crate::io_traits::Rng;
use crate::io_traits::memory_disk::{MemDisk, SeededRng, SimulatedCrashMode};
use crate::log_types::{RaftLogEntry, RaftLogEntryKind};
use crate::raft_log::{RaftLogSettings, RaftLogWriter};
use crate::recovery::{FIRST_POSITION, SNAPSHOT_FOLDER, bootstrap, recover_data_folder};
use crate::snapshot::{self, SnapshotMeta};
use std::collections::BTreeSet;

const IDS: [u64; 3] = [1, 2, 3];
/// Maximum number of messages in transit. Further ones are dropped, as by a full queue.
const IN_TRANSIT_MAX: usize = 60;

struct RaftChaosTestNode {
    disk: MemDisk,
    node: RaftNode,
    log: RaftLogWriter<MemDisk>,
    /// The batches that the log writer has not persisted yet, each with an optional snapshot to
    /// install first.
    batches: VecDeque<(RaftLogWriteBatch, Option<(SnapshotMeta, Bytes)>)>,
    committed: VecDeque<RaftLogEntry>,
    state: Vec<u64>,
    applied: RaftLogPosition,
    snapshot_index: u64,
}

#[derive(Default)]
struct RaftChaosTestOracle {
    entries: BTreeMap<u64, (u64, Bytes)>,
    leaders: BTreeMap<u64, u64>,
    acknowledged: u64,
    proposed: BTreeMap<(u64, u64), u64>,
    reads: BTreeMap<u64, u64>,
    reads_answered: usize,
    installs: usize,
}

struct RaftChaosTestCluster {
    rng: SeededRng,
    members: BTreeMap<u64, RaftChaosTestNode>,
    in_transit: Vec<(u64, u64, Bytes)>,
    cut: BTreeSet<(u64, u64)>,
    oracle: RaftChaosTestOracle,
    last_ticket: u64,
}

fn log_settings() -> RaftLogSettings {
    RaftLogSettings {
        segment_bytes: 12 << 10,
        first_segment_bytes: 12 << 10,
        syncs_per_watermark: 1,
    }
}

fn encode_state(state: &[u64]) -> Bytes {
    state.iter().flat_map(|number| number.to_le_bytes()).collect()
}

fn decode_state(body: &[u8]) -> Vec<u64> {
    body.chunks(8).map(|part| u64::from_le_bytes(part.try_into().unwrap())).collect()
}

fn recover_member(id: u64, disk: MemDisk, rng: &mut SeededRng) -> RaftChaosTestNode {
    let seed = Box::new(SeededRng::new(rng.next_u64()));
    let found = recover_data_folder(disk.clone(), log_settings(), seed).unwrap();
    let applied = found.start.snapshot.position;
    let manifest = Bytes::from(found.body.clone());
    let membership = found.start.snapshot.membership.clone();
    let settings = RaftNodeSettings {
        run_nonce: rng.next_u64(),
        election_extra: 3 * id as usize,
        ..RaftNodeSettings::new(id, id)
    };
    let mut node = RaftNode::new(settings, found.start).unwrap();
    node.receive_input(RaftNodeInput::SnapshotTaken { position: applied, membership, manifest });
    RaftChaosTestNode {
        disk,
        node,
        log: found.log,
        batches: VecDeque::new(),
        committed: VecDeque::new(),
        state: decode_state(&found.body),
        applied,
        snapshot_index: applied.index,
    }
}

impl RaftChaosTestCluster {
    fn new(seed: u64) -> RaftChaosTestCluster {
        let mut rng = SeededRng::new(seed);
        let mut members = BTreeMap::new();
        for id in IDS {
            let disk = MemDisk::new();
            let membership = RaftMembership::from_voters(IDS);
            let meta = SnapshotMeta { position: FIRST_POSITION, membership };
            let seed = Box::new(SeededRng::new(rng.next_u64()));
            bootstrap(disk.clone(), log_settings(), seed, meta, &[]).unwrap();
            members.insert(id, recover_member(id, disk, &mut rng));
        }
        let in_transit = Vec::new();
        let cut = BTreeSet::new();
        RaftChaosTestCluster {
            rng,
            members,
            in_transit,
            cut,
            oracle: RaftChaosTestOracle::default(),
            last_ticket: 1,
        }
    }

    fn random_member(&mut self) -> u64 {
        IDS[self.rng.random_below(3) as usize]
    }

    fn run_random_event(&mut self) {
        let id = self.random_member();
        match self.rng.random_below(400) {
            0..=1 => self.crash_and_restart(id),
            2..=4 => {
                let other = self.random_member();
                self.cut.insert((id, other));
            }
            5 => {
                let others = IDS.into_iter().filter(|other| *other != id);
                self.cut.extend(others.flat_map(|other| [(id, other), (other, id)]));
            }
            6..=8 => self.cut.clear(),
            9..=59 => self.send_input(id, RaftNodeInput::Tick),
            60..=99 => self.propose(id),
            100..=114 => {
                self.last_ticket += 1;
                self.oracle.reads.insert(self.last_ticket, self.oracle.acknowledged);
                self.send_input(id, RaftNodeInput::Read { ticket: self.last_ticket });
            }
            115 => self.send_input(id, RaftNodeInput::Transfer { to: None }),
            116..=119 => {
                let peer = self.random_member();
                self.send_input(id, RaftNodeInput::Unreachable { peer });
            }
            120..=199 => self.persist_next_batch(id),
            200..=249 => self.apply_next_entry(id),
            _ => self.deliver_random_message(),
        }
    }

    /// Some or all nodes are refused by the newest leader, which may have crashed. Returns how many
    /// of them campaign at their next tick.
    fn refuse_connections(&mut self) -> usize {
        let Some(peer) = self.oracle.leaders.values().next_back().copied() else { return 0 };
        if self.rng.one_in(3) {
            self.crash_and_restart(peer);
        }
        let mut campaigns = 0;
        for id in IDS {
            if id == peer || self.rng.one_in(4) {
                continue;
            }
            let followed = self.members[&id].node.leader() == Some(peer);
            let rank = self.rng.random_below(2) as u32;
            self.send_input(id, RaftNodeInput::Refused { peer, rank });
            self.send_input(id, RaftNodeInput::Tick);
            let state = self.members[&id].node.raw.raft.state;
            campaigns += usize::from(followed && state == StateRole::PreCandidate);
        }
        campaigns
    }

    fn propose(&mut self, id: u64) {
        self.last_ticket += 1;
        let payload = Bytes::copy_from_slice(&self.last_ticket.to_le_bytes());
        self.send_input(id, RaftNodeInput::Propose { ticket: self.last_ticket, payload });
    }

    fn deliver_random_message(&mut self) {
        if self.in_transit.is_empty() {
            return;
        }
        let nth = self.rng.random_below(self.in_transit.len() as u64) as usize;
        let (from, to, bytes) = match self.rng.random_below(12) {
            0 => self.in_transit[nth].clone(), // arrives again later
            _ => self.in_transit.swap_remove(nth),
        };
        if !self.rng.one_in(12) && !self.cut.contains(&(from, to)) {
            self.send_input(to, RaftNodeInput::Message { from, bytes });
        }
    }

    fn crash_and_restart(&mut self, id: u64) {
        let member = self.members.remove(&id).unwrap();
        let stops = [
            SimulatedCrashMode::Kill,
            SimulatedCrashMode::LoseAll,
            SimulatedCrashMode::KeepAll,
            SimulatedCrashMode::Random(self.rng.next_u64()),
        ];
        member.disk.crash_and_restart(stops[self.rng.random_below(4) as usize]);
        self.oracle.proposed.retain(|(_, owner), _| *owner != id);
        let member = recover_member(id, member.disk, &mut self.rng);
        self.members.insert(id, member);
        self.process_outputs(id);
    }

    /// Acts as the log writer and persists one batch.
    fn persist_next_batch(&mut self, id: u64) {
        let member = self.members.get_mut(&id).unwrap();
        let Some((group, install)) = member.batches.pop_front() else { return };
        if let Some((meta, body)) = &install {
            snapshot::save(member.disk.clone(), SNAPSHOT_FOLDER, meta.clone(), body).unwrap();
        }
        member.log.append(&group).unwrap();
        if self.rng.one_in(8) {
            member.log.preallocate_step().unwrap();
        }
        self.send_input(id, RaftNodeInput::Persisted { group: group.number });
        if let Some((meta, body)) = install {
            let member = self.members.get_mut(&id).unwrap();
            member.state = decode_state(&body);
            member.applied = meta.position;
            member.snapshot_index = meta.position.index;
            self.oracle.installs += 1;
            self.send_input(id, RaftNodeInput::Applied { index: meta.position.index });
        }
    }

    /// Acts as the apply thread and applies one entry.
    fn apply_next_entry(&mut self, id: u64) {
        let member = self.members.get_mut(&id).unwrap();
        let Some(entry) = member.committed.pop_front() else { return };
        assert_eq!(entry.index, member.applied.index + 1);
        member.applied = entry.position();
        if entry.kind == RaftLogEntryKind::Normal {
            member.state.extend(decode_state(&entry.payload));
        }
        let applied = (entry.term, entry.payload.clone());
        let expected = self.oracle.entries.entry(entry.index).or_insert(applied.clone());
        assert_eq!(*expected, applied, "node {id} applied another entry at {}", entry.index);
        if self.oracle.proposed.remove(&(entry.index, id)) == Some(entry.term) {
            self.oracle.acknowledged = self.oracle.acknowledged.max(entry.index);
        }
        self.send_input(id, RaftNodeInput::Applied { index: entry.index });
        self.snapshot_if_due(id);
    }

    fn snapshot_if_due(&mut self, id: u64) {
        let member = self.members.get_mut(&id).unwrap();
        if member.applied.index < member.snapshot_index + 5 {
            return;
        }
        let position = member.applied;
        member.snapshot_index = position.index;
        let membership = RaftMembership::from_voters(IDS);
        let meta = SnapshotMeta { position, membership: membership.clone() };
        let manifest = encode_state(&member.state);
        snapshot::save(member.disk.clone(), SNAPSHOT_FOLDER, meta, &manifest).unwrap();
        let index =
            snapshot::oldest_retained_index(&mut member.disk, SNAPSHOT_FOLDER).unwrap().unwrap();
        member.log.compact_to(index).unwrap();
        self.send_input(id, RaftNodeInput::SnapshotTaken { position, membership, manifest });
        self.send_input(id, RaftNodeInput::Compact { index });
    }

    fn send_input(&mut self, id: u64, input: RaftNodeInput) {
        let Some(member) = self.members.get_mut(&id) else { return };
        member.node.receive_input(input);
        if !self.rng.one_in(4) {
            self.process_outputs(id); // else it waits for the next input, as in a drained queue
        }
    }

    fn process_outputs(&mut self, id: u64) {
        let mut install = None;
        for output in self.members.get_mut(&id).unwrap().node.ready() {
            let member = self.members.get_mut(&id).unwrap();
            match output {
                RaftNodeOutput::Persist(group) => member.batches.push_back((group, install.take())),
                RaftNodeOutput::Committed(entries) => member.committed.extend(entries),
                RaftNodeOutput::InstallSnapshot {
                    position: mark, membership, manifest, ..
                } => {
                    member.committed.clear();
                    install = Some((SnapshotMeta { position: mark, membership }, manifest));
                }
                RaftNodeOutput::Send(envelopes) => {
                    for envelope in envelopes {
                        let peer = envelope.recipient_id();
                        let snapshot = envelope.offered_snapshot_index().is_some();
                        let lost = self.in_transit.len() >= IN_TRANSIT_MAX;
                        if !lost {
                            self.in_transit.push((id, peer, envelope.encode().into()));
                        }
                        if snapshot {
                            let report = RaftNodeInput::SnapshotSent { peer, delivered: !lost };
                            self.members.get_mut(&id).unwrap().node.receive_input(report);
                        }
                    }
                }
                RaftNodeOutput::Proposed { position: mark, .. } => {
                    self.oracle.proposed.insert((mark.index, id), mark.term);
                }
                RaftNodeOutput::ReadReady { ticket, index } => {
                    let least = self.oracle.reads[&ticket];
                    assert!(index >= least, "read {ticket} at {index}, {least} was acknowledged");
                    self.oracle.reads_answered += 1;
                }
                RaftNodeOutput::Role(report) if report.role == RaftRole::Leader => {
                    let leader = *self.oracle.leaders.entry(report.term).or_insert(id);
                    assert_eq!(leader, id, "two leaders in term {}", report.term);
                }
                RaftNodeOutput::Halted(halt) => panic!("node {id}: {halt:?}"),
                _ => {}
            }
        }
    }

    /// Ends all faults and runs until everything is applied everywhere.
    fn heal_and_assert_converged(&mut self) {
        self.cut.clear();
        for round in 0..600 {
            for id in IDS {
                self.send_input(id, RaftNodeInput::Tick);
            }
            for _ in 0..40 {
                for id in IDS {
                    self.persist_next_batch(id);
                    self.apply_next_entry(id);
                }
                for (from, to, bytes) in std::mem::take(&mut self.in_transit) {
                    self.send_input(to, RaftNodeInput::Message { from, bytes });
                }
            }
            if round == 300 {
                IDS.iter().for_each(|id| self.propose(*id));
            }
        }
        let states: BTreeSet<_> = self.members.values().map(|one| one.state.clone()).collect();
        let applied: BTreeSet<_> = self.members.values().map(|one| one.applied).collect();
        assert_eq!((states.len(), applied.len()), (1, 1), "{applied:?}");
        let last = applied.first().map_or(0, |mark| mark.index);
        assert!(last >= self.oracle.acknowledged, "an acknowledged entry is gone");
        let state = states.first().unwrap();
        let unique: BTreeSet<_> = state.iter().collect();
        assert_eq!(unique.len(), state.len(), "an entry was applied twice");
    }
}

#[test]
fn three_nodes_agree_whichever_connections_are_refused() {
    let mut acknowledged = 0;
    let mut campaigns = 0;
    for seed in 0..16 {
        let mut environment = RaftChaosTestCluster::new(seed);
        for _ in 0..8000 {
            environment.run_random_event();
            let installs = environment.members.values().any(|it| it.node.is_installing_snapshot());
            if environment.rng.one_in(if installs { 20 } else { 300 }) {
                campaigns += environment.refuse_connections();
            }
        }
        environment.heal_and_assert_converged();
        acknowledged += environment.oracle.acknowledged;
    }
    assert!(acknowledged > 200 && campaigns > 20, "{acknowledged} entries, {campaigns} campaigns");
}

#[test]
fn three_nodes_agree_whatever_happens_to_disks_and_network() {
    let mut acknowledged = 0;
    let mut reads = 0;
    let mut installs = 0;
    let mut terms = 0;
    for seed in 0..24 {
        let mut environment = RaftChaosTestCluster::new(seed);
        for _ in 0..8000 {
            environment.run_random_event();
        }
        environment.heal_and_assert_converged();
        acknowledged += environment.oracle.acknowledged;
        reads += environment.oracle.reads_answered;
        installs += environment.oracle.installs;
        terms += environment.oracle.leaders.len();
    }
    // Check that the runs had enough activity to be meaningful.
    let happened = (acknowledged, reads, installs, terms);
    let enough = acknowledged > 1000 && reads > 1000 && installs >= 5 && terms > 60;
    assert!(enough, "{happened:?}");
}
