//! The queue of frames for one member. It is bounded in bytes, and any thread may add to it.
//!
//! `put` wakes the writer and never blocks. The writer takes all queued frames at once and writes
//! them as a batch. After `announce_upcoming_frame`, a non-urgent frame is held back and sent
//! together with the announced frame. Nothing is queued while the stream is down, because raft's
//! messages would be stale after a reconnect, and raft resends them.

use super::wire_format::FRAME_BYTES_MAX;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The limit of queued bytes per member: two frames of the maximum size.
const BYTES_MAX: usize = 2 * FRAME_BYTES_MAX;
/// The extra bytes that each frame counts towards the outbox's byte limit, so that the number of
/// empty frames is limited too.
const FRAME_CHARGE: usize = 64;

/// A queued outgoing frame.
#[derive(Debug, PartialEq, Eq)]
pub struct OutgoingPeerFrame {
    pub kind: u8,
    pub bytes: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerEnqueueResult {
    /// The frame was queued.
    Queued,
    /// The frame was not queued, because the stream to the peer is down.
    Down,
    /// The frame was not queued, because the outbox has just become full.
    BecameFull,
    /// The outbox is still full.
    Full,
    /// The frame is invalid or has no recipient, so it can never be sent.
    Refused,
}

#[derive(Debug, Default)]
struct PeerFrameQueueState {
    open: bool,
    full: bool,
    /// Whether another frame is expected soon.
    announced: bool,
    /// Whether the writer task has been woken for the queued frames.
    woken: bool,
    frames: Vec<OutgoingPeerFrame>,
    /// The bytes of queued frames, and of those that the writer has taken and not yet written.
    bytes: usize,
}

/// The outbox of one member.
#[derive(Debug, Default)]
pub struct PeerFrameOutbox {
    waiting: Mutex<PeerFrameQueueState>,
    filled: Notify,
}

impl PeerFrameOutbox {
    /// Adds a frame.
    pub fn put(&self, kind: u8, bytes: Vec<u8>) -> PeerEnqueueResult {
        self.add(kind, bytes, true)
    }

    /// Adds a frame. If `announce_upcoming_frame` has announced another frame, the writer task is
    /// not woken yet, so that both frames are sent together.
    pub fn put_batched(&self, kind: u8, bytes: Vec<u8>) -> PeerEnqueueResult {
        self.add(kind, bytes, false)
    }

    /// Announces that a frame will follow soon, so that `put_batched` can wait for it.
    pub fn announce_upcoming_frame(&self) {
        self.waiting.lock().announced = true;
    }

    fn add(&self, kind: u8, bytes: Vec<u8>, at_once: bool) -> PeerEnqueueResult {
        if bytes.len() > FRAME_BYTES_MAX {
            return PeerEnqueueResult::Refused;
        }
        let wakes = {
            let mut waiting = self.waiting.lock();
            let charge = bytes.len() + FRAME_CHARGE;
            if !waiting.open {
                return PeerEnqueueResult::Down;
            }
            if waiting.bytes + charge > BYTES_MAX {
                let was_full = std::mem::replace(&mut waiting.full, true);
                return if was_full {
                    PeerEnqueueResult::Full
                } else {
                    PeerEnqueueResult::BecameFull
                };
            }
            waiting.bytes += charge;
            waiting.frames.push(OutgoingPeerFrame { kind, bytes });
            waiting.announced &= !at_once;
            !waiting.announced && !std::mem::replace(&mut waiting.woken, true)
        };
        if wakes {
            self.filled.notify_one();
        }
        PeerEnqueueResult::Queued
    }

    /// Waits for frames and moves all of them into `batch`, which must be empty. Pass the returned
    /// byte count to `release_capacity` after writing the frames. This method is cancel safe.
    pub async fn wait_and_take_frames(&self, batch: &mut Vec<OutgoingPeerFrame>) -> usize {
        loop {
            let taken = self.try_take(batch);
            if taken > 0 {
                return taken;
            }
            self.filled.notified().await;
        }
    }

    /// Like [`PeerFrameOutbox::wait_and_take_frames`], but returns 0 instead of waiting if the
    /// queue is empty.
    pub fn try_take(&self, batch: &mut Vec<OutgoingPeerFrame>) -> usize {
        let mut waiting = self.waiting.lock();
        std::mem::swap(&mut waiting.frames, batch);
        waiting.woken = false;
        drop(waiting);
        batch.iter().map(|frame| frame.bytes.len() + FRAME_CHARGE).sum()
    }

    /// Releases the capacity of frames that have been written.
    pub fn release_capacity(&self, bytes: usize) {
        let mut waiting = self.waiting.lock();
        waiting.bytes = waiting.bytes.saturating_sub(bytes);
        if waiting.bytes < BYTES_MAX / 2 {
            waiting.full = false;
        }
    }

    /// Starts accepting frames. Called when the stream is up.
    pub fn open(&self) {
        *self.waiting.lock() = PeerFrameQueueState { open: true, ..PeerFrameQueueState::default() };
    }

    /// Drops the queued frames because the stream is down, and returns their number.
    pub fn close(&self) -> usize {
        std::mem::take(&mut *self.waiting.lock()).frames.len()
    }

    /// Whether the stream is up.
    pub fn is_open(&self) -> bool {
        self.waiting.lock().open
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[test]
    fn outbox_is_bounded_and_reports_overflow_once() {
        let outbox = PeerFrameOutbox::default();
        assert_eq!(outbox.put(1, vec![1]), PeerEnqueueResult::Down);
        outbox.open();
        assert_eq!(outbox.put(1, vec![0; FRAME_BYTES_MAX + 1]), PeerEnqueueResult::Refused);
        assert_eq!(outbox.put(1, vec![0; FRAME_BYTES_MAX]), PeerEnqueueResult::Queued);
        assert_eq!(outbox.put(2, vec![0; FRAME_BYTES_MAX]), PeerEnqueueResult::BecameFull);
        assert_eq!(outbox.put(2, vec![0; FRAME_BYTES_MAX]), PeerEnqueueResult::Full);
        assert_eq!(outbox.put(2, vec![7]), PeerEnqueueResult::Queued);
        let mut batch = Vec::new();
        let taken = outbox.try_take(&mut batch);
        assert_eq!(batch.iter().map(|frame| frame.kind).collect::<Vec<_>>(), [1, 2]);
        assert_eq!(
            outbox.put(3, vec![0; FRAME_BYTES_MAX]),
            PeerEnqueueResult::Full,
            "taken is not written"
        );
        outbox.release_capacity(taken);
        assert_eq!(outbox.put(3, vec![0; FRAME_BYTES_MAX]), PeerEnqueueResult::Queued);
        assert_eq!(outbox.close(), 1);
        assert_eq!(outbox.put(4, Vec::new()), PeerEnqueueResult::Down);
        outbox.open();
        batch.clear();
        assert_eq!(outbox.try_take(&mut batch), 0);
    }

    #[test]
    fn batched_frame_waits_for_the_announced_frame() {
        let outbox = PeerFrameOutbox::default();
        outbox.open();
        let is_woken = || outbox.filled.notified().now_or_never().is_some();
        let mut batch = Vec::new();
        assert_eq!(outbox.put_batched(1, Vec::new()), PeerEnqueueResult::Queued);
        assert!(is_woken(), "nothing was announced");
        outbox.try_take(&mut batch);
        batch.clear();
        outbox.announce_upcoming_frame();
        assert_eq!(outbox.put_batched(2, Vec::new()), PeerEnqueueResult::Queued);
        assert!(!is_woken());
        assert_eq!(outbox.put(3, Vec::new()), PeerEnqueueResult::Queued);
        assert!(is_woken());
        assert_eq!(outbox.put_batched(4, Vec::new()), PeerEnqueueResult::Queued);
        outbox.try_take(&mut batch);
        assert!(batch.iter().map(|frame| frame.kind).eq([2, 3, 4]));
        assert_eq!(outbox.put_batched(5, Vec::new()), PeerEnqueueResult::Queued);
        assert!(is_woken(), "the frame that was announced has left");
    }

    #[tokio::test]
    async fn a_writer_that_waits_is_woken_and_loses_nothing() {
        let outbox = std::sync::Arc::new(PeerFrameOutbox::default());
        outbox.open();
        let writer = std::sync::Arc::clone(&outbox);
        let reading = tokio::spawn(async move {
            let mut all = Vec::new();
            let mut batch = Vec::new();
            while all.len() < 1_000 {
                let taken = writer.wait_and_take_frames(&mut batch).await;
                writer.release_capacity(taken);
                all.append(&mut batch);
            }
            all
        });
        for n in 0..1_000_u32 {
            assert_eq!(outbox.put(1, n.to_be_bytes().to_vec()), PeerEnqueueResult::Queued);
            if n % 100 == 0 {
                tokio::task::yield_now().await;
            }
        }
        let all = reading.await.expect("the writer");
        let numbers = all.iter().map(|frame| frame.bytes.clone());
        assert!(numbers.eq((0..1_000_u32).map(|n| n.to_be_bytes().to_vec())));
    }
}
