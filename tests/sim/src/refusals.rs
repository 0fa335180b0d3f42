//! Refused connections, which start early elections: true ones after the crash of a process, and
//! false ones as a fault.

use super::simulation::{Event, Phase, Simulation};
use std::collections::BTreeMap;
use tiebeam_replica::RaftNodeInput;
use tiebeam_replica::io_traits::memory_disk::SeededRng;

/// An election that is won this soon after a refusal counts as early. A timeout takes ten or more.
const EARLY_TICKS: u64 = 4;

pub(super) struct Refusals {
    /// Separate, so that a refusal without an effect changes no other draw.
    rng: SeededRng,
    /// The term and the time in which each machine was last refused by its leader.
    by_leader: BTreeMap<usize, (u64, u64)>,
}

impl Refusals {
    pub(super) fn new(seed: u64) -> Refusals {
        Refusals { rng: SeededRng::new(!seed), by_leader: BTreeMap::new() }
    }
}

impl Simulation {
    /// Scripts and the known seeds of planted faults depend on the exact course of their runs.
    fn has_refusals(&self) -> bool {
        self.phase == Phase::Load && !self.settings.scripted && self.settings.plant.is_none()
    }

    /// The process has died, and its machine still answers.
    pub(super) fn close_port(&mut self, dead: usize) {
        for at in self.running_peers(dead) {
            let is_cut = self.net.is_cut(at, dead) || self.net.is_cut(dead, at);
            if self.has_refusals() && !is_cut && !self.refusals.rng.one_in(8) {
                self.schedule_refusal(at, dead, 5_000);
                // The next dial, which may come after the last frames of the dead process.
                self.schedule_refusal(at, dead, 30_000);
            }
        }
    }

    /// Now and then, the port of a living master refuses, as behind a firewall that is reloaded.
    pub(super) fn maybe_refuse_falsely(&mut self) {
        if !self.has_refusals() || !self.refusals.rng.one_in(12) {
            return;
        }
        let Some(master) = self.master() else { return };
        let mut peers = self.running_peers(master);
        if peers.is_empty() {
            return;
        }
        if peers.len() == 1 || self.refusals.rng.one_in(2) {
            self.counts.count_fault("false refusal of all");
        } else {
            self.counts.count_fault("false refusal of a minority");
            let first = self.refusals.rng.random_below(peers.len() as u64) as usize;
            peers.rotate_left(first);
            peers.truncate(peers.len() / 2);
        }
        for at in peers {
            self.schedule_refusal(at, master, 5_000);
        }
    }

    /// An install is too short for the other refusals to hit it often.
    pub(super) fn maybe_refuse_during_install(&mut self, at: usize, sender: usize) {
        if self.has_refusals() && self.refusals.rng.one_in(2) {
            self.counts.count_fault("false refusal in an install");
            self.schedule_refusal(at, sender, 100);
        }
    }

    fn running_peers(&self, of: usize) -> Vec<usize> {
        let others = (0..self.machines.len()).filter(|at| *at != of);
        others.filter(|at| self.machines[*at].process.is_some()).collect()
    }

    fn schedule_refusal(&mut self, at: usize, by: usize, within_us: u64) {
        let mut rank = self.running_peers(by).into_iter().filter(|it| *it < at).count() as u32;
        // Nodes may disagree about who is online, and so take the same rank.
        if self.refusals.rng.one_in(5) {
            rank = self.refusals.rng.random_below(3) as u32;
        }
        let peer = self.machines[by].identity.raft;
        let delay = self.refusals.rng.random_below(within_us);
        self.schedule_local(at, delay, Event::Refused { peer, rank });
    }

    pub(super) fn on_refusal(&mut self, at: usize, peer: u64, rank: u32) {
        let Some(process) = &self.machines[at].process else { return };
        if process.role.leader == Some(peer) {
            self.refusals.by_leader.insert(at, (process.role.term, self.now_us));
        }
        self.trace_node(at, || format!("is refused by {peer}, and has rank {rank}"));
        self.receive(at, RaftNodeInput::Refused { peer, rank });
    }

    pub(super) fn count_election(&mut self, winner: usize, term: u64) {
        self.counts.elections += 1;
        if let Some((refused_in, refused_us)) = self.refusals.by_leader.remove(&winner) {
            let is_soon = self.now_us - refused_us <= EARLY_TICKS * self.settings.pace.tick_us;
            self.counts.early_elections += u64::from(is_soon && term == refused_in + 1);
        }
    }
}
