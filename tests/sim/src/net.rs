//! The simulated network: frames, links and link faults.
//!
//! `Simulation` asks it when, and how many times, each frame arrives. It must not inspect frames or
//! depend on how nodes handle them.

use super::manifest::{Chunk, ChunkRequest, Manifest, Range, RangeRequest};
use std::collections::BTreeMap;
use tiebeam_core::raft_proposal::CommandEndedProposal;
use tiebeam_replica::compaction::DurableJobHistoryRange;
use tiebeam_replica::io_traits::memory_disk::SeededRng;

/// Something that one node sends another.
#[derive(Clone, Debug)]
pub(super) enum Frame {
    /// A message of raft.
    Raft(Vec<u8>),
    /// A message of raft that carries a snapshot: its chunks are fetched first.
    Offer(Vec<u8>, Manifest),
    /// Whether the receiver of an offer fetched the full snapshot or gave up.
    Delivered(bool),
    /// Wants a piece of a snapshot.
    ChunkRequest(ChunkRequest),
    /// A piece of a snapshot.
    Chunk(Chunk),
    /// Wants records of the history.
    RangeRequest(RangeRequest),
    /// Records of the history.
    Range(Range),
    /// The sender's progress.
    Report(Report),
    /// A command of the sender ended; for the master.
    CommandEnded(Box<CommandEndedProposal>),
}

/// The progress report that a member sends to all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Report {
    /// Its term: a master counts reports of its own term only.
    pub(super) term: u64,
    /// The applied index.
    pub(super) applied: u64,
    /// The durable range of the history.
    pub(super) held: DurableJobHistoryRange,
}

impl Frame {
    /// A short description for the trace.
    pub(super) fn name(&self) -> String {
        match self {
            Frame::Raft(bytes) => format!("raft message of {} bytes", bytes.len()),
            Frame::Offer(_, manifest) => format!("offer of a snapshot at {}", manifest.index),
            Frame::Delivered(whole) => format!("delivered: {whole}"),
            Frame::ChunkRequest(request) => {
                format!("request for chunk {} of {}", request.nth, request.index)
            }
            Frame::Chunk(chunk) => format!("chunk {} of {}", chunk.nth, chunk.index),
            Frame::RangeRequest(request) => format!("request for records up to {}", request.last),
            Frame::Range(range) => format!("{} records up to {}", range.records.len(), range.last),
            Frame::Report(report) => format!("report {report:?}"),
            Frame::CommandEnded(ended) => format!("end of {} of job {}", ended.key, ended.job),
        }
    }
}

/// One direction between two nodes.
#[derive(Clone, Copy, Debug, Default)]
struct Link {
    /// Nothing passes.
    cut: bool,
    /// Frames are held back until this time, in microseconds.
    clogged_until_us: u64,
}

/// Frame counters.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    /// Frames that arrived.
    pub(super) delivered: u64,
    /// Frames that did not.
    pub(super) lost: u64,
    /// Frames that arrived twice.
    pub(super) doubled: u64,
}

/// All links.
#[derive(Default)]
pub(super) struct Net {
    links: BTreeMap<(usize, usize), Link>,
    /// Of 1,000 frames so many are lost.
    pub(super) loss: u64,
    /// Of 1,000 frames so many arrive twice.
    pub(super) doubling: u64,
    /// Longest time on the way, in microseconds; drawn per frame, so frames overtake each other.
    pub(super) spread_us: u64,
    pub(super) traffic: Traffic,
}

/// Shortest time on the way, in microseconds.
const MIN_LATENCY_US: u64 = 100;

impl Net {
    /// A network that works.
    pub(super) fn new() -> Net {
        let mut net = Net::default();
        net.heal();
        net
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        self.links.clear();
        (self.loss, self.doubling, self.spread_us) = (0, 0, 900);
    }

    /// Cuts one direction.
    pub(super) fn cut(&mut self, from: usize, to: usize) {
        self.links.entry((from, to)).or_default().cut = true;
    }

    /// Mends one direction.
    pub(super) fn restore(&mut self, from: usize, to: usize) {
        self.links.entry((from, to)).or_default().cut = false;
    }

    /// Holds back what is sent in one direction.
    pub(super) fn clog(&mut self, from: usize, to: usize, until_us: u64) {
        self.links.entry((from, to)).or_default().clogged_until_us = until_us;
    }

    /// Whether nothing passes in this direction.
    pub(super) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.links.get(&(from, to)).is_some_and(|link| link.cut)
    }

    /// The moments at which a frame that is sent now arrives: none, one or two.
    pub(super) fn arrivals(
        &mut self,
        (from, to): (usize, usize),
        now_us: u64,
        rng: &mut SeededRng,
    ) -> Vec<u64> {
        let link = self.links.get(&(from, to)).copied().unwrap_or_default();
        let lost = rng.random_below(1_000) < self.loss;
        let doubled = rng.random_below(1_000) < self.doubling;
        let mut moment = || {
            now_us.max(link.clogged_until_us) + MIN_LATENCY_US + rng.random_below(self.spread_us)
        };
        let moments = [moment(), moment()];
        if link.cut || lost {
            self.traffic.lost += 1;
            return Vec::new();
        }
        self.traffic.delivered += 1;
        self.traffic.doubled += u64::from(doubled);
        moments[..1 + usize::from(doubled)].to_vec()
    }
}
