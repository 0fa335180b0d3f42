//! Fetches a leader's snapshot in chunks, and then the history records that the node lacks.
//!
//! All chunks are fetched before raft receives the snapshot message. Each chunk is verified, chunks
//! already present are not fetched again, and a failed fetch is reported to the sender. History
//! gaps are filled from newest to oldest and verified against the hash chain.

use super::injected_bugs::InjectedBug;
use super::manifest::{Chunk, ChunkRequest, Manifest, Range, RangeRequest};
use super::net::Frame;
use super::process::Halt;
use super::simulation::Simulation;
use std::collections::BTreeSet;
use tiebeam_replica::RaftNodeInput;
use tiebeam_replica::io_traits::memory_disk::SeededRng;

/// Ticks after which a request is repeated.
const REQUEST_TICKS: u64 = 3;
/// Ticks without a new chunk after which a snapshot is given up.
const GIVE_UP_TICKS: u64 = 60;
/// Chunks that are asked for at once.
const INFLIGHT_MAX: usize = 4;

/// A snapshot that is being fetched.
struct Fetch {
    from: usize,
    message: Vec<u8>,
    manifest: Manifest,
    chunks: Vec<Option<Vec<u8>>>,
    /// Chunks that are asked for and have not come.
    asked: BTreeSet<usize>,
    asked_tick: u64,
    moved_tick: u64,
}

/// A node's transfers in progress, lost when its process exits.
#[derive(Default)]
pub(super) struct Transfers {
    fetch: Option<Fetch>,
    /// Snapshots that were offered to others: machine and the tick of the offer.
    offers: Vec<(usize, u64)>,
    ticks: u64,
    range_asked_tick: Option<u64>,
}

impl Simulation {
    /// Offers a snapshot that raft wants sent.
    pub(super) fn offer(&mut self, at: usize, to: usize, message: Vec<u8>) {
        let machine = &mut self.machines[at];
        let offered = machine.process.as_ref().and_then(|process| process.offered.clone());
        let Some((manifest, _)) = offered else { return };
        let ticks = machine.transfers.ticks;
        machine.transfers.offers.push((to, ticks));
        self.counts.offers += 1;
        self.trace_node(at, || format!("offers its snapshot at {} to {to}", manifest.index));
        self.send(at, to, Frame::Offer(message, manifest));
    }

    /// Handles a snapshot offer: reuses the chunks already fetched and requests the rest.
    pub(super) fn on_offer(
        &mut self,
        at: usize,
        from: usize,
        message: Vec<u8>,
        manifest: Manifest,
    ) -> Result<(), Halt> {
        self.crash_point(at, "offer.received")?;
        let transfers = &mut self.machines[at].transfers;
        let ticks = transfers.ticks;
        let old = transfers.fetch.take();
        let chunks = match old {
            Some(old) if old.manifest == manifest => old.chunks,
            _ => vec![None; manifest.chunks.len()],
        };
        let asked = BTreeSet::new();
        let asked_tick = ticks;
        let moved_tick = ticks;
        let fetch = Fetch { from, message, manifest, chunks, asked, asked_tick, moved_tick };
        transfers.fetch = Some(fetch);
        self.request_chunks(at);
        Ok(())
    }

    fn request_chunks(&mut self, at: usize) {
        let transfers = &mut self.machines[at].transfers;
        let Some(fetch) = &mut transfers.fetch else { return };
        if transfers.ticks >= fetch.asked_tick + REQUEST_TICKS {
            fetch.asked.clear();
        }
        fetch.asked_tick = transfers.ticks;
        let from = fetch.from;
        let index = fetch.manifest.index;
        let room = INFLIGHT_MAX.saturating_sub(fetch.asked.len());
        let missing = fetch.chunks.iter().enumerate().filter(|(_, chunk)| chunk.is_none());
        let missing = missing.map(|(nth, _)| nth).filter(|nth| !fetch.asked.contains(nth));
        let missing: Vec<usize> = missing.take(room).collect();
        fetch.asked.extend(&missing);
        for nth in missing {
            self.send(at, from, Frame::ChunkRequest(ChunkRequest { index, nth }));
        }
    }

    pub(super) fn send_chunk(
        &mut self,
        at: usize,
        to: usize,
        request: &ChunkRequest,
    ) -> Result<(), Halt> {
        self.crash_point(at, "chunk.given")?;
        let Some(process) = &self.machines[at].process else { return Ok(()) };
        let bytes = process.offered.as_ref().and_then(|(manifest, body)| {
            let bytes = super::manifest::chunk_bytes(body);
            let from = (request.nth * bytes).min(body.len());
            let to = (from + bytes).min(body.len());
            (manifest.index == request.index).then(|| body.get(from..to).map(<[u8]>::to_vec))?
        });
        let chunk = Chunk { index: request.index, nth: request.nth, bytes };
        self.send(at, to, Frame::Chunk(chunk));
        Ok(())
    }

    pub(super) fn on_chunk(&mut self, at: usize, from: usize, chunk: Chunk) -> Result<(), Halt> {
        self.crash_point(at, "chunk.received")?;
        let transfers = &mut self.machines[at].transfers;
        let ticks = transfers.ticks;
        let Some(fetch) = &mut transfers.fetch else { return Ok(()) };
        if fetch.from != from || fetch.manifest.index != chunk.index {
            return Ok(());
        }
        let Some(bytes) = chunk.bytes else {
            // The sender has a newer snapshot and will offer that one.
            return self.finish_fetch(at, false);
        };
        if fetch.manifest.is_valid_chunk(chunk.nth, &bytes) {
            fetch.moved_tick = ticks;
            fetch.asked.remove(&chunk.nth);
            fetch.chunks[chunk.nth] = Some(bytes);
        }
        if fetch.chunks.iter().all(Option::is_some) {
            return self.finish_fetch(at, true);
        }
        self.request_chunks(at);
        Ok(())
    }

    /// Ends a fetch and notifies the sender. If the snapshot is complete, passes its message to
    /// raft.
    fn finish_fetch(&mut self, at: usize, complete: bool) -> Result<(), Halt> {
        let Some(fetch) = self.machines[at].transfers.fetch.take() else { return Ok(()) };
        let giver = self.machines[fetch.from].identity.raft;
        if complete {
            self.crash_point(at, "fetch.complete")?;
            self.counts.installs += 1;
            self.maybe_refuse_during_install(at, fetch.from);
            let body = fetch.chunks.into_iter().flatten().flatten().collect();
            if let Some(process) = &mut self.machines[at].process {
                process.store_fetched(fetch.manifest, body);
            }
            self.receive(at, RaftNodeInput::Message { from: giver, bytes: fetch.message.into() });
        }
        self.send(at, fetch.from, Frame::Delivered(complete));
        Ok(())
    }

    /// Retries unanswered requests and abandons stalled transfers.
    pub(super) fn transfers_tick(&mut self, at: usize) {
        let transfers = &mut self.machines[at].transfers;
        transfers.ticks += 1;
        let ticks = transfers.ticks;
        let late = |since: u64, most: u64| ticks >= since + most;
        let (late_offers, offers) = std::mem::take(&mut transfers.offers)
            .into_iter()
            .partition(|(_, since)| late(*since, 2 * GIVE_UP_TICKS));
        transfers.offers = offers;
        let late_offers: Vec<(usize, u64)> = late_offers;
        if let Some(fetch) = &transfers.fetch {
            if late(fetch.moved_tick, GIVE_UP_TICKS) {
                // The leader offers the snapshot again after the failure is reported.
                let _ = self.finish_fetch(at, false);
            } else if late(fetch.asked_tick, REQUEST_TICKS) {
                self.request_chunks(at);
            }
        }
        for (to, _) in late_offers {
            let peer = self.machines[to].identity.raft;
            self.receive(at, RaftNodeInput::SnapshotSent { peer, delivered: false });
        }
        self.request_range(at);
    }

    /// Asks some peer for the newest records that are missing.
    fn request_range(&mut self, at: usize) {
        let others = self.machines.len() as u64 - 1;
        let machine = &mut self.machines[at];
        let Some(process) = &machine.process else { return };
        let Some(request) = process.archive.gap().filter(|_| others > 0) else { return };
        let asked = machine.transfers.range_asked_tick;
        if asked.is_some_and(|since| machine.transfers.ticks < since + REQUEST_TICKS) {
            return;
        }
        machine.transfers.range_asked_tick = Some(machine.transfers.ticks);
        let peer = pick_other(&mut self.rng, at, others);
        self.send(at, peer, Frame::RangeRequest(request));
    }

    pub(super) fn send_range(
        &mut self,
        at: usize,
        to: usize,
        request: &RangeRequest,
    ) -> Result<(), Halt> {
        self.crash_point(at, "range.given")?;
        let Some(process) = &self.machines[at].process else { return Ok(()) };
        let mut range = process.archive.range(request);
        if self.settings.plant == Some(InjectedBug::SpoilHistory)
            && let Some(record) = range.records.first_mut()
        {
            record.push(b' ');
        }
        self.send(at, to, Frame::Range(range));
        Ok(())
    }

    pub(super) fn on_range(&mut self, at: usize, range: &Range) -> Result<(), Halt> {
        self.crash_point(at, "range.received")?;
        let unchecked = self.settings.plant == Some(InjectedBug::SpoilHistory);
        let Some(process) = &mut self.machines[at].process else { return Ok(()) };
        let filled = process.archive.fill_gap(range, unchecked);
        let filled = match filled {
            Ok(filled) => filled,
            Err(error) => {
                process.exit_on_disk_error("the history", Err(error))?;
                false
            }
        };
        self.crash_point(at, "range.filled")?;
        if filled {
            self.counts.ranges += 1;
            self.machines[at].transfers.range_asked_tick = None;
            self.request_range(at);
            if let Some(process) = &mut self.machines[at].process {
                process.update_electable();
            }
            self.drive_replica(at);
            // A waiting call may find its job's record in the fetched range.
            self.applied_changed(at)?;
        }
        Ok(())
    }
}

fn pick_other(rng: &mut SeededRng, at: usize, others: u64) -> usize {
    let drawn = rng.random_below(others) as usize;
    if drawn >= at { drawn + 1 } else { drawn }
}
